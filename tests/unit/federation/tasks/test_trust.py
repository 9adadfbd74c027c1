"""A project's trusted regions, their withdrawal, and the provenance of checkpoints."""

from typing import Any

import pytest

from federation.domain.copies.snapshots import copy_at
from federation.domain.effects import SendAssignment
from federation.domain.events import ChangeRegion, SetProjectTrust, Subscribe
from federation.domain.notifications.outbox import SUBSCRIPTION, Subscription
from intertie.errors import IntertieError, Reason
from intertie.model.project import ProjectTrust
from intertie.model.spec import (
    CheckpointSpec,
    FileRef,
    Kind,
    Placement,
    Residency,
    RunSpec,
    WorkspaceSpec,
)
from intertie.model.states import Outcome, RegionState, RunState, TaskState
from intertie.model.task import CheckpointRef, Task
from intertie.model.token import Token
from intertie.rules.residency import EMPTY_POLICY
from intertie.rules.residency.trust import with_project_residency
from serverlib.model.copies import CopyRequest, CopyStatus, ReleaseCopy
from serverlib.model.federation_session import CancelRun, OfferRequest, StopPreparation
from serverlib.runtime.effects import Fail
from tests.support.federation import (
    PROJECT,
    CoreHarness,
    all_of,
    make_node_class,
    make_spec,
    messages,
    one,
    present,
)


def trust(
    harness: CoreHarness, *regions: str, stop_runs: bool = True, **areas: Any
) -> list[object]:
    settings = ProjectTrust(regions=regions, **areas)
    return harness.handle(
        SetProjectTrust(correlation_id=1, id=PROJECT, trust=settings, stop_runs=stop_runs)
    )


@pytest.mark.parametrize("is_listed", [True, False])
def test_only_a_listed_region_learns_the_name_of_the_user(is_listed: bool) -> None:
    harness = CoreHarness()
    harness.connect()
    trust(harness, *(["eu"] if is_listed else []))
    harness.submit()
    (sent,) = harness.place()
    assert sent.task.user
    assert sent.to_assignment(b"").user == (sent.task.user if is_listed else "")


def save(harness: CoreHarness, task: Task, step: int) -> None:
    task = harness.task(task)
    ref = CheckpointRef(
        step=step, manifest=f"{step:064x}", size=1, token=Token(task.epoch, 1), committed_ms=step
    )
    harness.update(task, RunState.RUNNING, task.region, checkpoint=ref)


def recipients(harness: CoreHarness, of: type) -> list[str]:
    harness.advance(1)
    found: list[tuple[str, object]] = messages(harness.effects, of)
    return [region for region, _ in found]


@pytest.mark.parametrize("limit", ["none", "regions", "residency", "placement", "cordon"])
def test_a_copy_goes_only_where_it_may(limit: str) -> None:
    harness = CoreHarness(copy_bytes=1 << 30)
    placement = Placement(only=("north",) if limit == "placement" else ())
    task = harness.run_task(make_spec(placement=placement), "north")
    harness.connect("south", jurisdiction="US/US-VA")
    if limit == "regions":
        trust(harness, "north")
    elif limit == "residency":
        trust(harness, within=("DE",))
    elif limit == "cordon":
        to = RegionState.CORDONED
        harness.handle(ChangeRegion(correlation_id=1, region="south", to=to, reason="r", actor="a"))
    save(harness, task, 1)
    assert recipients(harness, CopyRequest) == (["south"] if limit == "none" else [])


@pytest.mark.parametrize("is_complete", [False, True])
def test_a_holder_that_loses_the_trust_is_replaced(is_complete: bool) -> None:
    harness = CoreHarness(copy_bytes=1 << 30)
    task = harness.run_task(region="north")
    harness.connect("south")
    save(harness, task, 1)
    ((_, request),) = messages(harness.effects, CopyRequest)
    if is_complete:
        harness.receive(CopyStatus(id=request.id, done=True), "south")
    harness.connect("east")
    trust(harness, "north", "east")
    assert recipients(harness, CopyRequest) == ["south", "east"]
    assert recipients(harness, ReleaseCopy) == ["south"]


def test_a_preparation_needs_the_trust_and_ends_with_it() -> None:
    harness = CoreHarness()
    task = harness.run_task(region="north")
    harness.connect("south")
    preparations = harness.core.preparations
    trust(harness, "north")
    assert not preparations.prepare_in(task, "south", 0, lambda _: None)
    trust(harness)
    assert preparations.prepare_in(task, "south", 0, lambda _: None)
    assert not list(harness.core.ledger.open_at("south"))
    trust(harness, "north")
    assert recipients(harness, StopPreparation) == ["south"]


def test_a_waiting_task_follows_the_trust_even_in_the_middle_of_an_offer_round() -> None:
    harness = CoreHarness()
    harness.connect("south")
    task = harness.submit()
    harness.advance(0.01)
    trust(harness, "north")
    assert not harness.place("south")
    assert recipients(harness, OfferRequest) == ["south"]
    assert "does not trust south" in present(harness.wait_of(task)).detail
    trust(harness)
    assert harness.place("south")


def test_a_region_that_loses_the_trust_gets_only_evictions_also_after_a_restart() -> None:
    harness = CoreHarness()
    harness.connect("south")
    file = FileRef(path="code", sha256="a" * 64, size=1)
    harness.submit(make_spec(run=RunSpec(command=("true",), files=(file,))))
    assert harness.place("south")
    assert "1 in south" in one(trust(harness, "north", stop_runs=False), Fail).error.message
    assert not recipients(harness, CancelRun)

    harness.disconnect("south")
    trust(harness, "north")
    harness.restart()
    effects = harness.connect("south") + harness.advance(1)
    assert harness.core.trust.withheld_blobs("south") == {file.sha256}
    assert not all_of(effects + harness.send_inventory(effects, region="south"), SendAssignment)
    assert messages(harness.advance(11), CancelRun)[0][1].evict


@pytest.mark.parametrize("answer", [{"accept_writers": ("south",)}, {"from_start": True}])
def test_later_saves_do_not_hide_a_writer(answer: dict[str, Any]) -> None:
    harness = CoreHarness()
    task = harness.run_task(region="south")
    save(harness, task, 1)
    harness.send_summary("south", accepting=False)
    harness.connect("north")
    for step in range(2, 40):  # more runs than a task keeps
        harness.end(task, Outcome.EVICTED, region=harness.task(task).region)
        harness.send_summary("north")
        harness.advance(0.5)
        assert harness.place("north")
        save(harness, task, step)
    assert not messages(trust(harness, "north"), CancelRun)
    harness.end(task, Outcome.EVICTED, region="north")
    harness.restart()
    harness.connect("north")
    assert harness.state(task) is TaskState.HELD
    assert "--accept-writer south" in harness.task(task).message
    heir = harness.submit(source=harness.task(task))
    assert harness.state(heir) is TaskState.HELD

    refusal = one(harness.retry(task, accept_writers=("east",)), Fail).error
    assert refusal.reason is Reason.CONSENT_REQUIRED
    harness.retry(task, **answer)
    assert harness.place("north")
    save(harness, task, 40)
    assert ("south" in harness.task(task).writers) == ("accept_writers" in answer)
    harness.check_invariants()


def test_a_task_can_only_narrow_the_residency_of_its_project() -> None:
    def applied(**own: Any) -> tuple[str, ...]:
        spec = make_spec(residency=Residency(**own))
        return with_project_residency(
            spec, ProjectTrust(within=("DE", "FR")), EMPTY_POLICY
        ).residency.within

    assert applied() == ("DE", "FR")
    assert applied(within=("DE/DE-HE", "US")) == ("DE/DE-HE",)
    with pytest.raises(IntertieError, match="can only narrow"):
        applied(within=("US",))
    with pytest.raises(IntertieError, match="allows no relay"):
        applied(allow_relay=True)


def test_a_copy_does_not_hide_the_writer_of_a_discarded_snapshot() -> None:
    harness = CoreHarness(copy_bytes=1 << 30)
    task = harness.run_task(make_spec(checkpoint=CheckpointSpec(copies=3)), "north")

    def copy_to(holder: str) -> None:
        harness.connect(holder)
        for _ in range(2):  # A holder that returns may first have to confirm its old copy.
            harness.advance(1)
            request = dict(messages(harness.effects, CopyRequest))[holder]
            harness.receive(CopyStatus(id=request.id, done=True), holder)
        harness.disconnect(holder)

    def move_to(region: str) -> None:
        current = harness.task(task)
        harness.end(task, Outcome.EVICTED, region=current.region, checkpoint=current.checkpoint)
        harness.connect(region)

    save(harness, task, 1)
    copy_to("east")
    harness.send_summary("north", accepting=False)
    move_to("south")
    harness.advance(1)
    assert harness.place("south")
    harness.disconnect("north")
    save(harness, task, 2)
    copy_to("west")
    move_to("east")
    harness.disconnect("south")
    harness.advance(30)  # The task falls back to snapshot 1.
    harness.send_summary("east")
    harness.advance(1)
    assert harness.place("east")
    save(harness, task, 3)
    copy_to("west")

    assert harness.task(task).writers == ("east", "north")
    copy = present(copy_at(harness.task(task), "west"))
    assert [snapshot.step for snapshot in present(copy.checkpoint).snapshots] == [3]


def test_the_owner_is_notified_when_a_workspace_needs_consent() -> None:
    harness = CoreHarness()
    harness.handle(Subscribe(project=PROJECT, user="ann", sealed_url=b"url"))
    settings = WorkspaceSpec(retention=3_600_000)
    spec = make_spec(
        name="dev", kind=Kind.WORKSPACE, workspace=settings, checkpoint=CheckpointSpec()
    )
    harness.connect("south", classes=(make_node_class(tags={"task_isolation": "sandbox"}),))
    task = harness.run_task(spec, "south")
    save(harness, task, 1)
    trust(harness, "north")
    harness.end(task, Outcome.EVICTED, region="south")

    lines = harness.row(SUBSCRIPTION, f"{PROJECT}/ann", Subscription).pending
    assert sum("needs your consent" in line for line in lines) == 1


@pytest.mark.parametrize("is_array", [False, True])
@pytest.mark.parametrize(
    ("trusted", "accepted", "is_pinned"),
    [(("north", "south"), (), True), (("north",), (), False), (("north",), ("south",), True)],
)
def test_a_later_run_inherits_an_image_digest_only_from_a_trusted_region(
    is_array: bool, trusted: tuple[str, ...], accepted: tuple[str, ...], is_pinned: bool
) -> None:
    harness = CoreHarness()
    harness.connect("south")
    size = {"array": 2, "max_parallel": 1} if is_array else {}
    harness.submit(make_spec(accept_writers=accepted, **size))
    (first,) = harness.place("south")
    outcome = Outcome.SUCCEEDED if is_array else Outcome.EVICTED
    digest = "sha256:" + "1" * 64
    harness.update(first.task, RunState.ENDED, "south", outcome=outcome, image_digest=digest)
    trust(harness, *trusted)
    harness.disconnect("south")
    harness.restart()
    harness.connect("north")
    (later,) = harness.place_after_backoff("north")
    assert list(later.image_digests.values()) == ([digest] if is_pinned else [])


@pytest.mark.parametrize(
    ("trusted", "accepted", "is_pinned"),
    [(("north", "south"), (), True), (("north",), (), False), (("north",), ("south",), True)],
)
def test_a_later_run_inherits_pins_only_from_a_trusted_region(
    trusted: tuple[str, ...], accepted: tuple[str, ...], is_pinned: bool
) -> None:
    harness = CoreHarness()
    harness.connect("south")
    harness.submit(make_spec(accept_writers=accepted))
    (first,) = harness.place("south")
    harness.update(first.task, RunState.ENDED, "south", outcome=Outcome.EVICTED, pins="opaque")
    trust(harness, *trusted)
    harness.disconnect("south")
    harness.restart()
    harness.connect("north")
    (later,) = harness.place_after_backoff("north")
    assert later.pins == (("opaque",) if is_pinned else ())
