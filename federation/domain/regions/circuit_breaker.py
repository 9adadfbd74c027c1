"""Pause rescheduling when many regions become unreachable at once (docs/internals/guarantees.md).

The rules are in `serverlib.scheduling.circuit_breaker`. This module supplies the federation's
evidence: unreachable regions, stalls of this process, and the state of etcd.
"""

from federation.domain.effects import EffectBuffer
from federation.domain.events import AcknowledgeCircuitBreaker, EtcdObserved
from federation.domain.membership.fleet import Fleet
from federation.domain.tasks.unreachable import UnreachableRegions
from federation.domain.timing import Timing
from intertie.base.interfaces import NS_PER_MS, Now
from intertie.model.circuit_breaker import CircuitBreakerStatus
from serverlib.scheduling.breaker_monitor import BreakerMonitor, not_open_error
from serverlib.scheduling.circuit_breaker import CircuitBreaker

_STALL_THRESHOLD_MS = 2_000
"""A timer that fires later than this shows that this process has stalled."""


def new_breaker(timing: Timing) -> CircuitBreaker:
    """Return a closed circuit breaker for regions."""
    return CircuitBreaker(lease_ms=timing.lease_ms, heartbeat_ms=_stall_threshold_ms(timing))


class RegionCircuitBreaker:
    """Evaluates `breaker` against the unreachable regions, and handles operator requests."""

    def __init__(
        self,
        effects: EffectBuffer,
        timing: Timing,
        fleet: Fleet,
        unreachable: UnreachableRegions,
        breaker: CircuitBreaker,
    ) -> None:
        self.stall_threshold_ns = _stall_threshold_ms(timing) * NS_PER_MS
        self._effects = effects
        self._unreachable = unreachable
        self._breaker = breaker
        self._monitor = BreakerMonitor(
            breaker,
            lease_expiries=unreachable.lease_expiries,
            count_connected=lambda: sum(bool(m.session) for m in fleet.members.values()),
            count_held=unreachable.count_due,
        )
        self._etcd_error = ""

    @property
    def deadline(self) -> int | None:
        """When to evaluate again (boot_ns), or None while the breaker is closed."""
        return self._monitor.deadline

    def check_for_stall(self, due_ns: int | None, now: Now) -> None:
        """Report a stall if the timer at `due_ns` has been overdue since the previous event."""
        if due_ns is not None:
            self._breaker.record_wakeup(max(due_ns, self._effects.now.boot_ns), now.boot_ns)

    def tick(self) -> None:
        """Evaluate the breaker."""
        if change := self._monitor.evaluate(self._effects.now, self._etcd_error):
            self._effects.emit(change)

    def on_etcd_observed(self, event: EtcdObserved) -> None:
        """Treat a lost connection to etcd as evidence that this replica is cut off."""
        if not event.is_reachable:
            self._etcd_error = "etcd is unreachable from this replica"
        elif not event.has_session:
            self._etcd_error = "this replica has lost its etcd session"
        else:
            self._etcd_error = ""
        self.tick()

    def acknowledge(self, event: AcknowledgeCircuitBreaker) -> None:
        """Close the breaker, so that the held runs are rescheduled."""
        change = self._monitor.acknowledge(event.actor, event.reason)
        if change is None:
            self._effects.fail(event.correlation_id, not_open_error("intertie region list"))
            return
        self._effects.emit(change)
        self._unreachable.recheck_all()
        self._effects.reply(event.correlation_id, self.status())

    def status(self) -> CircuitBreakerStatus:
        """Return the state of the breaker for operators."""
        return self._monitor.status(self._effects.now)


def _stall_threshold_ms(timing: Timing) -> int:
    return min(_STALL_THRESHOLD_MS, timing.lease_ms)
