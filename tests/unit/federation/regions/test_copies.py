"""Copies of checkpoints, and the handover of data before a region leaves."""

from typing import Any

import pytest

from federation.domain.copies.items import find_item
from federation.domain.copies.snapshots import locations_of
from federation.domain.events import (
    CancelDrain,
    ChangeRegion,
    CreateDrain,
    DataLost,
    DeleteTasks,
    SetProjectHome,
)
from intertie.model.pool import LendingTerms
from intertie.model.spec import (
    CheckpointSpec,
    IfUnavailable,
    Kind,
    Placement,
    Residency,
    WorkspaceSpec,
)
from intertie.model.states import FailureClass, Outcome, RegionState, RunState, TaskState
from intertie.model.stored_items import ItemKind
from intertie.model.task import CheckpointRef, OutputTree, Plan, Task
from intertie.model.token import Token
from serverlib.model.copies import COPY_MISSING, CopyRequest, CopyStatus, ReleaseCopy
from serverlib.model.federation_session import DeleteData
from serverlib.runtime.effects import Fail, Tick
from tests.support.federation import (
    PROJECT,
    CoreHarness,
    make_node_class,
    make_spec,
    messages,
    one,
    present,
)

MINUTE_MS = 60_000
OUTPUT = OutputTree(sha256="a" * 64, size=7)


class Scene:
    """A task that runs in `eu`, and the other regions."""

    def __init__(self, *regions: str, **spec: Any) -> None:
        self.harness = CoreHarness(copy_bytes=1 << 30, serves=True)
        if "workspace" in spec:
            self.harness.connect(classes=(make_node_class(tags={"task_isolation": "sandbox"}),))
        self.task = self.harness.run_task(make_spec(**spec))
        self._seen = 0
        self._ref: CheckpointRef | None = None
        for region in regions:
            self.harness.connect(region)

    @property
    def current(self) -> Task:
        return self.harness.read(self.task.id)

    @property
    def shown(self) -> Task:
        return self.harness.shown(self.task)

    @property
    def held(self) -> dict[str, int]:
        return {c.region: c.checkpoint.step for c in self.current.copies if c.checkpoint}

    def save(self, step: int) -> None:
        self._ref = CheckpointRef(
            step=step,
            manifest=f"{step:064x}",
            size=100,
            token=Token(self.current.epoch, 1),
            committed_ms=step * MINUTE_MS,
            previous=self._ref.snapshots[0] if self._ref else None,
        )
        self.harness.update(self.task, RunState.RUNNING, checkpoint=self._ref)

    def end(self, outcome: Outcome, **more: Any) -> None:
        self.harness.end(self.task, outcome, checkpoint=self._ref, started_ms=1, **more)

    def requests(self) -> list[tuple[str, CopyRequest]]:
        """Return the requests that were sent since the last call."""
        self.harness.advance(1)
        effects, self._seen = self.harness.effects[self._seen :], len(self.harness.effects)
        return list(messages(effects, CopyRequest))

    def answer(self, **status: Any) -> CopyRequest:
        ((region, request),) = self.requests()
        self.harness.receive(CopyStatus(id=request.id, done=True, **status), region)
        return request

    def hand_over(self, missing_step: int = 0) -> None:
        """Answer all requests as honest regions do."""
        while requests := self.requests():
            for region, request in requests:
                is_missing = request.snapshots and request.snapshots[0].step == missing_step
                error = "DIGEST_MISMATCH" if is_missing else ""
                checked = None if request.snapshots else request.keep
                if checked and checked.step > self.held.get(region, 0):
                    error = COPY_MISSING
                status = CopyStatus(id=request.id, done=True, error=error, proof=request.proof_for)
                self.harness.receive(status, region)

    def remove(self, region: str) -> None:
        self.harness.handle(
            ChangeRegion(
                correlation_id=1, region=region, to=RegionState.REMOVED, reason="r", actor="a"
            )
        )
        self.harness.advance(1)

    def leave(self, id_: str = "d1", region: str = "eu", **more: Any) -> None:
        drain = CreateDrain(
            correlation_id=1, region=region, id=id_, reason="r", actor="root", leave=True, **more
        )
        self.harness.handle(drain)

    def hand_over_and_stay(self, receiver: str) -> None:
        """Let `eu` hand its data over to a new region, and cancel the drain before `eu` leaves."""
        blocker = self.harness.run_task(make_spec())
        self.harness.connect(receiver)
        self.leave()
        self.hand_over()
        assert self.shown.runs[0].stored_at == receiver
        by: dict[str, Any] = {"correlation_id": 1, "region": "eu", "reason": "r", "actor": "root"}
        self.harness.handle(CancelDrain(id="d1", **by))
        self.harness.handle(ChangeRegion(to=RegionState.ACTIVE, **by))
        self.harness.end(blocker)

    def has_left(self, region: str = "eu") -> bool:
        self.harness.advance(1)
        return self.harness.core.registry.records[region].state is RegionState.LEFT

    def events(self, reason: str) -> list[str]:
        return [e.message for e in self.harness.events(self.task) if e.reason == reason]


@pytest.mark.parametrize(
    ("refusals", "others", "holder"), [(2, ["asia"], "us"), (3, ["asia"], "asia"), (3, [], "us")]
)
def test_a_region_that_keeps_refusing_runs_is_the_last_choice(
    refusals: int, others: list[str], holder: str
) -> None:
    scene = Scene("us")
    scene.save(1)
    scene.answer()
    for region in others:
        scene.harness.connect(region)
    for _ in range(refusals):
        task = scene.harness.submit(make_spec(placement=Placement(only=("us",))))
        scene.harness.send_summary("us")
        scene.harness.advance(1)
        assert scene.harness.place("us")
        scene.harness.reject(task, "GRANT_INVALID", "us")
        scene.harness.cancel(task)
    scene.save(2)
    scene.answer()
    assert scene.held[holder] == 2


@pytest.mark.parametrize(
    ("has_copy", "advice"), [(True, "gets snapshot 1 in us"), (False, "no other region has")]
)
def test_advice_to_fence_never_counts_on_the_unreachable_region(
    has_copy: bool, advice: str
) -> None:
    scene = Scene("us")
    scene.save(1)
    if has_copy:
        scene.answer()
    scene.harness.disconnect("eu")
    scene.harness.advance(120)
    (message,) = scene.events("UNREACHABLE")
    assert advice in message


@pytest.mark.parametrize("has_failed_before", [False, True])
def test_ended_task_gets_a_copy_of_its_older_snapshot_while_the_newest_is_unreachable(
    has_failed_before: bool,
) -> None:
    scene = Scene("us")
    scene.save(1)
    scene.answer()
    scene.save(2)
    if has_failed_before:
        scene.answer(error="QUOTA_EXCEEDED")
    scene.end(Outcome.FAILED, failure=FailureClass.USER)
    scene.harness.disconnect("eu")
    scene.harness.connect("asia")
    for _ in range(30):
        scene.hand_over(missing_step=2)
        scene.harness.advance(10)
    assert scene.held == {"us": 1, "asia": 1}


def test_fast_snapshots_do_not_restart_a_copy_even_across_disconnects() -> None:
    scene = Scene("us")
    scene.save(1)
    ((_, first),) = scene.requests()
    scene.save(2)
    scene.harness.disconnect("us")
    scene.save(3)
    scene.harness.connect("us")
    assert scene.answer(error="REGION_UNREACHABLE") == first
    scene.harness.advance(5)
    assert scene.answer() == first
    assert scene.held == {"us": 1}

    second = scene.answer()
    assert [snapshot.step for snapshot in second.snapshots] == [3]
    assert second.keep == first.snapshots[0]
    assert scene.held == {"us": 3}
    assert scene.requests() == []


@pytest.mark.parametrize(
    ("spec", "region"),
    [
        ({"residency": Residency(within=("DE",))}, {"jurisdiction": "US/US-VA/a"}),
        ({"placement": Placement(never=("us",))}, {}),
        ({}, {"lending": LendingTerms(projects=("other",))}),
        ({"checkpoint": CheckpointSpec(copies=1)}, {}),
        ({"checkpoint": CheckpointSpec(uri="s3://bucket/prefix")}, {}),
    ],
)
def test_no_copy_where_it_is_forbidden_or_unwanted(
    spec: dict[str, Any], region: dict[str, Any]
) -> None:
    scene = Scene()
    scene.harness.connect("us", **region)
    scene.task = scene.harness.run_task(make_spec(**spec))
    scene.save(1)
    assert scene.requests() == []


def test_full_holder_keeps_its_copy_until_another_has_a_newer_one() -> None:
    scene = Scene("a", "b")
    scene.save(1)
    scene.answer()
    scene.save(2)
    scene.answer(error="QUOTA_EXCEEDED", message="it is full")
    assert scene.events("COPY_FAILED") == ["b could not copy snapshot 2: it is full"]
    assert scene.held == {"b": 1}

    scene.answer()
    assert scene.held == {"a": 2}
    scene.harness.advance(121)
    assert [region for region, _ in messages(scene.harness.effects, ReleaseCopy)] == ["b"]


def test_holder_that_makes_no_progress_is_replaced() -> None:
    scene = Scene("a", "b")
    scene.save(1)
    ((_, request),) = scene.requests()
    for copied in (10, 20):
        scene.harness.advance(250)
        scene.harness.receive(CopyStatus(id=request.id, copied_bytes=copied), "b")
    assert scene.requests() == []
    scene.harness.advance(301)
    assert [region for region, _ in scene.requests()] == ["a"]
    assert scene.events("COPY_FAILED") == ["b could not copy snapshot 1: no progress for 5m"]


def test_holder_confirms_its_copy_after_a_restart() -> None:
    scene = Scene("us")
    scene.save(1)
    scene.answer()
    scene.harness.restart()
    scene.harness.connect("eu")
    scene.harness.connect("us")
    assert scene.answer(error=COPY_MISSING).snapshots == ()
    assert scene.events("COPY_LOST") == ["us no longer has its copy of snapshot 1"]
    scene.answer()
    assert scene.held == {"us": 1}


def test_task_falls_back_after_waiting_as_long_as_the_work_would_take() -> None:
    scene = Scene("us")
    scene.save(1)
    scene.answer()
    scene.save(3)
    scene.end(Outcome.EVICTED, useful_ms=3 * MINUTE_MS)
    scene.harness.disconnect("eu")
    scene.harness.advance(110)
    assert present(scene.current.checkpoint).step == 3

    scene.harness.advance(11)
    (assigned,) = scene.harness.place_after_backoff("us")
    assignment = assigned.to_assignment(b"")
    assert present(assignment.checkpoint).step == 1
    assert present(assignment.checkpoint_origin).region == "us"
    first = scene.current.runs[0]
    assert (first.useful_ms, first.lost_ms) == (MINUTE_MS, 2 * MINUTE_MS)
    assert len(scene.events("CHECKPOINT_COPY_USED")) == 1


@pytest.mark.parametrize("outcome", [Outcome.EVICTED, Outcome.LOST])
def test_saved_home_is_replaced_by_an_older_copy_only_when_its_region_is_removed(
    outcome: Outcome,
) -> None:
    scene = Scene("us", kind=Kind.WORKSPACE, workspace=WorkspaceSpec(), checkpoint=CheckpointSpec())
    scene.save(1)
    scene.answer()
    scene.save(2)
    scene.end(outcome)
    scene.harness.disconnect("eu")
    scene.harness.advance(900)
    if outcome is Outcome.EVICTED:
        assert present(scene.current.checkpoint).step == 2
        assert "older than snapshot 2" in scene.events("CHECKPOINT_UNAVAILABLE")[-1]
        scene.harness.cancel(scene.task)
        download = scene.harness.core.copies.fallback.readable(scene.current)
        assert present(download.checkpoint).step == 1
        scene.harness.retry(scene.task)
        scene.harness.advance(900)
        assert scene.current.state is TaskState.PENDING
        assert present(scene.current.checkpoint).step == 2
        scene.harness.handle(
            ChangeRegion(
                correlation_id=1, region="eu", to=RegionState.REMOVED, reason="r", actor="a"
            )
        )
        scene.harness.advance(1)
    assert present(scene.current.checkpoint).step == 1


@pytest.mark.parametrize("outcome", [Outcome.EVICTED, Outcome.CANCELLED])
@pytest.mark.parametrize(("known_step", "primary"), [(0, "us"), (1, "us"), (2, "eu")])
def test_copy_replaces_a_snapshot_that_a_restored_region_has_forgotten(
    outcome: Outcome, known_step: int, primary: str
) -> None:
    scene = Scene("us")
    refs: list[CheckpointRef | None] = [None]
    for step in (1, 2):
        scene.save(step)
        scene.answer()
        refs.append(scene.current.checkpoint)
    if outcome is Outcome.CANCELLED:
        scene.harness.cancel(scene.task)
    scene.harness.end(scene.task, outcome, checkpoint=refs[known_step])

    assert present(scene.shown.checkpoint).step == 2
    assert present(scene.shown.checkpoint_origin).region == primary
    repairs = [region for region, request in scene.requests() if request.snapshots]
    assert repairs == (["eu"] if primary == "us" else [])


@pytest.mark.parametrize("was_given_up", [False, True])
def test_user_learns_that_a_restored_region_has_forgotten_the_only_snapshot(
    was_given_up: bool,
) -> None:
    scene = Scene()
    scene.save(1)
    if was_given_up:
        scene.end(Outcome.LOST)
    scene.harness.end(scene.task, Outcome.EVICTED, checkpoint=None)
    assert scene.events("DATA_DAMAGED") == [
        "eu was restored from a backup, and may lack snapshot 1"
    ]
    assert present(find_item(scene.shown, ItemKind.CHECKPOINT)).intact_regions == ()


def replaced_for_an_outage() -> Scene:
    """A waiting task uses the copy in `us`, because `eu`, which wrote the snapshot, is away."""
    scene = Scene("us")
    scene.save(1)
    scene.answer()
    scene.end(Outcome.EVICTED)
    scene.harness.disconnect("eu")
    scene.harness.advance(30)
    assert present(scene.current.checkpoint_origin).region == "us"
    return scene


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_writer_that_returns_serves_the_snapshot_after_its_copy_is_lost(is_cancelled: bool) -> None:
    scene = replaced_for_an_outage()
    if is_cancelled:
        scene.harness.cancel(scene.task)
    scene.harness.disconnect("us")
    scene.harness.restart()
    scene.harness.connect("eu")
    scene.remove("us")
    scene.harness.advance(30)
    assert present(scene.shown.checkpoint_origin).region == "eu"
    assert scene.events("DATA_LEFT_BEHIND") == []

    scene.harness.connect("asia")
    assert scene.answer().source.region == "eu"


def test_task_waits_for_an_absent_writer_when_its_copy_is_gone() -> None:
    scene = replaced_for_an_outage()
    scene.remove("us")
    assert "continues when eu returns" in scene.events("CHECKPOINT_UNAVAILABLE")[-1]


@pytest.mark.parametrize("loss", ["damage", "removal"])
def test_replaced_writer_stops_counting_when_it_loses_the_snapshot(loss: str) -> None:
    scene = replaced_for_an_outage()
    assert [each.region for each in locations_of(scene.current)] == ["us", "eu"]
    if loss == "removal":
        scene.remove("eu")
    else:
        scene.harness.handle(
            DataLost(
                task=scene.current, region="eu", kind=ItemKind.CHECKPOINT, run=1, is_damaged=True
            )
        )
    assert [each.region for each in locations_of(scene.current)] == ["us"]


def test_user_chooses_the_older_copy_of_a_home_after_being_told_its_age() -> None:
    fields = {"kind": Kind.WORKSPACE, "workspace": WorkspaceSpec(), "checkpoint": CheckpointSpec()}
    scene = Scene(name="lab", **fields)
    harness = scene.harness
    classes = (make_node_class(tags={"task_isolation": "sandbox"}),)
    harness.connect("us", classes=classes)
    scene.save(1)
    scene.answer()
    scene.save(6)
    scene.end(Outcome.EVICTED)

    def refusal() -> str:
        return one(harness.retry(scene.task, from_older_copy=True), Fail).error.message

    assert "does not wait" in refusal()
    harness.disconnect("eu")
    harness.disconnect("us")
    assert "No reachable region has a copy" in refusal()
    harness.connect("us", classes=classes)
    advice = present(harness.wait_of(scene.task)).next
    assert "The copy in us is 5m older than snapshot 6" in advice
    assert "`intertie workspace start lab --from-older-copy`" in advice

    harness.retry(scene.task, from_older_copy=True)
    (sent,) = harness.place("us")
    assert present(sent.task.checkpoint).step == 1
    assert "5m older than snapshot 6" in scene.events("CHECKPOINT_COPY_USED")[0]


def test_short_outage_does_not_discard_the_work_that_an_old_copy_lacks() -> None:
    scene = Scene("us")
    scene.save(1)
    scene.answer()
    scene.save(99)
    scene.save(100)
    scene.end(Outcome.EVICTED, useful_ms=100 * MINUTE_MS)
    scene.harness.disconnect("eu")
    scene.harness.advance(98 * 60)
    assert present(scene.current.checkpoint).step == 100
    assert "or from the copy in us" in scene.events("CHECKPOINT_UNAVAILABLE")[-1]

    scene.harness.advance(61)
    assert present(scene.current.checkpoint).step == 1


@pytest.mark.parametrize(("outcome", "later"), [(Outcome.SUCCEEDED, 2), (Outcome.FAILED, 1)])
def test_older_copy_of_an_ended_task_is_not_read_during_a_short_outage(
    outcome: Outcome, later: int
) -> None:
    scene = Scene("us")
    scene.save(1)
    scene.answer()
    scene.save(2)
    scene.end(outcome, **({"failure": FailureClass.USER} if outcome is Outcome.FAILED else {}))

    def readable_step() -> int:
        scene.harness.handle(Tick())  # The core learns the time only from events.
        return present(scene.harness.core.copies.fallback.readable(scene.current).checkpoint).step

    scene.harness.disconnect("eu")
    scene.harness.advance(15)
    assert readable_step() == 2
    scene.harness.advance(60)
    assert readable_step() == later
    scene.harness.handle(
        ChangeRegion(correlation_id=1, region="eu", to=RegionState.REMOVED, reason="r", actor="a")
    )
    assert readable_step() == 1


def test_deletion_reaches_a_holder_whose_first_copy_is_unfinished() -> None:
    scene = Scene("us")
    scene.save(1)
    scene.end(Outcome.SUCCEEDED)
    effects = scene.harness.handle(DeleteTasks(tasks=(scene.current,)))
    assert {region for region, _ in messages(effects, DeleteData)} == {"eu", "us"}


def test_region_leaves_only_after_the_handover() -> None:
    scene = Scene("us", checkpoint=CheckpointSpec(copies=1))
    scene.save(1)
    scene.save(2)
    scene.end(Outcome.FAILED, failure=FailureClass.USER, outputs=(OUTPUT,))
    assert scene.current.state is TaskState.FAILED
    scene.leave()
    scene.requests()
    scene.harness.restart()
    scene.harness.connect("eu")
    scene.harness.connect("us")
    requests = scene.requests()
    assert scene.harness.core.copies.departures.progress("eu").size == 207
    assert [(r.run, len(r.snapshots)) for _, r in requests] == [(0, 2), (1, 0)]
    for region, request in requests:
        assert not scene.has_left()
        scene.harness.receive(CopyStatus(id=request.id, done=True, proof="us"), region)
    assert not scene.has_left()
    scene.hand_over()

    assert scene.has_left()
    assert present(scene.current.checkpoint_origin).region == "us"
    assert scene.shown.runs[0].stored_at == "us"
    assert scene.events("DATA_LEFT_BEHIND") == []


@pytest.mark.parametrize(
    ("only_lends", "never", "leaves"),
    [(True, (), True), (True, ("us",), False), (False, (), False)],
)
def test_data_that_is_pinned_to_a_lender_goes_home_when_it_leaves(
    only_lends: bool, never: tuple[str, ...], leaves: bool
) -> None:
    scene = Scene("asia", placement=Placement(only=("eu",), never=never))
    scene.end(Outcome.SUCCEEDED, outputs=(OUTPUT,))
    scene.harness.lending_regions = ("eu",) if only_lends else ()
    scene.harness.restart()
    for region in ("eu", "asia"):
        scene.harness.connect(region)
    scene.harness.connect("us", lending=LendingTerms(home_projects=(PROJECT,)))
    scene.harness.handle(SetProjectHome(correlation_id=2, id=PROJECT, home="us"))
    assert not scene.requests()
    scene.leave()
    scene.hand_over()

    assert scene.has_left() is leaves
    assert (scene.shown.runs[0].stored_at == "us") is leaves


@pytest.mark.parametrize(("nodes", "expected"), [((), ["asia"]), (("w1",), [])])
def test_data_of_a_task_that_names_nodes_stays_at_home(
    nodes: tuple[str, ...], expected: list[str]
) -> None:
    harness = Scene("asia").harness
    harness.connect("us", lending=LendingTerms(home_projects=(PROJECT,)))
    harness.handle(SetProjectHome(correlation_id=2, id=PROJECT, home="us"))
    spec = make_spec(placement=Placement(never=("eu",), only_nodes=nodes))
    assert harness.core.copies.regions.eligible(PROJECT, spec, "us") == expected


def test_task_that_is_deleted_during_the_handover_stays_deleted() -> None:
    scene = Scene("us")
    scene.end(Outcome.SUCCEEDED, outputs=(OUTPUT,))
    scene.leave()
    scene.harness.advance(1)
    scene.harness.handle(DeleteTasks(tasks=(scene.current,)))
    scene.answer()
    assert scene.has_left()
    assert not any(isinstance(row, Task) for row in scene.harness.rows.values())
    assert [release.run for _, release in messages(scene.harness.effects, ReleaseCopy)] == [1]


@pytest.mark.parametrize("way", ["discard", "remove"])
def test_forced_departure_tells_the_user(way: str) -> None:
    scene = Scene()
    scene.save(1)
    scene.end(Outcome.SUCCEEDED, outputs=(OUTPUT,))
    scene.leave()
    scene.harness.advance(600)
    assert not scene.has_left()
    assert "no other region" in scene.harness.core.copies.departures.progress("eu").problem

    if way == "discard":
        scene.leave("d2", discard_data=True)
    else:
        removal = ChangeRegion(
            correlation_id=1, region="eu", to=RegionState.REMOVED, reason="r", actor="root"
        )
        scene.harness.handle(removal)
    scene.harness.advance(1)
    scene.harness.restart()
    scene.harness.advance(1)
    assert scene.events("DATA_LEFT_BEHIND") == [
        "eu is gone and did not hand over snapshot 1, the logs and outputs of run 1"
    ]


def test_loss_is_reported_before_a_waiting_task_switches_to_an_older_copy() -> None:
    scene = Scene("us")
    scene.save(1)
    scene.hand_over()
    scene.save(2)
    scene.leave()
    scene.leave("d2", discard_data=True)
    scene.end(Outcome.EVICTED)
    scene.harness.advance(1)
    (message,) = scene.events("DATA_LEFT_BEHIND")
    assert message.startswith("eu is gone and did not hand over snapshot 2")
    assert scene.events("CHECKPOINT_COPY_USED")


def test_copy_that_is_ahead_of_a_rolled_back_task_serves_only_the_older_snapshot() -> None:
    scene = Scene("us")
    for step in (1, 2):
        scene.save(step)
        scene.answer()
    scene.end(Outcome.FAILED, failure=FailureClass.USER)
    scene.harness.retry(scene.task, previous_checkpoint=True)
    scene.harness.disconnect("eu")
    scene.harness.advance(10)
    assert present(scene.current.checkpoint_origin).region == "us"
    assert present(scene.current.checkpoint).step == 1


def test_copy_that_completes_after_the_end_does_not_replace_a_newer_snapshot() -> None:
    scene = Scene("us")
    scene.save(1)
    ((_, first),) = scene.requests()
    scene.leave()
    scene.save(2)
    scene.end(Outcome.SUCCEEDED)
    scene.harness.receive(CopyStatus(id=first.id, done=True), "us")
    assert present(scene.current.checkpoint).step == 2
    assert [r.snapshots[0].step for _, r in scene.requests() if not r.run] == [2]


def test_holder_that_cannot_deliver_is_replaced_by_another() -> None:
    scene = Scene("a", "b", checkpoint=CheckpointSpec(copies=3))
    scene.save(1)
    for region, request in scene.requests():
        scene.harness.receive(CopyStatus(id=request.id, done=True), region)
    scene.end(Outcome.EVICTED)
    scene.harness.disconnect("eu")
    scene.harness.advance(10)
    liar = present(scene.current.checkpoint_origin).region
    assert scene.harness.place_after_backoff(liar)
    scene.harness.end(scene.task, Outcome.EVICTED, FailureClass.CHECKPOINT, region=liar)

    (other,) = {"a", "b"} - {liar}
    assert present(scene.current.checkpoint_origin).region == other
    assert scene.held == {other: 1}
    assert f"could not get the snapshot from {liar}" in scene.events("CHECKPOINT_COPY_USED")[-1]


def test_task_that_may_restart_prefers_an_older_copy() -> None:
    settings = CheckpointSpec(if_unavailable=IfUnavailable.RESTART)
    scene = Scene("us", checkpoint=settings, move_after=5_000)
    scene.save(1)
    scene.answer()
    scene.save(9)
    scene.end(Outcome.EVICTED)
    scene.harness.disconnect("eu")
    scene.harness.advance(6)
    assert present(scene.current.checkpoint).step == 1


def test_plan_names_the_holder_and_the_cost() -> None:
    holders = Scene("us").harness.core.copies.regions
    spec = make_spec(checkpoint=CheckpointSpec(interval=10 * MINUTE_MS, size=100 << 20))
    text = holders.describe("demo", spec, Plan(verdicts=(), chosen="eu"))
    assert "from eu to us" in text
    assert "100.0MiB every 10m and stores up to 300.0MiB" in text


def test_plan_names_the_default_copy_and_a_limit_that_prevents_one() -> None:
    holders, plan = Scene("us").harness.core.copies.regions, Plan(verdicts=(), chosen="eu")
    text = holders.describe("demo", make_spec(), plan)
    assert "if the task saves any, are copied from eu to us" in text
    assert "one snapshot every 10m and stores up to three snapshots. Copies are not billed" in text
    text = holders.describe("demo", make_spec(checkpoint=CheckpointSpec(size=1 << 30)), plan)
    assert "needs 2.0GiB, and no region offers a project more than 1.0GiB" in text


@pytest.mark.parametrize("lie", [{}, {"proof": "a guess"}, {"error": "NOT_FOUND"}], ids=str)
@pytest.mark.parametrize("data", ["results", "snapshot", "earlier copy"])
def test_lying_holder_does_not_end_a_handover(lie: dict[str, Any], data: str) -> None:
    scene = Scene("us", checkpoint=CheckpointSpec(copies=2 if data == "earlier copy" else 1))
    if data == "results":
        scene.end(Outcome.SUCCEEDED, outputs=(OUTPUT,))
    else:
        scene.save(1)
        scene.hand_over()
        scene.harness.end(scene.task, Outcome.EVICTED, checkpoint=scene.current.checkpoint)
    scene.leave()
    while requests := scene.requests():
        for region, request in requests:
            is_lie = region == "us" and bool(request.run) == (data == "results")
            answer: dict[str, Any] = lie if is_lie else {"proof": "us"}
            for _ in range(2):  # A holder must not be able to answer for the source.
                scene.harness.receive(CopyStatus(id=request.id, done=True, **answer), region)
    assert not scene.has_left()
    assert "it reports" in scene.events("COPY_FAILED")[-1]

    scene.harness.connect("honest")
    scene.hand_over()
    assert scene.has_left()
    origin = scene.current.checkpoint_origin
    assert (origin.region if origin else scene.shown.runs[0].stored_at) == "honest"


@pytest.mark.parametrize("outcome", [Outcome.SUCCEEDED, Outcome.EVICTED])
@pytest.mark.parametrize(("copies", "step"), [(1, 1), (2, 2)])
def test_previous_snapshot_is_handed_over_if_no_region_has_the_newest(
    outcome: Outcome, copies: int, step: int
) -> None:
    scene = Scene("us", checkpoint=CheckpointSpec(copies=copies))
    scene.save(1)
    scene.save(2)
    scene.hand_over()
    scene.end(outcome)
    scene.leave()
    scene.hand_over(missing_step=2)
    assert scene.has_left()
    scene.harness.disconnect("eu")
    scene.harness.advance(1)
    task = scene.harness.core.copies.fallback.readable(scene.current)
    assert (present(task.checkpoint_origin).region, present(task.checkpoint).step) == ("us", step)
    if step == 1:
        (message,) = scene.events("DATA_LEFT_BEHIND" if task.is_final else "CHECKPOINT_COPY_USED")
        assert message.endswith("snapshot 2")


@pytest.mark.parametrize(("error", "leaves"), [("NOT_FOUND", True), ("DIGEST_MISMATCH", False)])
def test_one_damaged_file_does_not_discard_the_other_results(error: str, leaves: bool) -> None:
    scene = Scene("us", checkpoint=CheckpointSpec(copies=1))
    scene.end(Outcome.SUCCEEDED, outputs=(OUTPUT,))
    scene.leave()
    scene.answer(error="NOT_FOUND")
    scene.answer(error=error)
    assert scene.has_left() is leaves


@pytest.mark.parametrize(
    ("outcome", "failure", "state"),
    [
        (Outcome.SUCCEEDED, None, TaskState.SUCCEEDED),
        (Outcome.FAILED, FailureClass.USER, TaskState.FAILED),
        (Outcome.FAILED, FailureClass.HARDWARE, TaskState.HELD),
    ],
)
def test_last_snapshot_is_copied(
    outcome: Outcome, failure: FailureClass | None, state: TaskState
) -> None:
    scene = Scene("us", max_attempts=1)
    scene.save(1)
    scene.save(2)
    scene.end(outcome, failure=failure)
    scene.answer()
    assert not messages(scene.harness.effects, ReleaseCopy)
    scene.answer()
    assert (scene.current.state, scene.held) == (state, {"us": 2})
    assert present(scene.current.checkpoint_origin).region == "eu"
    releases = [release.when_full for _, release in messages(scene.harness.effects, ReleaseCopy)]
    assert releases == ([True] if state is TaskState.SUCCEEDED else [])


def test_last_copy_does_not_bring_a_deleted_task_back() -> None:
    scene = Scene("us")
    scene.save(1)
    scene.end(Outcome.SUCCEEDED)
    scene.harness.handle(DeleteTasks(tasks=(scene.current,)))
    scene.answer()
    assert not any(isinstance(row, Task) for row in scene.harness.rows.values())


def test_pending_task_that_resumes_from_another_uses_a_copy() -> None:
    scene = Scene("us")
    scene.save(1)
    scene.end(Outcome.SUCCEEDED)
    source = scene.current
    scene.task = scene.harness.submit(make_spec(resume_from=source.id), source=source)
    scene.hand_over()
    scene.harness.disconnect("eu")
    scene.harness.advance(10)
    (assigned,) = scene.harness.place_after_backoff("us")
    origin = present(assigned.to_assignment(b"").checkpoint_origin)
    assert (origin.task, origin.region) == (str(source.name), "us")


@pytest.mark.parametrize("order", [("eu", "us"), ("us", "eu")])
def test_user_learns_that_all_copies_are_gone(order: tuple[str, str]) -> None:
    scene = Scene("us")
    scene.save(1)
    scene.answer()
    scene.end(Outcome.EVICTED)
    for region in order:
        scene.harness.disconnect(region)
    for region in order:
        assert "all copies" not in scene.events("CHECKPOINT_UNAVAILABLE")[-1]
        scene.remove(region)
    message = scene.events("CHECKPOINT_UNAVAILABLE")[-1]
    assert "all copies of snapshot 1 are gone" in message
    assert f"`intertie task retry {scene.current.id} --from-start`" in message
    assert scene.current.state is TaskState.PENDING


def test_copy_from_an_earlier_run_does_not_expire_while_the_task_relies_on_it() -> None:
    scene = Scene("us", placement=Placement(prefer=("eu",), spill_after=10 * MINUTE_MS))
    scene.save(1)
    scene.answer()
    scene.end(Outcome.EVICTED)
    assert scene.harness.place_after_backoff("eu")
    scene.harness.accept(scene.task)
    scene.save(2)
    assert scene.harness.core.checkpoints.is_needed(str(scene.task.name), 1)
    scene.answer()
    assert not scene.harness.core.checkpoints.is_needed(str(scene.task.name), 1)


def test_one_project_cannot_occupy_all_transfers_of_a_holder() -> None:
    scene = Scene("us")
    scene.save(1)
    source = scene.current
    for _ in range(20):
        scene.harness.submit(make_spec(resume_from=source.id), source=source)
    requests = scene.requests()
    assert len(requests) == 8
    assert scene.harness.core.copies.transfers.has_capacity("us", "other")
    scene.harness.receive(CopyStatus(id=requests[0][1].id, done=True), "us")
    assert len(scene.requests()) == 1


def _fail_to_restore(scene: Scene, region: str) -> None:
    (assigned,) = scene.harness.place_after_backoff(region)
    assert assigned.to_assignment(b"").has_other_copy
    scene.harness.end(scene.task, Outcome.EVICTED, FailureClass.CHECKPOINT, region=region)


@pytest.mark.parametrize(("damaged", "intact"), [("eu", "us"), ("us", "eu")])
@pytest.mark.parametrize("then", ["returns", "returns after a restart", "stays away"])
def test_task_waits_for_the_intact_holder_of_a_damaged_snapshot(
    damaged: str, intact: str, then: str
) -> None:
    scene = Scene("us")
    harness = scene.harness
    for step in (1, 2):
        scene.save(step)
        scene.answer()
    scene.end(Outcome.EVICTED)
    harness.disconnect(intact)
    _fail_to_restore(scene, damaged)
    assert harness.place_after_backoff(damaged) == []
    assert f"the other copy is in {intact}" in present(harness.wait_of(scene.task)).detail

    if then == "returns after a restart":
        harness.restart()
        harness.connect(damaged)
    if then == "stays away":
        harness.advance(600)
    else:
        harness.connect(intact)
    source = damaged if then == "stays away" else intact
    (assigned,) = harness.place_after_backoff(source)
    assignment = assigned.to_assignment(b"")
    assert present(assignment.checkpoint_origin).region == source
    assert present(assignment.checkpoint).step == 2
    assert not assignment.has_other_copy, "the last holder may use the previous snapshot"


@pytest.mark.parametrize(("outage_s", "warnings"), [(40, 0), (70, 2)])
def test_only_a_lasting_lack_of_holders_is_reported(outage_s: int, warnings: int) -> None:
    scene = Scene("us")
    scene.save(1)
    scene.answer()
    for step in (2, 3):
        scene.harness.disconnect("us")
        scene.save(step)
        scene.harness.advance(outage_s)
        scene.harness.connect("us")
        scene.hand_over()
    assert (scene.held, len(scene.events("COPY_FAILED"))) == ({"us": 3}, warnings)
