"""Find the chunks of large outputs."""

import asyncio
from collections import OrderedDict
from collections.abc import Sequence

from intertie.errors import invalid
from intertie.model.chunks import chunk_ranges
from intertie.model.manifest import MAX_BYTES, decode_manifest
from intertie.model.task import StoredFile
from serverlib.blobs.store import BlobStore

MAX_CACHED_CHUNKS = 150_000
"""More than the chunks of 1 TiB."""


class OutputChunks:
    """Reads chunk lists. It caches them, because a relayed download asks for each megabyte."""

    def __init__(self, blobs: BlobStore) -> None:
        self._blobs = blobs
        self._cached: OrderedDict[StoredFile, Sequence[StoredFile]] = OrderedDict()

    async def segments(self, project: str, file: StoredFile) -> Sequence[StoredFile]:
        """Return the blobs of an output in order, each with its offset as `start`.

        Raises:
            IntertieError: NOT_FOUND, or INVALID_FIELD if the chunk list is not that of the file.
        """
        if not file.chunk_list:
            return [file]
        if (segments := self._cached.get(file)) is None:
            data = await self._blobs.of(project).get(file.chunk_list, MAX_BYTES)
            segments = self._cached[file] = await asyncio.to_thread(_decode, file, data)
            while sum(map(len, self._cached.values())) > max(MAX_CACHED_CHUNKS, len(segments)):
                self._cached.popitem(last=False)
        return segments


def _decode(file: StoredFile, data: bytes) -> list[StoredFile]:
    manifest = decode_manifest(data)
    if file.sha256 not in manifest.chunks or manifest.size != file.size or len(manifest.files) > 1:
        raise invalid("chunk_list", f"does not list the chunks of {file.path[:200]!r}")
    ranges = zip(manifest.chunks[file.sha256], chunk_ranges(file.size), strict=True)
    return [StoredFile(path="", sha256=chunk, size=size, start=at) for chunk, (at, size) in ranges]
