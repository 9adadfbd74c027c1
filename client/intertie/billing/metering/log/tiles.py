"""Tiles (C2SP tlog-tiles): the layout of a log's hashes and entries as immutable files.

    tile/<L>/<N>[.p/<W>]        256 hashes of level L, or W hashes in a partial tile
    tile/entries/<N>[.p/<W>]    the leaves under a level 0 tile, each u16be(len) || bytes
    1234067 -> x001/x234/067

Level L contains the roots of complete subtrees of 256^L leaves.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from intertie.billing.metering.errors import ErrorCode, MeteringError

WIDTH = 256
HEIGHT = 8
LEVELS = 64 // HEIGHT
MAX_ENTRY = 65_535


@dataclass(frozen=True, slots=True)
class Tile:
    """Coordinates of a tile. Level -1 is an entry bundle; `width` 256 is a full tile."""

    level: int
    index: int
    width: int = WIDTH

    def path(self) -> str:
        """Return the path relative to the log's prefix."""
        assert -1 <= self.level < LEVELS, f"invalid tile level {self.level}"
        assert 0 < self.width <= WIDTH, f"invalid tile width {self.width}"
        level = "entries" if self.level < 0 else str(self.level)
        partial = "" if self.width == WIDTH else f".p/{self.width}"
        return f"tile/{level}/{_format_index(self.index)}{partial}"


def _format_index(index: int) -> str:
    assert index >= 0, f"negative tile index {index}"
    text = f"{index % 1000:03d}"
    while index >= 1000:
        index //= 1000
        text = f"x{index % 1000:03d}/{text}"
    return text


def encode_bundle(leaves: Iterable[bytes]) -> bytes:
    """Encode an entry bundle."""
    out = bytearray()
    for leaf in leaves:
        assert len(leaf) <= MAX_ENTRY, f"an entry of {len(leaf)} bytes"
        out += len(leaf).to_bytes(2, "big") + leaf
    return bytes(out)


def parse_bundle(data: bytes) -> list[bytes]:
    """Parse an entry bundle.

    Raises:
        MeteringError: `bad_proof` if the bundle is truncated or has too many entries.
    """
    leaves, at = [], 0
    while at < len(data):
        end = at + 2 + int.from_bytes(data[at : at + 2], "big")
        if end > len(data) or at + 2 > len(data):
            raise MeteringError(ErrorCode.BAD_PROOF, f"entry bundle: truncated at byte {at}")
        leaves.append(data[at + 2 : end])
        at = end
    if len(leaves) > WIDTH:
        raise MeteringError(
            ErrorCode.BAD_PROOF, f"entry bundle: {len(leaves)} entries; max {WIDTH}"
        )
    return leaves
