"""Tells people that the guard against mass expiry froze reassignments, or let them go on."""

from intertie.model.circuit_breaker import CircuitBreakerChanged
from intertie.telemetry.logs import logger
from intertie.telemetry.metrics import ALARMS, GUARD_FROZEN
from intertie.telemetry.registry import Metrics

_log = logger(__name__)


def report_circuit_breaker(metrics: Metrics, change: CircuitBreakerChanged) -> None:
    """Log it, count the alarm, and set the gauge."""
    metrics.gauge(GUARD_FROZEN).set(change.frozen)
    if change.frozen:
        metrics.counter(ALARMS, "guard_frozen").inc()
        _log.error("ALARM: reassignments are frozen", problem=change.reason)
    else:
        _log.info("reassignments go on", why=change.reason)
