"""Shrinks a failing plan by removing faults and requests while the same invariant still fails.

Uses delta debugging (Zeller and Hildebrandt, 2002): remove large chunks first, then single entries.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import TypeVar

from tests.simulator.swarm.plan import Plan
from tests.simulator.swarm.run import simulate

T = TypeVar("T")


def shrink(plan: Plan, invariant: str, *, max_runs: int = 200) -> Plan:
    """Return the smallest failing plan found within `max_runs` simulations."""
    runs_left = [max_runs]

    def fails(candidate: Plan) -> bool:
        if runs_left[0] <= 0:
            return False
        runs_left[0] -= 1
        return any(v.invariant == invariant for v in simulate(candidate).violations)

    plan = _shrink_lab(plan, fails)
    if plan.partner is None:
        return plan
    first = plan
    partner = _shrink_lab(plan.partner, lambda other: fails(replace(first, partner=other)))
    return replace(plan, partner=partner)


def _shrink_lab(plan: Plan, fails: Callable[[Plan], bool]) -> Plan:
    faults = _minimize(plan.faults, lambda subset: fails(replace(plan, faults=tuple(subset))))
    plan = replace(plan, faults=tuple(faults))
    requests = _minimize(plan.requests, lambda subset: fails(replace(plan, requests=tuple(subset))))
    return replace(plan, requests=tuple(requests))


def _minimize(entries: Sequence[T], fails: Callable[[Sequence[T]], bool]) -> Sequence[T]:
    """Remove the entries that are not needed for the failure."""
    if entries and fails(()):
        return ()
    size = len(entries) // 2
    while size >= 1:
        index = 0
        while index < len(entries):
            fewer = [*entries[:index], *entries[index + size :]]
            if len(fewer) < len(entries) and fails(fewer):
                entries = fewer
            else:
                index += size
        size //= 2
    return entries
