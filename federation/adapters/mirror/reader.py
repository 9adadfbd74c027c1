"""Read entries, roots and proofs of mirrored logs from the store."""

from collections.abc import Callable, Sequence
from typing import TypeVar

from federation.adapters.mirror.rows import ENTRY, SHARD, TILE, sort_key, tile_key
from intertie.metering.errors import ErrorCode, MeteringError
from intertie.metering.log.merkle import CompactRange, consistency_proof, inclusion_proof
from intertie.metering.log.tiles import (
    TileReader,
    TreeEdge,
    load_edge,
    load_range,
    stored_nodes,
    with_tiles,
)
from intertie.ports import Store

T = TypeVar("T")


class MirrorReader:
    """Read-only access to mirrored logs, by origin."""

    def __init__(self, store: Store) -> None:
        self._store = store

    async def entries(self, origin: str, start: int, end: int) -> Sequence[bytes]:
        """Return entries [start, end). Raises MeteringError if any is missing."""
        rows = await self._store.list_rows(
            ENTRY,
            origin,
            after=sort_key(start - 1) if start else "",
            before=sort_key(end),
            limit=end - start,
        )
        if len(rows) != end - start:
            raise MeteringError(
                ErrorCode.SEQ_GAP, f"expected entries [{start}, {end}), found {len(rows)} of them"
            )
        return [row.body for row in rows]

    async def edge_at(self, origin: str, size: int) -> TreeEdge:
        """Return the right edge of the tree at `size`, which is needed to append."""
        return await self._with_tiles(origin, lambda tiles: load_edge(tiles, size))

    async def root_at(self, origin: str, size: int) -> bytes:
        """Return the root hash of the first `size` entries."""

        def root(tiles: TileReader) -> bytes:
            return CompactRange(size, load_range(tiles, size)).root()

        return await self._with_tiles(origin, root)

    async def proof(self, origin: str, seq: int, size: int) -> Sequence[bytes]:
        """Return the inclusion proof of entry `seq` in the tree of `size` entries."""
        return await self._with_tiles(
            origin, lambda tiles: inclusion_proof(stored_nodes(tiles, size), seq, size)
        )

    async def consistency(self, origin: str, old: int, size: int) -> Sequence[bytes]:
        """Return the proof that the tree of `size` entries extends that of `old` entries."""
        return await self._with_tiles(
            origin, lambda tiles: consistency_proof(stored_nodes(tiles, size), old, size)
        )

    async def _with_tiles(self, origin: str, compute: Callable[[TileReader], T]) -> T:
        return await with_tiles(
            compute, lambda tile: self._store.get(SHARD, TILE, tile_key(origin, tile))
        )
