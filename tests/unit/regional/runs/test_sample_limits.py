"""Limits on the run time, usage and timestamps that a node can report."""

from itertools import pairwise
from typing import Any

import pytest

from intertie.billing.metering.audit.runs import SKEW_MS
from intertie.model.pool import NodeCapability
from intertie.model.spec import TaskSpec
from regional.domain.runs.usage import MAX_INSTANT_MS, MAX_SAMPLE_MS, MAX_SKEW_MS
from serverlib.model.agent_session import StartRun, UsageSample
from tests.support.regional import (
    Region,
    gpu_spec,
    gpus,
    move_spec,
    sent,
)

PASSED_MS = 10_000
KILL_FAILED = {"unkillable": "1", "lost": "1"}


def billed(region: Region, meter: str) -> list[int]:
    return [r["quantity"] for r in region.records("usage") if r["meter"] == meter]


def spans(region: Region, meter: str = "cpu.held_core_ms") -> list[tuple[int, int]]:
    return sorted(
        (r["start_ms"], r["end_ms"]) for r in region.records("usage") if r["meter"] == meter
    )


@pytest.fixture
def running(connected: Region, spec: TaskSpec) -> tuple[Region, str, StartRun]:
    """A run that has run for `PASSED_MS`."""
    task, out = connected.assign(spec)
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    connected.advance_ms(PASSED_MS)
    return connected, task, start


def _sample(region: Region, start: StartRun, **changes: Any) -> UsageSample:
    fields: dict[str, Any] = {
        "task": start.task,
        "token": start.token,
        "interval": 1,
        "start_ms": region.now.utc_ms - 1_000,
        "end_ms": region.now.utc_ms,
        "boot_ms": 1_000,
        "cpu_used_ms": 500,
        "memory_peak": 1 << 20,
        "final": True,
        **changes,
    }
    return UsageSample(**fields)


def test_sample_is_limited_to_the_elapsed_time(
    running: tuple[Region, str, StartRun],
) -> None:
    region, task, start = running
    sample = UsageSample(
        task=task,
        token=start.token,
        interval=1,
        start_ms=region.now.utc_ms - 3_000_000,
        end_ms=region.now.utc_ms,
        boot_ms=3_000_000,
        cpu_used_ms=1_000,
        memory_peak=1 << 20,
        final=False,
    )
    region.from_node("n1", sample)
    (held,) = billed(region, "cpu.held_core_ms")
    passed_ms = PASSED_MS * (1 + 2 * region.core.timing.drift) + region.core.timing.delta_ms
    assert held == int(passed_ms) * start.cpu // 1000
    (cut,) = [fact for fact in region.facts if "usage_cut_ms" in fact]
    assert cut["usage_cut_ms"] == 3_000_000 - int(passed_ms)


def test_intervals_of_a_run_do_not_overlap_despite_clock_skew(connected: Region) -> None:
    _, out = connected.assign(move_spec())
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    connected.attach("n2")
    connected.sample("n1", start, 1, ms=5_000)
    out = connected.report_ended("n1", start, exit_code=None, signal=9, evidence=KILL_FAILED)
    (retry,) = sent(out, StartRun, "n2")
    connected.report_running("n2", retry)
    connected.advance_ms(5_000)
    behind_ms = connected.now.utc_ms - 60_000
    late = UsageSample(
        task=start.task,
        token=retry.token,
        interval=1,
        start_ms=behind_ms - 5_000,
        end_ms=behind_ms,
        boot_ms=5_000,
        cpu_used_ms=0,
        memory_peak=0,
        final=True,
    )
    connected.from_node("n2", late)
    spans = sorted({(r["start_ms"], r["end_ms"]) for r in connected.records("usage")})
    assert all(before[1] <= after[0] for before, after in pairwise(spans))


def test_run_time_in_an_end_is_limited_to_the_elapsed_time(
    running: tuple[Region, str, StartRun],
) -> None:
    region, task, start = running
    region.report_ended("n1", start, exit_code=1, boot_ms=MAX_INSTANT_MS - 1)
    passed_ms = int(PASSED_MS * (1 + 2 * region.core.timing.drift)) + region.core.timing.delta_ms
    (end,) = region.records("run_end")
    assert end["boot_ms"] == end["useful_ms"] + end["lost_ms"] == passed_ms
    assert region.run(task).run_ms == passed_ms


def test_checkpointed_time_is_limited_to_the_elapsed_time(
    running: tuple[Region, str, StartRun],
) -> None:
    region, task, start = running
    region.checkpoint("n1", start, step=1, at_ms=1 << 50)
    region.advance_ms(PASSED_MS)
    region.report_ended("n1", start, exit_code=1, boot_ms=2 * PASSED_MS)
    assert region.run(task).billing.lost_ms == PASSED_MS - region.core.timing.delta_ms - 20


def test_usage_is_limited_to_the_node_capacity(running: tuple[Region, str, StartRun]) -> None:
    region, _, start = running
    claim = _sample(region, start, cpu_used_ms=MAX_SAMPLE_MS * 10_000, memory_peak=1 << 62)
    region.from_node("n1", claim)
    assert billed(region, "cpu.used_core_ms") == [2 * 1_000 * 4]
    assert billed(region, "mem.used_mib_ms") == [1_000 * (8 << 10)]


@pytest.mark.parametrize("off_ms", [-(1 << 40), 1 << 40])
def test_interval_stays_within_the_tolerated_skew(
    running: tuple[Region, str, StartRun], off_ms: int
) -> None:
    region, _, start = running
    now_ms = region.now.utc_ms
    at_ms = now_ms + off_ms
    region.from_node("n1", _sample(region, start, start_ms=at_ms - 1_000, end_ms=at_ms))
    ((start_ms, end_ms),) = spans(region)
    assert MAX_SKEW_MS == SKEW_MS
    assert now_ms - PASSED_MS - SKEW_MS <= start_ms <= end_ms <= now_ms + SKEW_MS
    assert billed(region, "cpu.held_core_ms") == [1_000], "the allocation is still billed"


@pytest.mark.parametrize("restarts", [False, True])
def test_a_device_is_never_metered_for_two_runs_at_one_time(region: Region, restarts: bool) -> None:
    capability = NodeCapability(
        cpu=4_000, memory=8 << 30, disk=64 << 30, architecture="x86_64", devices=gpus(1)
    )
    region.connect_federation()
    for clock_off_ms in (0, -7_000, -400_000):
        region.renew()
        _, out = region.assign(gpu_spec(1))
        region.attach("n1", capability=capability)
        (start,) = sent(out, StartRun) or sent(region.attach("n1", capability=capability), StartRun)
        region.report_running("n1", start)
        region.advance_ms(PASSED_MS)
        now_ms = region.now.utc_ms + clock_off_ms
        claim = _sample(
            region, start, start_ms=now_ms - PASSED_MS, end_ms=now_ms, boot_ms=PASSED_MS
        )
        region.from_node("n1", claim)
        region.report_ended("n1", start, boot_ms=PASSED_MS)
        if restarts:
            region.restart()
            region.connect_federation()
    held = spans(region, "accelerator.held_device_ms")
    assert len(held) == 3
    assert all(before[1] <= after[0] for before, after in pairwise(held))
