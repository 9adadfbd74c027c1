"""The values that a region exports for waiting, fragmentation and reclaims."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from intertie.base.values import changed
from intertie.model.lending import Quantity
from regional.adapters.metrics import RegionMetrics
from regional.domain.events import CreateReclaim
from serverlib.model.agent_session import StartRun
from serverlib.telemetry.registry import Metrics
from tests.support.regional import CAPABILITY, Region, gpu_spec, gpus, new_region, sent, task_name


def scraped_region() -> tuple[Region, Callable[..., float | None]]:
    """Return a region, and a function that scrapes one of its series."""
    region, metrics = new_region(), Metrics()
    region.connect_federation(600_000)
    clock: Any = SimpleNamespace(now=lambda: region.now)
    commit_loop: Any = SimpleNamespace(is_loaded=True, runtime=region)
    exporter = RegionMetrics(metrics, clock, region.sessions, list)
    exporter.watch(region.core)
    metrics.on_scrape(lambda: exporter.samples(commit_loop))

    def scrape(name: str, **labels: str) -> float | None:
        return metrics.registry.get_sample_value(f"intertie_region_{name}", labels)

    return region, scrape


def attach(region: Region, node: str, devices: int) -> list[object]:
    capability = changed(
        CAPABILITY, cpu=64_000, memory=512 << 30, disk=4 << 40, devices=gpus(devices)
    )
    return region.attach(node, capability=capability)


def test_devices_are_fragmented_if_the_typical_task_cannot_use_them() -> None:
    region, scrape = scraped_region()
    attach(region, "small", 3)
    attach(region, "large", 4)
    assert scrape("fragmented_devices", model="a100") == 0
    for n in range(64):
        (start,) = sent(region.assign(gpu_spec(4), task_name(n))[1], StartRun)
        assert scrape("allocated", resource="devices", origin="guest") == 4
        region.report_ended("large", start)
    assert scrape("free_devices", model="a100") == 7
    assert round(scrape("fragmented_devices", model="a100") or 0) == 3
    assert scrape("runs_ended_total", origin="guest", outcome="SUCCEEDED") == 64


def test_the_wait_of_a_run_is_visible_before_and_after_its_placement() -> None:
    region, scrape = scraped_region()
    attach(region, "n1", 4)
    (first,) = sent(region.assign(gpu_spec(4), task_name(1))[1], StartRun)
    region.assign(gpu_spec(4), task_name(2))
    region.advance_ms(2_000)
    assert scrape("oldest_queued_seconds") == 2
    region.report_ended("n1", first)
    assert scrape("oldest_queued_seconds") == 0
    assert scrape("queue_wait_seconds_sum", origin="guest") == 2
    assert scrape("queue_wait_seconds_count", origin="guest") == 2


def test_a_reclaim_is_overdue_until_its_guest_has_ended_and_then_counts_as_late() -> None:
    region, scrape = scraped_region()
    attach(region, "n1", 4)
    (start,) = sent(region.assign(gpu_spec(4))[1], StartRun)
    region.report_running("n1", start)
    reclaim = CreateReclaim(
        correlation_id=1,
        name="reclaims/1",
        quantity=Quantity(devices=4),
        deadline_ms=2_000,
        for_ms=0,
        reason="our own training",
        request_id="r1",
        request_digest="d",
    )
    region.handle(reclaim)
    assert scrape("overdue_reclaims") == 0
    region.advance_ms(2_500)
    assert scrape("overdue_reclaims") == 1
    region.report_ended("n1", start, exit_code=None, signal=9)
    assert scrape("overdue_reclaims") == 0
    assert scrape("reclaim_seconds_sum", result="late") == 2.5
