"""A run resumes on its node, or its destination prepares, while its last snapshot uploads."""

from typing import Any

import pytest

from intertie.base.values import changed
from intertie.model.lending import Quantity
from intertie.model.spec import Resources, RunSpec, TaskSpec
from intertie.model.states import Outcome, RunState
from regional.domain.events import CreateReclaim, EvictRun, RemoveNode, ReturnReclaim
from serverlib.model.agent_session import AckRun, AgentRunUpdate, CheckpointOffer, StartRun, StopRun
from serverlib.model.evidence import Evidence
from serverlib.model.federation_session import CancelRun, PreparationRequest
from serverlib.runtime.effects import Tick
from tests.support.regional import CAPABILITY, Region, present, sent

SPEC = TaskSpec(
    run=RunSpec(command=("true",)),
    resources=Resources(cpu=CAPABILITY.cpu, memory=1 << 20, disk=1 << 20),
)
REQUEST: dict[str, Any] = {"correlation_id": 1, "request_id": "", "request_digest": ""}
STOPPED = {Evidence.STOPPED: "1"}


def last_snapshot(start: StartRun) -> CheckpointOffer:
    """It was saved after 2 s of the placement's 3 s."""
    step = start.token.sub + 1
    return CheckpointOffer(
        task=start.task,
        token=start.token,
        step=step,
        manifest=f"{step:064x}",
        size=1 << 30,
        written_boot_ms=2_000,
        final=True,
    )


def interrupt(region: Region, start: StartRun) -> None:
    """The owner needs the node only until the program has exited."""
    region.renew()
    name = f"reclaims/{start.token.sub}"
    quantity = Quantity(cpu=CAPABILITY.cpu)
    region.handle(
        CreateReclaim(name=name, quantity=quantity, deadline_ms=0, for_ms=0, reason="", **REQUEST)
    )
    region.sample("n1", start, 1, 3_000, final=True)
    exited = AgentRunUpdate(
        task=start.task, token=start.token, state=RunState.STOPPING, evidence={Evidence.EXITED: "1"}
    )
    region.from_node("n1", exited)
    region.handle(ReturnReclaim(name=name, **REQUEST))


def interrupted(region: Region, spec: TaskSpec = SPEC, retries: int = 2) -> StartRun:
    (start,) = sent(region.assign(spec, retries=retries)[1], StartRun)
    region.report_running("n1", start)
    region.checkpoint("n1", start, 1)
    interrupt(region, start)
    return start


def announce(region: Region, start: StartRun, **changes: Any) -> list[object]:
    offer = changed(last_snapshot(start), is_announcement=True, is_pinned=True)
    return region.from_node("n1", changed(offer, **changes)) + region.handle(Tick())


def finish_upload(region: Region, start: StartRun) -> list[object]:
    region.from_node("n1", last_snapshot(start))
    return region.report_ended("n1", start, evidence=STOPPED)


def test_the_new_placement_commits_the_pinned_snapshot(connected: Region) -> None:
    old = interrupted(connected, retries=0)
    (new,) = sent(announce(connected, old), StartRun)
    assert (new.pinned_token, present(new.checkpoint).step) == (old.token, 2)
    assert present(connected.run(old.task).checkpoint).step == 1

    connected.restart()
    connected.connect_federation()
    assert not sent(connected.attach(runs=[old, new]), StopRun)
    assert sent(finish_upload(connected, old), AckRun)
    ref = present(connected.run(old.task).checkpoint)
    assert (ref.token, ref.step, present(ref.previous).step) == (new.token, 2, 1)

    connected.report_running("n1", new)
    connected.sample("n1", new, 1, 100, final=True)
    connected.report_ended("n1", new, boot_ms=100)
    assert connected.run(old.task).attempts.count == 1
    billing = connected.run(old.task).billing
    assert (billing.useful_ms, billing.reclaimed_ms, billing.uncredited_ms) == (2_100, 1_000, 0)


def test_a_second_interruption_frees_the_node_and_keeps_the_upload(connected: Region) -> None:
    old = interrupted(connected)
    (new,) = sent(announce(connected, old), StartRun)
    connected.handle(EvictRun(task=new.task, reason="again", **REQUEST))
    connected.sample("n1", new, 1, 0, final=True)
    assert not sent(connected.report_ended("n1", new, evidence=STOPPED), AckRun)
    assert sent(connected.assign(SPEC)[1], StartRun)
    finish_upload(connected, old)
    connected.report_ended("n1", new, evidence=STOPPED)
    run = connected.run(old.task)
    assert (run.result.outcome, present(run.checkpoint).step) == (Outcome.EVICTED, 2)


def test_an_older_snapshot_never_replaces_a_newer_one(connected: Region) -> None:
    old = interrupted(connected)
    (new,) = sent(announce(connected, old), StartRun)
    connected.checkpoint("n1", new, 3)
    finish_upload(connected, old)
    assert present(connected.run(old.task).checkpoint).step == 3


def test_a_lost_node_leaves_the_previous_snapshot(connected: Region) -> None:
    old = interrupted(connected)
    announce(connected, old)
    connected.detach()
    connected.handle(RemoveNode(node="n1", reason="it burned", **REQUEST))
    run = connected.run(old.task)
    assert "snapshot 2 did not finish, so the task has snapshot 1" in run.message
    assert (present(run.checkpoint).step, run.billing.useful_ms) == (1, 0)


@pytest.mark.parametrize("changes", [{"is_pinned": False}, {"has_cut_save": True}])
def test_some_disks_wait_for_their_upload(connected: Region, changes: dict[str, bool]) -> None:
    assert not sent(announce(connected, interrupted(connected), **changes), StartRun)


def test_a_timeout_is_not_granted_more_often_than_the_task_has_attempts(connected: Region) -> None:
    old = interrupted(connected, changed(SPEC, run=changed(SPEC.run, timeout=60_000)), retries=1)
    (new,) = sent(announce(connected, old), StartRun)
    finish_upload(connected, old)
    connected.report_running("n1", new)
    interrupt(connected, new)
    assert not sent(announce(connected, new), StartRun)


@pytest.mark.parametrize("evict", [False, True])
def test_a_run_that_the_federation_stops_does_not_resume(connected: Region, evict: bool) -> None:
    old = interrupted(connected)
    connected.from_federation(
        CancelRun(task=old.task, epoch=old.token.epoch, reason="", evict=evict)
    )
    assert not sent(announce(connected, old), StartRun)


@pytest.mark.parametrize("is_uploading", [False, True])
def test_a_run_that_the_operator_evicts_ends(connected: Region, is_uploading: bool) -> None:
    (old,) = sent(connected.assign(SPEC)[1], StartRun)
    connected.report_running("n1", old)
    if is_uploading:
        interrupt(connected, old)
    connected.handle(EvictRun(task=old.task, reason="it overloads the network", **REQUEST))
    if not is_uploading:
        interrupt(connected, old)
    assert not sent(announce(connected, old), StartRun)
    finish_upload(connected, old)
    assert not connected.run(old.task).is_live


def test_a_rejected_placement_ends_after_the_upload(connected: Region) -> None:
    old = interrupted(connected, retries=0)
    (new,) = sent(announce(connected, old), StartRun)
    connected.sample("n1", new, 1, 0, final=True)
    rejection = AgentRunUpdate(
        task=new.task, token=new.token, state=RunState.ENDED, evidence={Evidence.LOST: "1"}
    )
    connected.from_node("n1", rejection)
    for stop in sent(finish_upload(connected, old), StopRun):  # Only this makes a node repeat it.
        connected.from_node("n1", changed(rejection, token=stop.token))
    run = connected.run(old.task)
    assert (run.is_live, present(run.checkpoint).step) == (False, 2)


def test_a_run_can_end_after_its_agent_has_lost_the_journal(connected: Region) -> None:
    old = interrupted(connected)
    (new,) = sent(announce(connected, old), StartRun)
    connected.report_running("n1", new)
    connected.detach()
    effects = connected.attach(runs=[old, new], state=RunState.ENDED, needs_start_command=True)
    assert [ack.token for ack in sent(effects, AckRun)] == [old.token]
    assert "snapshot 2 did not finish" in connected.run(old.task).message
    connected.report_ended("n1", new)
    assert connected.run(old.task).result.outcome is Outcome.SUCCEEDED


def test_a_run_whose_node_is_taken_asks_for_a_destination(connected: Region) -> None:
    old = interrupted(connected)
    connected.assign(SPEC)
    (request,) = sent(announce(connected, old), PreparationRequest)
    assert (present(request.snapshot).step, request.may_stay) == (2, False)
