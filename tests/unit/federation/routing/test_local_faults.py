"""What one tenant or region does must not refuse, fail or stop the tasks of others."""

from typing import Any

import pytest

from federation.domain.billing.ledger import ReservationLedger
from federation.domain.effects import FederationAlarm, SendAssignment
from federation.domain.events import PlanTask
from federation.domain.routing import history
from federation.domain.routing.router import Router
from federation.domain.routing.run_times import FinishedRun
from federation.domain.routing.scheduling_class import SchedulingClasses
from intertie.base.values import changed
from intertie.billing.pricing.prices import PriceList
from intertie.model.money import Money
from intertie.model.spec import (
    Accelerators,
    Budget,
    DataItem,
    Estimate,
    Kind,
    Placement,
    Resources,
    Tolerance,
)
from intertie.model.states import FailureClass, Outcome, RunState, TaskState
from intertie.model.units import DAY_MS, HOUR_MS
from intertie.rules.residency.cache_keys import cache_keys
from serverlib.model.federation_session import OfferRequest
from serverlib.runtime.effects import Fail
from tests.support.federation import (
    PROJECT,
    CoreHarness,
    all_of,
    make_gpu_class,
    make_spec,
    messages,
    one,
    present,
)

GPU = Resources(cpu=1_000, memory=1 << 30, disk=1 << 30, accelerators=Accelerators(count=1))
PREFERS_BROKEN = Placement(prefer=("broken",))


def _route(harness: CoreHarness, refusals: dict[str, str], seconds: int = 3) -> list[str]:
    """Let all regions offer, and refuse or start their runs. Return the region of each run."""
    regions = []
    for _ in range(10 * seconds):
        for asked, request in messages(harness.advance(0.1), OfferRequest):
            for sent in all_of(harness.offer(request, asked), SendAssignment):
                region = sent.task.region
                regions.append(region)
                if region in refusals:
                    harness.reject(sent.task, refusals[region], region)
                else:
                    now_ms = harness.clock.now().utc_ms
                    harness.update(sent.task, RunState.RUNNING, region, started_ms=now_ms)
    return regions


@pytest.fixture
def two() -> CoreHarness:
    harness = CoreHarness()
    harness.connect("broken")
    harness.connect("healthy")
    return harness


def test_reported_speeds_do_not_raise_the_budget_that_a_task_needs() -> None:
    prices = PriceList("p", "EUR", 2, {"cpu.held_core_ms": Money("EUR", 1)})
    harness = CoreHarness(price_list=prices)
    harness.connect(classes=(changed(make_gpu_class(), tags={"device_tflops": "1"}),))
    for ms in (1_000, 20_000):
        harness.end(harness.run_task(make_spec(name="train", resources=GPU)), useful_ms=ms)
    for on, hours, fits in (("", 1, True), ("A100", 1, True), ("", 3, False)):
        estimate = Estimate(duration=hours * HOUR_MS, on=on)
        spec = make_spec(resources=GPU, estimate=estimate, budget=Budget(total=Money("EUR", 2)))
        harness.submit(spec, project="other")
        assert bool(harness.place()) is fits


@pytest.mark.parametrize(("deadline_h", "regions"), [(3, ["healthy"]), (1, [])])
def test_only_the_tasks_own_estimate_can_miss_its_deadline(
    two: CoreHarness, deadline_h: int, regions: list[str]
) -> None:
    data = (DataItem(name="corpus", uri="s3://bucket/corpus"),)
    spec = make_spec(data=data, estimate=Estimate(duration=2 * HOUR_MS))
    spec = changed(spec, tolerance=Tolerance(deadline=deadline_h * HOUR_MS))
    huge = dict.fromkeys(cache_keys(spec, PROJECT).values(), 1 << 49)
    two.send_summary("broken", cached=huge, accepting=False)
    two.submit(spec)
    assert _route(two, {}) == regions


def test_run_cannot_have_lasted_much_longer_than_the_federation_saw(two: CoreHarness) -> None:
    task = two.run_task(make_spec(placement=PREFERS_BROKEN), "broken")
    two.end(task, region="broken", useful_ms=900 * DAY_MS)
    assert two.task(task).runs[-1].ran_ms < HOUR_MS


def test_evicted_history_leaves_the_store(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history, "MAX_RECORDS", 4)
    harness = CoreHarness()
    for n in range(5):
        harness.connect()
        harness.end(harness.run_task(make_spec(name=f"trial-{n}")), useful_ms=1_000)
        harness.advance(11)
    assert sum(kind == "history" for kind, _ in harness.rows) == 4


def test_generated_names_evict_only_their_projects_oldest_single_runs() -> None:
    known = history.RunHistory()
    run = FinishedRun(region="east", ms=1_000)
    kept = ["vision/nightly", "vision/nightly", "speech/once"]
    generated = [f"vision/trial-{n}" for n in range(5 * history.MAX_SINGLE_RUNS)]
    for now_ms, name in enumerate([*kept, *generated]):
        known.record_time(Kind.TRAINING, name, run, now_ms)
    assert all(known.has_run_times(Kind.TRAINING, name) for name in [*kept, *generated[-900:]])
    assert not any(known.has_run_times(Kind.TRAINING, name) for name in generated[:-1_000])
    assert sum(record is not None for record in known.take_changed().values()) <= 1_002


@pytest.mark.parametrize("reason", ["INTERNAL", "PAYLOAD_INVALID", "NOT_LENT", "ANYTHING_ELSE"])
def test_refused_sweep_runs_in_the_other_region(two: CoreHarness, reason: str) -> None:
    sweep = two.submit(make_spec(array=12, max_attempts=1, placement=PREFERS_BROKEN))
    assert _route(two, {"broken": reason}) == 12 * ["broken"] + 12 * ["healthy"]
    assert {member.state for member in two.members(sweep)} == {TaskState.RUNNING}


def test_task_fails_when_a_second_region_agrees(two: CoreHarness) -> None:
    two.connect("third")
    task = two.submit()
    assert len(set(_route(two, dict.fromkeys(two.sessions, "INTERNAL")))) == 2
    assert two.state(task) is TaskState.FAILED


def test_task_fails_if_it_may_use_no_other_region(two: CoreHarness) -> None:
    task = two.submit(make_spec(placement=Placement(never=("healthy",))))
    assert _route(two, {"broken": "INTERNAL"}) == ["broken"]
    assert two.state(task) is TaskState.FAILED


def test_refused_task_waits_for_a_region_that_has_not_reconnected(two: CoreHarness) -> None:
    task = two.submit()
    two.restart()
    two.connect("broken")
    assert _route(two, {"broken": "INTERNAL"}, 1)
    two.connect("healthy")
    _route(two, {"broken": "INTERNAL"})
    assert two.state(task) is TaskState.RUNNING


def test_region_that_cannot_start_a_task_does_not_use_up_its_attempts(two: CoreHarness) -> None:
    task = two.submit(make_spec(placement=PREFERS_BROKEN))
    for region, state in (("broken", TaskState.PENDING), ("healthy", TaskState.HELD)):
        two.advance(0.5)
        assert two.place(region)
        two.end(task, Outcome.FAILED, FailureClass.ENVIRONMENT, region=region, placements=3)
        assert two.state(task) is state


@pytest.mark.parametrize("outcome", [Outcome.EVICTED, Outcome.PREEMPTED, Outcome.RECLAIMED])
@pytest.mark.parametrize(("kept_s", "third"), [(0, "healthy"), (61, "broken")])
def test_task_leaves_a_region_that_stops_its_runs_at_once(
    two: CoreHarness, outcome: Outcome, kept_s: int, third: str
) -> None:
    task = two.submit(make_spec(placement=PREFERS_BROKEN))
    for _ in range(2):
        assert _route(two, {}, 1) == ["broken"]
        two.advance(kept_s)
        for region in two.sessions:
            two.send_summary(region)
        two.end(task, outcome, region="broken")
    assert _route(two, {}, 1) == [third]


@pytest.mark.parametrize(("silent_s", "region"), [(0, "broken"), (61, "healthy")])
def test_project_avoids_a_region_that_ignores_assignments(silent_s: int, region: str) -> None:
    harness = CoreHarness()
    harness.connect("broken")
    harness.submit(make_spec(array=3))
    harness.place("broken")
    harness.advance(silent_s)
    harness.send_inventory(harness.effects, region="broken")
    harness.send_summary("broken")
    harness.connect("healthy")
    harness.submit(make_spec(placement=PREFERS_BROKEN))
    assert _route(harness, {}, 1) == [region]


def test_plan_that_raises_after_its_timeout_fails_alone(
    two: CoreHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    two.handle(PlanTask(correlation_id=1, project=PROJECT, spec=make_spec()))
    monkeypatch.setattr(Router, "facts", lambda *_: 1 / 0)
    assert one(two.advance(2), Fail).correlation_id == 1


def test_all_avoid_a_region_for_a_while_once_it_has_refused_two_projects(two: CoreHarness) -> None:
    spec = make_spec(array=3, placement=PREFERS_BROKEN)
    for project, first in (("one", "broken"), ("two", "broken"), ("three", "healthy")):
        two.submit(spec, project=project)
        assert _route(two, {"broken": "INTERNAL"}, 1)[0] == first
    two.advance(121)
    two.connect("broken")
    two.connect("healthy")
    two.submit(spec, project="one")
    assert _route(two, {}) == 3 * ["broken"]


@pytest.mark.parametrize(
    ("owner", "method"),
    [
        (SchedulingClasses, "of_task"),
        (Router, "start_times"),
        (Router, "candidate_set"),
        (Router, "variants_to_ask"),
        (Router, "scorer"),
        (ReservationLedger, "shortfall"),
    ],
)
def test_task_whose_routing_raises_is_held(
    monkeypatch: pytest.MonkeyPatch, owner: type, method: str
) -> None:
    original = getattr(owner, method)

    def buggy(self: object, subject: Any, *arguments: Any, **more: Any) -> Any:
        if subject.project == "unlucky":
            raise OverflowError
        return original(self, subject, *arguments, **more)

    harness = CoreHarness()
    unlucky = harness.submit(project="unlucky")
    other = harness.submit()
    with monkeypatch.context() as patch:
        patch.setattr(owner, method, buggy)
        harness.restart()
        harness.connect()
        _route(harness, {})
        assert "internal error" in present(harness.task(unlucky).held).reason
    assert (harness.state(unlucky), harness.state(other)) == (TaskState.HELD, TaskState.RUNNING)
    assert unlucky.id in one(harness.effects, FederationAlarm).message
    harness.check_invariants()
    harness.retry(unlucky)
    assert _route(harness, {}) == ["eu"]
