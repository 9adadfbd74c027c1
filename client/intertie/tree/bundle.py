"""Bundles: many files of a tree in one blob, so that small files cost about as much as a tar.

A bundle is a manifest (`intertie.model.manifest`), a newline, and the content of each distinct file
in manifest order. A list of files refers to it with the path `.intertie-bundle-DIGEST-HEADER`, and
the receiver replaces that entry with the bundle's entries. HEADER is the SHA-256 of the first line.
A reader that fetches only some of the files verifies their digests with it.
"""

import asyncio
import hashlib
from bisect import bisect_left, bisect_right
from collections.abc import AsyncGenerator, Container, Mapping, MutableMapping, Sequence
from contextlib import aclosing

from intertie.errors import Reason, error
from intertie.model.manifest import MAX_BYTES, MAX_FILES, Manifest, decode_manifest, encode_manifest
from intertie.model.outputs import BUNDLE_PREFIX, bundle_layout
from intertie.model.spec import FileRef
from intertie.tree.reader import RefusedError, TreeReader

MAX_UNBUNDLED = 64
"""A tree with at most this many small entries is not bundled."""
SMALL_BYTES = 256 << 10
MAX_BUNDLES = 256
"""About how many bundles an upload may have. Each costs a request, and an entry in the spec."""
_MIN_AVERAGE_BYTES = 512 << 10
_ENTRY_BYTES = 200
"""The size of an entry in a header, roughly."""
_MAX_FACTOR = 8
"""A bundle ends at this multiple of the average, whatever its paths are."""
_CHUNK_BYTES = 1 << 20


class Bundle:
    """A bundle that is assembled while it is read, so that it needs no disk space. All calls block.

    Args:
        tree: Where the files are.
        entries: Hashed entries, sorted by path.
        known: The digests of bundles by those of their headers, which determine the content.
            A known bundle is not read. This one is added.

    Raises:
        RefusedError: A file has changed since it was hashed, or the manifest is too long.
        OSError: A file cannot be read.
    """

    def __init__(
        self,
        tree: TreeReader,
        entries: Sequence[FileRef],
        known: MutableMapping[str, str] | None = None,
    ) -> None:
        self.tree = tree
        self.entries = tuple(entries)
        self._header = encode_manifest(Manifest(files=self.entries)) + b"\n"
        if len(self._header) > MAX_BYTES:
            raise RefusedError(f"the list of {len(entries)} files is too long")
        self._layout = bundle_layout(entries, len(self._header))
        self._starts = [start for start, _ in self._layout]
        self.size = len(self._header) + sum(entry.size for _, entry in self._layout)
        known = {} if known is None else known
        key = hashlib.sha256(self._header).hexdigest()
        self.sha256 = known[key] = known.get(key) or self._hash()
        path = bundle_path(self.sha256, self._header)
        self.ref = FileRef(path=path, sha256=self.sha256, size=self.size)

    def _hash(self) -> str:
        digest = hashlib.sha256(self._header)
        ranges = [
            (entry, offset, _CHUNK_BYTES)
            for _, entry in self._layout
            for offset in range(0, entry.size, _CHUNK_BYTES)
        ]
        for (entry, offset, _), data in zip(ranges, self.tree.read_ranges(ranges), strict=True):
            if offset == 0:
                of_file = hashlib.sha256()
            of_file.update(data)
            if offset + _CHUNK_BYTES >= entry.size and of_file.hexdigest() != entry.sha256:
                raise RefusedError(f"{entry.path!r} changed while it was read")
            digest.update(data)
        return digest.hexdigest()

    def read(self, offset: int, limit: int) -> bytes:
        """Return up to `limit` bytes, starting at `offset`."""
        end = min(offset + limit, self.size)
        first = max(0, bisect_right(self._starts, offset) - 1)
        ranges = (
            (entry, max(0, offset - start), end - max(offset, start))
            for start, entry in self._layout[first : bisect_left(self._starts, end)]
        )
        return b"".join([self._header[offset:end], *self.tree.read_ranges(ranges)])


def average_bundle_bytes(entries: Sequence[FileRef], max_bundles: int = MAX_BUNDLES) -> int:
    """Return the size of the bundles of an upload. Its steps are large, so it rarely changes."""
    total = sum(entry.size + _ENTRY_BYTES for entry in entries)
    average = _MIN_AVERAGE_BYTES
    while average * max_bundles < total:
        average *= 4
    return average


def bundle_small_files(
    tree: TreeReader,
    entries: Sequence[FileRef],
    keep: Container[str],
    average_bytes: int,
    known: MutableMapping[str, str] | None = None,
    small_bytes: int = SMALL_BYTES,
) -> tuple[list[FileRef], list[Bundle]]:
    """Return a shorter list of entries, and the bundles that it refers to. Raises as `Bundle`.

    Large files and the paths in `keep` stay separate blobs. The boundaries between bundles depend
    only on paths and sizes, so a change to one file leaves the other bundles as they are.
    """
    small = {e.path for e in entries if e.size <= small_bytes and e.path not in keep}
    if len(small) <= MAX_UNBUNDLED:
        return list(entries), []
    groups: list[list[FileRef]] = [[]]
    size = 0
    for entry in entries:
        if entry.path in small:
            groups[-1].append(entry)
            weight = entry.size + _ENTRY_BYTES
            size += weight
            path_hash = int.from_bytes(hashlib.sha256(entry.path.encode()).digest()[:8])
            is_boundary = path_hash % average_bytes < weight
            if is_boundary or size > _MAX_FACTOR * average_bytes or len(groups[-1]) == MAX_FILES:
                groups.append([])
                size = 0
    bundles = [Bundle(tree, group, known) for group in groups if group]
    return [*(b.ref for b in bundles), *(e for e in entries if e.path not in small)], bundles


def bundle_path(sha256: str, start: bytes) -> str:
    """Return the path that refers to a bundle, given its digest and at least its first line."""
    header = start.partition(b"\n")[0]
    return f"{BUNDLE_PREFIX}{sha256}-{hashlib.sha256(header).hexdigest()}"


def is_bundle(entry: FileRef) -> bool:
    """Return whether an entry refers to a bundle."""
    return bool(entry.sha256) and entry.path.startswith(BUNDLE_PREFIX + entry.sha256)


def decode_header(line: bytes) -> tuple[tuple[FileRef, ...], Mapping[str, int]]:
    """Return a bundle's entries and the offset of each digest, from its first line without newline.

    Raises:
        IntertieError: INVALID_FIELD if the line is not a valid manifest.
    """
    entries = decode_manifest(line).files
    return entries, {entry.sha256: start for start, entry in bundle_layout(entries, len(line) + 1)}


async def read_bundle_header(
    stream: AsyncGenerator[bytes, None], path: str, sha256: str
) -> tuple[tuple[FileRef, ...], Mapping[str, int]]:
    """Read the start of a bundle and close the stream. Returns as `decode_header`.

    `path` and `sha256` are those of the entry that refers to the bundle.

    Raises:
        IntertieError: DIGEST_MISMATCH if the header is not that of the entry; as `decode_header`.
    """
    header = bytearray()
    async with aclosing(stream):
        async for chunk in stream:
            line, newline, _ = chunk.partition(b"\n")
            header += line
            if newline or len(header) > MAX_BYTES:
                break
    if await asyncio.to_thread(bundle_path, sha256, bytes(header)) != path:
        raise error(
            Reason.DIGEST_MISMATCH,
            "The list of files in a bundle does not match its digest.",
            remedy="Try again. If the error persists, report it to the region's operator.",
        )
    return await asyncio.to_thread(decode_header, bytes(header))
