"""The guard over the regions of a federation: a mass of silent ones moves nothing (safety.md).

Feeds `intertie.failure.circuit_breaker` with what is seen here, looks every second while it is
frozen, and tells people. What it knows is of this life only: a restart waits a whole lease anyway.
"""

from typing import TYPE_CHECKING

from federation.domain.events import EtcdObserved
from federation.domain.regions.sessions import is_move
from intertie.errors import Reason, error
from intertie.failure.circuit_breaker import CircuitBreaker
from intertie.model.circuit_breaker import CircuitBreakerChanged, CircuitBreakerStatus
from intertie.ports import Now
from intertie.runtime.effects import Fail, Reply
from intertie.values import Value

if TYPE_CHECKING:
    from federation.domain.core import FederationCore

MS = 1_000_000
LOOK_NS = 1_000 * MS
HEARTBEAT_MS = 2_000
"""A pause of our own beyond it is a fault."""


class AcknowledgeCircuitBreaker(Value, frozen=True, kw_only=True):
    """An administrator has looked: the silent regions are dead indeed, what is held may move."""

    correlation_id: int
    reason: str
    actor: str


class RegionGuard:
    """See the module's text."""

    def __init__(self, core: "FederationCore") -> None:
        self._core = core
        lease_ms = core.timing.lease_ms
        self._heartbeat_ms = min(HEARTBEAT_MS, lease_ms)
        self._guard = CircuitBreaker(lease_ms=lease_ms, heartbeat_ms=self._heartbeat_ms)
        self._due: int | None = None
        self._seen = EtcdObserved()
        """Without an etcd nothing speaks against us."""

    @property
    def deadline(self) -> int | None:
        """When to look again, as boot_ns; None while nothing is frozen."""
        return self._due

    def may_move(self) -> bool:
        """Whether one more run may be given to another region now."""
        return self._guard.try_release(self._core.now.boot_ns)

    def woke(self, now: Now) -> None:
        """An event is handled: has something been due for long, since the last one was?"""
        core, last_ns = self._core, self._core.now.boot_ns
        if now.boot_ns - last_ns > self._heartbeat_ms * MS:
            due_ns = core.deadline
            if due_ns is not None:
                self._guard.record_wakeup(max(due_ns, last_ns), now.boot_ns)

    def tick(self) -> None:
        """Look."""
        now_ns = self._core.now.boot_ns
        was = self._guard.trip
        if was is None and not self._core.regions.silent:
            return
        silent = self._silent()
        attached = sum(bool(m.session) for m in self._core.fleet.members.values())
        if fault := self._fault():
            self._guard.record_local_error(fault, now_ns)
        self._guard.update(silent, attached + len(silent), now_ns)
        if self._guard.trip is not None:
            self._guard.set_held_runs(self._held(), now_ns)
        self._tell(was is not None, "enough are back, or nothing is held any longer")

    def heard(self, seen: EtcdObserved) -> None:
        """What etcd says has changed."""
        self._seen = seen
        self.tick()

    def _fault(self) -> str:
        """What etcd says for a fault of our own; empty if nothing."""
        if not self._seen.is_reachable:
            return "etcd does not answer us"
        if not self._seen.has_session:
            return "our session in etcd is lost"
        return ""

    def acknowledge(self, event: AcknowledgeCircuitBreaker) -> None:
        """Let what is held move."""
        core = self._core
        if not self._guard.acknowledge():
            refused = error(
                Reason.WRONG_STATE,
                "The guard has frozen nothing.",
                remedy="See intertie region guard show.",
            )
            core.emit(Fail(event.correlation_id, refused))
            return
        self._tell(True, f"{event.actor} acknowledged it: {event.reason}")
        core.regions.look_again()
        core.emit(Reply(event.correlation_id, self.status()))

    def status(self) -> CircuitBreakerStatus:
        """What people are told."""
        frozen, core = self._guard.trip, self._core
        if frozen is None:
            return CircuitBreakerStatus()
        drains_ns = self._guard.deadline
        return CircuitBreakerStatus(
            is_open=True,
            reason=frozen.reason,
            since_ms=core.now.utc_ms - (core.now.boot_ns - frozen.since_ns) // MS,
            unreachable=tuple(sorted(self._silent())),
            held=self._held(),
            next_ms=core.now.utc_ms + (drains_ns - core.now.boot_ns) // MS if drains_ns else 0,
        )

    def _silent(self) -> dict[str, int]:
        """When the lease of each region is over that is unreachable (boot_ns)."""
        core = self._core
        return {region: core.fleet.lease_expiry_ns(region) for region in core.regions.silent}

    def _held(self) -> int:
        """How many runs are due to move and wait for the guard."""
        core, now_ns = self._core, self._core.now.boot_ns
        away = (core.at_region.get(region, ()) for region in core.regions.silent)
        tasks = (core.tasks[id_] for ids in away for id_ in ids)
        return sum(
            (is_move(task) and core.regions.move_due(task) <= now_ns)
            or core.recovery.duplicates.is_due(task)
            for task in tasks
        )

    def _tell(self, was_frozen: bool, why: str) -> None:
        core, frozen = self._core, self._guard.trip
        self._due = core.now.boot_ns + LOOK_NS if frozen is not None else None
        if (frozen is not None) is was_frozen:
            return
        reason = frozen.reason if frozen is not None else why
        core.emit(CircuitBreakerChanged(is_open=frozen is not None, reason=reason))
