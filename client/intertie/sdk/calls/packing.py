"""Make a spec portable by replacing local paths with digests.

`run.workdir` becomes a list of files and bundles. Entries of `run.files` without a digest and data
with a `file:` URI are read relative to the task file. Nothing is uploaded here.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

from intertie.base.values import changed
from intertie.errors import invalid
from intertie.model.arrays import with_size
from intertie.model.inputs import BLOB, LOCAL, items_of, path_of
from intertie.model.manifest import tree_digest, tree_size
from intertie.model.spec import DataItem, FileRef, RunSpec, TaskSpec
from intertie.model.texts import relative_path_error
from intertie.model.units import format_size
from intertie.model.validate import validate
from intertie.model.validate.variants import smallest_disk
from intertie.sdk.digest_cache import DigestCache
from intertie.sdk.workdir import file_ref, pack_directory
from intertie.tree.bundle import (
    MAX_BUNDLES,
    MAX_UNBUNDLED,
    SMALL_BYTES,
    Bundle,
    average_bundle_bytes,
    bundle_small_files,
)
from intertie.tree.paths import local_name
from intertie.tree.reader import RefusedError, TreeReader

_MAX_BUNDLES_OF_INPUTS = 2_048
"""All inputs share this number, so that the spec stays within its size limit."""


@dataclass(frozen=True, slots=True)
class Packed:
    """A packed spec and the source of each blob that it refers to."""

    spec: TaskSpec
    blobs: Mapping[FileRef, Path | Bundle]


def pack(spec: TaskSpec, base: Path, files: Mapping[str, Path] | None = None) -> Packed:
    """Hash the local files of a spec and return the packed spec.

    Args:
        spec: The spec as the user wrote it.
        base: The directory that `run.workdir` and `run.files` are relative to.
        files: Local files to add, by their path in the task's work directory.

    Raises:
        CallerError: A file is missing or cannot be packed, or the spec is too large.
    """
    blobs: dict[FileRef, Path | Bundle] = {}
    if files:
        blobs |= {file_ref(path, file): file for path, file in files.items()}
        spec = changed(spec, run=changed(spec.run, files=(*spec.run.files, *blobs)))
    if spec.run.workdir:
        with DigestCache(base / spec.run.workdir, "run.workdir") as cache:
            refs = _pack_files(spec, base, blobs, cache)
    else:
        refs = _pack_files(spec, base, blobs, None)
    max_bundles = min(MAX_BUNDLES, 1 + _MAX_BUNDLES_OF_INPUTS // max(1, len(items_of(spec))))
    packed = changed(
        spec,
        run=changed(spec.run, workdir="", files=refs),
        data=_pack_items("data", spec.data, base, blobs, max_bundles),
        model_weights=_pack_items("model_weights", spec.model_weights, base, blobs, max_bundles),
    )
    validate(packed)
    return Packed(with_size(packed), blobs)


def _pack_files(
    spec: TaskSpec, base: Path, blobs: dict[FileRef, Path | Bundle], cache: DigestCache | None
) -> tuple[FileRef, ...]:
    """Return `run.files` with the work directory, and add what must be uploaded to `blobs`."""
    run, workdir = spec.run, base / spec.run.workdir
    tree, entries = (
        pack_directory(workdir, cache=cache) if run.workdir else (TreeReader(workdir), ())
    )
    files = {ref.path: ref for ref in entries}
    named: dict[str, Path | None] = {}
    for path, field in python_files(run).items():
        named[path] = workdir / path
        if path not in files or not files[path].is_file:
            files[path] = _read(field, path, workdir)
    for i, listed in enumerate(run.files):
        ref, file = _pack_file(i, listed, base)
        if file is not None or ref.path not in files:
            files[ref.path], named[ref.path] = ref, file
    # A directory that is empty here is not empty on the node if a file or data is placed in it.
    placed = (*(ref.path for ref in run.files), *(path_of(item) for _, item in items_of(spec)))
    for path in placed:
        for parent in map(str, PurePosixPath(path).parents):
            if parent in files and files[parent].directory:
                del files[parent]
    # Validation cannot see into bundles, so entries that conflict with a placed path stay listed.
    above = {str(parent) for path in placed for parent in PurePosixPath(path).parents}
    below = tuple(f"{path}/" for path in placed)
    keep = {*named, *placed, *above, *[path for path in files if path.startswith(below)][:1]}
    ordered = [files[path] for path in sorted(files)]
    average = average_bundle_bytes([ref for ref in ordered if ref.size <= SMALL_BYTES])
    known = cache.bundles if cache else None
    try:
        refs, bundles = bundle_small_files(tree, ordered, keep, average, known)
    except (OSError, RefusedError) as exc:
        raise invalid("run.workdir", str(exc)) from None
    field, disk = smallest_disk(spec)
    if bundles and (size := tree_size(files.values())) > disk:
        raise invalid(field, f"is less than the {format_size(size)} of run.workdir")
    blobs |= {bundle.ref: bundle for bundle in bundles}
    for ref in refs[len(bundles) :]:
        if ref.is_file and (file := named.get(ref.path, tree.root / local_name(ref.path))):
            blobs[ref] = file
    return tuple(refs)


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


def _pack_items(
    field: str,
    items: Sequence[DataItem],
    base: Path,
    local: dict[FileRef, Path | Bundle],
    max_bundles: int,
) -> tuple[DataItem, ...]:
    """Replace `file:` URIs with digests and add those files to `local`."""
    packed: list[DataItem] = []
    for i, item in enumerate(items):
        path = item.uri.removeprefix(LOCAL)
        if item.uri.startswith(LOCAL) and (base / path).is_dir():
            item, blobs = _pack_input_directory(f"{field}[{i}].uri", item, base, max_bundles)
            local |= blobs
        elif item.uri.startswith(LOCAL):
            ref = _read(f"{field}[{i}].uri", path, base)
            local[ref] = base / ref.path
            item = changed(item, uri=BLOB + ref.sha256, size=ref.size)
        packed.append(item)
    return tuple(packed)


def _pack_input_directory(
    field: str, item: DataItem, base: Path, max_bundles: int
) -> tuple[DataItem, Mapping[FileRef, Path | Bundle]]:
    """Split a directory into blobs, so that a change leaves most of them as they are."""
    path = item.uri.removeprefix(LOCAL).removesuffix("/")
    if problem := relative_path_error(path):
        raise invalid(field, problem)
    try:
        with DigestCache(base / path, "data") as cache:
            tree, entries = pack_directory(base / path, field, cache)
            average = average_bundle_bytes(entries, max_bundles)
            if len(entries) <= MAX_UNBUNDLED and tree_size(entries) <= average:
                whole = Bundle(tree, entries)
                item = changed(item, uri=f"{BLOB}{whole.sha256}/", size=whole.size)
                return item, {whole.ref: whole}
            refs, bundles = bundle_small_files(tree, entries, (), average, cache.bundles, average)
    except (OSError, RefusedError) as exc:
        raise invalid(field, str(exc)) from None
    blobs: dict[FileRef, Path | Bundle] = {bundle.ref: bundle for bundle in bundles}
    blobs |= {ref: tree.root / local_name(ref.path) for ref in refs[len(bundles) :] if ref.is_file}
    uri = f"{BLOB}{tree_digest(refs)}/"
    return changed(item, uri=uri, size=tree_size(refs), files=tuple(refs)), blobs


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
