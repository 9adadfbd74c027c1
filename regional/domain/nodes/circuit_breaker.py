"""The guard over the nodes of a region: a mass of silent ones moves nothing (safety.md).

Feeds `intertie.failure.circuit_breaker` with what is seen here, looks every second while it is
frozen, and tells people. What it knows is of this life only: a restart waits a whole lease anyway.
"""

from typing import TYPE_CHECKING

from intertie.errors import Reason, error
from intertie.failure.circuit_breaker import CircuitBreaker
from intertie.model.circuit_breaker import CircuitBreakerChanged, CircuitBreakerStatus
from intertie.ports import Now
from intertie.runtime.effects import Fail, Reply
from regional.domain.events import AcknowledgeCircuitBreaker

if TYPE_CHECKING:
    from regional.domain.core import RegionCore

MS = 1_000_000
LOOK_NS = 1_000 * MS


class NodeGuard:
    """See the module's text."""

    def __init__(self, core: "RegionCore") -> None:
        self._core = core
        timing = core.timing
        self._heartbeat_ms = min(timing.heartbeat_ms, timing.agent_lease_ms)
        self._guard = CircuitBreaker(
            lease_ms=timing.agent_lease_ms, heartbeat_ms=self._heartbeat_ms
        )
        self._due: int | None = None

    @property
    def deadline(self) -> int | None:
        """When to look again, as boot_ns; None while nothing is frozen."""
        return self._due

    def may_move(self) -> bool:
        """Whether one more run may be placed on another node now."""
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
        if was is None and not self._core.downward.silent:
            return
        silent = self._silent()
        attached = sum(bool(node.session_id) for node in self._core.nodes.values())
        self._guard.update(silent, attached + len(silent), now_ns)
        if self._guard.trip is not None:
            self._guard.set_held_runs(self._held(), now_ns)
        self._tell(was is not None, "enough are back, or nothing is held any longer")

    def acknowledge(self, event: AcknowledgeCircuitBreaker) -> None:
        """Let what is held move."""
        core = self._core
        if not self._guard.acknowledge():
            refused = error(
                Reason.WRONG_STATE,
                "The guard has frozen nothing.",
                remedy="See intertie node guard show.",
            )
            core.emit(Fail(event.correlation_id, refused))
            return
        self._tell(True, f"{event.actor} acknowledged it: {event.reason}")
        core.reserve(event.request_id, event.request_digest, "guard")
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
        """When the lease of each node is over that is unreachable (boot_ns)."""
        core = self._core
        return {node: core.downward.lease_over_ns(node) for node in core.downward.silent}

    def _held(self) -> int:
        """How many runs are due to move and wait for the guard."""
        core, now_ns = self._core, self._core.now.boot_ns
        over = (node for node, over_ns in self._silent().items() if over_ns <= now_ns)
        return sum(run.is_move for node in over for run in core.held_by(node).runs.values())

    def _tell(self, was_frozen: bool, why: str) -> None:
        core, frozen = self._core, self._guard.trip
        self._due = core.now.boot_ns + LOOK_NS if frozen is not None else None
        if frozen is not None or was_frozen:
            core.downward.look_again()
        if (frozen is not None) is was_frozen:
            return
        reason = frozen.reason if frozen is not None else why
        core.emit(CircuitBreakerChanged(is_open=frozen is not None, reason=reason))
