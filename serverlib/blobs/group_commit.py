"""Add the chunks that arrive close together to their lease in one commit."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field

from intertie.model.chunks import CHUNK_BYTES
from serverlib.blobs.batches import BATCH_CHUNKS
from serverlib.blobs.references import Reference, References

MAX_WAIT_S = 0.3


@dataclass(slots=True)
class _Group:
    sizes: dict[str, int] = field(default_factory=dict)
    is_full: asyncio.Event = field(default_factory=asyncio.Event)


class GroupCommit:
    """The open groups, by the key of their lease."""

    def __init__(self, references: References) -> None:
        self._references = references
        self._groups: dict[str, tuple[_Group, asyncio.Task[None]]] = {}

    async def add(self, lease: Reference, sha256: str, size: int) -> None:
        """Return when the lease has the blob. Raises as `References.add`."""
        if lease.key not in self._groups:
            group = _Group()
            self._groups[lease.key] = group, asyncio.create_task(self._commit(lease, group))
        group, commit = self._groups[lease.key]
        group.sizes[sha256] = size
        # Only after a whole chunk is another one likely to follow.
        if len(group.sizes) >= BATCH_CHUNKS or size != CHUNK_BYTES:
            group.is_full.set()
        await asyncio.shield(commit)

    async def _commit(self, lease: Reference, group: _Group) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(MAX_WAIT_S):
                await group.is_full.wait()
        del self._groups[lease.key]
        await self._references.add(lease, group.sizes)
