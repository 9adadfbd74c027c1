"""The guard against mass expiry: when many leases end at once, the fault is more likely ours.

    watching -> frozen     a large part of the members fall silent within one lease, or there is
                           evidence of a fault of our own (our event loop stood still)
    frozen   -> watching   half of the silent members are back; or an operator has looked; or our
                           own fault is over and too few are silent
    frozen   -> draining   nobody came for two leases: what is held goes on, 1 % of it a second
    draining -> watching   as from frozen, or nothing is held any longer

Members for which a freeze ended count no more until they are back, or they would freeze again at
once. Reassignments only: the guard stops no run and refuses no task. Knows no regions and no nodes.
"""

import math
from collections.abc import Mapping
from collections.abc import Set as AbstractSet

from intertie.values import Value, changed

FLOOR = 3
"""Fewer silent members are no mass."""
SHARE = 0.4
"""This part of the members within one lease is a mass."""
RATE_A_S = 0.01
"""The part of what is held that may move in a second, after two leases."""
S = 1_000_000_000
MS = 1_000_000


class Frozen(Value, frozen=True, kw_only=True):
    """Reassignments are frozen. Instants in boot_ns.

    `silent`: who was unreachable then. `held`: how many runs were due when draining began, -1
    before; `moved`: how many of them have moved since.
    """

    since_ns: int
    reason: str
    silent: frozenset[str]
    own_fault: bool = False
    draining_ns: int = 0
    held: int = -1
    moved: int = 0


class Guard:
    """See the module's text.

    Args:
        lease_ms: the lease of the members.
        heartbeat_ms: a pause of our own beyond it is a fault.
    """

    def __init__(self, *, lease_ms: int, heartbeat_ms: int) -> None:
        assert 0 < heartbeat_ms <= lease_ms, "a heartbeat is shorter than a lease"
        self._lease_ns = lease_ms * MS
        self._heartbeat_ns = heartbeat_ms * MS
        self._excused: set[str] = set()
        self._fault_until_ns = 0
        self._fault = ""
        self.frozen: Frozen | None = None

    # --- evidence --------------------------------------------------------------------------------

    def woke(self, due_ns: int | None, now_ns: int) -> None:
        """Something that was due at `due_ns` is done now: late means that we stood still."""
        if due_ns is not None and now_ns - due_ns > self._heartbeat_ns:
            self.fault(f"this process stood still for {(now_ns - due_ns) / S:.1f} s", now_ns)

    def fault(self, reason: str, now_ns: int) -> None:
        """There is evidence of a fault of our own: what we have heard is old for two heartbeats."""
        self._fault, self._fault_until_ns = reason, now_ns + 2 * self._heartbeat_ns

    def look(self, lease_over: Mapping[str, int], members: int, now_ns: int) -> None:
        """Judge again.

        Args:
            lease_over: of each member that is unreachable, when its lease is over (boot_ns).
            members: how many there are, silent ones included.
            now_ns: the time.
        """
        assert len(lease_over) <= members, "who is silent is a member"
        self._excused &= lease_over.keys()
        window = range(now_ns - self._lease_ns, now_ns + self._lease_ns + 1)
        silent = frozenset(m for m, over in lease_over.items() if over in window) - self._excused
        present = members - len(lease_over) + len(silent)
        if self.frozen is not None:
            self._thaw(self.frozen, lease_over.keys(), silent, present, now_ns)
        elif now_ns < self._fault_until_ns and silent:
            self._freeze(self._fault, silent, now_ns, own_fault=True)
        elif is_mass(len(silent), present):
            self._freeze(_mass(silent, present), silent, now_ns)

    def acknowledge(self) -> bool:
        """An operator has looked: what is silent is dead indeed. False if nothing is frozen."""
        if self.frozen is None:
            return False
        self._end(self.frozen)
        return True

    # --- what may move ---------------------------------------------------------------------------

    def may_move(self, now_ns: int) -> bool:
        """Whether one more run may be reassigned now; a yes is counted."""
        frozen = self.frozen
        if frozen is None:
            return True
        if frozen.held < 0:
            return False
        allowed = math.floor((now_ns - frozen.draining_ns) * RATE_A_S * frozen.held / S)
        if frozen.moved >= allowed:
            return False
        self.frozen = changed(frozen, moved=frozen.moved + 1)
        return True

    def holds(self, runs: int, now_ns: int) -> None:
        """So many runs are due and held; after two leases they begin to drain."""
        frozen = self.frozen
        if frozen is None:
            return
        if frozen.held >= 0:
            if not runs:
                self._end(frozen)
            elif frozen.moved + runs > frozen.held:
                self.frozen = changed(frozen, held=frozen.moved + runs)
        elif now_ns >= frozen.since_ns + 2 * self._lease_ns:
            if runs:
                self.frozen = changed(frozen, held=runs, draining_ns=now_ns)
            else:
                self._end(frozen)

    @property
    def deadline(self) -> int | None:
        """When draining begins (boot_ns), None if it has begun or nothing is frozen."""
        frozen = self.frozen
        if frozen is None or frozen.held >= 0:
            return None
        return frozen.since_ns + 2 * self._lease_ns

    def _freeze(
        self, reason: str, silent: frozenset[str], now_ns: int, *, own_fault: bool = False
    ) -> None:
        assert self.frozen is None, "what is frozen is not frozen again"
        assert silent, "nobody is silent: nothing could move"
        self.frozen = Frozen(since_ns=now_ns, reason=reason, silent=silent, own_fault=own_fault)

    def _thaw(
        self,
        frozen: Frozen,
        away: AbstractSet[str],
        silent: frozenset[str],
        members: int,
        now_ns: int,
    ) -> None:
        """End it if half are back, or if our own fault is over and was all that there was."""
        back = len(frozen.silent - away)
        over = now_ns >= self._fault_until_ns
        if frozen.own_fault and over:
            self.frozen = None
            if is_mass(len(silent), members):
                self._freeze(_mass(silent, members), silent, now_ns)
        elif not frozen.own_fault and 2 * back >= len(frozen.silent):
            self._end(frozen)
            self._excused &= away
        elif not silent <= frozen.silent:
            self.frozen = changed(frozen, silent=frozen.silent | silent)

    def _end(self, frozen: Frozen) -> None:
        self._excused |= frozen.silent
        self.frozen = None


def is_mass(silent: int, members: int) -> bool:
    """Whether so many silent ones of so many members are a mass."""
    assert silent <= members, "who is silent is a member"
    return silent >= max(FLOOR, math.ceil(SHARE * members))


def _mass(silent: frozenset[str], members: int) -> str:
    return f"{len(silent)} of {members} fell silent within one lease"
