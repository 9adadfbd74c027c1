"""Turn the files of a directory into the blobs of a tree (docs/internals/trees.md).

    plan = plan_tree(map(Listed, reader.scan().entries))   # `plan.new_bytes` may be sent
    tree = await Packer(reader, send).pack(plan)           # reads, hashes and sends
    await upload(tree.sources())                           # the manifest, and whatever is missing

A part is a bundle or one larger file. Parts keep their entries compressed, because a home can have
millions of them.
"""

import asyncio
import hashlib
import time
import zlib
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from functools import partial
from heapq import nlargest
from itertools import groupby
from posixpath import dirname
from typing import NamedTuple, TypeVar

import msgspec

from intertie.base.background import in_order, wait_all
from intertie.base.values import Value, changed
from intertie.model.chunks import CHUNK_BYTES, ZERO_CHUNK, chunk_ranges, digest_of_chunks
from intertie.model.manifest import (
    MAX_BYTES,
    MAX_FILES,
    MAX_ORDERED,
    BundleRef,
    DiskNotes,
    Manifest,
    bundle_offsets,
    encode_manifest,
)
from intertie.model.spec import FileRef
from intertie.tree.contents import TreeContents
from intertie.tree.reader import RefusedError, TreeReader
from intertie.tree.sources import BlobContent, Bytes, FetchedBlob, FileChunk, LazyBlob

SMALL_BYTES = 1 << 20
"""Files up to this size are in bundles."""
WINDOW = 6
"""The blobs that a packer has in memory at once."""
_MEAN_BUNDLE_BYTES = 2 << 20
_ENTRY_WEIGHT = 1 << 10
"""Counts towards the size of a bundle for each entry, which bounds their number."""
_LISTING_BYTES = 256
"""The most that a digest and the keys around it add to a manifest or an index."""
_ORDERED_PER_DIRECTORY = 64

T = TypeVar("T")
SendBlob = Callable[[Bytes], Awaitable[object]]


class Listed(NamedTuple):
    """An entry to pack. Its digest is ignored.

    Attributes:
        version: Any text that changes whenever the content does. Without one, it is always read.
        ctime_ns: Its change time, if the tree is to keep the order of changes.
    """

    entry: FileRef
    version: str = ""
    ctime_ns: int = 0


class PackedPart(Value, frozen=True, kw_only=True):
    """A bundle or the chunks of a file, and the compressed entries with their digests."""

    entries: bytes
    bundle: BundleRef | None = None
    chunks: tuple[str, ...] = ()


PackMemo = dict[bytes, PackedPart]
"""The parts of the last tree, by a digest of their entries and versions."""


@dataclass(slots=True)
class TreePlan:
    """The parts of a tree that has not been read yet.

    Attributes:
        memo: Its parts that are already packed. Packing adds the others, for the next plan.
        parts: The key in `memo`, which may be empty, and the compressed entries of each.
        new_bytes: The most that packing sends, with the manifest, unless files grow.
    """

    memo: PackMemo = field(default_factory=dict)
    parts: list[tuple[bytes, bytes]] = field(default_factory=list)
    order: tuple[str, ...] = ()
    disk: DiskNotes = field(default_factory=DiskNotes)
    new_bytes: int = _LISTING_BYTES

    def unpacked(self) -> Iterator[FileRef]:
        """Yield the entries that packing will read."""
        for key, entries in self.parts:
            if key not in self.memo:
                yield from _expand(entries)


def plan_tree(listing: Iterable[Listed], memo: PackMemo | None = None) -> TreePlan:
    """Divide entries, which must come in a repeatable order, into parts. Blocks.

    Parts that are in `memo` will be neither read nor sent.
    """
    plan = TreePlan()
    newest: list[tuple[int, str]] = []
    inodes: set[str] = set()
    for group in _groups(listing):
        entries = [each.entry for each in group]
        key = b""
        if all(each.version or not each.entry.is_file for each in group):
            key = hashlib.sha256(msgspec.msgpack.encode(group)).digest()
        plan.parts.append((key, _compress(entries)))
        first = entries[0]
        plan.new_bytes += _listing_bytes(first) + first.size // CHUNK_BYTES * _LISTING_BYTES
        if memo and (known := memo.get(key)):
            plan.memo[key] = known
        elif (first.hardlink or first.path) not in inodes:
            plan.new_bytes += sum(entry.size + _listing_bytes(entry) for entry in entries)
        if first.size > SMALL_BYTES:
            inodes.add(first.hardlink or first.path)
        changes = ((each.ctime_ns, each.entry.path) for each in group if each.ctime_ns)
        for _, siblings in groupby(changes, key=lambda change: dirname(change[1])):
            newest += nlargest(_ORDERED_PER_DIRECTORY, siblings)
        if len(newest) > 2 * MAX_ORDERED:
            newest = nlargest(MAX_ORDERED, newest)
    plan.order = tuple(path for _, path in sorted(newest)[-MAX_ORDERED:])
    plan.new_bytes += len(msgspec.json.encode(plan.order))
    return plan


def _groups(listing: Iterable[Listed]) -> Iterator[list[Listed]]:
    """Whether an entry ends a bundle depends on that entry, so a change leaves other bundles."""
    group: list[Listed] = []
    group_bytes = 0
    for each in listing:
        if each.entry.size > SMALL_BYTES:
            yield [each]
            continue
        group.append(each)
        weight = each.entry.size + max(_ENTRY_WEIGHT, _listing_bytes(each.entry))
        group_bytes += weight
        path_hash = int.from_bytes(hashlib.sha256(each.entry.path.encode()).digest()[:8])
        if path_hash % _MEAN_BUNDLE_BYTES < weight or group_bytes > CHUNK_BYTES - SMALL_BYTES:
            yield group
            group = []
            group_bytes = 0
    if group:
        yield group


def _listing_bytes(entry: FileRef) -> int:
    return len(msgspec.json.encode(entry)) + _LISTING_BYTES


def _compress(entries: Sequence[FileRef]) -> bytes:
    return zlib.compress(msgspec.msgpack.encode(entries), level=1)


def _expand(entries: bytes) -> tuple[FileRef, ...]:
    return msgspec.msgpack.decode(zlib.decompress(entries), type=tuple[FileRef, ...])


@dataclass(frozen=True, slots=True)
class PackedTree:
    """A tree whose digest is `manifest.sha256`. `blobs` has the sizes of its other blobs."""

    manifest: Bytes
    blobs: dict[str, int]
    reader: TreeReader
    parts: Sequence[PackedPart]

    def entries(self) -> list[FileRef]:
        """Return all entries with their digests, sorted by path. Blocks."""
        entries = (entry for part in self.parts for entry in _expand(part.entries))
        return sorted(entries, key=lambda entry: entry.path)

    def sources(self) -> list[BlobContent]:
        """Return all blobs, the manifest last. They read the files again, and do not verify."""
        sources = {blob.sha256: blob for part in self.parts for blob in self._sources(part)}
        return [*sources.values(), self.manifest]

    def _sources(self, part: PackedPart) -> Iterator[BlobContent]:
        def index() -> bytes:
            return encode_manifest(Manifest(files=_expand(part.entries)))

        def content() -> bytes:
            return self.reader.read_bundle(_expand(part.entries))

        if part.bundle is None:
            (entry,) = _expand(part.entries)
            for sha256, (start, size) in zip(part.chunks, chunk_ranges(entry.size), strict=True):
                yield FileChunk(self.reader, entry, sha256, size, start)
            return
        yield LazyBlob(part.bundle.index, part.bundle.index_size, index)
        if part.bundle.size:
            yield LazyBlob(part.bundle.sha256, part.bundle.size, content)


class _Checksum:
    """The SHA-256 of a file whose chunks are read in parallel."""

    def __init__(self) -> None:
        self.hash = hashlib.sha256()
        self._size = 0
        self._turn = asyncio.Condition()

    async def add(self, offset: int, data: bytes) -> None:
        async with self._turn:
            await self._turn.wait_for(lambda: self._size == offset)
            await asyncio.to_thread(self.hash.update, data)
            self._size += len(data)
            self._turn.notify_all()


class Packer:
    """Packs one tree. `cpu_s` is the CPU time that reading and hashing have taken.

    Args:
        reader: Where the files are.
        send: Gets each blob that was read, but not the manifest. None only hashes.
        with_checksums: Whether to fill `Manifest.checksums`. The plan must have no memo.
    """

    def __init__(
        self,
        reader: TreeReader,
        send: SendBlob | None = None,
        *,
        with_checksums: bool = False,
    ) -> None:
        self._with_checksums = with_checksums
        self._checksums: dict[str, str] = {}
        self._reader = reader
        self._sink = send
        self._slots = asyncio.Semaphore(WINDOW)
        self._sent: set[str] = set()
        self._inode_locks = defaultdict[str, asyncio.Lock](asyncio.Lock)
        self._inode_chunks: dict[tuple[str, int], tuple[str, ...]] = {}
        self.cpu_s = 0.0

    async def pack(self, plan: TreePlan, location: str = "") -> PackedTree:
        """Read, hash and send the new parts of a plan. For `location`, see `Manifest`.

        Raises:
            RefusedError: A file has changed since it was listed, or the manifest is too long.
            OSError: A file cannot be read.
            IntertieError: An error of `send`.
        """
        jobs = (self._part(plan.memo, key, entries) for key, entries in plan.parts)
        async with aclosing(in_order(jobs, WINDOW)) as results:
            parts = [part async for part in results]
        return await self._in_thread(lambda: self._finish(parts, plan, location))

    async def _pack_file(self, entry: FileRef) -> tuple[str, ...]:
        """Send a larger file, and return the digests of its chunks."""
        inode = entry.hardlink or entry.path
        async with self._inode_locks[inode]:
            if (inode, entry.size) not in self._inode_chunks:
                needs_checksum = self._with_checksums and entry.size > CHUNK_BYTES
                checksum = _Checksum() if needs_checksum else None
                jobs = (self._chunk(entry, *each, checksum) for each in chunk_ranges(entry.size))
                async with aclosing(in_order(jobs, WINDOW)) as digests:
                    chunks = tuple([each async for each in digests])
                self._inode_chunks[inode, entry.size] = chunks
                if checksum is not None:
                    self._checksums[digest_of_chunks(chunks)] = checksum.hash.hexdigest()
        return self._inode_chunks[inode, entry.size]

    async def _part(self, memo: PackMemo, key: bytes, compressed: bytes) -> PackedPart:
        if key in memo:
            return memo[key]
        entries = _expand(compressed)
        if entries[0].size <= SMALL_BYTES:
            async with self._slots:
                part, blobs = await self._in_thread(lambda: self._bundle(entries))
                await wait_all(*map(self._send, blobs))
        else:
            entry = entries[0]
            chunks = await self._pack_file(entry)
            hashed = changed(entry, sha256=digest_of_chunks(chunks))
            part = PackedPart(entries=_compress([hashed]), chunks=chunks)
        if key:
            memo[key] = part
        return part

    def _bundle(self, listed: Sequence[FileRef]) -> tuple[PackedPart, list[Bytes]]:
        entries = []
        contents = {}
        for entry, data in self._reader.read_files(sorted(listed, key=lambda entry: entry.path)):
            sha256 = hashlib.sha256(data).hexdigest() if entry.is_file else ""
            contents[sha256] = data
            entries.append(changed(entry, sha256=sha256, size=len(data)))
        index = Bytes(encode_manifest(Manifest(files=tuple(entries))))
        content = Bytes(b"".join(contents[sha256] for sha256, _ in bundle_offsets(entries)))
        part = PackedPart(entries=_compress(entries), bundle=_bundle_ref(index, content))
        return part, [index, content]

    async def _chunk(
        self, entry: FileRef, offset: int, size: int, checksum: _Checksum | None
    ) -> str:
        def load() -> Bytes:
            if size == CHUNK_BYTES and self._reader.is_hole(entry, offset, size):
                chunk = Bytes(bytes(size), ZERO_CHUNK)
            else:
                chunk = Bytes(self._reader.read(entry, offset, size))
            # Stop early, because the chunks of a file that is being rewritten only fill the store.
            is_valid = self._reader.is_unchanged(entry)
            if chunk.size != size or not is_valid:
                raise RefusedError(f"{entry.path!r} changed while it was read")
            return chunk

        async with self._slots:
            chunk = await self._in_thread(load)
            if checksum is not None:
                await checksum.add(offset, chunk.data)
            await self._send(chunk)
        return chunk.sha256

    async def _send(self, blob: Bytes) -> None:
        if self._sink is not None and blob.size and blob.sha256 not in self._sent:
            self._sent.add(blob.sha256)
            await self._sink(blob)

    def _finish(
        self,
        parts: Sequence[PackedPart],
        plan: TreePlan,
        location: str,
    ) -> PackedTree:
        files = {_expand(part.entries)[0]: part.chunks for part in parts if part.chunks}
        manifest = Manifest(
            bundles=tuple(part.bundle for part in parts if part.bundle),
            files=tuple(files),
            chunks={file.sha256: chunks for file, chunks in files.items() if len(chunks) > 1},
            order=plan.order,
            disk=plan.disk,
            checksums=self._checksums,
            location=location if parts else "",
        )
        encoded = Bytes(encode_manifest(manifest))
        if encoded.size > MAX_BYTES or len(files) > MAX_FILES:
            raise RefusedError("the list of the files and their chunks is too long")
        return PackedTree(encoded, manifest.blobs, self._reader, parts)

    async def _in_thread(self, work: Callable[[], T]) -> T:
        def timed() -> T:
            started_s = time.thread_time()
            try:
                return work()
            finally:
                spent_s = time.thread_time() - started_s
                self.cpu_s += spent_s

        return await asyncio.to_thread(timed)


async def repack(entries: Sequence[FileRef], contents: TreeContents) -> list[FetchedBlob | Bytes]:
    """Return the blobs of a new tree of stored entries, the manifest last. Raises as `contents`.

    The bundles are new, so they have nothing of other entries. Larger files are not read here.
    """

    async def join(group: Sequence[FileRef]) -> bytes:
        small = {}
        for entry in contents.in_stored_order(group):
            small[entry.sha256] = b"".join([data async for data in contents.read(entry)])
        return b"".join(small[sha256] for sha256, _ in bundle_offsets(group))

    blobs: list[FetchedBlob | Bytes] = []
    bundles = []
    chunks: dict[str, tuple[str, ...]] = {}
    for listed in _groups(map(Listed, sorted(entries, key=lambda entry: entry.path))):
        group = tuple(each.entry for each in listed)
        if group[0].size <= SMALL_BYTES:
            index, content = Bytes(encode_manifest(Manifest(files=group))), Bytes(await join(group))
            bundles.append(_bundle_ref(index, content))
            blobs += [index, FetchedBlob(content.sha256, content.size, partial(join, group))]
        elif group[0].sha256 not in chunks:
            extents = contents.extents(group[0])
            chunks[group[0].sha256] = tuple(extent.sha256 for extent in extents)
            for number, extent in enumerate(extents):
                fetch = partial(contents.read_chunk, group[0], number)
                blobs.append(FetchedBlob(extent.sha256, extent.size, fetch))
    manifest = Manifest(
        bundles=tuple(bundles),
        files=tuple(entry for entry in entries if entry.size > SMALL_BYTES),
        chunks={sha256: digests for sha256, digests in chunks.items() if len(digests) > 1},
    )
    return [*(blob for blob in blobs if blob.size), Bytes(encode_manifest(manifest))]


def _bundle_ref(index: Bytes, content: Bytes) -> BundleRef:
    return BundleRef(
        index=index.sha256, index_size=index.size, sha256=content.sha256, size=content.size
    )
