"""Checkpoints and hours in what is expected: writing, reading, owners who end before the work."""

from typing import Any

import pytest

from intertie.model.pool import LendingTerms
from intertie.model.spec import CheckpointSpec, Estimate, TaskSpec, Tolerance
from intertie.values import changed
from tests.support.federation import CoreHarness, make_spec

HOUR = 3_600_000


def long(spec: TaskSpec, *, interruptible: bool = False, **saving: Any) -> TaskSpec:
    """Ten hours of work."""
    return changed(
        spec,
        estimate=Estimate(duration=10 * HOUR),
        checkpoint=CheckpointSpec(**saving) if saving else None,
        tolerance=Tolerance(interruptible=interruptible),
    )


def verdict(harness: CoreHarness, spec: TaskSpec) -> Any:
    router = harness.core.router
    (found,) = router.verdicts(router.classes.of(spec), harness.clock.now())
    assert found.feasible == (
        router.set_of(router.classes.of(spec), harness.clock.now()).fails == 0
    )
    return found


def lent(**terms: Any) -> LendingTerms:
    amount = {"left_cpu": 8_000, "left_memory": 32 << 30, "notice_ms": 60_000}
    return LendingTerms(**(amount | terms))


def test_writing_checkpoints_and_reading_them_again_take_time(harness: CoreHarness) -> None:
    harness.connect()
    plain = verdict(harness, long(make_spec(), interval=HOUR)).success_ms
    writing = verdict(harness, long(make_spec(), interval=HOUR, write_time=HOUR // 10)).success_ms
    assert writing / plain == pytest.approx(1.1, rel=1e-3)
    large = verdict(harness, long(make_spec(), interval=HOUR, size=1 << 40)).success_ms
    assert large > plain


def test_an_owner_that_closes_before_the_work_is_done_is_left_to_what_may_be_interrupted(
    harness: CoreHarness,
) -> None:
    harness.connect(lending=lent(closes_in_ms=2 * HOUR))
    failed = [c for c in verdict(harness, long(make_spec())).checks if not c.passed]
    assert [c.name for c in failed] == ["lending"]
    assert failed[0].have == (
        "lends for 120 min more, and the work takes longer and is not interruptible"
    )
    assert verdict(harness, long(make_spec(), interruptible=True)).feasible


def test_a_certain_interruption_costs_the_work_since_the_last_checkpoint(
    harness: CoreHarness,
) -> None:
    harness.connect(lending=lent(closes_in_ms=2 * HOUR))
    bare = verdict(harness, long(make_spec(), interruptible=True)).success_ms
    saved = verdict(harness, long(make_spec(), interruptible=True, interval=HOUR // 2)).success_ms
    harness.send_summary(lending=lent())
    whole = verdict(harness, long(make_spec(), interruptible=True)).success_ms
    kept = verdict(harness, long(make_spec(), interruptible=True, interval=HOUR // 2)).success_ms
    assert bare - whole == pytest.approx(2 * HOUR + 30_000, abs=2)
    assert saved - kept == pytest.approx(HOUR // 4 + 30_000, abs=2)


def test_notice_that_is_too_short_for_a_checkpoint_fails_the_lending_filter(
    harness: CoreHarness,
) -> None:
    harness.connect(lending=lent(notice_ms=10_000))
    found = verdict(harness, long(make_spec(), interval=HOUR, write_time=60_000))
    (failed,) = [c for c in found.checks if not c.passed]
    assert failed.have == "gives notice of 10s, and writing a checkpoint takes 1m"
