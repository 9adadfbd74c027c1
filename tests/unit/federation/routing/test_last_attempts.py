"""Tasks with few attempts left avoid unreliable regions."""

import pytest

from federation.domain.events import PlanTask
from federation.domain.routing.history import HistoryRecord
from federation.domain.routing.scheduling_class import ASSUMED_WORK_MS
from federation.domain.timing import Timing
from intertie.base.values import changed
from intertie.model.spec import DataItem, Estimate, Kind, Placement
from intertie.model.states import FailureClass, Outcome, TaskState
from intertie.model.task import Plan
from serverlib.model.federation_session import OfferRequest
from tests.support.federation import CoreHarness, make_spec, messages, reply

HOUR_MS = 3_600_000
GOOD, POOR = (200, 0, 4_000.0), (60, 20, 900.0)
"""Successful runs, failed runs, and their total hours."""


def load_history(harness: CoreHarness, pasts: dict[str, tuple[int, int, float]]) -> None:
    """Load the history of each region."""
    for region, (good, bad, hours) in pasts.items():
        key = f"keeps/{region}/{Kind.GENERIC}"
        now_ms = harness.clock.now().utc_ms
        record = HistoryRecord(key=key, at_ms=now_ms, good=good, bad=bad, hours=hours)
        harness.core.router.history.load(record)


@pytest.fixture
def two() -> CoreHarness:
    """A reliable and an unreliable region whose summaries do not expire."""
    harness = CoreHarness(timing=Timing(summary_max_age_ms=100 * HOUR_MS))
    for region in ("good", "poor"):
        harness.connect(region)
    load_history(harness, {"good": GOOD, "poor": POOR})
    return harness


@pytest.mark.parametrize(
    ("attempts", "wait_min", "chosen"),
    [(3, 45, "good"), (3, 80, "poor"), (1, 70, "good"), (1, 100, "poor")],
)
def test_a_task_waits_for_a_reliable_region_as_long_as_failures_would_cost_it(
    two: CoreHarness, attempts: int, wait_min: int, chosen: str
) -> None:
    spec = make_spec(max_attempts=attempts, estimate=Estimate(duration=10 * HOUR_MS))
    effects = two.handle(PlanTask(correlation_id=99, spec=spec))
    for region, request in messages(effects, OfferRequest):
        full = {"units_now": 0, "expected_wait_ms": wait_min * 60_000}
        effects = two.offer(request, region, **(full if region == "good" else {}))
    plan = reply(effects, Plan)
    assert plan.chosen == chosen
    assert ("failures and reclaims in poor" in plan.conclusion) == (chosen == "good")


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
    assert harness.core.router.classes.of_task(reclaimed).placement.only == allowed
