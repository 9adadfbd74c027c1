"""Misbehaving nodes must not cause duplicate runs or excess usage."""

from collections.abc import Callable

from intertie.model.names import TaskName
from intertie.model.spec import RunSpec, TaskSpec, Tolerance
from intertie.model.states import OnDisconnect, Outcome, TaskState
from intertie.model.task import Task
from regional.domain.events import EvictRun, RemoveNode
from serverlib.model.evidence import Evidence
from tests.simulation.single_region import SingleRegion

Submit = Callable[[TaskSpec], Task]


def _name(task: Task) -> str:
    return str(TaskName("vision", task.id))


def _evict(world: SingleRegion, task: Task) -> None:
    world.region_request(
        lambda correlation_id: EvictRun(
            correlation_id=correlation_id,
            task=_name(task),
            reason="maintenance",
            request_id=f"e{correlation_id}",
            request_digest="d",
        )
    )


def _remove(world: SingleRegion, node: str) -> object:
    return world.region_request(
        lambda correlation_id: RemoveNode(
            correlation_id=correlation_id,
            node=node,
            reason="off",
            request_id=f"r{correlation_id}",
            request_digest="d",
        )
    )


def _processes(world: SingleRegion, task: Task) -> int:
    """Return how many processes were started for a task in total."""
    return sum(name == _name(task) for n in world.nodes.values() for name, _ in n.processes)


def test_unkillable_stay_run_is_not_restarted_until_it_exits(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    task = submit(spec)
    world.run(500)
    [node] = world.nodes_running(_name(task))
    world.nodes[node].cannot_kill = True
    _evict(world, task)
    for _ in range(60):
        world.run(1_000)
        assert world.nodes_running(_name(task)) == [node]
    assert _processes(world, task) == 1
    world.nodes[node].cannot_kill = False
    world.end(node, _name(task), signal=9, evidence={Evidence.STOPPED: "1"}, ran_ms=60_000)
    assert world.task(task.id).runs[0].outcome is Outcome.EVICTED
    world.run(60_000)
    assert len(world.nodes_running(_name(task))) == 1
    assert _processes(world, task) == 2


def test_resent_start_command_does_not_start_a_second_process(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    for node in world.nodes.values():
        node.is_mute = True
    task = submit(spec)
    world.run(500)
    [name] = world.nodes_running(_name(task))
    node = world.nodes[name]
    world.disconnect_node(name)
    node.is_mute = False
    before = len(node.received)
    world.attach(node, lists_runs=False)
    again = [m for m in node.received[before:] if type(m).__name__ == "StartRun"]
    assert len(again) == 1, "the first start was never acknowledged"
    world.run(5_000)
    assert _processes(world, task) == 1
    assert world.task(task.id).state is TaskState.RUNNING
    world.end(name, _name(task), exit_code=0)
    assert world.task(task.id).state is TaskState.SUCCEEDED
    assert len(world.records("run_end")) == 1


def test_removed_node_gets_no_work_until_its_old_run_stops(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    task = submit(spec)
    world.run(500)
    [name] = world.nodes_running(_name(task))
    node, [other] = world.nodes[name], [n for n in world.nodes if n != name]
    world.disconnect_node(name)
    assert _remove(world, name) == 1
    world.run(1_000)
    assert sorted(world.nodes_running(_name(task))) == sorted([name, other]), (
        "the operator was wrong"
    )
    node.cannot_kill = True
    world.attach(node)
    more = [submit(spec) for _ in range(3)]
    world.restart_region()
    world.run(10_000)
    assert len(node.processes) == 1, "no new work while the old run exists"
    node.cannot_kill = False
    world.end(name, _name(task), signal=9, evidence={Evidence.STOPPED: "1"}, ran_ms=10_000)
    world.run(5_000)
    assert world.nodes_running(_name(task)) == [other]
    assert len(node.processes) > 1, "the node gets work again"
    assert {_processes(world, t) for t in more} == {1}
    world.end(other, _name(task), exit_code=0)
    assert world.task(task.id).state is TaskState.SUCCEEDED


def test_reported_run_time_is_capped_at_the_elapsed_time(
    world: SingleRegion, submit: Submit
) -> None:
    tolerance = Tolerance(on_disconnect=OnDisconnect.MOVE)
    task = submit(TaskSpec(run=RunSpec(command=("train",)), tolerance=tolerance))
    world.run(500)
    [name] = world.nodes_running(_name(task))
    world.run(4_000)
    world.end(name, _name(task), exit_code=0, ran_ms=3_000_000)
    run = world.newest_run(task.id)
    timing = world.region_timing
    max_ms = int(4_500 * (1 + 2 * timing.drift)) + timing.delta_ms
    assert 4_000 <= run.useful_ms <= max_ms
    [held] = [r for r in world.records("usage") if r["meter"] == "cpu.held_core_ms"]
    [end] = world.records("run_end")
    assert held["boot_ms"] == end["boot_ms"] == run.useful_ms
    now_ms = world.now.utc_ms
    assert isinstance(held["end_ms"], int)
    assert held["end_ms"] <= now_ms
