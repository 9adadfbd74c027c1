"""Assignments are accepted once, rejected with a reason, and acknowledged after the commit."""

import pytest

from intertie.base.interfaces import Now
from intertie.base.values import changed
from intertie.model.run_update import RunUpdate
from intertie.model.spec import Residency, TaskSpec
from intertie.model.states import Outcome, Party, RunState
from intertie.model.token import Epoch
from regional.domain.effects import ToFederation, ToNode
from regional.domain.events import (
    AssignRefused,
    FederationConnected,
    FederationDisconnected,
    RegionEvent,
)
from serverlib.model.agent_session import StartRun, StopRun
from serverlib.model.evidence import Evidence
from serverlib.model.federation_session import (
    AssignAck,
    Assignment,
    CancelRun,
    InventoryRequest,
    RunClosed,
    RunInventory,
)
from serverlib.runtime.effects import Write
from tests.support.regional import (
    Region,
    message_types,
    sent,
)


def test_run_is_written_before_messages_are_sent(
    connected: Region, spec: TaskSpec, monkeypatch: pytest.MonkeyPatch
) -> None:
    handle = connected.core.handle
    seen: list[object] = []

    def recording_handle(event: RegionEvent, now: Now) -> list[object]:
        seen.extend(handle(event, now))
        return seen

    monkeypatch.setattr(connected.core, "handle", recording_handle)
    connected.assign(spec)
    kinds = [type(effect) for effect in seen]
    assert kinds.index(Write) < kinds.index(ToFederation)
    assert kinds.index(Write) < kinds.index(ToNode)


def test_an_accepted_assignment_is_acknowledged_and_started(
    connected: Region, spec: TaskSpec
) -> None:
    task, out = connected.assign(spec)
    assert message_types(out) == ["AssignAck", "RunUpdate", "StartRun"]
    (ack,) = sent(out, AssignAck)
    assert ack.accepted
    (update,) = sent(out, RunUpdate)
    assert (update.state, update.node, update.placements) == (RunState.STAGING, "n1", 1)
    assert connected.run(task).token.sub == 1


def test_repeated_assignment_gets_the_same_answer_and_starts_nothing(
    connected: Region, spec: TaskSpec
) -> None:
    task, _ = connected.assign(spec)
    _, out = connected.assign(spec, task)
    assert message_types(out) == ["AssignAck", "RunUpdate"]
    assert sent(out, AssignAck)[0].accepted
    assert len(connected.live()) == 1


def test_older_epoch_is_rejected_as_stale(connected: Region, spec: TaskSpec) -> None:
    task, _ = connected.assign(spec, epoch=Epoch(1, 3))
    _, out = connected.assign(spec, task, epoch=Epoch(1, 2))
    (ack,) = sent(out, AssignAck)
    assert (ack.accepted, ack.reason) == (False, "STALE_TOKEN")


def test_older_generation_is_stale_even_with_a_higher_run_number(
    connected: Region, spec: TaskSpec
) -> None:
    task, _ = connected.assign(spec, epoch=Epoch(2, 1))
    _, out = connected.assign(spec, task, epoch=Epoch(1, 9))
    assert sent(out, AssignAck)[0].reason == "STALE_TOKEN"


def test_newer_epoch_is_rejected_until_the_older_run_has_ended(
    connected: Region, spec: TaskSpec
) -> None:
    connected.attach("n2")
    task, out = connected.assign(spec)
    (start,) = sent(out, StartRun)
    node = connected.run(task).node
    connected.report_running(node, start)
    _, out = connected.assign(spec, task, epoch=Epoch(1, 2))
    (stop,) = sent(out, StopRun)
    assert [ack.accepted for ack in sent(out, AssignAck)] == [False]
    assert not sent(out, StartRun)
    assert (stop.token, stop.outcome) == (start.token, Outcome.SUPERSEDED)
    out = connected.report_ended(
        node, start, exit_code=None, signal=15, evidence={Evidence.STOPPED: "1"}
    )
    ended = [u for u in sent(out, RunUpdate) if u.token == start.token]
    assert ended[0].outcome is Outcome.SUPERSEDED
    _, out = connected.assign(spec, task, epoch=Epoch(1, 3))
    assert [ack.accepted for ack in sent(out, AssignAck)] == [True]


def test_residency_is_checked_again_by_the_region(connected: Region, spec: TaskSpec) -> None:
    bound = changed(spec, residency=Residency(not_within=("DE/DE-HE",)))
    task, out = connected.assign(bound)
    (ack,) = sent(out, AssignAck)
    assert (ack.accepted, ack.reason) == (False, "RESIDENCY_VIOLATION")
    assert connected.core.runs.latest(task) is None


def test_full_queue_rejects_assignments(region: Region, spec: TaskSpec) -> None:
    region.connect_federation()
    for _ in range(100):
        region.assign(spec)
    _, out = region.assign(spec)
    assert sent(out, AssignAck)[0].reason == "QUOTA_EXCEEDED"


def test_invalid_grant_is_rejected_with_its_reason(connected: Region) -> None:
    assignment = Assignment(
        task="projects/vision/tasks/03-01890000-0000-7000-8000-00000000bbbb",
        epoch=Epoch(1, 1),
        shard=3,
        shard_epoch=1,
        offer="",
        variant=-1,
        local_retries=0,
        index=0,
        spec=b"",
        principal="p",
        payer="vision",
    )
    event = AssignRefused(
        session_id=connected.session_id,
        assignment=assignment,
        reason="GRANT_INVALID",
        message="not signed",
    )
    (ack,) = sent(connected.handle(event), AssignAck)
    assert (ack.accepted, ack.reason, ack.message) == (False, "GRANT_INVALID", "not signed")


def test_messages_from_a_replaced_session_are_ignored(connected: Region, spec: TaskSpec) -> None:
    connected.session_id -= 1
    _, out = connected.assign(spec)
    assert out == []
    assert connected.live() == []


def test_cancel_ends_a_queued_run_at_once(region: Region, spec: TaskSpec) -> None:
    region.connect_federation()
    task, _ = region.assign(spec)
    out = region.from_federation(CancelRun(task=task, epoch=Epoch(1, 1), reason="enough"))
    (update,) = sent(out, RunUpdate)
    assert (update.outcome, update.cause) == (Outcome.CANCELLED, Party.SUBMITTER)
    (end,) = region.records("run_end")
    assert end["complete"] is True
    assert end["node"] == "none"


def test_cancel_of_an_unknown_run_is_answered_as_not_accepted(connected: Region) -> None:
    task = "projects/vision/tasks/03-01890000-0000-7000-8000-00000000cccc"
    out = connected.from_federation(CancelRun(task=task, epoch=Epoch(1, 1), reason="enough"))
    assert sent(out, AssignAck)[0].accepted is False


def test_first_stop_request_decides_the_outcome(connected: Region, spec: TaskSpec) -> None:
    task, out = connected.assign(spec)
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    connected.from_federation(CancelRun(task=task, epoch=Epoch(1, 1), reason="enough"))
    connected.from_federation(
        CancelRun(task=task, epoch=Epoch(1, 1), reason="newer", superseded=True)
    )
    connected.report_ended("n1", start, exit_code=None, signal=15, evidence={Evidence.STOPPED: "1"})
    assert connected.run(task).result.outcome is Outcome.CANCELLED


def test_end_is_reported_on_each_new_session_until_closed(
    connected: Region, spec: TaskSpec
) -> None:
    task, out = connected.assign(spec)
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    connected.handle(FederationDisconnected(session_id=connected.session_id))
    assert sent(connected.report_ended("n1", start), RunUpdate) == []
    out = connected.connect_federation()
    (update,) = sent(out, RunUpdate)
    assert update.outcome is Outcome.SUCCEEDED
    connected.from_federation(RunClosed(task=task, token=update.token))
    assert connected.core.runs.by_key == {}
    assert sent(connected.connect_federation(), RunUpdate) == []
    assert connected.run(task).result.outcome is Outcome.SUCCEEDED


def test_assignment_after_close_starts_nothing(connected: Region, spec: TaskSpec) -> None:
    task, out = connected.assign(spec)
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    (update,) = sent(connected.report_ended("n1", start), RunUpdate)
    connected.from_federation(RunClosed(task=task, token=update.token))
    _, out = connected.assign(spec, task)
    (ack,) = sent(out, AssignAck)
    assert not ack.accepted
    assert connected.core.runs.by_key == {}


def test_assignment_after_cancel_starts_nothing(connected: Region, spec: TaskSpec) -> None:
    """The federation was notified that the run was not accepted, and may have rerouted it."""
    task = f"{connected.assign(spec)[0][:-1]}f"
    connected.from_federation(CancelRun(task=task, epoch=Epoch(1, 1), reason="drained"))
    _, out = connected.assign(spec, task)
    (ack,) = sent(out, AssignAck)
    assert (ack.accepted, ack.reason) == (False, "CANCELLED")
    assert sent(out, StartRun) == []


def test_inventory_lists_open_guest_runs(region: Region, spec: TaskSpec) -> None:
    region.connect_federation()
    names = {region.assign(spec)[0] for _ in range(5)}
    (inventory,) = sent(region.from_federation(InventoryRequest(id=7)), RunInventory)
    assert (inventory.id, inventory.last) == (7, True)
    assert {entry.task for entry in inventory.entries} == names


def test_empty_region_sends_an_empty_inventory(connected: Region) -> None:
    (inventory,) = sent(connected.from_federation(InventoryRequest(id=1)), RunInventory)
    assert (inventory.entries, inventory.last) == ((), True)


def test_new_session_replaces_the_old_one(connected: Region) -> None:
    first = connected.session_id
    connected.connect_federation()
    connected.handle(FederationDisconnected(session_id=first))
    assert connected.core.sessions.own.id == connected.session_id
    assert connected.handle(FederationConnected(session_id=99, replica="fed-2"))
