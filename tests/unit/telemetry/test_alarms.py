"""Test that `intertie status` passes again after a pause or a quarantine has ended."""

import pytest

from intertie.base.clock import SystemClock
from intertie.model.circuit_breaker import CircuitBreakerChanged
from serverlib.rpc.conditions.sources import alarms
from serverlib.telemetry.alarms import report_circuit_breaker
from serverlib.telemetry.metrics import ALARMS
from serverlib.telemetry.registry import Metrics


async def test_a_pause_of_rescheduling_that_has_ended_leaves_no_alarm() -> None:
    metrics = Metrics()
    for is_open in (True, False):
        report_circuit_breaker(metrics, CircuitBreakerChanged(is_open=is_open, reason="a restart"))
        assert metrics.registry.get_sample_value("intertie_rescheduling_paused") == is_open

    (condition,) = await alarms("fed-1", metrics)(SystemClock().now())
    assert condition.passed


@pytest.mark.parametrize(
    "kind", ["device_quarantined", "node_quarantined", "node_suspected", "log_fork"]
)
async def test_a_past_alarm_fails_the_check_unless_it_was_a_quarantine(kind: str) -> None:
    metrics = Metrics()
    metrics.counter(ALARMS, kind).inc()

    (condition,) = await alarms("eu", metrics)(SystemClock().now())
    assert condition.passed == (kind != "log_fork")
