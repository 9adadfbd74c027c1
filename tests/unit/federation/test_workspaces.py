"""A workspace stops where another task would end, and expires after a warning."""

import pytest

from intertie.model.pool import LendingTerms
from intertie.model.run_conditions import ConditionKind
from intertie.model.spec import Kind, Resources, WorkspaceSpec
from intertie.model.states import FailureClass, Outcome, TaskState
from intertie.model.task import WorkspaceChanges
from intertie.model.workspaces import SetIdleTimeout, Workspace
from serverlib.model.federation_session import InventoryEntry
from tests.support.federation import CoreHarness, make_node_class, make_spec, messages

SPEC = make_spec(name="lab", kind=Kind.WORKSPACE, workspace=WorkspaceSpec(retention=100_000))
NODES = (make_node_class(tags={"task_isolation": "sandbox"}),)


@pytest.mark.parametrize(
    "outcome", [Outcome.SUCCEEDED, Outcome.FAILED, Outcome.TIMED_OUT, Outcome.CANCELLED]
)
def test_every_end_is_a_stop_and_an_unconfirmed_save_is_reported(outcome: Outcome) -> None:
    harness = CoreHarness()
    harness.connect(classes=NODES)
    task = harness.run_task(SPEC)
    failure = FailureClass.USER if outcome is Outcome.FAILED else None
    harness.end(task, outcome, failure=failure, started_ms=1)
    harness.cancel(task)
    assert harness.state(task) is TaskState.HELD
    unsaved = Workspace(harness.task(task)).unsaved
    assert unsaved is not None
    assert unsaved.kind is ConditionKind.HOME_NOT_SAVED
    harness.retry(task)
    assert harness.place()
    harness.check_invariants()


def test_a_stopped_workspace_keeps_its_name_until_it_expires() -> None:
    harness = CoreHarness()
    task = harness.submit(SPEC)
    harness.cancel(task)
    harness.advance(60)
    harness.retry(task)
    harness.cancel(task)
    harness.advance(60)
    harness.restart()
    harness.advance(30)
    assert "already has a workspace" in str(harness.create(SPEC))
    harness.advance(11)
    reasons = [event.reason for event in harness.events(task)]
    assert reasons[-3:] == ["CANCEL", "WORKSPACE_EXPIRING", "WORKSPACE_EXPIRED"]
    harness.submit(SPEC)


@pytest.mark.parametrize("forbids_exec", [False, True])
def test_it_is_routed_only_where_exec_is_allowed(forbids_exec: bool) -> None:
    harness = CoreHarness()
    terms = LendingTerms(left_cpu=64_000, left_memory=1 << 40, forbids_exec=forbids_exec)
    harness.connect(classes=NODES, lending=terms)
    harness.submit(SPEC)
    assert bool(harness.place()) is not forbids_exec


def test_the_reason_of_a_stop_cannot_suppress_the_warning_about_expiry() -> None:
    harness = CoreHarness()
    task = harness.submit(SPEC)
    harness.cancel(task, reason="done; it expires soon unless it is started")
    harness.advance(60)
    assert harness.events(task)[-1].reason == "WORKSPACE_EXPIRING"


def test_changes_of_a_running_workspace_keep_its_signed_spec_and_survive_a_restart() -> None:
    harness = CoreHarness()
    harness.connect(classes=NODES)
    task = harness.task(harness.run_task(SPEC))
    harness.retry(task, workspace=WorkspaceChanges(workspace=WorkspaceSpec(idle_timeout=0)))
    harness.retry(task, workspace=WorkspaceChanges(resources=Resources(cpu=700)))
    harness.restart()
    assert harness.task(task).spec == task.spec

    run = task.runs[0]
    entry = InventoryEntry(task=str(task.name), token=run.token, state=run.state, revision=1)
    effects = harness.send_inventory(harness.connect(classes=NODES), [entry])
    assert messages(effects, SetIdleTimeout) == [("eu", SetIdleTimeout(entry.task, run.token, 0))]

    harness.end(task, Outcome.SUCCEEDED)
    harness.retry(task)
    started = Workspace(harness.task(task))
    assert (started.spec.resources.cpu, started.settings.idle_timeout) == (700, 0)
    harness.check_invariants()
