"""Shrinks a failing plan by removing faults and requests while the same invariant still fails.

Uses delta debugging (Zeller and Hildebrandt, 2002): remove large chunks first, then single entries.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import TypeVar

from intertie.twin.swarm.plan import Plan
from intertie.twin.swarm.run import simulate

T = TypeVar("T")


def shrink(plan: Plan, invariant: str, *, most_runs: int = 200) -> Plan:
    """Return the smallest failing plan found within `max_runs` simulations."""
    left = [most_runs]

    def fails(tried: Plan) -> bool:
        if left[0] <= 0:
            return False
        left[0] -= 1
        return any(v.invariant == invariant for v in simulate(tried).violations)

    faults = _fewest(plan.faults, lambda some: fails(replace(plan, faults=tuple(some))))
    plan = replace(plan, faults=tuple(faults))
    asks = _fewest(plan.asks, lambda some: fails(replace(plan, asks=tuple(some))))
    return replace(plan, asks=tuple(asks))


def _fewest(entries: Sequence[T], fails: Callable[[Sequence[T]], bool]) -> Sequence[T]:
    """Remove the entries that are not needed for the failure."""
    if entries and fails(()):
        return ()
    size = len(entries) // 2
    while size >= 1:
        at = 0
        while at < len(entries):
            fewer = [*entries[:at], *entries[at + size :]]
            if len(fewer) < len(entries) and fails(fewer):
                entries = fewer
            else:
                at += size
        size //= 2
    return entries
