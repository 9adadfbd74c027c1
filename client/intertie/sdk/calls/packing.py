"""Make a spec portable by replacing local paths with digests.

`run.workdir` becomes a tree in `run.files`. Entries of `run.files` without a digest and data
with a `file:` URI are read relative to the task file. Nothing is uploaded here.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

from intertie.base import lookup
from intertie.base.values import changed
from intertie.errors import invalid
from intertie.model.arrays import with_size
from intertie.model.builds import builds_of, is_within
from intertie.model.chunks import CHUNK_BYTES
from intertie.model.inputs import BLOB, LOCAL, TREE_FILE, items_of, path_of
from intertie.model.manifest import tree_size
from intertie.model.sharing import with_exact_directories
from intertie.model.spec import DataItem, FileRef, RunSpec, TaskSpec
from intertie.model.texts import path_conflicts, relative_path_error
from intertie.model.units import format_size
from intertie.model.validate import validate
from intertie.model.validate.credentials import check_credentials
from intertie.model.validate.exports import check_exports
from intertie.model.validate.variants import smallest_disk
from intertie.sdk.calls.scripts import check_scripts
from intertie.sdk.calls.upload import Source
from intertie.sdk.digest_cache import DigestCache
from intertie.sdk.gangs.commands import ReadFile, read_below
from intertie.sdk.gangs.launchers import check_launchers
from intertie.sdk.git import with_git_commit
from intertie.sdk.workdir import file_ref, list_directory, pack_entries
from intertie.tree.packer import PackedTree
from intertie.tree.paths import portable_name
from intertie.tree.reader import TreeReader, portable_mtime

_WORKDIR = "run.workdir"


@dataclass(frozen=True, slots=True)
class Packed:
    """A packed spec and the source of each blob that it refers to."""

    spec: TaskSpec
    blobs: Mapping[FileRef, Source]


def pack(spec: TaskSpec, base: Path, files: Mapping[str, Path] | None = None) -> Packed:
    """Hash the local files of a spec and return the packed spec.

    Args:
        spec: The spec as the user wrote it.
        base: The directory that `run.workdir` and `run.files` are relative to.
        files: Local files to add, by their path in the task's work directory.

    Raises:
        CallerError: A file is missing or cannot be packed, or the spec is invalid.
    """
    read_file = _local_files(spec.run, base, files or {})
    blobs: dict[FileRef, Source] = {}
    if files:
        blobs |= {file_ref(path, file): file for path, file in files.items()}
        spec = changed(spec, run=changed(spec.run, files=(*spec.run.files, *blobs)))
    refs = _pack_files(spec, base, blobs)
    spec = with_git_commit(spec, base)
    packed = changed(
        spec,
        run=changed(spec.run, workdir="", files=refs),
        data=_pack_items("data", spec.data, base, blobs),
        model_weights=_pack_items("model_weights", spec.model_weights, base, blobs),
    )
    validate(packed)
    check_credentials(packed)
    check_exports(packed)
    check_scripts(packed, read_file if refs else None)
    check_launchers(packed, read_file)
    return Packed(with_exact_directories(with_size(packed)), blobs)


def _local_files(run: RunSpec, base: Path, files: Mapping[str, Path]) -> ReadFile | None:
    """Return a reader of the task's files, or None if the spec has only their digests."""
    if not run.workdir and any(ref.sha256 for ref in run.files):
        return None
    listed = {ref.path: base / ref.path for ref in run.files} | dict(files)

    def read(name: str) -> bytes | None:
        if name in listed:
            return read_below(listed[name].parent, listed[name].name)
        return read_below(base / run.workdir, name)

    return read


def _pack_files(spec: TaskSpec, base: Path, blobs: dict[FileRef, Source]) -> tuple[FileRef, ...]:
    """Return `run.files` with the work directory, and add what must be uploaded to `blobs`."""
    run, workdir = spec.run, base / spec.run.workdir
    files: dict[str, FileRef] = {}
    for path, field in python_files(run).items():
        files[path] = _read(field, path, workdir)
        blobs[files[path]] = workdir / path
    for i, listed in enumerate(run.files):
        ref, file = _pack_file(i, listed, base)
        files[ref.path] = ref
        if file is not None:
            blobs[ref] = file
    if not run.workdir:
        for path, field in build_files(run).items():
            if lookup.is_dir(base / path):
                remedy = "Set run.workdir, or list the files in it."
                raise invalid(field, f"{path} is a directory", remedy=remedy)
            files[path] = _read(field, path, base)
            blobs[files[path]] = base / path
    else:
        with (
            DigestCache(workdir, _WORKDIR) as cache,
            list_directory(workdir, _WORKDIR, cache) as (tree, listing),
        ):
            _check_build_files(run, [*listing, *files.values()])
            if entries := [entry for entry in listing if entry.path not in files]:
                _check_workdir(spec, entries, list(files.values()))
                sha256 = _add_tree(pack_entries(tree, entries, _WORKDIR, cache), workdir, blobs)
                files["."] = FileRef(
                    path=".", directory=True, sha256=sha256, size=tree_size(entries)
                )
    return tuple(files[path] for path in sorted(files))


def _check_workdir(spec: TaskSpec, entries: Sequence[FileRef], files: Sequence[FileRef]) -> None:
    """Raise what validation would, if it could see into the tree."""
    field, disk = smallest_disk(spec)
    if (size := tree_size(entries)) > disk:
        raise invalid(field, f"is less than the {format_size(size)} of run.workdir")
    items = items_of(spec)
    refs = (*entries, *files)
    placed = [path_of(item) for _, item in items]
    directories = {*placed, *(ref.path for ref in refs if ref.directory)}
    for i, problem in path_conflicts([*(ref.path for ref in refs), *placed], directories):
        raise invalid("run.files" if i < len(refs) else f"{items[i - len(refs)][0]}.path", problem)


def _add_tree(tree: PackedTree, source: Path, blobs: dict[FileRef, Source]) -> str:
    """Add the blobs of a tree to `blobs`, and return its digest."""
    for blob in tree.sources():
        blobs[FileRef(path=str(source), sha256=blob.sha256, size=blob.size)] = blob
    return tree.manifest.sha256


def python_files(run: RunSpec) -> dict[str, str]:
    """Return the files of all Python environments, each with the field that names it.

    They are uploaded even if they are ignored.
    """
    sections = {f"run.variants[{i}]": variant.python for i, variant in enumerate(run.variants)}
    fields: dict[str, str] = {}
    for section, python in {**sections, "run": run.python}.items():
        if python is not None and python.file:
            file = PurePosixPath(python.file)
            paths = [file, file.with_name("pyproject.toml")] if file.name == "uv.lock" else [file]
            fields |= {str(path): f"{section}.python.file" for path in paths}
    listed = {ref.path for ref in run.files}
    return {path: field for path, field in fields.items() if path not in listed}


def build_files(run: RunSpec) -> dict[str, str]:
    """Return the paths that builds need and `run.files` lacks, each with its field."""
    return {
        path: f"{field}.files"
        for field, build in builds_of(run).items()
        for path in build.files
        if not any(ref.is_tree or is_within(ref.path, [path]) for ref in run.files)
    }


def _check_build_files(run: RunSpec, uploaded: Sequence[FileRef]) -> None:
    for path, field in build_files(run).items():
        if not any(is_within(ref.path, [path]) for ref in uploaded):
            remedy = "Correct the path, or change .intertieignore or .gitignore."
            raise invalid(field, f"{path} is not in the upload of run.workdir", remedy=remedy)


def _pack_items(
    field: str, items: Sequence[DataItem], base: Path, blobs: dict[FileRef, Source]
) -> tuple[DataItem, ...]:
    """Replace `file:` URIs with digests and add what must be uploaded to `blobs`."""
    return tuple(
        _pack_item(f"{field}[{i}].uri", item, base, blobs) if item.uri.startswith(LOCAL) else item
        for i, item in enumerate(items)
    )


def _pack_item(field: str, item: DataItem, base: Path, blobs: dict[FileRef, Source]) -> DataItem:
    path = item.uri.removeprefix(LOCAL).removesuffix("/")
    if problem := relative_path_error(path):
        raise invalid(field, problem)
    source = base / path
    if not (
        lookup.is_dir(source) or (lookup.is_file(source) and source.stat().st_size > CHUNK_BYTES)
    ):
        ref = _read(field, path, base)
        blobs[ref] = source
        return changed(item, uri=BLOB + ref.sha256, size=ref.size)
    name = "" if lookup.is_dir(source) else TREE_FILE
    with DigestCache(source, "data") as cache:
        if name:
            tree, entries = _list_file(source, cache)
            packed = pack_entries(tree, entries, field, cache)
        else:
            with list_directory(source, field, cache) as (tree, entries):
                packed = pack_entries(tree, entries, field, cache)
    sha256 = _add_tree(packed, source, blobs)
    return changed(item, uri=f"{BLOB}{sha256}/{name}", size=max(tree_size(entries), 1))


def _list_file(file: Path, cache: DigestCache) -> tuple[TreeReader, tuple[FileRef, ...]]:
    """List one file as `TREE_FILE`. A reader opens the name in `hardlink`."""
    file = file.resolve()
    status = file.stat()
    cache.observe(TREE_FILE, status)
    entry = FileRef(path=TREE_FILE, size=status.st_size, mtime_ns=portable_mtime(status))
    return TreeReader(file.parent), (changed(entry, hardlink=portable_name(file.name)),)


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
    if not lookup.is_file(file):
        raise invalid(field, f"{file} is not a file", remedy="Correct the path, or add the file.")
    try:
        return file_ref(path, file)
    except OSError as exc:
        raise invalid(field, f"{file} cannot be read: {exc.strerror}") from None
