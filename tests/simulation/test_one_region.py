"""The federation core and a region core together: the normal task lifecycle and its failures."""

from collections.abc import Callable

from federation.domain.events import CancelTask, PlanTask
from intertie.model.names import TaskName
from intertie.model.spec import Resources, RunSpec, TaskSpec, Tolerance
from intertie.model.states import (
    FailureClass,
    OnDisconnect,
    Outcome,
    RunState,
    TaskState,
    WaitReason,
)
from intertie.model.task import Plan, Task
from tests.simulation.single_region import SingleRegion

Submit = Callable[[TaskSpec], Task]


def _moving(move_after_ms: int = 1_000) -> TaskSpec:
    tolerance = Tolerance(on_disconnect=OnDisconnect.MOVE, move_after=move_after_ms)
    return TaskSpec(run=RunSpec(command=("train",)), tolerance=tolerance)


def _name(task: Task) -> str:
    return str(TaskName("vision", task.id))


def test_task_succeeds_with_complete_usage_records(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    task = submit(spec)
    world.run(500)
    assert world.task(task.id).state is TaskState.RUNNING
    [node] = world.nodes_running(_name(task))
    world.end(node, _name(task), exit_code=0)
    after = world.task(task.id)
    assert after.state is TaskState.SUCCEEDED
    assert world.newest_run(task.id).outcome is Outcome.SUCCEEDED
    [end] = world.records("run_end")
    assert end["complete"] is True
    assert end["useful_ms"] == 1_000
    assert {r["meter"] for r in world.records("usage")} == {
        "cpu.held_core_ms",
        "cpu.used_core_ms",
        "mem.held_mib_ms",
        "mem.used_mib_ms",
    }
    assert len(world.records("placement")) == 1


def test_user_error_is_not_retried(world: SingleRegion, submit: Submit, spec: TaskSpec) -> None:
    task = submit(spec)
    world.run(500)
    world.end(world.nodes_running(_name(task))[0], _name(task), exit_code=3)
    after = world.task(task.id)
    assert (after.state, after.exit_code) == (TaskState.FAILED, 3)
    assert after.failure_class is FailureClass.USER
    world.run(5_000)
    assert world.nodes_running(_name(task)) == []


def test_tasks_beyond_capacity_all_run_eventually(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    tasks = [submit(spec) for _ in range(20)]
    for _ in range(40):
        world.run(300)
        for task in tasks:
            for node in world.nodes_running(_name(task)):
                world.end(node, _name(task), exit_code=0)
    assert {world.task(t.id).state for t in tasks} == {TaskState.SUCCEEDED}


def test_an_array_runs_each_index_once(world: SingleRegion, submit: Submit) -> None:
    submit(TaskSpec(run=RunSpec(command=("x",)), array=4))
    world.run(500)
    indices = [command.index for node in world.nodes.values() for command in node.runs.values()]
    assert sorted(indices) == [0, 1, 2, 3]


def test_a_move_run_waits_for_the_lease_and_resumes_from_its_checkpoint(
    world: SingleRegion, submit: Submit
) -> None:
    task = submit(_moving())
    world.run(500)
    [node] = world.nodes_running(_name(task))
    world.checkpoint(node, _name(task), step=7, written_ms=400)
    world.kill(node)
    world.run(6_000)
    assert world.nodes_running(_name(task)) == []
    world.run(2_500)
    [other] = world.nodes_running(_name(task))
    assert other != node
    command = world.nodes[other].runs[_name(task)]
    assert command.checkpoint is not None
    assert command.checkpoint.step == 7
    assert command.token.sub == 2
    world.end(other, _name(task), exit_code=0)
    assert world.task(task.id).state is TaskState.SUCCEEDED
    assert world.newest_run(task.id).placements == 2


def test_stay_run_is_not_rescheduled_while_its_node_is_unreachable(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    task = submit(spec)
    world.run(500)
    [node] = world.nodes_running(_name(task))
    world.kill(node)
    world.run(120_000)
    assert world.nodes_running(_name(task)) == []
    assert world.task(task.id).state is TaskState.RUNNING


def test_stay_run_restarts_when_its_node_returns_without_it(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    task = submit(spec)
    world.run(500)
    [node] = world.nodes_running(_name(task))
    world.kill(node)
    world.attach(world.nodes[node])
    world.run(500)
    assert len(world.nodes_running(_name(task))) == 1
    assert world.newest_run(task.id).token.sub == 2


def test_restarted_region_adopts_running_tasks(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    task = submit(spec)
    world.run(500)
    [node] = world.nodes_running(_name(task))
    world.restart_region()
    world.run(2_000)
    assert world.nodes_running(_name(task)) == [node]
    world.end(node, _name(task), exit_code=0)
    assert world.task(task.id).state is TaskState.SUCCEEDED
    assert len(world.task(task.id).runs) == 1


def test_restarted_federation_receives_results_from_its_downtime(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    task = submit(spec)
    world.run(500)
    [node] = world.nodes_running(_name(task))
    world.disconnect()
    world.end(node, _name(task), exit_code=0)
    world.restart_federation()
    world.run(500)
    assert world.task(task.id).state is TaskState.SUCCEEDED


def test_partition_shorter_than_the_lease_reschedules_nothing(
    world: SingleRegion, submit: Submit
) -> None:
    task = submit(_moving())
    world.run(500)
    [node] = world.nodes_running(_name(task))
    world.disconnect()
    world.run(8_000)
    assert world.task(task.id).state is TaskState.UNKNOWN
    world.connect()
    world.run(500)
    assert world.task(task.id).state is TaskState.RUNNING
    assert world.nodes_running(_name(task)) == [node]


def test_partition_longer_than_the_lease_requeues_a_move_task(
    world: SingleRegion, submit: Submit
) -> None:
    task = submit(_moving())
    world.run(500)
    world.disconnect()
    world.run(25_000)
    after = world.task(task.id)
    assert after.state is TaskState.PENDING
    assert after.runs[0].outcome is Outcome.LOST


def test_superseded_run_is_stopped_when_the_partition_heals(
    world: SingleRegion, submit: Submit
) -> None:
    task = submit(_moving())
    world.run(500)
    world.disconnect()
    world.run(25_000)
    world.connect()
    world.run(3_000)
    after = world.task(task.id)
    assert after.epoch.n == 2
    assert len(world.nodes_running(_name(task))) == 1
    [node] = world.nodes_running(_name(task))
    assert world.nodes[node].runs[_name(task)].token.epoch == after.epoch


def _cancel(world: SingleRegion, task: Task) -> Task:
    def make_event(correlation_id: int) -> CancelTask:
        return CancelTask(
            correlation_id=correlation_id,
            id=task.id,
            project="vision",
            reason="enough",
            actor="me",
            request_id="c1",
            request_digest="d",
        )

    response = world.request(make_event)
    assert isinstance(response, Task)
    return response


def test_stay_run_on_a_dead_node_remains_cancelling_with_a_wait_reason(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    task = submit(spec)
    world.run(500)
    [node] = world.nodes_running(_name(task))
    world.kill(node)
    assert _cancel(world, task).state is TaskState.CANCELLING
    world.run(120_000)
    assert world.task(task.id).state is TaskState.CANCELLING
    wait = world.wait_of(task.id)
    assert wait is not None
    assert (wait.reason, node in wait.detail) == (WaitReason.STALE, True)
    assert "until the node reconnects" in wait.next
    world.attach(world.nodes[node])
    world.run(500)
    assert world.task(task.id).state is TaskState.CANCELLED
    assert world.newest_run(task.id).outcome is Outcome.CANCELLED
    assert world.nodes_running(_name(task)) == []


def test_cancellation_survives_restarts_while_the_node_is_down(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    task = submit(spec)
    world.run(500)
    [node] = world.nodes_running(_name(task))
    world.kill(node)
    _cancel(world, task)
    world.restart_federation()
    world.restart_region()
    world.run(30_000)
    assert world.task(task.id).state is TaskState.CANCELLING
    assert world.wait_of(task.id) is not None
    world.attach(world.nodes[node])
    world.run(500)
    assert world.task(task.id).state is TaskState.CANCELLED


def test_cancelled_run_is_stopped_when_its_node_reconnects(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    task = submit(spec)
    world.run(500)
    [node] = world.nodes_running(_name(task))
    world.disconnect_node(node)
    _cancel(world, task)
    world.run(5_000)
    assert world.nodes_running(_name(task)) == [node]
    world.attach(world.nodes[node])
    world.run(5_000)
    assert world.nodes_running(_name(task)) == []
    assert world.task(task.id).state is TaskState.CANCELLED


def test_cancel_stops_a_running_task_and_records_the_cause(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    task = submit(spec)
    world.run(500)

    assert _cancel(world, task).state is TaskState.CANCELLING
    assert world.task(task.id).state is TaskState.CANCELLED
    assert world.newest_run(task.id).outcome is Outcome.CANCELLED
    [end] = world.records("run_end")
    assert end["cause"] == "submitter"
    assert end["lost_ms"] == 0


def test_a_plan_names_the_region_and_every_check(world: SingleRegion) -> None:
    world.run(3_000)
    response = world.request(
        lambda correlation_id: PlanTask(
            correlation_id=correlation_id, spec=TaskSpec(run=RunSpec(command=("x",)))
        )
    )
    assert isinstance(response, Plan)
    assert response.chosen == "suzhou"
    assert {c.name for c in response.verdicts[0].checks} >= {"reachable", "residency", "capability"}


def test_plan_for_an_oversized_task_suggests_a_remedy(world: SingleRegion) -> None:
    world.run(3_000)
    big = TaskSpec(run=RunSpec(command=("x",)), resources=Resources(memory=1 << 40))
    response = world.request(
        lambda correlation_id: PlanTask(correlation_id=correlation_id, spec=big)
    )
    assert isinstance(response, Plan)
    assert response.chosen == ""
    assert "memory" in response.remedy


def test_oversized_task_stays_pending_with_a_wait_reason(
    world: SingleRegion, submit: Submit
) -> None:
    big = TaskSpec(run=RunSpec(command=("x",)), resources=Resources(memory=1 << 40))
    task = submit(big)
    world.run(2_000)
    assert world.task(task.id).state is TaskState.PENDING
    wait = world.wait_of(task.id)
    assert wait is not None
    assert wait.reason.value == "NO_MATCHING_REGION"


def test_repeated_sample_does_not_change_usage(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    task = submit(spec)
    world.run(500)
    [node] = world.nodes_running(_name(task))
    command = world.nodes[node].runs[_name(task)]
    world.end(node, _name(task), exit_code=0)
    before = world.records("usage")
    world.nodes[node].runs[_name(task)] = command
    world.end(node, _name(task), exit_code=0, ran_ms=9_000)
    assert world.records("usage") == before
    assert world.newest_run(task.id).state is RunState.ENDED
