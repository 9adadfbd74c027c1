"""Maps a task's `data` and `model_weights` to files in its working directory.

Each input is a blob in the federation's store, identified by the digest in its `uri`. A region
downloads it unless it already has a copy. `intertie.model.validate` checks the inputs.
"""

import re

from intertie.model.spec import DataItem, FileRef, TaskSpec

FEDERATION = "the federation"
"""Source name of the federation's blob store. It is not a valid region ID, so it cannot collide."""
BLOB, LOCAL = "sha256:", "file:"
"""URI schemes: an uploaded blob, and a file next to the task file that the client uploads."""
VARIABLE = "INTERTIE_DATA_"
READ_ONLY = 0o444

_DIGEST = re.compile(r"[0-9a-f]{64}")
_NO_LETTER = re.compile(r"[^A-Z0-9]")


def items_of(spec: TaskSpec) -> tuple[tuple[str, DataItem], ...]:
    """Return all inputs of a spec with their field paths, such as `data[0]`."""
    if not (spec.data or spec.model_weights):
        return ()
    return tuple(
        (f"{field}[{i}]", item)
        for field, items in (("data", spec.data), ("model_weights", spec.model_weights))
        for i, item in enumerate(items)
    )


def digest_of(item: DataItem) -> str:
    """Return the digest in the item's URI, or "" if it is not a valid `sha256:` URI."""
    digest = item.uri.removeprefix(BLOB)
    return digest if item.uri.startswith(BLOB) and _DIGEST.fullmatch(digest) else ""


def class_of(spec: TaskSpec, item: DataItem) -> str:
    """Return the item's data class, falling back to the task's. May be empty."""
    return item.data_class or spec.residency.data_class


def path_of(item: DataItem) -> str:
    """Return the item's path relative to the working directory."""
    return item.path or f"data/{item.name}"


def variable_of(item: DataItem) -> str:
    """Return the name of the environment variable that holds the item's path."""
    return VARIABLE + _NO_LETTER.sub("_", item.name.upper())


def staged_files(spec: TaskSpec) -> tuple[FileRef, ...]:
    """Return all files to stage in the working directory: `run.files` and the inputs."""
    items = items_of(spec)
    if not items:
        return spec.run.files
    return (*spec.run.files, *(_file(item) for _, item in items))


def _file(item: DataItem) -> FileRef:
    digest = digest_of(item)
    return FileRef(path=path_of(item), sha256=digest, size=item.size, mode=READ_ONLY)


def uploaded_digests(spec: TaskSpec) -> set[str]:
    """Return the digests of the uploaded blobs that a spec references."""
    digests = {ref.sha256 for ref in spec.run.files if ref.is_file}
    digests.update(digest_of(item) for _, item in items_of(spec))
    digests.add(spec.run.function)
    return digests - {""}
