"""Report alarms and rescheduling pauses, and name their runbooks (docs/operate/runbooks.md)."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from intertie.base.logs import logger
from intertie.model.circuit_breaker import CircuitBreakerChanged
from serverlib.telemetry.metrics import ALARMS, RESCHEDULING_PAUSED
from serverlib.telemetry.registry import Metrics

RUNBOOKS: Mapping[str, str] = {
    "rescheduling_paused": "Rescheduling is paused",
    "device_quarantined": "A node is quarantined",
    "input_replaced": "An input caused an internal error",
    "internal_error": "An input caused an internal error",
    "log_changed": "A mirrored log was changed",
    "log_fork": "Log fork",
    "mark_forged": "A region reports forged state",
    "node_quarantined": "A node is quarantined",
    "node_session_taken": "Duplicate session",
    "node_suspected": "A node is quarantined",
    "topology": "Nodes declare a contradictory topology",
    "stale_leader": "A region rejects a stale leader",
    "region_mark_forged": "A region reports forged state",
    "region_session_taken": "Duplicate session",
    "replica_session_taken": "Duplicate session",
    "store_behind": "A restored store",
    "usage_conflict": "Usage records are quarantined",
    "usage_poison": "Usage records are quarantined",
}
"""Runbook headings, by the `kind` label of `intertie_alarms_total`."""
DEFAULT_RUNBOOK = "Runbooks"
"""The runbook for alarms that have no specific one."""
QUARANTINE_ALARMS = frozenset({"device_quarantined", "node_quarantined", "node_suspected"})
"""Alarms that `intertie status` leaves out, because it already lists quarantined nodes."""

INTERNAL_ERROR = "internal_error"
"""The kind of alarm for a bug that did not stop the service."""
INPUT_REPLACED = "input_replaced"
"""The kind of alarm for an input that was kept from a core, because one like it caused a bug."""

_log = logger(__name__)


def report_circuit_breaker(metrics: Metrics, change: CircuitBreakerChanged) -> None:
    """Log that rescheduling has paused or resumed, and update its metric.

    A pause has its own check and alert, which end with it. It is not counted as an alarm, because
    a normal restart also pauses rescheduling until the members have reconnected.
    """
    metrics.gauge(RESCHEDULING_PAUSED).set(change.is_open)
    if change.is_open:
        _log.warning("the circuit breaker paused rescheduling", reason=change.reason)
    else:
        _log.info("rescheduling resumed", reason=change.reason)


@contextmanager
def contained(metrics: Metrics, action: str, **log_fields: str) -> Iterator[None]:
    """Log and count a bug in work for one task or peer, instead of letting it stop the service.

    Use it only for work that changes no shared state, and that is repeated like a lost message.
    """
    try:
        yield
    except Exception:  # noqa: BLE001 - one task's input must not stop the service
        metrics.counter(ALARMS, INTERNAL_ERROR).inc()
        _log.exception(f"ALARM: {INTERNAL_ERROR}", error=f"could not {action}", **log_fields)
