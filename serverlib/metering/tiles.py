"""Store a log's Merkle tree as tiles, and read the nodes that proofs and appends need.

This module does no I/O. It reads stored hashes through a `TileReader`.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from intertie.billing.metering.errors import ErrorCode, MeteringError
from intertie.billing.metering.log.merkle import HASH_BYTES, CompactRange, NodeReader
from intertie.billing.metering.log.tiles import HEIGHT, WIDTH, Tile


@dataclass(frozen=True, slots=True)
class TileWrite:
    """A tile and its contents, to be stored. A wider tile replaces a narrower one."""

    tile: Tile
    data: bytes


class TileReader(Protocol):
    """Reads the stored hashes of a tile."""

    def hashes(self, tile: Tile) -> bytes:
        """Return at least the first `tile.width` hashes of the tile, concatenated."""
        ...


@dataclass(frozen=True, slots=True)
class TreeEdge:
    """The right edge of a tiled tree: the hashes of the partial tile at each level."""

    range: CompactRange = field(default_factory=CompactRange)
    partial: tuple[bytes, ...] = ()

    @property
    def size(self) -> int:
        """Number of leaves."""
        return self.range.size


def tiles_after_append(
    edge: TreeEdge, leaf_hashes: Sequence[bytes]
) -> tuple[TreeEdge, list[TileWrite]]:
    """Append leaves, given by their hashes; return the new edge and the tiles to write."""
    assert all(len(digest) == HASH_BYTES for digest in leaf_hashes), "expected leaf hashes"
    writes: list[TileWrite] = []
    partial = [bytearray(data) for data in edge.partial]
    first = edge.size
    level = 0
    pending = list(leaf_hashes)
    edge_width = len(partial[0]) // HASH_BYTES if partial else 0
    assert edge_width == first % WIDTH, (
        f"expected {first % WIDTH} hashes at the edge, got {edge_width}"
    )
    while pending:
        if level == len(partial):
            partial.append(bytearray())
        upper: list[bytes] = []
        tile = partial[level]
        index = first // WIDTH
        while pending:
            free = WIDTH - len(tile) // HASH_BYTES
            tile += b"".join(pending[:free])
            pending = pending[free:]
            width = len(tile) // HASH_BYTES
            writes.append(TileWrite(Tile(level, index, width), bytes(tile)))
            if width == WIDTH:
                upper.append(_subtree_root(bytes(tile)))
                tile.clear()
                index += 1
        assert len(tile) < WIDTH * HASH_BYTES, "the edge must not keep a full tile"
        pending = upper
        first = first // WIDTH
        level = level + 1
    return TreeEdge(edge.range.extend(leaf_hashes), tuple(map(bytes, partial))), writes


def edge_tiles(edge: TreeEdge) -> list[tuple[Tile, bytes]]:
    """Return the partial hash tiles of a tree, each with its contents."""
    return [
        (Tile(level, edge.size >> (HEIGHT * (level + 1)), len(data) // HASH_BYTES), data)
        for level, data in enumerate(edge.partial)
        if data
    ]


def load_edge(reader: TileReader, size: int) -> TreeEdge:
    """Rebuild the edge of a stored tree of `size` leaves."""
    partial, level = [], 0
    while size >> (HEIGHT * level):
        index, width = divmod(size >> (HEIGHT * level), WIDTH)
        partial.append(_read(reader, Tile(level, index, width)) if width else b"")
        level += 1
    return TreeEdge(CompactRange(size, load_range(reader, size)), tuple(partial))


def load_range(reader: TileReader, size: int) -> tuple[bytes, ...]:
    """Return the compact range for the first `size` leaves of a stored tree."""
    node = stored_nodes(reader, size)
    start = 0
    hashes = []
    for height in reversed(range(size.bit_length())):
        if size >> height & 1:
            hashes.append(node(height, start >> height))
            start += 1 << height
    assert start == size, "the subtrees of a range cover the tree"
    return tuple(hashes)


def stored_nodes(reader: TileReader, size: int) -> NodeReader:
    """Return a reader of the complete subtrees of a stored tree of `size` leaves."""

    def node(height: int, index: int) -> bytes:
        level, rest = divmod(height, HEIGHT)
        first = index << rest
        tile, offset = divmod(first, WIDTH)
        width = min(WIDTH, (size >> (HEIGHT * level)) - tile * WIDTH)
        need = offset + (1 << rest)
        assert need <= width, f"subtree ({height}, {index}) is not complete in a tree of {size}"
        data = _read(reader, Tile(level, tile, width))
        return _subtree_root(data[offset * HASH_BYTES : need * HASH_BYTES])

    return node


def _read(reader: TileReader, tile: Tile) -> bytes:
    data = reader.hashes(tile)
    expected = tile.width * HASH_BYTES
    if len(data) < expected:
        raise MeteringError(
            ErrorCode.BAD_PROOF, f"{tile.path()}: expected {expected} bytes, got {len(data)}"
        )
    return data[:expected]


def _subtree_root(data: bytes) -> bytes:
    assert data, "an empty subtree has no root in a tile"
    assert len(data) % HASH_BYTES == 0, f"{len(data)} bytes is not a whole number of hashes"
    cuts = range(0, len(data), HASH_BYTES)
    return CompactRange().extend(data[at : at + HASH_BYTES] for at in cuts).root()


class _TileNotLoadedError(Exception):
    def __init__(self, tile: Tile) -> None:
        super().__init__(tile.path())
        self.tile = tile


class _LoadedTiles(dict[tuple[int, int], bytes]):
    def hashes(self, tile: Tile) -> bytes:
        if (tile.level, tile.index) not in self:
            raise _TileNotLoadedError(tile)
        return self[tile.level, tile.index]


async def with_tiles[T](
    compute: Callable[[TileReader], T], load: Callable[[Tile], Awaitable[bytes | None]]
) -> T:
    """Run a synchronous computation over tiles that must be loaded asynchronously.

    `compute` is restarted each time it needs another tile, so it must have no side effects.
    `load` returns None for a missing tile.
    """
    tiles = _LoadedTiles()
    while True:
        try:
            return compute(tiles)
        except _TileNotLoadedError as missing:
            tiles[missing.tile.level, missing.tile.index] = await load(missing.tile) or b""
