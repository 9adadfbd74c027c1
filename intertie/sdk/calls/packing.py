"""Make a spec portable by replacing local paths with digests.

`run.workdir` becomes a list of files. Entries of `run.files` without a digest and data with a
`file:` URI are read relative to the task file. Nothing is uploaded here.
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
    """A packed spec and the local path of each blob that it refers to."""

    spec: TaskSpec
    blobs: Mapping[FileRef, Path]


def pack(spec: TaskSpec, base: Path) -> Packed:
    """Hash the local files of a spec and return the packed spec.

    Args:
        spec: The spec as the user wrote it.
        base: The directory that `run.workdir` and `run.files` are relative to.

    Raises:
        CallerError: A file is missing or cannot be packed, or the spec is too large.
    """
    run = spec.run
    hashed: dict[str, tuple[FileRef, Path]] = {}
    if run.workdir:
        hashed = {ref.path: (ref, file) for ref, file in pack_workdir(base / run.workdir)}
    for path in _python_files(run):
        if path not in hashed or not hashed[path][0].is_file:
            hashed[path] = (
                _read("run.python.file", path, base / run.workdir),
                base / run.workdir / path,
            )
    listed = [_pack_file(i, ref, base) for i, ref in enumerate(run.files)]
    hashed |= {ref.path: (ref, file) for ref, file in listed if file is not None}
    remote = {ref.path: ref for ref, file in listed if file is None}
    files = remote | {path: ref for path, (ref, _) in hashed.items()}
    local = {ref: file for ref, file in hashed.values() if ref.is_file}
    # A directory that is empty here is not empty on the node if a file or data is placed in it.
    for path in (*(ref.path for ref in run.files), *(path_of(item) for _, item in items_of(spec))):
        for parent in map(str, PurePosixPath(path).parents):
            if parent in files and files[parent].directory:
                del files[parent]
    packed = changed(
        spec,
        run=_with_files(run, tuple(files[path] for path in sorted(files))),
        data=_pack_items("data", spec.data, base, local),
        model_weights=_pack_items("model_weights", spec.model_weights, base, local),
    )
    validate(packed)
    return Packed(packed, local)


def _python_files(run: RunSpec) -> list[str]:
    """Return the files of `run.python`, which are uploaded even if they are ignored."""
    if run.python is None or not run.python.file:
        return []
    file = PurePosixPath(run.python.file)
    paths = [file, file.with_name("pyproject.toml")] if file.name == "uv.lock" else [file]
    listed = {ref.path for ref in run.files}
    return [str(path) for path in paths if str(path) not in listed]


def _pack_items(
    field: str, items: Sequence[DataItem], base: Path, local: dict[FileRef, Path]
) -> tuple[DataItem, ...]:
    """Replace `file:` URIs with digests and add those files to `local`."""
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


def _pack_file(i: int, ref: FileRef, base: Path) -> tuple[FileRef, Path | None]:
    """Pack one entry of `run.files`. The path is None if there is nothing to upload."""
    if ref.sha256 or not ref.is_file:
        return ref, None
    hashed = _read(f"run.files[{i}].path", ref.path, base)
    mode = hashed.mode if ref.mode == FileRef(path="").mode else ref.mode
    mtime_ns = ref.mtime_ns or hashed.mtime_ns
    return changed(hashed, mode=mode, mtime_ns=mtime_ns, hardlink=ref.hardlink), base / ref.path


def _read(field: str, path: str, base: Path) -> FileRef:
    if problem_text := relative_path_error(path):
        raise invalid(field, problem_text)
    file = base / path
    if not file.is_file():
        raise invalid(field, f"{file} is not a file", remedy="Correct the path, or add the file.")
    try:
        return file_ref(path, file)
    except OSError as exc:
        raise invalid(field, f"{file} cannot be read: {exc.strerror}") from None
