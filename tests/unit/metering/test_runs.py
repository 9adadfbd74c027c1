"""Checks of `run_end` records against the usage of the run."""

from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from intertie.billing.metering.audit.auditor import Auditor
from intertie.billing.metering.audit.runs import Runs
from intertie.billing.metering.errors import ErrorCode
from intertie.billing.metering.intervals import RunTime
from intertie.model.states import Outcome, Party
from regional.domain import metering_records
from tests.support.metering import LogBuilder

NOON = 1_796_036_400_000
MINUTE = 60_000


def end(
    builder: LogBuilder, ran_ms: int, *, complete: bool = True, **changes: Any
) -> metering_records.Body:
    end_ms = changes.pop("end_ms", NOON + ran_ms)
    return metering_records.run_end(
        builder.key(**changes),
        metering_records.Span(NOON, end_ms, ran_ms),
        outcome=Outcome.SUCCEEDED,
        time=RunTime(ran_ms, 0, 0),
        cause=Party.TASK,
        complete=complete,
    )


def audited(builder: LogBuilder, **options: Any) -> list[tuple[ErrorCode, int | None, str]]:
    grants = options.pop("grants", {builder.grant.sha256: builder.observed(builder.grant)})
    auditor = Auditor("r1", grants=grants)
    for seq, leaf in enumerate(builder.leaves):
        auditor.feed(seq, leaf)
    auditor.finish()
    found = auditor.finish()  # finishing twice must not repeat findings
    return [(finding.code, finding.seq, finding.detail) for finding in found.listed]


def test_a_complete_run_over_two_placements_passes(builder: LogBuilder) -> None:
    builder.append(*(builder.usage(n) for n in (1, 2)))
    moved: dict[str, Any] = {"run": "1-1.1", "node": "n8"}
    later = NOON + 10 * MINUTE
    builder.append(builder.usage(1, start=later, **moved))
    builder.append(builder.usage(1, start=later, meter="cpu.used_core_ms", **moved))
    builder.append(end(builder, 3 * MINUTE, run="1-1.1", end_ms=later + MINUTE))
    assert audited(builder) == []


def test_missing_interval_in_complete_run_is_a_gap(builder: LogBuilder) -> None:
    builder.append(builder.usage(1), builder.usage(3), end(builder, 2 * MINUTE))
    ((code, seq, detail),) = audited(builder)
    assert (code, seq) == (ErrorCode.SEQ_GAP, 2)
    assert "interval 2 of placement 1-1.0 is missing" in detail


def test_missing_time_in_complete_run_is_a_gap(builder: LogBuilder) -> None:
    builder.append(builder.usage(1), end(builder, MINUTE + 2_001))
    ((code, seq, detail),) = audited(builder)
    assert (code, seq) == (ErrorCode.SEQ_GAP, 1)
    assert "covers only 60000 ms" in detail


def test_incomplete_run_may_lack_usage(builder: LogBuilder) -> None:
    builder.append(builder.usage(1), builder.usage(3), end(builder, 5 * MINUTE, complete=False))
    assert audited(builder) == []


def test_usage_longer_than_its_run_is_a_clock_anomaly(builder: LogBuilder) -> None:
    builder.append(
        builder.usage(1), builder.usage(2), end(builder, 2 * MINUTE - 2_001, complete=False)
    )
    found = audited(builder)
    assert [(code, seq) for code, seq, _ in found] == [(ErrorCode.CLOCK_ANOMALY, 2)]


def test_usage_long_after_the_end_of_its_run_is_a_clock_anomaly(builder: LogBuilder) -> None:
    builder.append(builder.usage(1), builder.usage(2, start=NOON + 12 * MINUTE))
    builder.append(end(builder, 2 * MINUTE))
    found = audited(builder)
    assert [(code, seq) for code, seq, _ in found] == [(ErrorCode.CLOCK_ANOMALY, 2)]


def test_second_run_end_is_a_duplicate(builder: LogBuilder) -> None:
    builder.append(builder.usage(1), end(builder, MINUTE))
    builder.forge(end(builder, MINUTE, run="1-1.1"))
    ((code, seq, detail),) = audited(builder)
    assert (code, seq) == (ErrorCode.DUPLICATE_RID, 2)
    assert "ended at seq 1" in detail


def test_second_run_end_is_also_found_after_a_check(builder: LogBuilder) -> None:
    runs = Runs()
    runs.add_usage(0, dict(builder.usage(1)))
    runs.add_end(1, dict(end(builder, MINUTE)))
    assert list(runs.check()) == []
    assert "ended at seq 1" in runs.add_end(2, dict(end(builder, MINUTE, run="1-1.1")))


def test_run_starting_after_observed_end_has_no_grant(builder: LogBuilder) -> None:
    builder.append(builder.usage(1))
    ended = builder.observed(builder.grant, NOON - 10 * MINUTE - 1)
    found = audited(builder, grants={ended.grant.sha256: ended})
    assert [(code, seq) for code, seq, _ in found] == [(ErrorCode.NO_GRANT, 0)]


def test_run_may_start_after_not_after_ms(builder: LogBuilder) -> None:
    soon = replace(builder.grant, not_after_ms=NOON - 60 * MINUTE)
    builder.append(*(builder.usage(n, grant_sha256=soon.sha256) for n in (1, 2, 30)))
    assert audited(builder, grants={soon.sha256: builder.observed(soon)}) == []


def test_partial_read_skips_run_checks(builder: LogBuilder) -> None:
    builder.append(builder.usage(1), builder.usage(3), end(builder, 2 * MINUTE))
    auditor = Auditor("r1", grants={builder.grant.sha256: builder.observed(builder.grant)})
    for seq in (1, 2):
        auditor.feed(seq, builder.leaves[seq])
    assert auditor.finish().total == 0


@given(st.permutations(range(1, 12)), st.sets(st.integers(1, 11), max_size=2))
def test_gap_is_found_in_any_order(order: list[int], missing: set[int]) -> None:
    builder, runs = LogBuilder(), Runs()
    present = [n for n in order if n not in missing]
    for n in present:
        runs.add_usage(n, dict(builder.usage(n)))
    runs.add_end(99, dict(end(builder, len(present) * MINUTE)))
    gap = any(n < max(present) for n in missing)
    assert [code for code, _, _ in runs.check() if code is ErrorCode.SEQ_GAP] == [
        ErrorCode.SEQ_GAP
    ] * gap


@pytest.mark.parametrize("interval", [0, 1])
def test_an_interval_counts_once_for_all_its_meters(builder: LogBuilder, interval: int) -> None:
    for meter in ("cpu.held_core_ms", "mem.held_mib_ms", "cpu.used_core_ms"):
        builder.append(builder.usage(interval, start=NOON, meter=meter))
    builder.append(end(builder, MINUTE * interval))
    assert audited(builder) == []
