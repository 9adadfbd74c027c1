"""A restored federation recovers runs, results and grants from its regions."""

from typing import Any

import pytest

from federation.domain.effects import SendAssignment
from federation.domain.events import FenceRun
from federation.domain.restore.generation import GENERATION, GENERATION_KEY, next_generation
from federation.domain.restore.region_resync import MAX_STALLED_ROUNDS
from federation.server.region.validation import is_granted
from intertie.base.values import changed
from intertie.billing.metering.dsse import StatementSigner
from intertie.billing.metering.grant import grant_sha256, sign_grants
from intertie.model.run_update import RunUpdate
from intertie.model.spec import RunSpec, TaskSpec, Tolerance
from intertie.model.states import OnDisconnect, Outcome, Party, RegionState, RunState, TaskState
from intertie.model.task import CheckpointRef
from intertie.model.token import Token
from serverlib.model.federation_session import (
    CancelRun,
    InventoryRequest,
    ResyncDone,
    ResyncPage,
    ResyncRequest,
    ResyncRun,
    RunInventory,
)
from tests.support.federation import CoreHarness, all_of, messages, present


def _spec(**tolerance: Any) -> TaskSpec:
    return TaskSpec(run=RunSpec(command=("true",)), tolerance=Tolerance(**tolerance))


def _restore(harness: CoreHarness, backup: dict[Any, Any]) -> None:
    """Restore a backup, and confirm that at once."""
    started = next_generation(None, harness.clock.now().utc_ms, "olga", "disk died")
    harness.rows = {**backup, (GENERATION, GENERATION_KEY): changed(started, is_paused=False)}
    harness.effects.clear()
    harness._answered.clear()
    harness.restart()


def _run(sent: SendAssignment, outcome: Outcome | None = None, **more: Any) -> ResyncRun:
    state = RunState.ENDED if outcome else RunState.RUNNING
    name, token = str(sent.task.name), Token(sent.task.epoch, 1)
    update = RunUpdate(task=name, token=token, revision=0, state=state, outcome=outcome, **more)
    return ResyncRun(update=update, grant=sent.grant)


def _assigned_since(harness: CoreHarness, spec: TaskSpec | None = None) -> SendAssignment:
    """Restore a backup taken before a task was assigned to `eu`. Only `us` has resynced."""
    harness.open_session("us")
    harness.connect()
    harness.submit(spec)
    backup = dict(harness.rows)
    sent: SendAssignment = harness.place()[0]
    _restore(harness, backup)
    harness.connect("us")
    harness.receive(ResyncPage(), "us")
    return sent


@pytest.mark.parametrize(
    ("outcome", "state"),
    [
        (None, TaskState.RUNNING),
        (Outcome.SUCCEEDED, TaskState.SUCCEEDED),
        (Outcome.CANCELLED, TaskState.CANCELLED),
        (Outcome.EVICTED, TaskState.HELD),
        (Outcome.SUPERSEDED, TaskState.HELD),
    ],
)
def test_resync_applies_reported_run_to_pending_task(
    harness: CoreHarness, outcome: Outcome | None, state: TaskState
) -> None:
    sent = _assigned_since(harness)
    run = _run(sent, outcome, cause=Party.SUBMITTER)
    harness.connect()
    harness.receive(run.update)
    harness.receive(ResyncPage(runs=(run, run)))
    assert harness.state(sent.task) is state
    assert not messages(harness.effects, CancelRun)
    assert harness.rows["grant", grant_sha256(sent.grant)] == sent.grant


@pytest.mark.parametrize("is_removed", [False, True])
def test_restored_task_waits_until_regions_resync_or_are_removed(
    harness: CoreHarness, is_removed: bool
) -> None:
    task = _assigned_since(harness).task
    harness.restart()
    harness.connect("us")
    harness.advance(3_600)
    assert not harness.place_after_backoff("us")
    assert present(harness.wait_of(task)).detail.endswith("may have run since at eu")
    new = harness.submit()
    assert [sent.task.id for sent in harness.place("us")] == [new.id]
    if is_removed:
        harness.core.registry.write(
            changed(harness.core.registry.records["eu"], state=RegionState.REMOVED)
        )
    else:
        harness.open_session("eu")
        harness.receive(ResyncPage())
    harness.advance(1)
    assert harness.state(task) is TaskState.HELD


def test_restored_move_task_waits_for_planned_stop_lease(
    harness: CoreHarness,
) -> None:
    task = _assigned_since(harness, _spec(on_disconnect=OnDisconnect.MOVE)).task
    harness.advance(2 * harness.timing.lease_ms / 1000 - 1)
    harness.send_summary("us")
    harness.advance(1)
    assert not harness.place("us")
    assert harness.state(task) is TaskState.PENDING
    assert not harness.place_after_backoff("us")
    assert harness.state(task) is TaskState.HELD


def test_restored_task_waits_although_clock_was_set_back(
    harness: CoreHarness,
) -> None:
    _assigned_since(harness)
    started = next_generation(None, 1, "olga", "disk died")
    harness.rows[GENERATION, GENERATION_KEY] = changed(started, is_paused=False)
    harness.restart()
    harness.connect("us")
    assert not harness.place_after_backoff("us")


def test_deadline_waits_for_resync(harness: CoreHarness) -> None:
    sent = _assigned_since(harness, _spec(deadline=7_200_000))
    harness.advance(7_300)
    harness.connect()
    harness.receive(ResyncPage(runs=(_run(sent, Outcome.SUCCEEDED),)))
    assert harness.state(sent.task) is TaskState.SUCCEEDED


def test_rejected_assignment_is_not_resent_during_resync(
    harness: CoreHarness,
) -> None:
    harness.open_session("us")
    harness.connect()
    task = harness.submit()
    harness.place()
    backup = dict(harness.rows)
    harness.reject(task, "NOT_LENT")
    harness.disconnect()
    (sent,) = harness.place_after_backoff("us")
    _restore(harness, backup)
    harness.connect()
    assert not all_of(harness.send_inventory(harness.receive(ResyncPage())), SendAssignment)
    harness.connect("us")
    harness.receive(ResyncPage(runs=(_run(sent),)), "us")
    assert (harness.state(task), harness.task(task).region) == (TaskState.RUNNING, "us")


def test_resync_repeats_page_requests_and_runs_once_per_generation(harness: CoreHarness) -> None:
    _assigned_since(harness)
    assert not messages(harness.connect(), InventoryRequest)
    harness.receive(ResyncPage(next="2"))
    assert not harness.receive(ResyncPage(next="2"))
    assert messages(harness.advance(61), ResyncRequest) == [("eu", ResyncRequest(page="2"))]
    assert messages(harness.receive(ResyncPage(page="2")), InventoryRequest)
    harness.restart()
    assert not messages(harness.connect(), ResyncRequest)


def test_resync_accepts_only_authentic_matching_grants(harness: CoreHarness) -> None:
    sent = _assigned_since(harness)
    signer, other = (StatementSigner.from_seed(bytes([n]) * 32) for n in (1, 2))
    (signed,) = sign_grants([sent.grant], signer)
    run = changed(_run(sent, Outcome.SUCCEEDED), proof=signed.proof, envelope=signed.envelope)
    later = changed(run.update, token=Token(sent.task.epoch.next(), 1))
    assert is_granted(run, "eu", [signer.key])
    assert not is_granted(run, "eu", [other.key])
    assert not is_granted(run, "us", [signer.key])
    assert not is_granted(changed(run, update=later), "eu", [signer.key])
    harness.connect()
    harness.receive(ResyncPage(runs=(ResyncRun(update=run.update),)))
    assert harness.state(sent.task) is TaskState.HELD


def test_run_lost_by_restored_region_can_be_fenced(
    harness: CoreHarness,
) -> None:
    task = harness.run_task()
    for _ in range(MAX_STALLED_ROUNDS + 1):
        assert not messages(harness.effects, ResyncDone)
        _, requested = messages(harness.effects, InventoryRequest)[-1]
        harness.receive(RunInventory(id=requested.id, entries=(), last=True, restored=True))
        harness.advance(1)
    assert messages(harness.effects, ResyncDone)
    harness.send_inventory(harness.advance(61))
    harness.handle(
        FenceRun(
            correlation_id=1,
            id=task.id,
            project=task.project,
            reason="off",
            actor="olga",
            request_id="f",
            request_digest="d",
        )
    )
    assert harness.state(task) is TaskState.PENDING


@pytest.mark.parametrize("restarts", [False, True])
def test_region_missing_from_backup_is_awaited_after_connecting(
    harness: CoreHarness, restarts: bool
) -> None:
    harness.open_session("us")
    task = harness.submit()
    backup = dict(harness.rows)
    harness.connect()
    (sent,) = harness.place()
    _restore(harness, backup)
    harness.open_session("us")
    harness.receive(ResyncPage(), "us")
    harness.advance(1)
    harness.open_session("eu")
    if restarts:
        harness.restart()
    harness.connect("us")
    assert not harness.place_after_backoff("us")
    harness.open_session("eu")
    harness.receive(ResyncPage(runs=(_run(sent),)))
    assert harness.state(task) is TaskState.RUNNING
    harness.check_invariants()


def test_reconnecting_region_leaves_no_queue_timer(harness: CoreHarness) -> None:
    _assigned_since(harness)
    harness.open_session("eu")
    harness.disconnect()
    assert harness.core.queue.deadline is None


def test_reused_generation_number_makes_store_read_only(harness: CoreHarness) -> None:
    """The same backup is restored twice, and etcd has no mark of the first restore."""
    _restore(harness, {})
    mark = harness.core.generations.mark()
    harness.core.generations.check_mark(mark, "eu")
    assert not harness.core.generations.read_only_reason
    harness.advance(60)
    _restore(harness, {})
    harness.core.generations.check_mark(mark, "eu")
    assert harness.core.generations.read_only_reason


def test_run_that_was_replaced_after_the_backup_uses_no_attempt(harness: CoreHarness) -> None:
    harness.open_session("us")
    harness.connect()
    task = harness.submit(_spec(max_attempts=1))
    (first,) = harness.place()
    backup = dict(harness.rows)
    harness.receive(_run(first, Outcome.RECLAIMED).update)
    harness.disconnect()
    (second,) = harness.place_after_backoff("us")
    _restore(harness, backup)
    harness.connect("us")
    harness.receive(ResyncPage(runs=(_run(second),)), "us")
    harness.receive(_run(second, Outcome.PREEMPTED).update, "us")
    assert harness.state(task) is TaskState.PENDING


@pytest.mark.parametrize("order", [("eu", "us"), ("us", "eu")])
@pytest.mark.parametrize("outcome", [None, Outcome.SUCCEEDED])
@pytest.mark.parametrize("writers_end", [Outcome.RECLAIMED, Outcome.SUPERSEDED])
def test_checkpoint_is_found_in_whichever_order_the_regions_resync(
    harness: CoreHarness, order: tuple[str, str], outcome: Outcome | None, writers_end: Outcome
) -> None:
    harness.open_session("us")
    harness.connect()
    task = harness.submit()
    backup = dict(harness.rows)
    (first,) = harness.place()
    token = Token(first.task.epoch, 1)
    saved = CheckpointRef(step=3, manifest="a" * 64, size=1, token=token, committed_ms=1)
    harness.receive(_run(first, Outcome.RECLAIMED, checkpoint=saved).update)
    (second,) = harness.place_after_backoff("us")
    writer = _run(first, writers_end, checkpoint=saved)
    runs = {"eu": writer, "us": _run(second, outcome, checkpoint=saved)}

    _restore(harness, backup)
    for region in order:
        harness.connect(region)
        harness.receive(ResyncPage(runs=(runs[region],)), region)

    restored = harness.task(task)
    assert [run.region for run in restored.runs] == ["eu", "us"]
    assert present(restored.checkpoint_origin).region == "eu"
