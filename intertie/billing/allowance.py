"""Limits the billed quantity of each grant, regardless of what a region recorded.

For each grant and meter, this module sums the net quantity before and within the billing period.
The total billed up to a time T is the net usage that started before T, clamped between 0 and the
grant's limit. A period is billed the total at its end minus the total at its start. As a result,
the order of records does not matter, later corrections are included, and monthly statements add up
to the total.
"""

from collections.abc import Hashable, Iterator
from dataclasses import dataclass
from typing import Generic, TypeVar

L = TypeVar("L", bound=Hashable)


@dataclass(frozen=True, slots=True)
class Reduction(Generic[L]):
    """A quantity to subtract from a statement line, so that it stays within a grant's limit.

    A negative quantity increases the line.
    """

    line: L
    meter: str
    quantity: int


@dataclass(slots=True)
class _Used(Generic[L]):
    line: L
    cap: int
    before: int = 0
    within: int = 0


class Allowances(Generic[L]):
    """Usage by grant and meter. `L` is the key type of statement lines."""

    def __init__(self) -> None:
        self._used: dict[tuple[bytes, str], _Used[L]] = {}

    def add(
        self, grant: str, meter: str, cap: int, line: L, quantity: int, *, before: bool
    ) -> None:
        """Add usage or a correction. Set `before` if it started before the billing period."""
        assert cap >= 0, f"a cap of {cap}"
        key = (bytes.fromhex(grant), meter)  # bytes need half the memory of hex
        used = self._used.get(key)
        if used is None:
            used = self._used[key] = _Used(line, cap)
        if before:
            used.before += quantity
        else:
            used.within += quantity

    def reductions(self) -> Iterator[Reduction[L]]:
        """Yield the reductions to apply to the statement lines."""
        for (_, meter), used in self._used.items():
            before = min(max(used.before, 0), used.cap)
            until = min(max(used.before + used.within, 0), used.cap)
            excess = used.within - (until - before)
            if excess:
                yield Reduction(used.line, meter, excess)
