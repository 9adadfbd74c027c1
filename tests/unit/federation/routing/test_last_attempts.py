"""Where a task goes that may be lost there: by its last attempts, and by how long it has run."""

from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from federation.domain.events import PlanTask
from federation.domain.regions.fleet import Timing
from federation.domain.routing.history import ANYWHERE, Record
from federation.domain.routing.scheduling_class import ASSUMED_WORK_MS
from intertie.model.federation_session import OfferRequest
from intertie.model.spec import Estimate, Kind, Placement
from intertie.model.states import FailureClass, Outcome, TaskState
from intertie.model.task import Plan
from tests.support import reference_router
from tests.support.federation import CoreHarness, make_spec, messages, reply

HOUR_MS = 3_600_000
GOOD, POOR = (200, 0, 4_000.0), (60, 20, 900.0)
"""Runs that ended well, runs that did not, and the hours that they took."""


def remember(harness: CoreHarness, pasts: dict[str, tuple[int, int, float]]) -> None:
    """What has ended at each region, and therefore at all."""
    sums = tuple(sum(past[part] for past in pasts.values()) for part in range(3))
    for region, (good, bad, hours) in (pasts | {ANYWHERE: sums}).items():
        key = f"keeps/{region}/{Kind.GENERIC}"
        now_ms = harness.clock.now().utc_ms
        record = Record(key=key, at_ms=now_ms, good=good, bad=bad, hours=hours)
        harness.core.router.history.load(record)


def asked(harness: CoreHarness, seconds: float = 0.001) -> set[str]:
    """Which regions are asked for an offer within a time."""
    return {region for region, _ in messages(harness.advance(seconds), OfferRequest)}


@pytest.fixture
def two() -> Any:
    """A good region and a poor one; both are heard of without end, and neither has offers."""
    harness = CoreHarness(timing=Timing(summary_max_age_ms=100 * HOUR_MS))
    for region in ("good", "poor"):
        harness.connect(region)
    remember(harness, {"good": GOOD, "poor": POOR})
    return harness


@settings(
    max_examples=200,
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
def test_it_agrees_with_a_dumb_router(pasts: Any, hours: int, attempts: int, waited_h: int) -> None:
    harness = CoreHarness()
    names = ("eu", "us", "cn", "edge")
    for name in names:
        harness.connect(name)
    remember(harness, dict(zip(names, pasts, strict=True)))
    router, now = harness.core.router, harness.clock.now()
    wanted = make_spec(estimate=Estimate(duration=hours * HOUR_MS), max_attempts=attempts)
    demand = router.classes.of(wanted)
    told = [reference_router.Past(*past) for past in pasts]
    work_h = demand.work.ms / HOUR_MS
    chances = {
        name: reference_router.lost(past, told, work_h, attempts)
        for name, past in zip(names, told, strict=True)
    }
    by_verdict = {v.region: v.factor("lost") for v in router.verdicts(demand, now)}
    assert by_verdict == pytest.approx(chances)
    drawn = router.draw(demand, now, waited_ms=waited_h * HOUR_MS)
    safe = reference_router.safe(chances, work_h, waited_h)
    assert {candidate.region for candidate in drawn.candidates} == safe
    assert drawn.spared == len(names) - len(safe)


def test_a_last_attempt_waits_for_a_better_region_as_long_as_that_is_worth(two: Any) -> None:
    task = two.submit(make_spec(max_attempts=1, estimate=Estimate(duration=10 * HOUR_MS)))
    assert asked(two, 2 * 3_600) == {"good"}
    assert "1 more" in two.wait_of(task).detail
    assert asked(two, 2 * 3_600) == {"good", "poor"}, "0.3 more of 10 h"


def test_a_first_attempt_of_short_work_goes_anywhere(two: Any) -> None:
    two.submit(make_spec(max_attempts=3))
    assert asked(two) == {"good", "poor"}


def test_a_wall_clock_that_is_set_back_keeps_no_task_from_a_good_region(two: Any) -> None:
    two.submit(make_spec(max_attempts=1, estimate=Estimate(duration=10 * HOUR_MS)))
    two.clock.step_utc(-1_800)
    assert asked(two) == {"good"}


def test_a_plan_of_a_single_attempt_would_rather_wait(two: Any) -> None:
    def chosen(attempts: int) -> str:
        effects = two.handle(PlanTask(correlation_id=99, spec=make_spec(max_attempts=attempts)))
        for region, request in messages(effects, OfferRequest):
            has_room = region == "poor"
            units = {} if has_room else {"units": 0, "units_now": 0, "refusal": "full"}
            effects = two.offer(request, region, **units)
        found: str = reply(effects, Plan).chosen
        return found

    assert (chosen(3), chosen(1)) == ("poor", "")


def test_a_plan_compares_a_preferred_region_with_no_other(two: Any) -> None:
    asked_for = make_spec(max_attempts=1, placement=Placement(prefer=("poor",)))
    effects = two.handle(PlanTask(correlation_id=99, spec=asked_for))
    for region, request in messages(effects, OfferRequest):
        effects = two.offer(request, region)
    assert reply(effects, Plan).chosen == "poor", "as the router asks it first"


def test_work_is_taken_for_as_long_as_a_run_of_it_has_lasted(harness: CoreHarness) -> None:
    task = harness.run_task(make_spec())
    demand = harness.core.router.classes.of_task(harness.task(task))
    assert (demand.work.ms, demand.attempts) == (ASSUMED_WORK_MS, 2)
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
    demand = harness.core.router.classes.of_task(after)
    assert demand.work.ms == pytest.approx(50 * HOUR_MS, rel=0.05)
    assert demand.work.is_guess, "it is at least as long, and nobody knows how much more"
