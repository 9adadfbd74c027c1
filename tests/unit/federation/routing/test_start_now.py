"""A guess justifies no long wait, and a choice is corrected when more is known."""

from typing import Any

import pytest

from federation.domain.routing.history import counts_against
from federation.domain.routing.prices import Prices
from intertie.base.values import changed
from intertie.billing.pricing.prices import PriceList
from intertie.model.decision import Decision
from intertie.model.meters import DEVICE_METER
from intertie.model.money import Money
from intertie.model.run_conditions import ProgressStep, StagingProgress
from intertie.model.spec import (
    Budget,
    CheckpointSpec,
    DataItem,
    Estimate,
    Objective,
    Placement,
    RunSpec,
    TaskSpec,
    Tolerance,
)
from intertie.model.states import FailureClass, Outcome, Party, RunState, TaskState, WaitReason
from intertie.model.task import CheckpointRef, Run, Task, Wait
from intertie.model.token import Epoch, Token
from intertie.model.units import HOUR_MS, MINUTE_MS
from serverlib.model.federation_session import CancelRun, OfferRequest
from serverlib.runtime.effects import Fail
from tests.support.federation import CoreHarness, make_gpu_class, messages, one, present
from tests.unit.federation.routing.test_score import (
    H100,
    K80,
    V100,
    OfferFields,
    choose,
    federation,
    job,
    waits,
)
from tests.unit.federation.tasks.test_updates import latest, update

A100 = "A100-SXM4-80GB"
GB = 10**9
FULL: OfferFields = {"units": 0, "units_now": 0}
SAVES: dict[str, Any] = {
    "checkpoint": CheckpointSpec(interval=5 * MINUTE_MS),
    "tolerance": Tolerance(interruptible=True),
}


def play(harness: CoreHarness, seconds: float, **offers: OfferFields) -> list[CancelRun]:
    """Let the regions make these offers, or else start at once. Stop at the first withdrawal."""
    for _ in range(round(2 * seconds)):
        effects = harness.advance(0.5)
        for region, request in messages(effects, OfferRequest):
            effects += harness.offer(request, region, **offers.get(region, {}))
        if cancels := messages(effects, CancelRun):
            return [cancel for _, cancel in cancels]
    return []


def priced(harness: CoreHarness, **eur_per_hour: int) -> CoreHarness:
    lists = {
        region: PriceList(region, "EUR", 2, {DEVICE_METER: Money("EUR", eur)})
        for region, eur in eur_per_hour.items()
    }
    harness.core.router.prices = Prices(by_region=lists)
    return harness


def queue_in_west(harness: CoreHarness, spec: TaskSpec, minutes: float) -> Task:
    task = harness.submit(spec)
    play(harness, 1, west=waits(minutes))
    next_ms = harness.clock.now().utc_ms + round(minutes * MINUTE_MS)
    wait = Wait(reason=WaitReason.QUEUED_IN_REGION, next_ms=next_ms)
    harness.update(task, RunState.QUEUED, "west", wait=wait)
    assert harness.task(task).region == "west"
    return task


# --- work of unknown length ---


@pytest.mark.parametrize("objective", [Objective.SUCCESS, Objective.TIME, Objective.COST])
@pytest.mark.parametrize(("minutes", "chosen"), [(20, "west"), (24, "east"), (660, "east")])
def test_it_waits_ten_minutes_times_the_slowdown(
    objective: Objective, minutes: int, chosen: str
) -> None:
    harness = priced(federation(west=H100, east=A100), west=2, east=2)
    assert choose(harness, job(objective=objective), west=waits(minutes)).chosen == chosen


@pytest.mark.parametrize(("gigabytes", "chosen"), [(100, "west"), (300, "east")])
def test_a_copy_counts_as_waiting(gigabytes: int, chosen: str) -> None:
    corpus = DataItem(name="x", uri="s3://lab/x", size=gigabytes * GB, at=("east",))
    assert choose(federation(west=H100, east=A100), job(data=(corpus,))).chosen == chosen


def test_it_leaves_a_queue_that_takes_longer_than_promised() -> None:
    harness = federation(west=H100, east=A100)
    queue_in_west(harness, job(), 5)
    assert not play(harness, 21 * 60, west=waits(5))
    assert play(harness, 2 * 60, west=waits(5))


@pytest.mark.parametrize(("hours", "slow", "advises"), [(0, K80, 1), (0, H100, 0), (1, K80, 0)])
def test_a_much_slower_device_comes_with_advice(hours: int, slow: str, advises: int) -> None:
    plan = choose(federation(west=H100, east=slow), job(hours), west=waits(100 * 60))
    assert plan.chosen == "east"
    assert sum("resources.accelerators.model" in each for each in plan.warnings) == advises


def test_the_advice_stays_when_the_task_is_placed_before_its_user_asks() -> None:
    harness = federation(west=H100, east=K80)
    submitted = harness.submit(job())
    play(harness, 2, west=waits(100 * 60))
    task, explainer = harness.task(submitted), harness.core.explainer
    (decision,) = (row for row in harness.rows.values() if isinstance(row, Decision))
    plan = explainer.with_decision(explainer.explain(task, harness.clock.now()), task, decision)
    assert sum("resources.accelerators.model" in each for each in plan.warnings) == 1


@pytest.mark.parametrize("hours", [0, 100])
@pytest.mark.parametrize("spill_s", [10, 3_600])
def test_spill_after_means_what_it_says(hours: int, spill_s: int) -> None:
    harness = federation(west=H100, east=A100)
    task = harness.submit(
        job(hours, placement=Placement(prefer=("west",), spill_after=spill_s * 1000))
    )
    play(harness, spill_s - 1, west=waits(660))
    assert present(harness.wait_of(task)).detail.startswith("west cannot start it now; it tries")
    play(harness, 3, west=waits(660))
    assert harness.task(task).region == "east"


@pytest.mark.parametrize("west", [FULL, waits(660)])
def test_explain_says_that_a_free_region_is_passed_over_on_request(west: OfferFields) -> None:
    harness = federation(west=H100, east=A100)
    task = harness.submit(job(placement=Placement(prefer=("west",), spill_after=2 * HOUR_MS)))
    play(harness, 5, west=west)
    plan = harness.core.explainer.explain(harness.task(task), harness.clock.now())
    assert plan.conclusion.startswith("It waits up to 2h for west")
    assert plan.remedy.startswith("east could start it now")
    assert [v.region for v in plan.verdicts if v.units_now] == ["east"]


def test_a_run_spills_from_the_preferred_queue_and_does_not_wait_again() -> None:
    harness = federation(west=H100, east=A100)
    placement = Placement(prefer=("west",), spill_after=2 * MINUTE_MS)
    task = queue_in_west(harness, job(100, placement=placement), 1)
    assert not play(harness, 115, west=waits(1))
    assert play(harness, 10, west=waits(1))
    harness.end(task, Outcome.EVICTED, region="west", cause=Party.FEDERATION)
    play(harness, 2, west=waits(1))
    assert harness.task(task).region == "east"


@pytest.mark.parametrize("name", ["", "sweep"])
def test_waiting_members_learn_from_the_first_that_ends(name: str) -> None:
    harness = federation(west=H100, east=A100)
    array = harness.submit(job(array=3, name=name))
    play(harness, 0.5, west=waits(15) | {"units": 1}, east=FULL)
    play(harness, 0.5, west={"units": 1, "units_now": 1}, east=FULL)
    first, *others = harness.members(array)
    harness.send_summary("east", classes=(changed(make_gpu_class(), model=A100),))
    busy = waits(1) | {"units": 0}
    harness.core.wakeups.wake_all()
    play(harness, 1, west=busy, east=FULL)
    assert [harness.state(each) for each in others] == [TaskState.PENDING] * 2

    harness.end(first, region=harness.task(first).region, useful_ms=2_000)
    works = {harness.core.queue.class_of(each.id).work for each in others}
    assert {(work.source, round(work.ms, -3)) for work in works} == {("history", 2_000)}
    play(harness, 2, west=waits(15))
    assert [harness.task(each).region for each in others] == ["east"] * 2


@pytest.mark.parametrize(
    "settings",
    [{"estimate": Estimate(duration=MINUTE_MS)}, {"placement": Placement(never=("west",))}],
)
def test_an_update_routes_a_queued_task_again(settings: dict[str, Any]) -> None:
    harness = federation(west=H100, east=A100)
    task = queue_in_west(harness, job(100), 660)
    ((_, withdrawal),) = messages(update(harness, task, **settings), CancelRun)
    assert withdrawal.if_queued
    harness.end(task, Outcome.EVICTED, region="west", cause=Party.SUBMITTER)
    play(harness, 2, west=waits(660))
    assert (harness.task(task).region, harness.task(task).attempts) == ("east", 1)

    harness.update(task, RunState.RUNNING, "east")
    update(harness, task, estimate=Estimate(duration=HOUR_MS))
    assert "only while it waits" in latest(harness, task).refusal


def test_an_update_takes_no_secret_to_another_region() -> None:
    harness = federation(west=H100, east=A100)
    run = RunSpec(command=("true",), secrets=("TOKEN",))
    task = harness.submit(job(run=run, placement=Placement(only=("west",))))
    refusal = one(update(harness, task, placement=Placement()), Fail).error.message
    assert "can only exclude more regions" in refusal


# --- guesses are shown as guesses ---


def test_a_plan_has_one_length_and_a_total_only_with_its_basis() -> None:
    harness = priced(federation(west=A100), west=2)
    plan = choose(harness, job(name="train"))
    (verdict,) = plan.verdicts
    assert plan.length.startswith("unknown, so 12 h is a guess")
    assert (verdict.per_hour, verdict.cost) == (Money("EUR", 2), None)
    assert verdict.success_ms == pytest.approx(present(verdict.score).finish_ms, rel=0.01)

    (smoke_test,) = harness.core.tasks.live.values()
    harness.end(smoke_test, region="west", useful_ms=1_000)
    assert (
        choose(harness, job(name="train")).length
        == "1 s on A100-80-SXM4, from earlier runs of its name"
    )
    assert choose(harness, job(24, name="train")).length == "24 h, from `estimate.duration`"


@pytest.mark.parametrize(("cause", "counts"), [(Party.TASK, False), (Party.REGION, True)])
def test_its_own_error_in_staging_does_not_count_against_a_region(
    cause: Party, counts: bool
) -> None:
    run = Run(n=1, token=Token(Epoch(1, 1), 1), region="west", outcome=Outcome.FAILED, cause=cause)
    assert counts_against(changed(run, failure_class=FailureClass.ENVIRONMENT)) == counts


# --- a slow copy ---

CORPUS = (DataItem(name="x", uri="s3://lab/x", size=100 * GB),)


def report_copy(harness: CoreHarness, task: Task, rate: int, done: int = 0, **fields: Any) -> None:
    progress = StagingProgress(ProgressStep.DOWNLOADING, "data[0]", done, 100 * GB, rate)
    region = harness.task(task).region
    harness.update(task, RunState.STAGING, region, progress=progress, **fields)


def fetching_in_west(harness: CoreHarness, spec: TaskSpec) -> Task:
    task = harness.submit(spec)
    play(harness, 1, east=FULL, north=FULL)
    assert harness.task(task).region == "west"
    return task


@pytest.mark.parametrize("hours", [0, 2])
@pytest.mark.parametrize("east", [{}, waits(30)], ids=["free", "queue"])
def test_a_run_leaves_a_slow_link_and_does_not_come_back(hours: int, east: OfferFields) -> None:
    harness = federation(west=V100, east=V100)
    task = fetching_in_west(harness, job(hours, data=CORPUS))
    report_copy(harness, task, 2 * 10**6)
    (cancel,) = play(harness, 2, east=east)
    assert cancel.or_fetching
    assert cancel.reason == "its copy would take 13.9 h more, so east is better"
    harness.end(task, Outcome.EVICTED, region="west", cause=Party.FEDERATION)
    play(harness, 3, east=east)
    assert (harness.task(task).region, harness.task(task).attempts) == ("east", 1)


@pytest.mark.parametrize(
    ("rate", "done_gb", "billed_ms"),
    [(120 * 10**6, 0, 0), (2 * 10**6, 99, 0), (2 * 10**6, 0, HOUR_MS)],
    ids=["as-expected", "nearly-done", "beyond-the-credit"],
)
def test_a_run_stays_with_its_copy(rate: int, done_gb: int, billed_ms: int) -> None:
    harness = federation(west=V100, east=V100)
    task = fetching_in_west(harness, job(2, data=CORPUS))
    harness.advance(billed_ms / 1000)
    report_copy(harness, task, rate, done_gb * GB, billed_staging_ms=billed_ms)
    assert not play(harness, 120)


def test_regions_that_lie_about_their_links_cannot_keep_a_task_moving() -> None:
    """Each claims a fast link in its summary and in finished downloads, and then a slow one."""
    harness = federation(west=V100, east=V100)
    task = fetching_in_west(harness, job(0.1, data=CORPUS))
    history = harness.core.router.history
    for _ in range(20):
        here = harness.task(task).region
        there = "east" if here == "west" else "west"
        history.record_fetch(
            task.project, "s3:lab", there, 16 << 30, harness.clock.now().utc_ms, alone=True
        )
        report_copy(harness, task, 1)
        if not play(harness, 1_500):
            break
        harness.end(task, Outcome.EVICTED, region=here, cause=Party.FEDERATION)
        play(harness, 100)
    assert 2 <= len(harness.task(task).runs) <= 7


# --- a task that saves ---


def compute(harness: CoreHarness, task: Task, minutes: int, **offer: Any) -> list[CancelRun]:
    """Let a task save every five minutes, until it is asked to stop."""
    run = harness.task(task).runs[-1]
    for _ in range(minutes // 5):
        harness.advance(300)
        now_ms, token = harness.clock.now().utc_ms, Token(run.token.epoch, 1)
        ref = CheckpointRef(
            step=now_ms, manifest="a" * 64, size=1, token=token, committed_ms=now_ms
        )
        effects = harness.update(
            task, RunState.RUNNING, run.region, checkpoint=ref, started_ms=run.assigned_ms
        )
        for region, request in messages(effects, OfferRequest):
            if cancels := messages(harness.offer(request, region, **offer), CancelRun):
                return [cancel for _, cancel in cancels]
    return []


def start_in_east(harness: CoreHarness, spec: TaskSpec) -> Task:
    task = harness.submit(spec)
    play(harness, 1, west=FULL)
    assert harness.task(task).region == "east"
    return task


@pytest.mark.parametrize(("west_eur", "chosen"), [(3, "east"), (9, "west")])
def test_it_starts_on_what_is_free_if_it_may_move_later(west_eur: int, chosen: str) -> None:
    harness = priced(federation(west=H100, east=A100), west=west_eur, east=2)
    assert choose(harness, changed(job(100), **SAVES), west=waits(120)).chosen == chosen


@pytest.mark.parametrize("hours", [0, 10])
def test_it_moves_to_a_faster_device_after_a_save(hours: int) -> None:
    harness = federation(west=H100, east=A100)
    task = start_in_east(harness, changed(job(hours), **SAVES))
    (cancel,) = compute(harness, task, 60)
    assert cancel.max_unsaved_ms == 30_000
    assert cancel.reason.startswith("moved, because west ends it in about")
    harness.end(task, Outcome.EVICTED, region="east", cause=Party.SUBMITTER)
    play(harness, 2)
    assert (harness.task(task).region, harness.task(task).attempts) == ("west", 1)
    assert not compute(harness, task, 180)


@pytest.mark.parametrize(
    ("west_eur", "fields", "reason"),
    [
        (4, {}, None),
        (9, {}, "only `objective: time` allows"),
        (9, {"objective": Objective.TIME}, None),
        (9, {"objective": Objective.TIME, "budget": Budget(total=Money("EUR", 30))}, "may use"),
        (4, {"tolerance": Tolerance()}, ""),
        (4, {"estimate": Estimate(duration=7 * MINUTE_MS, on=A100)}, "sooner"),
    ],
)
def test_what_keeps_it_on_the_slower_device(
    west_eur: int, fields: dict[str, Any], reason: str | None
) -> None:
    harness = priced(federation(west=H100, east=A100), west=west_eur, east=2)
    task = start_in_east(harness, changed(job(10, A100), **SAVES | fields))
    assert bool(compute(harness, task, 5)) == (reason is None)
    assert (reason or "") in " ".join(harness.core.running_moves.explain(harness.task(task)))


@pytest.mark.parametrize(("fast", "moves"), [(H100, True), (A100, False)])
def test_a_saturated_device_must_be_much_faster(fast: str, moves: bool) -> None:
    harness = federation(west=fast, east="A100-PCIE-40GB")
    task = start_in_east(harness, changed(job(10), **SAVES))
    nodes = changed(make_gpu_class(), model=fast, saturated=1, free_blocks={})
    harness.send_summary("west", classes=(nodes,))
    assert bool(compute(harness, task, 5, saturated="memory bandwidth")) == moves


def test_it_leaves_a_home_whose_model_has_no_data_sheet() -> None:
    harness = federation(west=V100, home=K80)
    task = harness.submit(changed(job(10, V100), **SAVES))
    play(harness, 1, west=FULL)
    assert harness.task(task).region == "home"
    assert compute(harness, task, 5)


def test_regions_that_lie_about_their_speed_cannot_keep_a_task_moving() -> None:
    """Whichever does not run the task claims the fastest model, and the other the slowest."""
    harness = federation(west=H100, east=K80)
    task = start_in_east(harness, changed(job(1_000), **SAVES))
    for _ in range(20):
        here = harness.task(task).region
        for region in ("west", "east"):
            model = K80 if region == here else H100
            harness.send_summary(region, classes=(changed(make_gpu_class(), model=model),))
        if not compute(harness, task, 180):
            break
        harness.end(task, Outcome.EVICTED, region=here, cause=Party.SUBMITTER)
        play(harness, 2)
    assert 2 <= len(harness.task(task).runs) <= 6
