"""Storage layout of mirrored logs."""

from dataclasses import dataclass

from intertie.billing.metering.log.merkle import EMPTY_ROOT
from intertie.billing.metering.log.tiles import Tile
from serverlib.metering.tiles import TileWrite
from serverlib.metering.witness import WitnessState
from serverlib.model.store import Change, Delete, Put

HEAD, ENTRY, TILE = "log", "entry", "tile"


@dataclass(frozen=True, slots=True, kw_only=True)
class LogHead:
    """The state of one mirrored log.

    Attributes:
        mirrored: Number of received entries, including the pruned ones.
        witnessed: The latest cosigned checkpoint.
        published: The latest cosigned checkpoint whose entries are all stored and verified.
        fork: How the region last contradicted its cosigned history, at the UTC time `fork_ms`.
        archived: Number of entries in the archive.
        pruned: Number of entries at the start of the log that are only in the archive.
    """

    mirrored: int = 0
    witnessed_size: int = 0
    witnessed_root: bytes = EMPTY_ROOT
    witnessed: bytes = b""
    published_size: int = 0
    published: bytes = b""
    fork: str = ""
    fork_ms: int = 0
    archived: int = 0
    pruned: int = 0

    @property
    def witness(self) -> WitnessState:
        """The state that the witness needs to check the next checkpoint."""
        return WitnessState(self.witnessed_size, self.witnessed_root, self.witnessed)


def sort_key(seq: int) -> str:
    """Return the sort key of an entry."""
    return f"{seq:016d}"


def put_entry(origin: str, seq: int, leaf: bytes) -> Change:
    """Return the change that stores an entry."""
    return Put(ENTRY, f"{origin}/{sort_key(seq)}", leaf, origin, sort_key(seq))


def delete_entry(origin: str, seq: int) -> Change:
    """Return the change that deletes an entry that is archived or not cosigned."""
    return Delete(ENTRY, f"{origin}/{sort_key(seq)}")


def put_tile(origin: str, write: TileWrite) -> Change:
    """Return the change that stores a tile. A wider tile replaces a narrower one."""
    return Put(TILE, tile_key(origin, write.tile), write.data)


def tile_key(origin: str, tile: Tile) -> str:
    """Return the row key of a tile, which does not depend on its width."""
    return f"{origin}/{tile.level}/{tile.index}"
