"""Pause rescheduling when many nodes become unreachable at once (docs/internals/guarantees.md)."""

from collections.abc import Callable
from dataclasses import dataclass

from intertie.base.interfaces import NS_PER_MS, Now
from intertie.model.circuit_breaker import CircuitBreakerStatus
from regional.domain.effects import EffectBuffer
from regional.domain.events import AcknowledgeCircuitBreaker
from regional.domain.nodes.monitor import moves_at_expiry
from regional.domain.pool.leases import NodeLeases
from regional.domain.pool.nodes import NodePool
from regional.domain.settings import Timing
from serverlib.scheduling.breaker_monitor import BreakerMonitor, not_open_error
from serverlib.scheduling.circuit_breaker import CircuitBreaker


@dataclass(eq=False)
class NodeCircuitBreaker:
    """Applies the circuit breaker of `serverlib.rules.failure` to the nodes of a region."""

    timing: Timing
    effects: EffectBuffer
    pool: NodePool
    leases: NodeLeases
    recheck_nodes: Callable[[], None]
    """Called while the breaker is open and when it closes, because held runs may now move."""

    def __post_init__(self) -> None:
        self._heartbeat_ms = min(self.timing.heartbeat_ms, self.timing.agent_lease_ms)
        self._breaker = CircuitBreaker(
            lease_ms=self.timing.agent_lease_ms, heartbeat_ms=self._heartbeat_ms
        )
        self._monitor = BreakerMonitor(
            self._breaker,
            lease_expiries=self._lease_expiries,
            count_connected=self.pool.count_connected,
            count_held=self._count_held,
        )

    @property
    def deadline(self) -> int | None:
        """When to evaluate again (boot_ns), or None while the breaker is closed."""
        return self._monitor.deadline

    def may_move(self) -> bool:
        """Return whether one more run may be rescheduled now, and count it if so."""
        return self._breaker.try_release(self.effects.now.boot_ns)

    def detect_pause(self, now: Now, next_timer: Callable[[], int | None]) -> None:
        """Check whether this process was suspended since the last event, so that a timer is late.

        Call this before the effect buffer advances to `now`.
        """
        last_ns = self.effects.now.boot_ns
        if now.boot_ns - last_ns > self._heartbeat_ms * NS_PER_MS:
            due_ns = next_timer()
            if due_ns is not None:
                self._breaker.record_wakeup(max(due_ns, last_ns), now.boot_ns)

    def tick(self) -> None:
        """Open or close the breaker."""
        change = self._monitor.evaluate(self.effects.now)
        if change is not None or self.deadline is not None:
            self.recheck_nodes()
        if change is not None:
            self.effects.emit(change)

    def acknowledge(self, request: AcknowledgeCircuitBreaker) -> None:
        """Close the breaker at an operator's request."""
        change = self._monitor.acknowledge(request.actor, request.reason)
        if change is None:
            self.effects.fail(request, not_open_error("intertie pool node list"))
            return
        self.recheck_nodes()
        self.effects.emit(change)
        self.effects.reply(request, self.status(), result="circuit_breaker")

    def status(self) -> CircuitBreakerStatus:
        """Return the state of the breaker for operators."""
        return self._monitor.status(self.effects.now)

    def _lease_expiries(self) -> dict[str, int]:
        failed = (node_id for node_id in self.pool.unreachable if not self._was_shut_down(node_id))
        return {node_id: self.leases.expiry_ns(node_id) for node_id in failed}

    def _was_shut_down(self, node_id: str) -> bool:
        node = self.pool.nodes.get(node_id)
        return node is not None and node.is_leaving and not node.allocation.is_in_use

    def _count_held(self) -> int:
        now_ns = self.effects.now.boot_ns
        expired = (node for node, at_ns in self._lease_expiries().items() if at_ns <= now_ns)
        return sum(
            self.leases.run_expiry_ns(node, run) <= now_ns
            for node in expired
            for run in self.pool.runs_on(node)
            if moves_at_expiry(run)
        )
