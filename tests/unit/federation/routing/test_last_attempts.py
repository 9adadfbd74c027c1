"""Tasks with few attempts left avoid unreliable regions."""

from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from federation.domain.events import PlanTask
from federation.domain.routing.history import ANYWHERE, HistoryRecord
from federation.domain.routing.scheduling_class import ASSUMED_WORK_MS
from federation.domain.timing import Timing
from intertie.base.values import changed
from intertie.model.federation_session import OfferRequest
from intertie.model.spec import DataItem, Estimate, Kind, Placement
from intertie.model.states import FailureClass, Outcome, TaskState
from intertie.model.task import Plan
from tests.support import reference_router
from tests.support.federation import CoreHarness, make_spec, messages, present, reply
from tests.support.properties import examples

HOUR_MS = 3_600_000
GOOD, POOR = (200, 0, 4_000.0), (60, 20, 900.0)
"""Successful runs, failed runs, and their total hours."""


def load_history(harness: CoreHarness, pasts: dict[str, tuple[int, int, float]]) -> None:
    """Load the history of each region and the total of all."""
    sums = tuple(sum(past[part] for past in pasts.values()) for part in range(3))
    for region, (good, bad, hours) in (pasts | {ANYWHERE: sums}).items():
        key = f"keeps/{region}/{Kind.GENERIC}"
        now_ms = harness.clock.now().utc_ms
        record = HistoryRecord(key=key, at_ms=now_ms, good=good, bad=bad, hours=hours)
        harness.core.router.history.load(record)


def requested(harness: CoreHarness, seconds: float = 0.001) -> set[str]:
    """Advance the clock and return the regions that were asked for offers."""
    return {region for region, _ in messages(harness.advance(seconds), OfferRequest)}


@pytest.fixture
def two() -> CoreHarness:
    """A reliable and an unreliable region whose summaries do not expire."""
    harness = CoreHarness(timing=Timing(summary_max_age_ms=100 * HOUR_MS))
    for region in ("good", "poor"):
        harness.connect(region)
    load_history(harness, {"good": GOOD, "poor": POOR})
    return harness


@settings(
    max_examples=examples(200),
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(
    pasts=st.lists(
        st.tuples(st.integers(0, 300), st.integers(0, 40), st.floats(0, 5_000)),
        min_size=4,
        max_size=4,
    ),
    hours=st.sampled_from([1, 10, 100]),
    attempts=st.integers(1, 4),
    waited_h=st.sampled_from([0, 1, 24]),
)
def test_loss_probability_matches_reference_router(
    pasts: Any, hours: int, attempts: int, waited_h: int
) -> None:
    harness = CoreHarness()
    names = ("eu", "us", "cn", "edge")
    for name in names:
        harness.connect(name)
    load_history(harness, dict(zip(names, pasts, strict=True)))
    router, now = harness.core.router, harness.clock.now()
    requested_spec = make_spec(estimate=Estimate(duration=hours * HOUR_MS), max_attempts=attempts)
    scheduling_class = router.classes.of(requested_spec)
    reported = [reference_router.Past(*past) for past in pasts]
    work_h = scheduling_class.work.ms / HOUR_MS
    chances = {
        name: reference_router.lost(past, reported, work_h, attempts)
        for name, past in zip(names, reported, strict=True)
    }
    by_verdict = {v.region: v.factor("lost") for v in router.verdicts(scheduling_class, now)}
    assert by_verdict == pytest.approx(chances)
    generated = router.sample(scheduling_class, now, waited_ms=waited_h * HOUR_MS)
    safe = reference_router.safe(chances, work_h, waited_h)
    assert {candidate.region for candidate in generated.candidates} == safe
    assert generated.deferred == len(names) - len(safe)


def test_last_attempt_waits_for_reliable_region_for_limited_time(
    two: CoreHarness,
) -> None:
    task = two.submit(make_spec(max_attempts=1, estimate=Estimate(duration=10 * HOUR_MS)))
    assert requested(two, 2 * 3_600) == {"good"}
    assert "1 more" in present(two.wait_of(task)).detail
    assert requested(two, 2 * 3_600) == {"good", "poor"}, "0.3 more of 10 h"


def test_first_attempt_of_short_work_uses_any_region(two: CoreHarness) -> None:
    two.submit(make_spec(max_attempts=3))
    assert requested(two) == {"good", "poor"}


def test_wall_clock_step_does_not_affect_risk_wait(two: CoreHarness) -> None:
    two.submit(make_spec(max_attempts=1, estimate=Estimate(duration=10 * HOUR_MS)))
    two.clock.step_utc(-1_800)
    assert requested(two) == {"good"}


def test_plan_avoids_unreliable_region_for_single_attempt(two: CoreHarness) -> None:
    def chosen(attempts: int) -> str:
        effects = two.handle(PlanTask(correlation_id=99, spec=make_spec(max_attempts=attempts)))
        for region, request in messages(effects, OfferRequest):
            has_capacity = region == "poor"
            units = {} if has_capacity else {"units": 0, "units_now": 0, "refusal": "full"}
            effects = two.offer(request, region, **units)
        result: str = reply(effects, Plan).chosen
        assert result or "poor could start it now" in reply(effects, Plan).remedy
        return result

    assert (chosen(3), chosen(1)) == ("poor", "")


def test_plan_compares_preferred_regions_only_with_each_other(two: CoreHarness) -> None:
    preferring = make_spec(max_attempts=1, placement=Placement(prefer=("poor",)))
    effects = two.handle(PlanTask(correlation_id=99, spec=preferring))
    for region, request in messages(effects, OfferRequest):
        effects = two.offer(request, region)
    assert reply(effects, Plan).chosen == "poor", "as the router asks it first"


def test_long_earlier_run_raises_expected_duration(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec())
    scheduling_class = harness.core.router.classes.of_task(harness.task(task))
    assert (scheduling_class.work.ms, scheduling_class.attempts) == (ASSUMED_WORK_MS, 2)
    harness.clock.advance_ns(50 * HOUR_MS * 1_000_000)
    now_ms = harness.clock.now().utc_ms
    harness.end(
        task,
        Outcome.FAILED,
        FailureClass.HARDWARE,
        started_ms=now_ms - 50 * HOUR_MS,
        ended_ms=now_ms,
    )
    after = harness.task(task)
    assert after.state is TaskState.PENDING
    scheduling_class = harness.core.router.classes.of_task(after)
    assert scheduling_class.work.ms == pytest.approx(50 * HOUR_MS, rel=0.05)
    assert scheduling_class.work.is_guess, "this is only a lower bound"


@pytest.mark.parametrize(
    ("mode", "chosen", "allowed"),
    [("write", (), ("eu",)), ("", (), ("eu",)), ("write", ("eu", "us"), ("eu", "us"))],
)
def test_a_task_stays_at_the_volume_that_it_has_used(
    harness: CoreHarness, mode: str, chosen: tuple[str, ...], allowed: tuple[str, ...]
) -> None:
    task = harness.run_task(make_spec())
    now_ms = harness.clock.now().utc_ms
    harness.end(task, Outcome.RECLAIMED, started_ms=now_ms, ended_ms=now_ms)
    saves = DataItem(name="saves", uri="volume:scratch", mode=mode)
    spec = make_spec(data=(saves,), placement=Placement(only=chosen))
    reclaimed = changed(harness.task(task), spec=spec)
    assert harness.core.router.classes.of_task(reclaimed).only == allowed
