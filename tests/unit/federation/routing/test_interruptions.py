"""How checkpoints and lending hours affect the estimated time."""

from typing import Any

import pytest

from intertie.base.values import changed
from intertie.model.pool import LendingTerms
from intertie.model.spec import CheckpointSpec, Estimate, TaskSpec, Tolerance
from intertie.model.task import Verdict
from tests.support.federation import CoreHarness, make_spec

HOUR = 3_600_000


def long(spec: TaskSpec, *, interruptible: bool = False, **checkpoint: Any) -> TaskSpec:
    """Return the spec with ten hours of work."""
    return changed(
        spec,
        estimate=Estimate(duration=10 * HOUR),
        checkpoint=CheckpointSpec(**checkpoint) if checkpoint else None,
        tolerance=Tolerance(interruptible=interruptible),
    )


def verdict(harness: CoreHarness, spec: TaskSpec) -> Verdict:
    router = harness.core.router
    (result,) = router.verdicts(router.classes.of(spec), harness.clock.now())
    assert result.feasible == (
        router.candidate_set(router.classes.of(spec), harness.clock.now()).fails == 0
    )
    return result


def lent(**terms: Any) -> LendingTerms:
    amount: dict[str, Any] = {"left_cpu": 8_000, "left_memory": 32 << 30, "notice_ms": 60_000}
    return LendingTerms(**(amount | terms))


def test_checkpoints_increase_estimate(harness: CoreHarness) -> None:
    harness.connect()
    plain = verdict(harness, long(make_spec(), interval=HOUR)).success_ms
    writing = verdict(harness, long(make_spec(), interval=HOUR, write_time=HOUR // 10)).success_ms
    assert writing / plain == pytest.approx(1.1, rel=1e-3)
    large = verdict(harness, long(make_spec(), interval=HOUR, size=1 << 40)).success_ms
    assert large > plain


def test_short_lending_hours_require_interruptible_task(
    harness: CoreHarness,
) -> None:
    harness.connect(lending=lent(closes_in_ms=2 * HOUR))
    failed = [c for c in verdict(harness, long(make_spec())).checks if not c.passed]
    assert [c.name for c in failed] == ["lending"]
    assert failed[0].have == (
        "an owner that lends for 120 min more, and the work takes longer and is not interruptible"
    )
    assert verdict(harness, long(make_spec(), interruptible=True)).feasible


def test_interruption_costs_work_since_last_checkpoint(
    harness: CoreHarness,
) -> None:
    harness.connect(lending=lent(closes_in_ms=2 * HOUR))
    bare = verdict(harness, long(make_spec(), interruptible=True)).success_ms
    saved = verdict(harness, long(make_spec(), interruptible=True, interval=HOUR // 2)).success_ms
    harness.send_summary(lending=lent())
    whole = verdict(harness, long(make_spec(), interruptible=True)).success_ms
    published = verdict(
        harness, long(make_spec(), interruptible=True, interval=HOUR // 2)
    ).success_ms
    assert bare - whole == pytest.approx(2 * HOUR + 30_000, abs=2)
    assert saved - published == pytest.approx(HOUR // 4 + 30_000, abs=2)


def test_short_notice_fails_lending_filter(
    harness: CoreHarness,
) -> None:
    harness.connect(lending=lent(notice_ms=10_000))
    result = verdict(harness, long(make_spec(), interval=HOUR, write_time=60_000))
    (failed,) = [c for c in result.checks if not c.passed]
    assert failed.have == "an owner that gives notice of 10s, and writing a checkpoint takes 1m"
