"""From a task file's directory to a spec that any machine can run: digests instead of paths.

`run.workdir` becomes the list of its files; each of `run.files` that has no digest yet, and data
with a `file:` URI, are read from beside the task file. Reads files, uploads nothing.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

from intertie.errors import invalid
from intertie.model.inputs import BLOB, LOCAL, items_of, path_of
from intertie.model.spec import DataItem, FileRef, RunSpec, TaskSpec
from intertie.model.texts import relative_path_error
from intertie.model.validate import validate
from intertie.sdk.workdir import file_ref, pack_workdir
from intertie.values import changed


@dataclass(frozen=True, slots=True)
class Packed:
    """A spec with digests, and where the bytes of each digest are on this machine."""

    spec: TaskSpec
    blobs: Mapping[FileRef, Path]


def pack(spec: TaskSpec, base: Path) -> Packed:
    """Pack a spec.

    Args:
        spec: as written.
        base: the directory that `run.workdir` and `run.files` are relative to.

    Raises:
        CallerError: a file that is not there or may not be packed, or a spec that is too large.
    """
    run = spec.run
    found: dict[str, tuple[FileRef, Path]] = {}
    if run.workdir:
        found = {ref.path: (ref, file) for ref, file in pack_workdir(base / run.workdir)}
    listed = [_listed(i, ref, base) for i, ref in enumerate(run.files)]
    found |= {ref.path: (ref, file) for ref, file in listed if file is not None}
    given = {ref.path: ref for ref, file in listed if file is None}
    files = given | {path: ref for path, (ref, _) in found.items()}
    local = {ref: file for ref, file in found.values() if ref.is_file}
    # A directory that is empty here is not empty on the node if a file or data is placed in it.
    for path in (*(ref.path for ref in run.files), *(path_of(item) for _, item in items_of(spec))):
        for parent in map(str, PurePosixPath(path).parents):
            if parent in files and files[parent].directory:
                del files[parent]
    packed = changed(
        spec,
        run=_with_files(run, tuple(files[path] for path in sorted(files))),
        data=_packed_items("data", spec.data, base, local),
        model_weights=_packed_items("model_weights", spec.model_weights, base, local),
    )
    validate(packed)
    return Packed(packed, local)


def _packed_items(
    field: str, items: Sequence[DataItem], base: Path, local: dict[FileRef, Path]
) -> tuple[DataItem, ...]:
    """Data with digests; what is a file here is added to `local`."""
    packed: list[DataItem] = []
    for i, item in enumerate(items):
        if item.uri.startswith(LOCAL):
            ref = _read(f"{field}[{i}].uri", item.uri.removeprefix(LOCAL), base)
            local[ref] = base / ref.path
            item = changed(item, uri=BLOB + ref.sha256, size=ref.size)
        packed.append(item)
    return tuple(packed)


def _with_files(run: RunSpec, files: tuple[FileRef, ...]) -> RunSpec:
    return changed(run, workdir="", files=files)


def _listed(i: int, ref: FileRef, base: Path) -> tuple[FileRef, Path | None]:
    """One of `run.files`: a blob that the federation has, or a file beside the task file."""
    if ref.sha256 or not ref.is_file:
        return ref, None
    found = _read(f"run.files[{i}].path", ref.path, base)
    mode = found.mode if ref.mode == FileRef(path="").mode else ref.mode
    mtime_ns = ref.mtime_ns or found.mtime_ns
    return changed(found, mode=mode, mtime_ns=mtime_ns, hardlink=ref.hardlink), base / ref.path


def _read(field: str, path: str, base: Path) -> FileRef:
    if fault := relative_path_error(path):
        raise invalid(field, fault)
    file = base / path
    if not file.is_file():
        raise invalid(field, f"{file} is not a file", remedy="Correct the path, or add the file.")
    try:
        return file_ref(path, file)
    except OSError as problem:
        raise invalid(field, f"{file} cannot be read: {problem.strerror}") from None
