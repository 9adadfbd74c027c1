"""The URIs of a task's `data` and `model_weights`, and where the task finds those inputs.

`intertie.model.validate` checks the inputs. docs/tasks/datasets.md describes each scheme.
"""

import re

from intertie.model.spec import DataItem, FileRef, TaskSpec
from intertie.model.units import MIB

FEDERATION = "the federation"
"""Source name of the federation's blob store. It is not a valid region ID, so it cannot collide."""
BLOB, LOCAL = "sha256:", "file:"
"""An uploaded blob, and a path next to the task file that the client uploads. `sha256:DIGEST/` is a
tree (docs/internals/trees.md), and `sha256:DIGEST/file` is the only file of a tree."""
TREE_FILE = "file"
S3, HTTPS = "s3://", "https://"
HUGGING_FACE, MODELSCOPE = "hf://", "modelscope://"
HUB_SCHEMES = (HUGGING_FACE, MODELSCOPE)
REMOTE = (S3, HTTPS, *HUB_SCHEMES)
"""Schemes that the node fetches itself."""
VOLUME = "volume:"
VOLUME_UNAVAILABLE = "unavailable"
"""The version with which a node lists a volume that it cannot use at present."""
VOLUME_NAME = re.compile(r"[a-z0-9][a-z0-9_-]{0,62}")
READ, COPY, MOUNT, WRITE = "read", "copy", "mount", "write"
"""Values of `DataItem.mode`. Empty means `READ`."""
VARIABLE = "INTERTIE_DATA_"
READ_ONLY = 0o444

_BLOB_URI = re.compile(r"sha256:([0-9a-f]{64})(?:/|/file)?")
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
    match = _BLOB_URI.fullmatch(item.uri)
    return match[1] if match else ""


def is_file_blob(item: DataItem) -> bool:
    """Return whether an input is one plain blob. It is staged together with `run.files`."""
    return bool(digest_of(item)) and "/" not in item.uri


def volume_of(item: DataItem) -> tuple[str, str]:
    """Return the name and the path of `volume:NAME/PATH`. Both are empty for other schemes."""
    if not item.uri.startswith(VOLUME):
        return "", ""
    name, _, path = item.uri.removeprefix(VOLUME).partition("/")
    return name, path.removesuffix("/")


def written_volumes(*items: DataItem) -> list[str]:
    """Return the names of the volumes that some inputs may write to."""
    return sorted({volume_of(item)[0] for item in items if item.mode == WRITE})


def volume_requirements(spec: TaskSpec, project: str) -> tuple[str, ...]:
    """Return the `volume_capability` that a task's nodes need for each of its volumes."""
    if not (project and (spec.data or spec.model_weights)):
        return ()
    names = {volume_of(item)[0] for _, item in items_of(spec)} - {""}
    return tuple(volume_capability(name, project) for name in sorted(names))


def volume_capability(name: str, project: str) -> str:
    """Return the software name by which a node offers a volume to a project. `*` means all."""
    return f"{VOLUME}{name}@{project}"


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
    """Return `run.files` and the inputs that are single uploaded files."""
    items = items_of(spec)
    if not items:
        return spec.run.files
    return (*spec.run.files, *(_file(item) for _, item in items if is_file_blob(item)))


def _file(item: DataItem) -> FileRef:
    mode = 0o644 if item.mode == COPY else READ_ONLY
    return FileRef(path=path_of(item), sha256=digest_of(item), size=item.size, mode=mode)


def uploaded_trees(spec: TaskSpec) -> set[str]:
    """Return those of `uploaded_digests` that name the manifest of a tree."""
    digests = {ref.sha256 for ref in spec.run.files if ref.is_tree}
    digests.update(digest_of(item) for _, item in items_of(spec) if not is_file_blob(item))
    return digests - {""}


def uploaded_digests(spec: TaskSpec) -> set[str]:
    """Return the digests of the uploaded blobs that a spec references."""
    digests = {ref.sha256 for ref in spec.run.files}
    digests.update(digest_of(item) for _, item in items_of(spec))
    return digests - {""}


def copied_bytes(spec: TaskSpec) -> int:
    """Return the declared size of the files and inputs that count against `resources.disk`."""
    copied = (item for _, item in items_of(spec) if is_file_blob(item) or item.mode == COPY)
    return sum(item.size for item in copied) + sum(ref.size for ref in spec.run.files)


def cached_bytes(spec: TaskSpec) -> int:
    """Return the declared size of the inputs that a node must hold in its directory cache."""
    return sum(
        item.size
        for _, item in items_of(spec)
        if item.uri
        and not (item.mode == MOUNT or item.uri.startswith(VOLUME) or is_file_blob(item))
    )


def rounded_mib(size_bytes: int) -> int:
    """Round up to one significant digit of MiB, so that similar nodes and tasks stay one class."""
    mib = -(-size_bytes // MIB)
    step: int = 10 ** (len(str(mib)) - 1)
    return -(-mib // step) * step
