"""A request or a report that the core cannot apply does not stop the federation."""

import pytest

from federation.app import Application
from federation.domain.bulkhead import replacement_for
from federation.domain.core import FederationCore
from federation.domain.events import CreateTask, Event, MessageReceived
from intertie.errors import Reason
from intertie.model.run_update import RunUpdate
from intertie.model.states import FailureClass, Outcome, RunState, TaskState
from intertie.model.task import CheckpointRef
from intertie.model.token import Token
from tests.support.federation import CoreHarness, make_spec
from tests.support.federation_harness import FederationHarness, make_create, reason_of
from tests.support.waiting import eventually


async def test_request_that_breaks_the_core_fails_alone(
    harness: FederationHarness, replica: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    dispatch, failures = FederationCore._dispatch, []

    def buggy(core: FederationCore, event: Event) -> None:
        dispatch(core, event)
        if isinstance(event, CreateTask) and event.spec.name == "poison":
            failures.append(event)
            raise KeyError

    monkeypatch.setattr(FederationCore, "_dispatch", buggy)
    tasks = harness.tasks(replica.address)
    for n in (1, 2):
        assert await reason_of(tasks.CreateTask(make_create(n, name="poison"))) is Reason.INTERNAL
        await eventually(lambda: replica._commit_loop and replica._commit_loop.is_loaded)
    await tasks.CreateTask(make_create(3))
    assert len(failures) == 1
    assert replica.metrics.registry.get_sample_value("intertie_federation_live_tasks") == 1


def test_replacement_of_a_result_fails_the_run_and_closes_it() -> None:
    core = CoreHarness()
    task = core.run_task(make_spec(max_attempts=1))
    assert task.run is not None
    end = RunUpdate(
        task=str(task.name),
        token=task.run.token,
        revision=99,
        state=RunState.ENDED,
        outcome=Outcome.SUCCEEDED,
    )
    event = MessageReceived(session=core.sessions["eu"], region="eu", message=end)
    replacement = replacement_for(event)
    assert replacement is not None
    assert "RunClosed" in repr(core.handle(replacement))
    run = core.task(task).runs[-1]
    assert (run.outcome, run.failure_class) == (Outcome.FAILED, FailureClass.INTERNAL)


def test_assignment_that_broke_a_region_fails_its_task() -> None:
    core = CoreHarness()
    core.connect()
    task = core.submit()
    core.place()
    core.reject(task, "INTERNAL")
    assert core.task(task).failure_class is FailureClass.INTERNAL


def test_dropped_update_loses_nothing_that_the_end_reports() -> None:
    core = CoreHarness()
    core.connect()
    task = core.submit()
    core.place()
    token = Token(core.task(task).epoch, 1)
    ref = CheckpointRef(step=1, manifest="ab" * 32, size=1, token=token, committed_ms=1)
    update = RunUpdate(
        task=str(task.name), token=token, revision=1, state=RunState.RUNNING, checkpoint=ref
    )
    event = MessageReceived(session=core.sessions["eu"], region="eu", message=update)
    assert replacement_for(event) is None
    core.end(task, checkpoint=ref)
    assert (core.state(task), core.task(task).checkpoint) == (TaskState.SUCCEEDED, ref)
