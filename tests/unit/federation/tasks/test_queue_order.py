"""The order of the federation's queue, entitlements, and moves between the queues of regions."""

from dataclasses import dataclass, field
from functools import partial
from typing import Any

import pytest

from federation.domain.effects import SendAssignment
from federation.domain.events import SetProject
from federation.domain.routing.decisions import replay_differences
from federation.domain.routing.history import HistoryRecord, counts_against
from intertie.base.values import changed
from intertie.errors import Reason
from intertie.model.decision import Decision
from intertie.model.project import ProjectSettings
from intertie.model.spec import Estimate, Kind, Priority, Resources, TaskSpec, Tolerance
from intertie.model.states import Outcome, Party, RunState, TaskState, WaitReason
from intertie.model.task import Task, Wait
from serverlib.model.federation_session import CancelRun, OfferRequest
from serverlib.runtime.effects import Fail, Write
from tests.support.federation import CoreHarness, all_of, make_spec, messages, one, present

HOUR_MS = 3_600_000


@dataclass
class Regions:
    """Regions that answer offer requests in order, from a count of free slots."""

    harness: CoreHarness
    free: dict[str, int]
    queues: bool = False
    """Whether a full region offers a place in its queue, with a long wait."""
    waits_ms: dict[str, int] = field(default_factory=dict)
    """The wait that a full region announces, instead of an hour."""
    preempting: tuple[str, ...] = ()
    started: list[Task] = field(default_factory=list)
    _seen: int = 0

    def __post_init__(self) -> None:
        for region in self.free:
            self.harness.connect(region)

    def run(self, seconds: float) -> None:
        for _ in range(round(seconds * 10)):
            for region in self.free:
                self.harness.send_summary(region)
            self.harness.advance(0.1)
            new, self._seen = self.harness.effects[self._seen :], len(self.harness.effects)
            self._answer(new)

    def _answer(self, effects: list[object]) -> None:
        unreserved = dict(self.free)
        for region, request in messages(effects, OfferRequest):
            now = min(request.count, unreserved[region])
            unreserved[region] -= now
            units = request.count if self.queues else now
            answer = self.harness.offer(
                request,
                region,
                units=units,
                units_now=now,
                expected_wait_ms=self.waits_ms.get(region, HOUR_MS),
                preempts=int(region in self.preempting),
            )
            for assigned in all_of(answer, SendAssignment):
                self._accept(assigned.task)

    def _accept(self, task: Task) -> None:
        if not self.free[task.region]:
            self.harness.update(task, RunState.QUEUED, task.region)
            return
        self.free[task.region] -= 1
        now_ms = self.harness.clock.now().utc_ms
        self.harness.update(task, RunState.RUNNING, task.region, started_ms=now_ms)
        self.started.append(task)

    def start_order(self, count: int, run_s: float = 2) -> list[str]:
        """Run `count` tasks one after another in one slot, and return their names."""
        self.run(5)
        for _ in range(count):
            self.free["eu"] = 1
            while self.free["eu"]:
                self.run(0.1)
            self.run(run_s)
            self.harness.end(self.started[-1])
        return [task.spec.name for task in self.started if task.spec]


def _configure(harness: CoreHarness, project: str, **settings: Any) -> None:
    create = not harness.core.projects.exists(project)
    harness.handle(
        SetProject(
            correlation_id=0, id=project, create=create, settings=ProjectSettings(**settings)
        )
    )


def _with_deadline(name: str, deadline_ms: int) -> TaskSpec:
    return changed(make_spec(name=name), tolerance=Tolerance(deadline=deadline_ms))


@pytest.mark.parametrize("seed", range(3))
def test_free_resources_go_by_priority_then_slack_then_age(seed: int) -> None:
    harness = CoreHarness(seed=seed)
    regions = Regions(harness, {"eu": 0, "us": 0})
    _configure(harness, "vision", max_priority=Priority.GUARANTEED)
    specs = [
        make_spec(name="cheap", priority=Priority.OPPORTUNISTIC),
        make_spec(name="old", resources=Resources(cpu=500)),
        make_spec(name="new"),
        _with_deadline("later", 5 * HOUR_MS),
        _with_deadline("sooner", HOUR_MS),
        make_spec(name="urgent", priority=Priority.GUARANTEED),
    ]
    tasks = []
    for spec in specs:
        tasks.append(harness.submit(spec, project="vision"))
        regions.run(0.2)

    explained = harness.core.explainer.explain(tasks[1], harness.clock.now())
    assert "position 4 in the federation's queue" in present(explained.wait).detail
    assert regions.start_order(6) == ["urgent", "sooner", "later", "old", "new", "cheap"]


@pytest.mark.parametrize("array", [0, 5])
def test_users_of_a_project_take_turns_and_see_who_is_ahead(array: int) -> None:
    harness = CoreHarness()
    regions = Regions(harness, {"eu": 0, "us": 0})
    for user in ("ann", "bob"):
        spec = make_spec(name=user, array=array)
        own = [harness.submit(spec, principal=user, actor=user) for _ in range(1 if array else 5)]
        regions.run(0.5)

    explain = partial(harness.core.explainer.explain, own[0], harness.clock.now())
    assert present(explain(with_users=True).wait).detail.endswith("in its project: 5 of ann")
    assert "ann" not in present(explain().wait).detail
    order = regions.start_order(6)
    assert order[:2] == ["ann", "bob"]
    assert order.count("bob") == 3


def test_projects_share_by_weight_and_usage_survives_a_restart() -> None:
    harness = CoreHarness()
    regions = Regions(harness, {"eu": 0, "us": 0})
    _configure(harness, "large", weight=3)
    for project in ("small", "large"):
        for _ in range(20):
            harness.submit(make_spec(name=project), project=project)

    assert 11 <= regions.start_order(16, run_s=5).count("large") <= 13

    harness.restart()
    large = harness.core.projects.get("large")
    assert large.weight == 3
    assert large.usage_ms > 0


def test_guaranteed_needs_an_entitlement_and_loses_its_rank_with_it() -> None:
    harness = CoreHarness()
    regions = Regions(harness, {"eu": 0})
    urgent = make_spec(name="urgent", priority=Priority.GUARANTEED)

    refusal = one(harness.create(urgent, project="other"), Fail).error
    assert refusal.reason is Reason.PERMISSION_DENIED
    assert "project update other --max-priority guaranteed" in refusal.remedy

    _configure(harness, "other", max_priority=Priority.GUARANTEED)
    harness.submit(make_spec(name="first"), project="other")
    regions.run(1)
    harness.submit(urgent, project="other")
    _configure(harness, "other", max_priority=Priority.NORMAL)
    assert regions.start_order(2) == ["first", "urgent"]


def test_first_task_queues_in_a_region_and_moves_when_another_is_free() -> None:
    harness = CoreHarness()
    regions = Regions(harness, {"eu": 0, "us": 0}, queues=True)
    first, second = harness.submit(), harness.submit()
    regions.run(30)
    origin = harness.task(first).region
    assert origin
    assert harness.state(second) is TaskState.PENDING

    other = "us" if origin == "eu" else "eu"
    regions.free[other] = 1
    while not (requests := messages(harness.effects, CancelRun)):
        regions.run(0.1)
    [(region, request)] = requests
    assert (region, request.task, request.if_queued) == (origin, str(first.name), True)
    harness.update(first, RunState.ENDED, origin, outcome=Outcome.EVICTED, cause=Party.FEDERATION)
    regions.run(2)

    moved = harness.task(first)
    assert (moved.state, moved.region, moved.attempts) == (TaskState.RUNNING, other, 1)
    assert not counts_against(moved.runs[0])


def test_the_wait_in_a_safe_region_counts_towards_accepting_a_risky_one() -> None:
    harness = CoreHarness()
    regions = Regions(harness, {"eu": 0, "us": 1}, True, {"eu": 60_000})
    for region, bad in (("eu", 0), ("us", 5)):
        key, now_ms = f"keeps/{region}/{Kind.GENERIC}", harness.clock.now().utc_ms
        record = HistoryRecord(key=key, at_ms=now_ms, good=100, bad=bad, hours=10.0)
        harness.core.router.history.load(record)
    task = harness.submit(make_spec(max_attempts=1, estimate=Estimate(duration=240_000)))
    regions.run(30)
    assert harness.task(task).region == "eu"
    assert not messages(harness.effects, CancelRun)

    regions.run(270)
    assert messages(harness.effects, CancelRun)
    harness.update(task, RunState.ENDED, "eu", outcome=Outcome.EVICTED, cause=Party.FEDERATION)
    regions.run(10)

    assert (harness.state(task), harness.task(task).region) == (TaskState.RUNNING, "us")


def _announce_start(harness: CoreHarness, task: Task, in_ms: int) -> None:
    wait = Wait(reason=WaitReason.QUEUED_IN_REGION, next_ms=harness.clock.now().utc_ms + in_ms)
    harness.update(task, RunState.QUEUED, harness.task(task).region, wait=wait)


def test_task_that_waits_for_its_victims_preempts_in_no_second_region() -> None:
    harness = CoreHarness()
    waits_ms = {"eu": 60_000, "us": 60_000}
    regions = Regions(harness, {"eu": 0, "us": 0}, True, waits_ms, preempting=("eu", "us"))
    task = harness.submit()
    regions.run(2)
    _announce_start(harness, task, 60_000)
    regions.run(58)
    assert not messages(harness.effects, CancelRun)


def test_a_run_moves_to_a_short_wait_only_from_a_much_longer_one() -> None:
    harness = CoreHarness()
    waits_ms = {"eu": 5_000, "us": 5_000}
    regions = Regions(harness, {"eu": 0, "us": 0}, True, waits_ms)
    task = harness.submit()
    regions.run(2)
    _announce_start(harness, task, 5_000)
    regions.run(12)
    assert not messages(harness.effects, CancelRun)

    _announce_start(harness, task, 600_000)
    for _ in range(300):
        regions.run(0.1)
        if messages(harness.effects, CancelRun):
            return
    raise AssertionError("the run was not withdrawn")


def test_region_cannot_keep_a_run_by_promising_that_it_starts_soon() -> None:
    harness = CoreHarness()
    regions = Regions(harness, {"eu": 0, "us": 0}, queues=True)
    task = harness.submit()
    regions.run(30)
    regions.free["us" if harness.task(task).region == "eu" else "eu"] = 1
    for _ in range(20):
        _announce_start(harness, task, 9_000)
        regions.run(5)
    assert messages(harness.effects, CancelRun)


def test_decision_for_a_preempting_region_replays() -> None:
    harness = CoreHarness()
    waits_ms = {"eu": 5_000, "us": 600_000}
    regions = Regions(harness, {"eu": 0, "us": 0}, True, waits_ms, preempting=("us",))
    harness.submit()
    regions.run(1)
    (decision,) = (w.value for w in all_of(harness.effects, Write) if isinstance(w.value, Decision))
    assert replay_differences(decision) == ()
