"""Read and unpack stored trees (docs/internals/trees.md), which may be hostile.

contents = TreeContents()
entries = await contents.add(decode_manifest(data), read_blob)
await contents.unpack(writer)    # or `contents.read(entry)` for one file
"""

import asyncio
import hashlib
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import aclosing
from itertools import groupby
from typing import NamedTuple

from intertie.base.background import in_order, in_thread_if_large
from intertie.errors import Reason, error, invalid
from intertie.model.chunks import CHUNK_BYTES, ZERO_CHUNK, Extent, chunk_ranges, digest_of_chunks
from intertie.model.manifest import MAX_FILES, BundleRef, Manifest, bundle_offsets, decode_manifest
from intertie.model.spec import FileRef
from intertie.tree.writer import TreeWriter

READ_AHEAD = 12
"""The blobs that unpacking holds. Parallel streams end together, so the next ones must start while
those blobs are written."""
_STREAM_AHEAD = 4

ReadBlob = Callable[[str, int], Awaitable[bytes]]
"""Takes a digest and a size of at most `CHUNK_BYTES`, and returns the verified content."""


async def read_verified(stream: AsyncGenerator[bytes, None], sha256: str, max_bytes: int) -> bytes:
    """Return the blob that a stream has, and close the stream. Raises DIGEST_MISMATCH."""
    pieces = []
    size = 0
    async with aclosing(stream):
        async for piece in stream:
            if (size := size + len(piece)) > max_bytes:
                break
            pieces.append(piece)
    data = b"".join(pieces)
    digest = await in_thread_if_large(len(data), hashlib.sha256, data)
    if size > max_bytes or digest.hexdigest() != sha256:
        raise error(
            Reason.DIGEST_MISMATCH,
            f"The content received for blob {sha256} does not match its size and digest.",
            remedy="Try again. If the error persists, report it to the region's operator.",
        )
    return data


class _Blob(NamedTuple):
    sha256: str
    size: int
    read: ReadBlob

    async def fetch(self) -> bytes:
        if (self.sha256, self.size) == (ZERO_CHUNK, CHUNK_BYTES):
            return bytes(CHUNK_BYTES)
        data = await self.read(self.sha256, self.size)
        if len(data) != self.size:
            raise invalid("files", f"blob {self.sha256} does not have the stated {self.size} bytes")
        return data


class _Location(NamedTuple):
    """The chunks of a file, or its bundle and its offset in there."""

    blobs: tuple[_Blob, ...] = ()
    offset: int = 0


class TreeContents:
    """Finds the content of the files of some trees, by digest and size.

    Callers may therefore select, merge and rename the entries. The methods raise INVALID_FIELD for
    a malformed tree, and the errors of its `ReadBlob`.
    """

    def __init__(self) -> None:
        self._locations: dict[tuple[str, int], _Location] = {}
        self._last: tuple[_Blob, bytes] | None = None

    async def add(
        self, manifest: Manifest, read: ReadBlob, max_entries: int = MAX_FILES
    ) -> list[FileRef]:
        """Return a tree's entries, sorted by path. Raises TOO_LARGE over `max_entries`.

        This reads only the indexes of the bundles. Paths of different bundles may conflict.
        """
        entries = list(manifest.files)
        if manifest.files:
            await asyncio.to_thread(self._add_files, manifest, read)
        reads = (_Blob(each.index, each.index_size, read).fetch() for each in manifest.bundles)
        async with aclosing(in_order(reads, _STREAM_AHEAD)) as indexes:
            for bundle in manifest.bundles:
                entries += await in_thread_if_large(
                    bundle.index_size, self._add_bundle, bundle, await anext(indexes), read
                )
                if len(entries) > max_entries:
                    break
        if len(entries) > max_entries:
            raise error(Reason.TOO_LARGE, f"The tree lists more than {max_entries} files.")
        return sorted(entries, key=lambda entry: entry.path)

    def _add_files(self, manifest: Manifest, read: ReadBlob) -> None:
        for sha256, size in {(file.sha256, file.size) for file in manifest.files if file.size}:
            chunks = manifest.chunks.get(sha256, (sha256,))
            if len(chunks) != -(-size // CHUNK_BYTES) or digest_of_chunks(chunks) != sha256:
                raise invalid("manifest.chunks", f"these are not the chunks of the file {sha256}")
            ranges = zip(chunks, chunk_ranges(size), strict=True)
            blobs = tuple(_Blob(chunk, length, read) for chunk, (_, length) in ranges)
            self._locations.setdefault((sha256, size), _Location(blobs))

    def _add_bundle(self, bundle: BundleRef, index: bytes, read: ReadBlob) -> Sequence[FileRef]:
        entries = decode_manifest(index).files
        offsets = bundle_offsets(entries)
        if sum(size for _, size in offsets) != bundle.size:
            raise invalid("manifest.bundles", f"{bundle.sha256} does not have its files' size")
        blobs = (_Blob(bundle.sha256, bundle.size, read),)
        for content, offset in offsets.items():
            self._locations.setdefault(content, _Location(blobs, offset))
        return entries

    def extents(self, entry: FileRef) -> tuple[Extent, ...]:
        """Return where the content of an entry is."""
        blobs, offset = self._locate(entry)
        return tuple(Extent(sha256=blob.sha256, size=blob.size, offset=offset) for blob in blobs)

    def add_extents(self, entry: FileRef, extents: Sequence[Extent], read: ReadBlob) -> None:
        """Add one file, given the `extents` from another instance."""
        if extents and (entry.sha256, entry.size) not in self._locations:
            blobs = tuple(_Blob(extent.sha256, extent.size, read) for extent in extents)
            self._locations[entry.sha256, entry.size] = _Location(blobs, extents[0].offset)

    def _locate(self, entry: FileRef) -> _Location:
        if not entry.size:
            return _Location()
        if (entry.sha256, entry.size) not in self._locations:
            raise invalid("files", f"the tree has no blob with the content of {entry.path!r}")
        return self._locations[entry.sha256, entry.size]

    def blobs(self, entries: Iterable[FileRef]) -> dict[str, int]:
        """Return the sizes of the blobs that have the content of some entries, by digest."""
        return {blob.sha256: blob.size for blobs, _ in self._by_blobs(entries) for blob in blobs}

    def in_stored_order(self, entries: Iterable[FileRef]) -> list[FileRef]:
        """Sort entries so that reading one after another fetches each bundle once."""
        return sorted(entries, key=lambda entry: [b.sha256 for b in self._locate(entry).blobs[:1]])

    def _by_blobs(
        self, entries: Iterable[FileRef]
    ) -> Iterator[tuple[Sequence[_Blob], list[FileRef]]]:
        """Yield each bundle with its files, and each file of several chunks alone."""
        for blobs, files in groupby(self.in_stored_order(entries), lambda e: self._locate(e).blobs):
            if len(blobs) > 1:
                yield from ((blobs, [file]) for file in files)
            else:
                yield blobs, list(files)

    async def read(self, entry: FileRef, offset: int = 0) -> AsyncGenerator[bytes, None]:
        """Stream a file from an offset in bytes, in pieces of up to `CHUNK_BYTES`."""
        blobs, start = self._locate(entry)
        if len(blobs) == 1:
            if self._last is None or self._last[0] != blobs[0]:
                self._last = blobs[0], await blobs[0].fetch()
            yield self._last[1][start + offset : start + entry.size]
            return
        first, start = divmod(offset, CHUNK_BYTES)
        async with aclosing(in_order(map(_Blob.fetch, blobs[first:]), _STREAM_AHEAD)) as chunks:
            async for chunk in chunks:
                yield chunk[start:]
                start = 0

    async def read_chunk(self, entry: FileRef, number: int) -> bytes:
        """Return one chunk of a file, counted from 0."""
        blobs, start = self._locate(entry)
        return (await blobs[number].fetch())[start : start + entry.size]

    async def unpack(
        self, writer: TreeWriter, on_written: Callable[[int], None] = lambda _size: None
    ) -> None:
        """Write `writer.files`. The caller then calls `writer.finish`. Also raises OSError."""
        groups = await asyncio.to_thread(list, self._by_blobs(writer.files))
        reads = (blob.fetch() for blobs, _ in groups for blob in blobs)
        async with aclosing(in_order(reads, READ_AHEAD)) as contents:
            for blobs, files in groups:
                if len(blobs) > 1:
                    with writer.create(files[0]) as file:
                        for blob in blobs:
                            await asyncio.to_thread(writer.append, file, await anext(contents))
                            on_written(blob.size)
                else:
                    data = await anext(contents) if blobs else b""
                    await asyncio.to_thread(self._extract, writer, files, data)
                    on_written(sum(entry.size for entry in files))

    def _extract(self, writer: TreeWriter, files: Sequence[FileRef], data: bytes) -> None:
        with writer.parents() as parents:
            for entry in files:
                start = self._locate(entry).offset
                writer.put(parents, entry, data[start : start + entry.size])
