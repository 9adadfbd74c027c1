"""When an owner reclaims the pool, guests stop in time and their lost work counts as reclaimed."""

from collections.abc import Callable
from typing import Any

from intertie.model.lending import Quantity, Reclaim, ReclaimState
from intertie.model.names import TaskName
from intertie.model.spec import TaskSpec
from intertie.model.states import Outcome, TaskState
from intertie.model.task import Task
from regional.domain.events import CreateReclaim
from tests.simulation.single_region import SingleRegion

Submit = Callable[[TaskSpec], Task]
DEADLINE_MS = 10_000
DURATION_MS = 40_000


def _name(task: Task) -> str:
    return str(TaskName("vision", task.id))


def _reclaim(world: SingleRegion) -> Reclaim:
    """Reclaim the whole pool for a limited time."""
    response = world.region_request(
        lambda correlation_id: CreateReclaim(
            correlation_id=correlation_id,
            name="reclaims/1",
            quantity=Quantity(cpu=4_000, memory=8 << 30),
            deadline_ms=DEADLINE_MS,
            for_ms=DURATION_MS,
            reason="our own training",
            request_id="q",
            request_digest="d",
        )
    )
    assert isinstance(response, Reclaim)
    return response


def _stored_reclaim(world: SingleRegion) -> Any:
    return world.region_rows["reclaim", "reclaims/1"]


def test_guests_leave_by_the_deadline_and_run_again_when_the_pool_is_lent_again(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    for node in world.nodes.values():
        node.stop_takes_ms = 60_000  # Checkpointing uses the whole notice period.
    tasks = [submit(spec) for _ in range(3)]
    world.run(5_000)
    [saved] = world.nodes_running(_name(tasks[0]))
    world.checkpoint(saved, _name(tasks[0]), step=3, written_ms=4_000)
    assert _reclaim(world).guests_left == 3
    left_ms = None
    for passed_ms in range(0, DEADLINE_MS, 500):
        if not any(world.nodes_running(_name(task)) for task in tasks):
            left_ms = left_ms or passed_ms
        world.run(500)
    assert left_ms, "all guests have left before the deadline (I9)"
    assert left_ms > 2_000, "they had time to write checkpoints"
    assert _stored_reclaim(world).state is ReclaimState.RECLAIMED
    ends = {str(end["task"]): end for end in world.records("run_end")}
    for task in tasks:
        end, [run, *_] = ends[task.id], world.task(task.id).runs
        assert run.outcome is Outcome.RECLAIMED
        assert end["cause"] == "owner"
        assert end["reclaimed_ms"] == end["lost_ms"] == run.reclaimed_ms > 0
    assert ends[tasks[0].id]["useful_ms"] == 4_000, "checkpointed work is not lost"
    assert ends[tasks[1].id]["useful_ms"] == 0
    world.run(10_000)
    assert not any(world.nodes_running(_name(task)) for task in tasks), (
        "no guest runs during the reclaim"
    )
    assert {world.task(task.id).state for task in tasks} <= {TaskState.PENDING, TaskState.ASSIGNED}
    world.run(DURATION_MS + 30_000)
    for task in tasks:
        [name] = world.nodes_running(_name(task))
        command = world.nodes[name].runs[_name(task)]
        assert (command.checkpoint is not None) is (task is tasks[0])
        world.end(name, _name(task), exit_code=0)
        assert world.task(task.id).state is TaskState.SUCCEEDED
