"""Report that the circuit breaker paused or resumed rescheduling."""

from intertie.model.circuit_breaker import CircuitBreakerChanged
from intertie.telemetry.logs import logger
from intertie.telemetry.metrics import ALARMS, RESCHEDULING_PAUSED
from intertie.telemetry.registry import Metrics

_log = logger(__name__)


def report_circuit_breaker(metrics: Metrics, change: CircuitBreakerChanged) -> None:
    """Log the change and set the gauge. A pause also raises an alarm."""
    metrics.gauge(RESCHEDULING_PAUSED).set(change.is_open)
    if change.is_open:
        metrics.counter(ALARMS, "rescheduling_paused").inc()
        _log.error("ALARM: the circuit breaker paused rescheduling", problem=change.reason)
    else:
        _log.info("rescheduling resumed", why=change.reason)
