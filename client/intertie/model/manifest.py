"""Manifests: the blob whose digest names a tree. docs/internals/trees.md describes the format.

The encoding is JSON with sorted keys and no spaces, so that equal trees have equal digests.
Agents read manifests written by other machines, so decoding validates every path.
"""

import hashlib
import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import accumulate
from typing import Any

import msgspec

from intertie.base.values import Value, changed
from intertie.errors import invalid
from intertie.model.chunks import CHUNK_BYTES, ChunkLists, chunk_ranges
from intertie.model.spec import FileRef
from intertie.model.texts import path_conflicts, relative_path_error, text_error

VERSION = 1
MAX_FILES = 100_000
MAX_SNAPSHOT_FILES = 2 * MAX_FILES
"""A snapshot has a checkpoint and outputs. Its manifest lists their small files as bundles."""
MAX_BYTES = 32 << 20
"""Maximum size of an encoded manifest. The chunks of 1 TiB take 8.4 MiB."""
MAX_ORDERED = 4_096
OUTPUTS_PREFIX = ".intertie-outputs/"
WORK_PREFIX = ".intertie-work/"
"""A snapshot has the checkpoint directory at its top. The output directory and the saved parts of
the work directory are below these prefixes."""
UPLOAD_PREFIX = f"{WORK_PREFIX}.intertie-upload/"
"""Has `INTERTIE_WORK_DIR` if the command starts in its image, whose directory is `WORK_PREFIX`."""

_SHA256 = re.compile(r"[0-9a-f]{64}")
_KEYS = frozenset(FileRef.__struct_fields__)
_MAX_LINK_BYTES = 4095


class BundleRef(Value, frozen=True, kw_only=True):
    """Small files, links and directories, in two blobs. Sizes are in bytes.

    `index` is a manifest that has only `files`. `sha256` has their content (`bundle_offsets`), and
    is not stored if it is empty.
    """

    index: str
    index_size: int
    sha256: str
    size: int


class DiskNotes(Value, frozen=True, kw_only=True):
    """What a restore needs to know about a snapshot, beyond its entries.

    Attributes:
        deleted: The paths of an image or of a writable input that the task has deleted.
        upload: A short digest of each entry that the task's user had uploaded.
        setup: A short digest of `run.setup`, and of each file that is still as that has left it.
        has_other_users: Whether other users of the image than the task's own had files.
        is_home: Whether it is a workspace's home, which has no work directory.
        withheld: Files that were left out because they hold a credential. The setup's are used.
        shared: What its gang shared (`GangSharing`). None for a single node or a merged gang.
        cut: Files whose end is missing.
        removed: Cut outputs of a successful run. A retry does not get them back.
        doubts: Why its shared files may be wrong, if they had no locks. These count as `gaps`.
        gaps: What it lacks, or what the restore of an earlier run has lacked.
    """

    deleted: tuple[str, ...] = ()
    upload: tuple[str, ...] = ()
    setup: tuple[str, ...] = ()
    has_other_users: bool = False
    is_home: bool = False
    withheld: tuple[str, ...] = ()
    shared: tuple[str, ...] | None = None
    cut: tuple[str, ...] = ()
    removed: tuple[str, ...] = ()
    doubts: tuple[str, ...] = ()
    gaps: tuple[str, ...] = ()


class Manifest(Value, frozen=True, kw_only=True):
    """The parts of a tree.

    Attributes:
        files: The entries that are in no bundle.
        chunks: The blobs of each file that has several. Any other file is one blob.
        disk: Only a snapshot has these.
        checksums: In outputs, the SHA-256 of the content of each file in `chunks`.
        order: The paths that changed last, by change time (ctime), the newest last.
        location: Where the blobs are below a `checkpoint.uri` (`intertie.tree.s3`).
    """

    bundles: tuple[BundleRef, ...] = ()
    files: tuple[FileRef, ...] = ()
    chunks: ChunkLists = msgspec.field(default_factory=dict)
    disk: DiskNotes = DiskNotes()
    checksums: Mapping[str, str] = msgspec.field(default_factory=dict)
    order: tuple[str, ...] = ()
    location: str = ""

    @property
    def size(self) -> int:
        """Total size of the files in bytes."""
        return tree_size(self.files)

    @property
    def blobs(self) -> dict[str, int]:
        """The size in bytes of each other blob of the tree, by digest, in unpacking order."""
        blobs = {bundle.index: bundle.index_size for bundle in self.bundles}
        contents = {bundle.sha256: bundle.size for bundle in self.bundles if bundle.size}
        contents |= {ref.sha256: ref.size for ref in self.files if ref.is_file}
        for sha256 in sorted(contents, key=lambda each: self.chunks.get(each, (each,))):
            size = contents[sha256]
            if sha256 in self.chunks:
                sizes = (length for _, length in chunk_ranges(size))
                blobs.update(zip(self.chunks[sha256], sizes, strict=True))
            else:
                blobs[sha256] = size
        return blobs


_OPTIONAL_TYPES: Mapping[str, Any] = {
    "bundles": tuple[BundleRef, ...],
    "chunks": dict[str, tuple[str, ...]],
    "disk": DiskNotes,
    "checksums": dict[str, str],
    "order": tuple[str, ...],
    "location": str,
}


def bundle_offsets(entries: Iterable[FileRef]) -> dict[tuple[str, int], int]:
    """Return where each distinct content starts in a bundle, by its digest and size, in order."""
    contents = dict.fromkeys((entry.sha256, entry.size) for entry in entries if entry.size)
    return dict(zip(contents, accumulate((size for _, size in contents), initial=0), strict=False))


def encode_manifest(manifest: Manifest) -> bytes:
    """Encode a manifest as canonical JSON."""
    files = [
        {"mode": ref.mode, **msgspec.to_builtins(ref)}
        for ref in sorted(manifest.files, key=lambda ref: ref.path)
    ]
    others = msgspec.to_builtins(changed(manifest, files=()))
    if manifest.disk == DiskNotes():  # Equal trees must have equal digests.
        others.pop("disk", None)
    body = {**others, "files": files, "version": VERSION}
    return json.dumps(body, sort_keys=True, separators=(",", ":"), ensure_ascii=False).encode()


EMPTY_MANIFEST = hashlib.sha256(encode_manifest(Manifest())).hexdigest()
"""The digest of the manifest of an empty tree."""


def decode_manifest(data: bytes) -> Manifest:
    """Decode and validate an untrusted manifest. Raises INVALID_FIELD for the first error."""
    if len(data) > MAX_BYTES:
        raise invalid("manifest", f"{len(data)} bytes; the limit is {MAX_BYTES}")
    try:
        body = json.loads(data)
    except (ValueError, RecursionError) as error:
        raise invalid("manifest", f"is not valid JSON: {error}") from None
    if not isinstance(body, dict) or body.keys() - _OPTIONAL_TYPES != {"files", "version"}:
        raise invalid("manifest", "must be an object with the keys files and version")
    if body["version"] != VERSION:
        raise invalid("manifest.version", f"{body['version']!r} is not {VERSION}")
    if not isinstance(body["files"], list):
        raise invalid("manifest", "files must be a list")
    if len(body["files"]) > MAX_FILES:
        raise invalid("manifest.files", f"{len(body['files'])} files; the limit is {MAX_FILES}")
    files = tuple(_file(f"manifest.files[{i}]", entry) for i, entry in enumerate(body["files"]))
    for field, problem in tree_errors(files):
        raise invalid(f"manifest.files{field}", problem)
    others = {key: _optional(body, key) for key in _OPTIONAL_TYPES if key in body}
    manifest = Manifest(files=files, **others)
    _check_chunks(manifest)
    for bundle in manifest.bundles:
        for sha256, size in ((bundle.index, bundle.index_size), (bundle.sha256, bundle.size)):
            if not (_SHA256.fullmatch(sha256) and 0 <= size <= CHUNK_BYTES):
                raise invalid("manifest.bundles", f"needs digests, and sizes up to {CHUNK_BYTES}")
    _check_paths(manifest)
    return manifest


def _check_paths(manifest: Manifest) -> None:
    if len(manifest.order) > MAX_ORDERED or any(map(relative_path_error, manifest.order)):
        raise invalid("manifest.order", f"must be at most {MAX_ORDERED} relative paths")
    if any(map(relative_path_error, manifest.disk.deleted)):
        raise invalid("manifest.disk.deleted", "must be relative paths")


def _optional(body: dict[str, object], key: str) -> Any:  # noqa: ANN401 - the type of its field
    try:
        return msgspec.convert(body[key], _OPTIONAL_TYPES[key])
    except (msgspec.ValidationError, UnicodeError) as exc:
        raise invalid(f"manifest.{key}", str(exc)) from None


def _check_chunks(manifest: Manifest) -> None:
    if not all(map(_SHA256.fullmatch, manifest.checksums.values())):
        raise invalid("manifest.checksums", "must be SHA-256 digests")
    lists = manifest.chunks
    sizes = {(ref.sha256, ref.size) for ref in manifest.files if ref.sha256 in lists}
    if not len(sizes) == len(dict(sizes)) == len(lists):
        raise invalid("manifest.chunks", "each key must be the digest of files of one size")
    for sha256, size in sizes:
        count = -(-size // CHUNK_BYTES)
        if len(lists[sha256]) != count or not all(map(_SHA256.fullmatch, lists[sha256])):
            raise invalid("manifest.chunks", f"the file {sha256} needs a list of {count} digests")


def _file(field: str, entry: Any) -> FileRef:  # noqa: ANN401 - anything that JSON can hold
    if not isinstance(entry, dict) or not set(entry) <= _KEYS:
        raise invalid(field, f"must be an object with keys from {', '.join(sorted(_KEYS))}")
    try:
        return msgspec.convert(entry, FileRef)
    except (msgspec.ValidationError, UnicodeError) as exc:
        raise invalid(field, str(exc)) from None


def tree_size(entries: Iterable[FileRef]) -> int:
    """Return the bytes of all files of a tree, counting hard-linked files once."""
    return sum({(ref.hardlink or ref.path, ref.sha256): ref.size for ref in entries}.values())


def count_directories(entries: Iterable[FileRef]) -> int:
    """Return how many directories a tree has, including those that its paths only imply."""
    count, previous = 0, ""
    for path in sorted(f"{ref.path}/" if ref.directory else ref.path for ref in entries):
        end = path.rfind("/")
        while end > 0 and not previous.startswith(path[: end + 1]):
            count += 1
            end = path.rfind("/", 0, end)
        previous = path
    return count


def tree_errors(entries: Sequence[FileRef]) -> Iterator[tuple[str, str]]:
    """Yield a field, such as `[3].path`, and a problem for each defect of an untrusted tree."""
    for i, ref in enumerate(entries):
        for field, problem in entry_errors(ref):
            yield f"[{i}].{field}", problem
    directories = {ref.path for ref in entries if ref.directory}
    for i, problem in path_conflicts((ref.path for ref in entries), directories):
        yield f"[{i}].path", problem


def entry_errors(ref: FileRef, *, hashed: bool = True) -> Iterator[tuple[str, str]]:
    """Yield a field and a problem for each defect of an entry.

    If `hashed` is true, a file without a digest is a defect.
    """
    if problem := relative_path_error(ref.path):
        yield "path", problem
    if not ref.is_file:
        if ref.sha256 or ref.size or ref.hardlink or (ref.directory and ref.symlink):
            yield "path", "must be only one of a file, a directory and a symbolic link"
        if text_error(ref.symlink) or len(ref.symlink) > _MAX_LINK_BYTES:
            yield "symlink", "is not a valid link target"
    elif (hashed or ref.sha256) and not _SHA256.fullmatch(ref.sha256):
        yield "sha256", "must be 64 lowercase hexadecimal digits"
    if ref.hardlink and (problem := relative_path_error(ref.hardlink)):
        yield "hardlink", problem
    if not 0 <= ref.size < 2**63:
        yield "size", f"{ref.size} is out of range"
    if not 0 <= ref.mtime_ns < 2**63:
        yield "mtime_ns", f"{ref.mtime_ns} is out of range"
    if not 0 < ref.mode <= 0o777:
        yield "mode", f"{ref.mode:#o} is not between 0o1 and 0o777"


def merge_trees(trees: Iterable[Sequence[FileRef]]) -> list[FileRef]:
    """Return the union of trees, sorted by path. Where paths conflict, the earlier tree wins."""
    merged: dict[str, FileRef] = {}
    directories: set[str] = set()
    entries = sorted((e for tree in trees for e in tree), key=lambda e: e.directory)
    paths = {entry.path for entry in entries}
    for entry in entries:
        # Only a parent that is also an entry can conflict. All parents could need gigabytes.
        parents = paths.intersection(accumulate(entry.path.split("/")[:-1], "{}/{}".format))
        below_a_file = any(p in merged and not merged[p].directory for p in parents)
        hides_a_directory = entry.path in directories and not entry.directory
        if entry.path not in merged and not hides_a_directory and not below_a_file:
            merged[entry.path] = entry
            directories |= parents
    # A directory without a time is listed only to say that it exists.
    implied = {path for path in directories & merged.keys() if not merged[path].mtime_ns}
    return _relinked([merged[path] for path in sorted(merged.keys() - implied)])


def _relinked(entries: Sequence[FileRef]) -> list[FileRef]:
    """Where the original of hard links has lost a conflict, make the first link the original."""
    originals = {(entry.path, entry.sha256): entry.path for entry in entries if not entry.hardlink}

    def relink(entry: FileRef) -> FileRef:
        original = originals.setdefault((entry.hardlink, entry.sha256), entry.path)
        return changed(entry, hardlink="" if original == entry.path else original)

    return [relink(entry) if entry.hardlink else entry for entry in entries]
