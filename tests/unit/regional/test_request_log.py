"""The traffic of a service in the last minute."""

from types import SimpleNamespace
from unittest.mock import Mock

from intertie.base.interfaces import NS_PER_S
from intertie.model.service_routes import ServiceTraffic
from regional.adapters.serving.requests import RequestLog
from serverlib.model.service_routes import ServiceRoute
from serverlib.telemetry.registry import Metrics


def test_traffic_covers_one_minute_of_one_service() -> None:
    now = SimpleNamespace(boot_ns=0, utc_ms=0)
    route = ServiceRoute(project="p", name="web", peers=("far",))
    log = RequestLog(Metrics(), "edge", Mock(now=lambda: now))
    for ms in range(1, 98):
        log.add(f"request p/web 200 {ms} edge")
    log.add("request other/web 500 7 far")
    now.boot_ns = 30 * NS_PER_S
    for line in ("200 1234 far", "200 1234 made-up", "503 10000 -"):
        log.add(f"request p/web {line}")

    now.boot_ns = 60 * NS_PER_S
    expected = ServiceTraffic(requests=100, errors=1, p50_ms=50, p95_ms=95, spills={"far": 1})
    assert log.traffic(route) == expected
    now.boot_ns = 65 * NS_PER_S
    expected = ServiceTraffic(requests=3, errors=1, p50_ms=1200, p95_ms=10000, spills={"far": 1})
    assert log.traffic(route) == expected
    now.boot_ns = 95 * NS_PER_S
    assert log.traffic(route) is None
