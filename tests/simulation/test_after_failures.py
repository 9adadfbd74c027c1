"""Failure handling in virtual time: held tasks, retries, node quarantine and force-fencing."""

from collections.abc import Callable

from federation.domain.events import CreateTask, RetryTask
from intertie.base.values import changed
from intertie.model.names import TaskName, task_id
from intertie.model.spec import TaskSpec, Tolerance
from intertie.model.states import RunState, TaskState
from intertie.model.task import Task
from regional.domain.events import FenceRun, ReleaseNode
from regional.domain.rows import QUARANTINED
from serverlib.model.evidence import Evidence
from tests.simulation.single_region import SingleRegion

Submit = Callable[[TaskSpec], Task]


def _name(task: Task) -> str:
    return str(TaskName(task.project, task.id))


def _submit_as(world: SingleRegion, project: str, spec: TaskSpec, n: int) -> Task:
    response = world.request(
        lambda correlation_id: CreateTask(
            correlation_id=correlation_id,
            project=project,
            id=task_id(3, f"01890000-0000-7000-8000-{n:012x}"),
            spec=spec,
            principal="p",
            actor="p",
            request_id=f"{project}-{n}",
            request_digest="d",
        )
    )
    assert isinstance(response, Task)
    return response


def _retry(world: SingleRegion, task: Task) -> object:
    return world.request(
        lambda correlation_id: RetryTask(
            correlation_id=correlation_id,
            id=task.id,
            project="vision",
            reason="repaired",
            actor="ann",
            request_id=f"retry-{correlation_id}",
            request_digest="d",
        )
    )


def _fails(world: SingleRegion, task: Task, evidence: dict[Evidence, str]) -> str:
    """Fail the task's current run, and return the name of its node."""
    [node] = world.nodes_running(_name(task))
    world.end(node, _name(task), signal=9, evidence=evidence)
    return node


def test_task_with_the_same_failure_on_two_nodes_is_held_until_retried(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    task = submit(spec)
    world.run(500)
    first = _fails(
        world, task, {Evidence.STAGING_TRANSIENT: "cannot open /data/1/x", Evidence.TAIL: "ab"}
    )
    world.kill(first)  # Forces the retry onto the other node.
    world.run(5_000)
    second = _fails(
        world, task, {Evidence.STAGING_TRANSIENT: "cannot open /data/2/x", Evidence.TAIL: "ab"}
    )
    after = world.task(task.id)
    assert after.state is TaskState.HELD, "two of three attempts, but the same failure"
    assert after.held is not None
    assert "the cause is the task" in after.held.reason
    assert {failure.node for failure in after.held.failures} == {first, second}
    world.restart_federation()
    world.run(60_000)
    assert world.nodes_running(_name(task)) == []
    _retry(world, task)
    world.run(5_000)
    [node] = world.nodes_running(_name(task))
    world.end(node, _name(task), exit_code=0)
    assert world.task(task.id).state is TaskState.SUCCEEDED
    assert len(world.records("run_end")) == 3


def test_the_same_fault_of_two_nodes_does_not_hold_the_task(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    task = submit(spec)
    world.run(500)
    first = _fails(world, task, {Evidence.STAGING: "sandbox: Operation not supported"})
    world.kill(first)
    world.run(5_000)
    _fails(world, task, {Evidence.STAGING: "sandbox: Operation not supported"})
    assert world.task(task.id).state is TaskState.PENDING


def test_node_is_quarantined_after_different_tasks_fail_on_it(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    good, bad = world.nodes
    world.kill(good)
    once = changed(spec, tolerance=Tolerance(max_attempts=1))
    for n, kind in enumerate("abc"):
        task = _submit_as(world, f"team-{kind}", changed(once, name=kind), n + 1)
        world.run(1_000)
        assert _fails(world, task, {Evidence.STAGING: f"{kind}: no driver"}) == bad
        assert world.task(task.id).state is TaskState.HELD
    assert (QUARANTINED, bad) in world.region_rows
    waiting = submit(spec)
    world.run(20_000)
    assert world.nodes_running(_name(waiting)) == [], "a quarantined node gets no work (I12)"
    world.region_request(
        lambda correlation_id: ReleaseNode(
            correlation_id=correlation_id,
            node=bad,
            reason="new driver",
            actor="olga",
            request_id=f"r{correlation_id}",
            request_digest="d",
        )
    )
    world.run(30_000)
    assert world.nodes_running(_name(waiting)) == [bad]


def test_force_fenced_run_restarts_elsewhere_and_is_stopped_when_its_node_returns(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    task = submit(spec)
    world.run(500)
    [name] = world.nodes_running(_name(task))
    node, [other] = world.nodes[name], [n for n in world.nodes if n != name]
    world.disconnect_node(name)
    world.run(20_000)
    assert world.nodes_running(_name(task)) == [name], "a `stay` run is not rescheduled"
    output = world.wait_of(task.id)
    assert output is not None
    assert "attests" in output.next
    world.region_request(
        lambda correlation_id: FenceRun(
            correlation_id=correlation_id,
            task=_name(task),
            reason="I pulled the plug",
            actor="olga",
            request_id=f"f{correlation_id}",
            request_digest="d",
        )
    )
    world.run(5_000)
    assert sorted(world.nodes_running(_name(task))) == sorted([name, other]), (
        "the attestation was false"
    )
    run = world.newest_run(task.id)
    assert run.attestation is not None
    assert (run.node, run.attestation.by) == (other, "olga")
    world.attach(node)
    world.run(1_000)
    assert world.nodes_running(_name(task)) == [other]
    world.end(other, _name(task), exit_code=0)
    assert world.task(task.id).state is TaskState.SUCCEEDED
    assert len(world.records("run_end")) == 1
    assert world.newest_run(task.id).state is RunState.ENDED
