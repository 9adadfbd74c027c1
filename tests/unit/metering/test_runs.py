"""The end of a run against its usage: complete means gap-free, and no run is longer than it was."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from intertie.metering import records
from intertie.metering.audit.auditor import Auditor
from intertie.metering.audit.runs import Runs
from intertie.metering.faults import Fault
from intertie.metering.intervals import RunTime
from intertie.model.states import Outcome
from tests.support.metering import World

NOON = 1_796_036_400_000
MINUTE = 60_000


def end(world: World, ran_ms: int, *, complete: bool = True, **changes: Any) -> records.Body:
    end_ms = changes.pop("end_ms", NOON + ran_ms)
    return records.run_end(
        world.key(**changes),
        records.Span(NOON, end_ms, ran_ms),
        outcome=Outcome.SUCCEEDED,
        time=RunTime(ran_ms, 0, 0),
        cause="task",
        complete=complete,
    )


def audited(world: World, **options: Any) -> list[tuple[Fault, int | None, str]]:
    grants = options.pop("grants", {world.grant.sha256: world.observed(world.grant)})
    auditor = Auditor("r1", grants=grants)
    for seq, leaf in enumerate(world.leaves):
        auditor.feed(seq, leaf)
    auditor.finish()
    found = auditor.finish()  # a second look finds nothing twice
    return [(finding.fault, finding.seq, finding.detail) for finding in found.listed]


def test_a_complete_run_over_two_placements_passes(world: World) -> None:
    world.append(*(world.usage(n) for n in (1, 2)))
    moved = {"run": "1-1.1", "node": "n8"}
    later = NOON + 10 * MINUTE
    world.append(world.usage(1, start=later, **moved))
    world.append(world.usage(1, start=later, meter="cpu.used_core_ms", **moved))
    world.append(end(world, 3 * MINUTE, run="1-1.1", end_ms=later + MINUTE))
    assert audited(world) == []


def test_a_complete_run_must_not_lack_an_interval(world: World) -> None:
    world.append(world.usage(1), world.usage(3), end(world, 2 * MINUTE))
    ((fault, seq, what),) = audited(world)
    assert (fault, seq) == (Fault.SEQ_GAP, 2)
    assert "interval 2 of placement 1-1.0 is missing" in what


def test_a_complete_run_must_have_usage_for_all_its_time(world: World) -> None:
    world.append(world.usage(1), end(world, MINUTE + 2_001))
    ((fault, seq, what),) = audited(world)
    assert (fault, seq) == (Fault.SEQ_GAP, 1)
    assert "only 60000 ms have usage" in what


def test_a_run_that_says_it_is_incomplete_may_lack_usage(world: World) -> None:
    world.append(world.usage(1), world.usage(3), end(world, 5 * MINUTE, complete=False))
    assert audited(world) == []


def test_usage_longer_than_its_run_is_a_clock_anomaly(world: World) -> None:
    world.append(world.usage(1), world.usage(2), end(world, 2 * MINUTE - 2_001, complete=False))
    found = audited(world)
    assert [(fault, seq) for fault, seq, _ in found] == [(Fault.CLOCK_ANOMALY, 2)]


def test_usage_long_after_the_end_of_its_run_is_a_clock_anomaly(world: World) -> None:
    world.append(world.usage(1), world.usage(2, start=NOON + 12 * MINUTE))
    world.append(end(world, 2 * MINUTE))
    found = audited(world)
    assert [(fault, seq) for fault, seq, _ in found] == [(Fault.CLOCK_ANOMALY, 2)]


def test_a_run_ends_once_whatever_its_placement(world: World) -> None:
    world.append(world.usage(1), end(world, MINUTE))
    world.forge(end(world, MINUTE, run="1-1.1"))
    ((fault, seq, what),) = audited(world)
    assert (fault, seq) == (Fault.DUPLICATE_RID, 2)
    assert "ended at seq 1" in what


def test_a_run_that_begins_after_its_observed_end_has_no_grant(world: World) -> None:
    world.append(world.usage(1))
    ended = world.observed(world.grant, NOON - 10 * MINUTE - 1)
    found = audited(world, grants={ended.grant.sha256: ended})
    assert [(fault, seq) for fault, seq, _ in found] == [(Fault.NO_GRANT, 0)]


def test_a_run_may_wait_in_its_region_for_any_time(world: World) -> None:
    soon = replace(world.grant, not_after_ms=NOON - 60 * MINUTE)
    world.append(*(world.usage(n, grant_sha256=soon.sha256) for n in (1, 2, 30)))
    assert audited(world, grants={soon.sha256: world.observed(soon)}) == []


def test_nothing_is_said_of_runs_whose_beginning_was_read_earlier(world: World) -> None:
    world.append(world.usage(1), world.usage(3), end(world, 2 * MINUTE))
    auditor = Auditor("r1", grants={world.grant.sha256: world.observed(world.grant)})
    for seq in (1, 2):
        auditor.feed(seq, world.leaves[seq])
    assert auditor.finish().total == 0


@given(st.permutations(range(1, 12)), st.sets(st.integers(1, 11), max_size=2))
def test_a_gap_is_found_in_whatever_order_intervals_come(
    make_world: Callable[[], World], order: list[int], missing: set[int]
) -> None:
    world, runs = make_world(), Runs()
    present = [n for n in order if n not in missing]
    for n in present:
        runs.usage(n, dict(world.usage(n)))
    runs.ended(99, dict(end(world, len(present) * MINUTE)))
    gap = any(n < max(present) for n in missing)
    assert [fault for fault, _, _ in runs.judge() if fault is Fault.SEQ_GAP] == [
        Fault.SEQ_GAP
    ] * gap


@pytest.mark.parametrize("interval", [0, 1])
def test_an_interval_counts_once_for_all_its_meters(world: World, interval: int) -> None:
    for meter in ("cpu.held_core_ms", "mem.held_mib_ms", "cpu.used_core_ms"):
        world.append(world.usage(interval, start=NOON, meter=meter))
    world.append(end(world, MINUTE * interval))
    assert audited(world) == []
