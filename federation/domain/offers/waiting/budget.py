"""Limit the offer rounds that assign nothing, and divide them equally among projects.

Each request costs a region a scheduling pass. A round that assigns a task is part of that task's
work, so it is free. The limit is the generic cell rate algorithm (ITU-T I.371), with one clock for
each project. A project that has asked little never waits for one that asks much.
"""

from intertie.base.interfaces import NS_PER_MS

ROUND_NS = 20 * NS_PER_MS
"""All projects together get one empty round in this time."""
BURST_ROUNDS = 32
"""A project that has the budget to itself can start this many rounds at once."""
_EARNED_ROUNDS = 4
"""An assignment pays for this many empty rounds, so the budget grows with the useful work."""


class OfferBudget:
    """The time (boot_ns) until which each project has spent its share."""

    def __init__(self) -> None:
        self._spent_until_ns: dict[str, int] = {}

    def available_ns(self, project: str) -> int:
        """Return from when a project may start a round."""
        return self._spent_until_ns.get(project, 0) - (BURST_ROUNDS - 1) * ROUND_NS

    def charge(self, project: str, now_ns: int) -> int:
        """Charge a round that starts, and return its cost for `refund`."""
        spent = {name: ns for name, ns in self._spent_until_ns.items() if ns > now_ns}
        spent.setdefault(project, now_ns)
        cost_ns = ROUND_NS * len(spent)
        spent[project] += cost_ns
        self._spent_until_ns = spent
        return cost_ns

    def refund(self, project: str, cost_ns: int) -> None:
        """Take back the charge for a round that has assigned or moved a task."""
        if project in self._spent_until_ns:
            self._spent_until_ns[project] -= cost_ns + _EARNED_ROUNDS * ROUND_NS
