"""Manifests: blobs that list the files of a checkpoint or output tree with their digests.

The encoding is JSON with sorted keys and no spaces, so that equal trees have equal digests:

    {"files":[{"mode":420,"path":"model.npz","sha256":"...","size":123}],"version":1}

A manifest with chunked files (`intertie.model.chunks`) has version 2, and also the key `chunks`:

    {"chunks":{"DIGEST OF A FILE":["DIGEST OF ITS FIRST CHUNK",...]},"files":[...],"version":2}

Agents read manifests written by other machines, so decoding validates every path.
"""

import hashlib
import json
import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate
from posixpath import commonprefix
from typing import Any

import msgspec

from intertie.base.values import Value, changed
from intertie.errors import invalid
from intertie.model.chunks import CHUNK_BYTES, ChunkLists, chunk_ranges
from intertie.model.spec import FileRef
from intertie.model.texts import path_conflicts, relative_path_error, text_error

VERSION, CHUNKED_VERSION = 1, 2
MAX_FILES = 100_000
MAX_SNAPSHOT_FILES = 2 * MAX_FILES
"""A snapshot has a checkpoint and outputs. Its manifest lists their small files as bundles."""
MAX_BYTES = 32 << 20
"""Maximum size of an encoded manifest. The chunks of 1 TiB take 8.4 MiB."""
OUTPUTS_PREFIX = ".intertie-outputs/"
WORK_PREFIX = ".intertie-work/"
"""A snapshot has the checkpoint directory at its top. The output directory and the saved parts of
the work directory are below these prefixes."""

_SHA256 = re.compile(r"[0-9a-f]{64}")
_KEYS = frozenset(FileRef.__struct_fields__)
_MAX_LINK_BYTES = 4095


class Manifest(Value, frozen=True, kw_only=True):
    """The entries of a tree.

    `live` names the logs and databases of a snapshot, which are no part of a save.
    A file whose digest is in `chunks` has no blob of its own.
    """

    files: tuple[FileRef, ...]
    live: tuple[str, ...] = ()
    chunks: ChunkLists = msgspec.field(default_factory=dict)

    @property
    def size(self) -> int:
        """Total size of the files in bytes."""
        return tree_size(self.files)

    @property
    def blobs(self) -> dict[str, int]:
        """The size in bytes of each blob that holds the content, by digest, in the files' order."""
        blobs: dict[str, int] = {}
        for sha256, size in {ref.sha256: ref.size for ref in self.files if ref.is_file}.items():
            if sha256 in self.chunks:
                sizes = (length for _, length in chunk_ranges(size))
                blobs.update(zip(self.chunks[sha256], sizes, strict=True))
            else:
                blobs[sha256] = size
        return blobs


def encode_manifest(manifest: Manifest) -> bytes:
    """Encode a manifest as canonical JSON."""
    files = [
        {"mode": ref.mode, **msgspec.to_builtins(ref)}
        for ref in sorted(manifest.files, key=lambda ref: ref.path)
    ]
    body: dict[str, object] = {"files": files, "version": VERSION}
    if manifest.chunks:
        body |= {"chunks": manifest.chunks, "version": CHUNKED_VERSION}
    if manifest.live:
        body["live"] = manifest.live
    return json.dumps(body, sort_keys=True, separators=(",", ":"), ensure_ascii=False).encode()


def tree_digest(files: Iterable[FileRef]) -> str:
    """Return the SHA-256 of the manifest of these entries."""
    return hashlib.sha256(encode_manifest(Manifest(files=tuple(files)))).hexdigest()


EMPTY_MANIFEST = tree_digest(())
"""The digest of the manifest of an empty tree."""


def decode_manifest(data: bytes) -> Manifest:
    """Decode and validate an untrusted manifest. Raises INVALID_FIELD for the first error."""
    if len(data) > MAX_BYTES:
        raise invalid("manifest", f"{len(data)} bytes; the limit is {MAX_BYTES}")
    try:
        body = json.loads(data)
    except (ValueError, RecursionError) as error:
        raise invalid("manifest", f"is not valid JSON: {error}") from None
    if not isinstance(body, dict) or set(body) - {"live", "chunks"} != {"files", "version"}:
        raise invalid("manifest", "must be an object with the keys files and version")
    version = CHUNKED_VERSION if "chunks" in body else VERSION
    if body["version"] != version:
        raise invalid("manifest.version", f"{body['version']!r} is not {version}")
    if not isinstance(body["files"], list):
        raise invalid("manifest", "files must be a list")
    if len(body["files"]) > MAX_FILES:
        raise invalid("manifest.files", f"{len(body['files'])} files; the limit is {MAX_FILES}")
    files = tuple(_file(f"manifest.files[{i}]", entry) for i, entry in enumerate(body["files"]))
    for field, problem in tree_errors(files):
        raise invalid(f"manifest.files{field}", problem)
    chunks = _chunk_lists(body.get("chunks", {}), files)
    live = body.get("live", [])
    if not isinstance(live, list) or not all(isinstance(path, str) for path in live):
        raise invalid("manifest.live", "must be a list of paths")
    return Manifest(files=files, live=tuple(live), chunks=chunks)


def _chunk_lists(body: object, files: Sequence[FileRef]) -> ChunkLists:
    try:
        lists = msgspec.convert(body, dict[str, tuple[str, ...]])
    except msgspec.ValidationError as exc:
        raise invalid("manifest.chunks", str(exc)) from None
    sizes = {(ref.sha256, ref.size) for ref in files if ref.is_file and ref.sha256 in lists}
    if not len(sizes) == len(dict(sizes)) == len(lists):
        raise invalid("manifest.chunks", "each key must be the digest of files of one size")
    for sha256, size in sizes:
        count = -(-size // CHUNK_BYTES)
        if len(lists[sha256]) != count or not all(map(_SHA256.fullmatch, lists[sha256])):
            raise invalid("manifest.chunks", f"the file {sha256} needs a list of {count} digests")
    return lists


def _file(field: str, entry: Any) -> FileRef:  # noqa: ANN401 - anything that JSON can hold
    if not isinstance(entry, dict) or not set(entry) <= _KEYS:
        raise invalid(field, f"must be an object with keys from {', '.join(sorted(_KEYS))}")
    try:
        return msgspec.convert(entry, FileRef)
    except msgspec.ValidationError as exc:
        raise invalid(field, str(exc)) from None


def tree_size(entries: Iterable[FileRef]) -> int:
    """Return the bytes of all files of a tree, counting hard-linked files once."""
    return sum({(ref.hardlink or ref.path, ref.sha256): ref.size for ref in entries}.values())


def count_directories(entries: Iterable[FileRef]) -> int:
    """Return how many directories a tree has, including those that its paths only imply."""
    count, previous = 0, ""
    for path in sorted(f"{ref.path}/" if ref.directory else ref.path for ref in entries):
        count += path.count("/", len(commonprefix([previous, path])))
        previous = path
    return count


def tree_errors(entries: Sequence[FileRef]) -> Iterator[tuple[str, str]]:
    """Yield a field, such as `[3].path`, and a problem for each defect of an untrusted tree."""
    for i, ref in enumerate(entries):
        for field, problem in entry_errors(ref):
            yield f"[{i}].{field}", problem
    for i, problem in path_conflicts(ref.path for ref in entries):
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
        if entry.path not in merged and entry.path not in directories and not below_a_file:
            merged[entry.path] = entry
            directories |= parents
    return _relinked([merged[path] for path in sorted(merged.keys() - directories)])


def _relinked(entries: Sequence[FileRef]) -> list[FileRef]:
    """Where the original of hard links has lost a conflict, make the first link the original."""
    originals = {(entry.path, entry.sha256): entry.path for entry in entries if not entry.hardlink}

    def relink(entry: FileRef) -> FileRef:
        original = originals.setdefault((entry.hardlink, entry.sha256), entry.path)
        return changed(entry, hardlink="" if original == entry.path else original)

    return [relink(entry) if entry.hardlink else entry for entry in entries]
