"""Circuit breaker that pauses rescheduling when many members become unreachable at once.

Members are regions or nodes. If many leases expire together, the cause is probably on this side,
and rescheduling their runs would do harm.

    closed   -> open       many members become unreachable within one lease, or there is
                           evidence of a local error, such as a stalled event loop
    open     -> closed     half of those members are back, an operator acknowledges it,
                           or the local error is over and few members are unreachable
    open     -> draining   after two leases, held runs are released at 1% per second
    draining -> closed     as from open, or when no runs are held

After the breaker closes, members that are still unreachable are ignored until they return.
Otherwise they would trip it again. The breaker never stops a run or rejects a task.
"""

import math
from collections.abc import Mapping
from collections.abc import Set as AbstractSet

from intertie.base.interfaces import NS_PER_MS, NS_PER_S
from intertie.base.values import Value, changed

MIN_UNREACHABLE = 3
"""Minimum number of unreachable members that trips the breaker."""
TRIP_FRACTION = 0.4
"""Fraction of the members that must become unreachable within one lease."""
RELEASE_RATE_PER_S = 0.01
"""Fraction of the held runs released per second while draining."""


class Trip(Value, frozen=True, kw_only=True):
    """State of an open breaker. Times are on the boot clock.

    `unreachable` are the members that tripped it. `held` is the number of runs to release while
    draining, or -1 before draining starts. `released` counts the runs released so far.
    """

    since_ns: int
    reason: str
    unreachable: frozenset[str]
    local_error: bool = False
    draining_ns: int = 0
    held: int = -1
    released: int = 0


class CircuitBreaker:
    """The breaker's state machine.

    Args:
        lease_ms: Lease duration of the members.
        heartbeat_ms: Heartbeat interval. A longer stall of this process counts as a local error.
    """

    def __init__(self, *, lease_ms: int, heartbeat_ms: int) -> None:
        assert 0 < heartbeat_ms <= lease_ms, "the heartbeat interval must not exceed the lease"
        self._lease_ns = lease_ms * NS_PER_MS
        self._heartbeat_ns = heartbeat_ms * NS_PER_MS
        self._ignored: set[str] = set()
        self._local_error_until_ns = 0
        self._local_error = ""
        self.trip: Trip | None = None

    def record_wakeup(self, due_ns: int | None, now_ns: int) -> None:
        """Report a local error if a timer due at `due_ns` fired much too late."""
        if due_ns is not None and now_ns - due_ns > self._heartbeat_ns:
            self.record_local_error(
                f"this process was stalled for {(now_ns - due_ns) / NS_PER_S:.1f} s", now_ns
            )

    def record_local_error(self, reason: str, now_ns: int) -> None:
        """Record a local error. Liveness data is considered stale for two heartbeats."""
        self._local_error, self._local_error_until_ns = reason, now_ns + 2 * self._heartbeat_ns

    def update(self, lease_expiries: Mapping[str, int], members: int, now_ns: int) -> None:
        """Open or close the breaker based on the members that are unreachable now.

        Args:
            lease_expiries: Lease expiry time of each unreachable member, on the boot clock.
            members: Total number of members, including unreachable ones.
            now_ns: Current time on the boot clock.
        """
        assert len(lease_expiries) <= members, "more unreachable members than members"
        self._ignored &= lease_expiries.keys()
        window = range(now_ns - self._lease_ns, now_ns + self._lease_ns + 1)
        unreachable = (
            frozenset(m for m, expiry in lease_expiries.items() if expiry in window) - self._ignored
        )
        present = members - len(lease_expiries) + len(unreachable)
        if self.trip is not None:
            self._close_if_recovered(self.trip, lease_expiries.keys(), unreachable, present, now_ns)
        elif now_ns < self._local_error_until_ns and unreachable:
            self._open(self._local_error, unreachable, now_ns, local_error=True)
        elif exceeds_threshold(len(unreachable), present):
            self._open(_trip_reason(unreachable, present), unreachable, now_ns)

    def acknowledge(self) -> bool:
        """Close the breaker on an operator's request. Return False if it was not open."""
        if self.trip is None:
            return False
        self._close(self.trip)
        return True

    def try_release(self, now_ns: int) -> bool:
        """Return whether one more run may be rescheduled now, and count it if so."""
        trip = self.trip
        if trip is None:
            return True
        if trip.held < 0:
            return False
        allowed = math.floor(
            (now_ns - trip.draining_ns) * RELEASE_RATE_PER_S * trip.held / NS_PER_S
        )
        if trip.released >= allowed:
            return False
        self.trip = changed(trip, released=trip.released + 1)
        return True

    def set_held_runs(self, runs: int, now_ns: int) -> None:
        """Update the number of held runs, and start draining after two leases."""
        trip = self.trip
        if trip is None:
            return
        if trip.held >= 0:
            if not runs:
                self._close(trip)
            elif trip.released + runs > trip.held:
                self.trip = changed(trip, held=trip.released + runs)
        elif now_ns >= trip.since_ns + 2 * self._lease_ns:
            if runs:
                self.trip = changed(trip, held=runs, draining_ns=now_ns)
            else:
                self._close(trip)

    @property
    def deadline(self) -> int | None:
        """Boot-clock time at which draining starts. None if the breaker is closed or draining."""
        trip = self.trip
        if trip is None or trip.held >= 0:
            return None
        return trip.since_ns + 2 * self._lease_ns

    def _open(
        self, reason: str, unreachable: frozenset[str], now_ns: int, *, local_error: bool = False
    ) -> None:
        assert self.trip is None, "the breaker is already open"
        assert unreachable, "the breaker needs an unreachable member to trip"
        self.trip = Trip(
            since_ns=now_ns, reason=reason, unreachable=unreachable, local_error=local_error
        )

    def _close_if_recovered(
        self,
        trip: Trip,
        all_unreachable: AbstractSet[str],
        unreachable: frozenset[str],
        members: int,
        now_ns: int,
    ) -> None:
        """Close if half of the members are back, or if a local error was the only cause."""
        recovered = len(trip.unreachable - all_unreachable)
        error_cleared = now_ns >= self._local_error_until_ns
        if trip.local_error and error_cleared:
            self.trip = None
            if exceeds_threshold(len(unreachable), members):
                self._open(_trip_reason(unreachable, members), unreachable, now_ns)
        elif not trip.local_error and 2 * recovered >= len(trip.unreachable):
            self._close(trip)
            self._ignored &= all_unreachable
        elif not unreachable <= trip.unreachable:
            self.trip = changed(trip, unreachable=trip.unreachable | unreachable)

    def _close(self, trip: Trip) -> None:
        self._ignored |= trip.unreachable
        self.trip = None


def exceeds_threshold(unreachable: int, members: int) -> bool:
    """Return whether enough members are unreachable to trip the breaker."""
    assert unreachable <= members, "more unreachable members than members"
    return unreachable >= max(MIN_UNREACHABLE, math.ceil(TRIP_FRACTION * members))


def _trip_reason(unreachable: frozenset[str], members: int) -> str:
    return f"{len(unreachable)} of {members} became unreachable within one lease"
