"""A restored federation learns from its regions what became of tasks, and gets its grants back."""

from typing import Any

import pytest

from federation.domain.effects import SendAssignment
from federation.domain.events import FenceRun
from federation.domain.restore.generation import GENERATION, GENERATION_KEY, next_generation
from federation.domain.restore.region_resync import MAX_STALLED_ROUNDS
from federation.server.region.validation import is_granted
from intertie.metering.dsse import StatementSigner
from intertie.metering.grant import grant_sha256, sign_grants
from intertie.model.federation_session import (
    RESTORES,
    CancelRun,
    InventoryRequest,
    ResyncDone,
    ResyncPage,
    ResyncRequest,
    ResyncRun,
    RunInventory,
    RunUpdate,
)
from intertie.model.spec import RunSpec, TaskSpec, Tolerance
from intertie.model.states import OnDisconnect, Outcome, RegionState, RunState, TaskState
from intertie.model.token import Token
from intertie.values import changed
from tests.support.federation import CoreHarness, all_of, messages


def _spec(**tolerance: Any) -> TaskSpec:
    return TaskSpec(run=RunSpec(command=("true",)), tolerance=Tolerance(**tolerance))


def _restore(harness: CoreHarness, copy: dict[Any, Any]) -> None:
    began = next_generation(None, harness.clock.now().utc_ms, "olga", "disk died")
    harness.rows = {**copy, (GENERATION, GENERATION_KEY): began}
    harness.features = (RESTORES,)
    harness.effects.clear()
    harness._answered.clear()
    harness.restart()


def _run(sent: SendAssignment, outcome: Outcome | None = None, **more: Any) -> ResyncRun:
    state = RunState.ENDED if outcome else RunState.RUNNING
    name, token = str(sent.task.name), Token(sent.task.epoch, 1)
    update = RunUpdate(task=name, token=token, revision=0, state=state, outcome=outcome, **more)
    return ResyncRun(update=update, grant=sent.grant)


def _assigned_since(harness: CoreHarness, spec: TaskSpec | None = None) -> SendAssignment:
    """A task waits in the copy, and went to `eu` afterwards; `us` has told that it has nothing."""
    harness.open_session("us")
    harness.connect()
    harness.submit(spec)
    copy = dict(harness.rows)
    sent: SendAssignment = harness.place()[0]
    _restore(harness, copy)
    harness.connect("us")
    harness.receive(ResyncPage(), "us")
    return sent


@pytest.mark.parametrize(
    ("outcome", "state"),
    [
        (None, TaskState.RUNNING),
        (Outcome.SUCCEEDED, TaskState.SUCCEEDED),
        (Outcome.CANCELLED, TaskState.CANCELLED),
        (Outcome.EVICTED, TaskState.PENDING),
        (Outcome.SUPERSEDED, TaskState.PENDING),
    ],
)
def test_a_task_that_waits_in_the_copy_becomes_what_its_region_tells(
    harness: CoreHarness, outcome: Outcome | None, state: TaskState
) -> None:
    sent = _assigned_since(harness)
    run = _run(sent, outcome, cause="submitter")
    harness.connect()
    harness.receive(run.update)
    harness.receive(ResyncPage(runs=(run, run)))
    assert harness.state(sent.task) is state
    assert not messages(harness.effects, CancelRun)
    assert harness.rows["grant", grant_sha256(sent.grant)] == sent.grant


@pytest.mark.parametrize("is_removed", [False, True])
def test_a_task_of_the_copy_waits_until_each_region_has_told_or_is_gone(
    harness: CoreHarness, is_removed: bool
) -> None:
    task = _assigned_since(harness).task
    harness.restart()
    harness.connect("us")
    harness.advance(3_600)
    assert not harness.place_after_backoff("us")
    assert harness.wait_of(task).detail.endswith("may have run since at eu")
    new = harness.submit()
    assert [sent.task.id for sent in harness.place("us")] == [new.id]
    if is_removed:
        harness.core.registry.write(
            changed(harness.core.registry.records["eu"], state=RegionState.REMOVED)
        )
    else:
        harness.open_session("eu")
        harness.receive(ResyncPage())
    assert [str(sent.task.epoch) for sent in harness.place("us")] == ["2-1"]


def test_a_task_that_may_move_waits_as_long_as_a_lease_of_a_planned_stop(
    harness: CoreHarness,
) -> None:
    _assigned_since(harness, _spec(on_disconnect=OnDisconnect.MOVE))
    harness.advance(2 * harness.timing.lease_ms / 1000 - 1)
    harness.send_summary("us")
    harness.advance(1)
    assert not harness.place("us")
    assert harness.place_after_backoff("us")


def test_a_task_of_the_copy_waits_though_the_clock_was_set_back_before_the_restore(
    harness: CoreHarness,
) -> None:
    _assigned_since(harness)
    harness.rows[GENERATION, GENERATION_KEY] = next_generation(None, 1, "olga", "disk died")
    harness.restart()
    harness.connect("us")
    assert not harness.place_after_backoff("us")


def test_a_deadline_does_not_fail_a_task_that_has_ended_in_time(harness: CoreHarness) -> None:
    sent = _assigned_since(harness, _spec(deadline=7_200_000))
    harness.advance(7_300)
    harness.connect()
    harness.receive(ResyncPage(runs=(_run(sent, Outcome.SUCCEEDED),)))
    assert harness.state(sent.task) is TaskState.SUCCEEDED


def test_an_assignment_that_was_refused_since_is_not_repeated_beside_the_next(
    harness: CoreHarness,
) -> None:
    harness.open_session("us")
    harness.connect()
    task = harness.submit()
    harness.place()
    copy = dict(harness.rows)
    harness.reject(task, "NOT_LENT")
    harness.disconnect()
    (sent,) = harness.place_after_backoff("us")
    _restore(harness, copy)
    harness.connect()
    assert not all_of(harness.send_inventory(harness.receive(ResyncPage())), SendAssignment)
    harness.connect("us")
    harness.receive(ResyncPage(runs=(_run(sent),)), "us")
    assert (harness.state(task), harness.task(task).regions) == (TaskState.RUNNING, ("us",))


def test_pages_are_asked_for_until_they_come_and_once_in_a_generation(harness: CoreHarness) -> None:
    _assigned_since(harness)
    assert not messages(harness.connect(), InventoryRequest)
    harness.receive(ResyncPage(next="2"))
    assert not harness.receive(ResyncPage(next="2"))
    assert messages(harness.advance(61), ResyncRequest) == [("eu", ResyncRequest(page="2"))]
    assert messages(harness.receive(ResyncPage(page="2")), InventoryRequest)
    harness.restart()
    assert not messages(harness.connect(), ResyncRequest)


def test_only_our_own_grant_for_this_run_at_this_region_is_believed(harness: CoreHarness) -> None:
    sent = _assigned_since(harness)
    ours, other = (StatementSigner.from_seed(bytes([n]) * 32) for n in (1, 2))
    (signed,) = sign_grants([sent.grant], ours)
    run = changed(_run(sent, Outcome.SUCCEEDED), proof=signed.proof, envelope=signed.envelope)
    later = changed(run.update, token=Token(sent.task.epoch.next(), 1))
    assert is_granted(run, "eu", ours.key)
    assert not is_granted(run, "eu", other.key)
    assert not is_granted(run, "us", ours.key)
    assert not is_granted(changed(run, update=later), "eu", ours.key)
    harness.connect()
    harness.receive(ResyncPage(runs=(ResyncRun(update=run.update),)))
    assert harness.state(sent.task) is TaskState.PENDING


def test_a_run_that_a_restored_region_never_takes_back_can_be_vouched_for(
    harness: CoreHarness,
) -> None:
    task = harness.run_task()
    for _ in range(MAX_STALLED_ROUNDS + 1):
        assert not messages(harness.effects, ResyncDone)
        _, asked = messages(harness.effects, InventoryRequest)[-1]
        harness.receive(RunInventory(id=asked.id, entries=(), last=True, restored=True))
        harness.advance(1)
    assert messages(harness.effects, ResyncDone)
    harness.send_inventory(harness.advance(61))
    words = {"reason": "off", "actor": "olga", "request_id": "f", "request_digest": "d"}
    harness.handle(FenceRun(correlation_id=1, id=task.id, project=task.project, **words))
    assert harness.state(task) is TaskState.PENDING


@pytest.mark.parametrize("restarts", [False, True])
def test_a_region_that_the_copy_does_not_know_is_waited_for_once_it_has_attached(
    harness: CoreHarness, restarts: bool
) -> None:
    harness.open_session("us")
    task = harness.submit()
    copy = dict(harness.rows)
    harness.connect()
    (sent,) = harness.place()
    _restore(harness, copy)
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


def test_a_region_that_comes_and_goes_leaves_no_timers_behind(harness: CoreHarness) -> None:
    _assigned_since(harness)
    harness.open_session("eu")
    harness.disconnect()
    assert harness.core.queue.deadline is None


def test_a_generation_that_is_begun_a_second_time_only_reads(harness: CoreHarness) -> None:
    """One copy is restored twice, and no etcd tells of the first time."""
    _restore(harness, {})
    mark = harness.core.generations.mark()
    harness.core.generations.check_mark(mark, "eu")
    assert not harness.core.generations.read_only_reason
    harness.advance(60)
    _restore(harness, {})
    harness.core.generations.check_mark(mark, "eu")
    assert harness.core.generations.read_only_reason
