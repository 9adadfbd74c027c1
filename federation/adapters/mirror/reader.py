"""Read entries, roots and proofs of mirrored logs from the store and the archive."""

import asyncio
from collections.abc import Callable, Sequence

from federation.adapters.mirror.rows import ENTRY, HEAD, TILE, LogHead, sort_key, tile_key
from intertie.base.codec import decoder
from intertie.billing.metering.errors import ErrorCode, MeteringError
from intertie.billing.metering.log.merkle import CompactRange, consistency_proof, inclusion_proof
from intertie.billing.metering.log.tiles import WIDTH, Tile, parse_bundle
from intertie.model.shards import MIRROR_SHARD
from serverlib.blobs.archive import Archive
from serverlib.metering.tiles import (
    TileReader,
    TreeEdge,
    load_edge,
    load_range,
    stored_nodes,
    with_tiles,
)
from serverlib.model.store import Store

_decode_head = decoder(LogHead)


class MirrorReader:
    """Read-only access to mirrored logs, by origin. What was pruned is read from the archive."""

    def __init__(self, store: Store, archive: Archive | None = None) -> None:
        self._store = store
        self._archive = archive

    async def head(self, origin: str) -> LogHead:
        """Return the committed state of a log."""
        body = await self._store.get(MIRROR_SHARD, HEAD, origin)
        return _decode_head(body) if body is not None else LogHead()

    async def entries(self, origin: str, start: int, end: int) -> Sequence[bytes]:
        """Return entries [start, end). Raises MeteringError if any is missing."""
        rows = await self._store.list_rows(
            ENTRY,
            origin,
            after=sort_key(start - 1) if start else "",
            before=sort_key(end),
            limit=end - start,
        )
        leaves = [row.body for row in rows]
        # The head is read second, because a concurrent commit may have pruned the rows.
        if len(leaves) != end - start and start < (head := await self.head(origin)).pruned:
            split = min(end, head.archived)
            leaves = await self._archived_entries(origin, start, split, head.archived)
            leaves += await self.entries(origin, split, end) if split < end else ()
        if len(leaves) != end - start:
            raise MeteringError(
                ErrorCode.SEQ_GAP, f"expected entries [{start}, {end}), found {len(leaves)} of them"
            )
        return leaves

    async def _archived_entries(self, origin: str, start: int, end: int, size: int) -> list[bytes]:
        firsts = range(start - start % WIDTH, end, WIDTH)
        tiles = [Tile(-1, first // WIDTH, min(WIDTH, size - first)) for first in firsts]
        bundles = await asyncio.gather(*(self._archived(origin, tile) for tile in tiles))
        leaves = [leaf for bundle in bundles for leaf in parse_bundle(bundle)]
        return leaves[start - firsts[0] : end - firsts[0]]

    async def _archived(self, origin: str, tile: Tile) -> bytes:
        data = await self._archive.get(f"{origin}/{tile.path()}") if self._archive else None
        if data is None:
            raise MeteringError(ErrorCode.SEQ_GAP, f"the archive has no {tile.path()}")
        return data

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

    async def _with_tiles[T](self, origin: str, compute: Callable[[TileReader], T]) -> T:
        return await with_tiles(compute, lambda tile: self._tile(origin, tile))

    async def _tile(self, origin: str, tile: Tile) -> bytes | None:
        data = await self._store.get(MIRROR_SHARD, TILE, tile_key(origin, tile))
        if (
            data is None
            and not tile.level
            and tile.index < (await self.head(origin)).pruned // WIDTH
        ):
            return await self._archived(origin, Tile(0, tile.index))
        return data
