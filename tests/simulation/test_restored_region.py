"""A region that is restored from a backup, together with the real federation core."""

import json
from collections.abc import Callable, Mapping

import pytest

from federation.domain.events import CancelTask
from intertie.model.spec import Gang, OutputSpec, TaskSpec, Tolerance
from intertie.model.states import OnDisconnect, TaskState
from intertie.model.task import Task
from intertie.values import changed
from regional.domain.core import RegionCore
from regional.domain.events import EvictRun, LogReplayed, RemoveNode
from regional.domain.nodes.removal import REMOVED, Removed
from regional.domain.restore.reconciler import ONLY, RESTORED, RestoreMarker
from regional.domain.restore.replay import LogReplay
from tests.simulation.single_region import World

Submit = Callable[[TaskSpec], Task]
Rows = Mapping[tuple[str, str], object]


def _restore(world: World, copy: Rows) -> list[bytes]:
    """Restart the region from a backup, disconnected. Return the newer metering records."""
    pending = {key: body for key, body in world.region_rows.items() if key[0] == "pending"}
    world.region_rows = {**copy, (RESTORED, ONLY): RestoreMarker()}
    world.restart_region(links=False)
    return [body for key, body in pending.items() if key not in copy and isinstance(body, bytes)]


def _reach_the_federation(world: World, since: list[bytes]) -> None:
    """Replay the metering log, then reconnect the region and its nodes."""
    core = world.region.core
    assert isinstance(core, RegionCore)
    found = LogReplay(core.runs.values())
    for body in since:
        found.add(json.loads(body))
    world.order(
        lambda correlation_id: LogReplayed(
            correlation_id=correlation_id,
            known_runs=found.known_runs(),
            unknown_runs=found.unknown_runs(),
        )
    )
    world.link()
    world.run(1_500)
    for node in world.nodes.values():
        if node.is_up:
            world.attach(node)


def _end_all(world: World, tasks: list[Task]) -> None:
    running = [(node, str(task.name)) for task in tasks for node in world.where(str(task.name))]
    for node, name in running:
        world.end(node, name, exit_code=0)


def _settle(world: World, tasks: list[Task]) -> None:
    """Run all tasks to completion."""
    for _ in range(20):
        world.run(300)
        _end_all(world, tasks)


def _begun(world: World) -> list[str]:
    """Return the task name of every process that was started."""
    return sorted(task for node in world.nodes.values() for task, _ in node.processes)


def test_runs_that_ended_after_the_backup_do_not_restart(
    world: World, submit: Submit, spec: TaskSpec
) -> None:
    tasks = [submit(spec) for _ in range(8)]
    world.run(300)
    copy = dict(world.region_rows)
    waiting = [task for task in tasks if not world.where(str(task.name))]
    assert waiting, "some wait at the region when the copy is made"
    gone = waiting[-1]
    asked = {"actor": "p", "request_id": "c", "request_digest": "d"}
    world.ask(
        lambda correlation_id: CancelTask(
            correlation_id=correlation_id, id=gone.id, project="vision", reason="", **asked
        )
    )
    _settle(world, tasks)
    ended = {task.id: world.task(task.id).state for task in tasks}
    assert set(ended.values()) == {TaskState.SUCCEEDED, TaskState.CANCELLED}
    begun = _begun(world)
    since = _restore(world, copy)
    world.run(60_000)
    assert _begun(world) == begun, "before the federation is there"
    _reach_the_federation(world, since)
    world.run(60_000)
    assert _begun(world) == begun
    assert {task.id: world.task(task.id).state for task in tasks} == ended
    assert (RESTORED, ONLY) not in world.region_rows
    ends = [json.loads(body) for body in since] + world.records("run_end")
    names = [end["task"] for end in ends if end["kind"] == "run_end"]
    assert len(names) == len(set(names)), "each run has one end"


def test_runs_that_are_active_during_the_restore_continue(
    world: World, submit: Submit, spec: TaskSpec
) -> None:
    tasks = [submit(spec) for _ in range(8)]
    world.run(300)
    copy = dict(world.region_rows)
    _end_all(world, tasks)
    world.run(300)
    living = [task for task in tasks if world.where(str(task.name))]
    assert living, "some began after the copy was made"
    since = _restore(world, copy)
    world.run(5_000)
    _reach_the_federation(world, since)
    _settle(world, tasks)
    assert {world.task(task.id).state for task in tasks} == {TaskState.SUCCEEDED}
    assert _begun(world) == sorted(str(task.name) for task in tasks), "each began once"


@pytest.mark.parametrize("has_log", [True, False], ids=["log", "no-log"])
def test_runs_assigned_after_the_backup_are_recovered_and_start_once(
    world: World, submit: Submit, spec: TaskSpec, has_log: bool
) -> None:
    copy = dict(world.region_rows)
    tasks = [submit(spec) for _ in range(8)]
    world.run(300)
    world.unlink()
    since = _restore(world, copy)
    _reach_the_federation(world, since if has_log else [])
    _settle(world, tasks)
    assert {world.task(task.id).state for task in tasks} == {TaskState.SUCCEEDED}
    assert _begun(world) == sorted(str(task.name) for task in tasks)


def test_placement_known_only_to_its_node_continues(
    world: World, submit: Submit, spec: TaskSpec
) -> None:
    copy = dict(world.region_rows)
    tasks = [submit(spec) for _ in range(8)]
    world.run(300)
    world.unlink()
    _end_all(world, tasks)
    living = [task for task in tasks if world.where(str(task.name))]
    assert living, "they began while the federation heard nothing"
    _restore(world, copy)
    _reach_the_federation(world, [])
    _settle(world, tasks)
    assert {world.task(task.id).state for task in tasks} == {TaskState.SUCCEEDED}
    assert {_begun(world).count(str(task.name)) for task in living} == {1}


@pytest.mark.parametrize(("outputs", "runs"), [((), 1), ((OutputSpec(path="out"),), 2)])
def test_result_known_only_to_the_log_counts_unless_its_outputs_are_lost(
    world: World, submit: Submit, spec: TaskSpec, outputs: tuple[OutputSpec, ...], runs: int
) -> None:
    copy = dict(world.region_rows)
    task = submit(changed(spec, outputs=outputs))
    world.run(300)
    world.unlink()
    _end_all(world, [task])
    _reach_the_federation(world, _restore(world, copy))
    _settle(world, [task])
    assert (world.task(task.id).state, len(_begun(world))) == (TaskState.SUCCEEDED, runs)


def test_run_missing_from_the_backup_waits_for_its_unreachable_node(
    world: World, submit: Submit, spec: TaskSpec
) -> None:
    copy = dict(world.region_rows)
    task = submit(spec)
    world.run(300)
    (node,) = world.where(str(task.name))
    world.kill(node)
    _reach_the_federation(world, _restore(world, copy))
    world.run(120_000)
    wait = world.wait_of(task.id)
    assert wait is not None
    assert wait.detail.startswith(f"{node} is unreachable")
    assert len(_begun(world)) == 1
    world.attach(world.nodes[node])
    _settle(world, [task])
    assert world.task(task.id).state is TaskState.SUCCEEDED


def test_cancelled_run_missing_from_the_backup_is_stopped_and_recorded(
    world: World, submit: Submit, spec: TaskSpec
) -> None:
    copy = dict(world.region_rows)
    task = submit(spec)
    world.run(300)
    since = _restore(world, copy)
    asked = {"actor": "p", "request_id": "c", "request_digest": "d", "reason": ""}
    world.ask(
        lambda correlation_id: CancelTask(
            correlation_id=correlation_id, id=task.id, project="vision", **asked
        )
    )
    _reach_the_federation(world, since)
    assert world.task(task.id).state is TaskState.CANCELLED
    assert not world.where(str(task.name))
    assert [end["outcome"] for end in world.records("run_end")] == ["CANCELLED"]


def test_gang_missing_from_the_backup_is_stopped_before_it_restarts(
    world: World, submit: Submit, spec: TaskSpec
) -> None:
    copy = dict(world.region_rows)
    task = submit(changed(spec, gang=Gang(nodes=2)))
    world.run(300)
    _reach_the_federation(world, _restore(world, copy))
    assert not world.where(str(task.name))
    _settle(world, [task])
    assert world.task(task.id).state is TaskState.SUCCEEDED


def test_node_removed_in_the_backup_keeps_its_newer_runs(
    world: World, submit: Submit, spec: TaskSpec
) -> None:
    copy = world.region_rows | {(REMOVED, node): Removed(node=node) for node in world.nodes}
    task = submit(spec)
    world.run(300)
    _reach_the_federation(world, _restore(world, copy))
    _settle(world, [task])
    assert (world.task(task.id).state, len(_begun(world))) == (TaskState.SUCCEEDED, 1)


def test_move_run_missing_from_the_backup_continues_until_the_log_is_replayed(
    world: World, submit: Submit, spec: TaskSpec
) -> None:
    copy = dict(world.region_rows)
    task = submit(changed(spec, tolerance=Tolerance(on_disconnect=OnDisconnect.MOVE)))
    world.run(300)
    since = _restore(world, copy)
    world.link()
    world.run(900_000)
    assert world.where(str(task.name)), "its node gets leases"
    assert [run.outcome for run in world.task(task.id).runs] == [None]
    _reach_the_federation(world, since)
    _settle(world, [task])
    assert (world.task(task.id).state, len(_begun(world))) == (TaskState.SUCCEEDED, 1)


def _begin_unheard(world: World, submit: Submit, spec: TaskSpec) -> tuple[Task, list[str]]:
    """Start a task during a partition, then restore the region while the task's nodes are down."""
    before = [submit(spec)]
    world.run(300)
    while world.where(str(before[-1].name)):
        before.append(submit(spec))
        world.run(300)
    task, copy = before.pop(), dict(world.region_rows)
    world.unlink()
    _end_all(world, before)
    nodes = world.where(str(task.name))
    assert nodes, "it has begun"
    for node in nodes:
        world.nodes[node].is_up = False
    since = _restore(world, copy)
    _reach_the_federation(world, [row for row in since if task.id.encode() not in row])
    return task, nodes


def test_run_known_only_to_a_late_node_is_not_duplicated_and_blocks_no_other_run(
    world: World, submit: Submit, spec: TaskSpec
) -> None:
    task, (node,) = _begin_unheard(world, submit, spec)
    world.restart_region()
    later = submit(spec)
    world.run(120_000)
    assert world.where(str(later.name))
    world.attach(world.nodes[node])
    _settle(world, [task])
    assert world.task(task.id).state is TaskState.SUCCEEDED
    assert _begun(world).count(str(task.name)) == 1


def test_run_in_doubt_is_not_requeued_until_its_process_is_dead(
    world: World, submit: Submit, spec: TaskSpec
) -> None:
    task, (node,) = _begin_unheard(world, submit, spec)
    asked = {"reason": "", "request_id": "e", "request_digest": "d"}
    world.order(
        lambda correlation_id: EvictRun(correlation_id=correlation_id, task=str(task.name), **asked)
    )
    world.run(60_000)
    assert world.newest_run(task.id).n == 1
    world.attach(world.nodes[node])
    world.run(60_000)
    assert world.newest_run(task.id).n == 2
    assert len(world.where(str(task.name))) == 1


def test_run_in_doubt_starts_with_a_new_token_when_its_node_is_removed(
    world: World, submit: Submit, spec: TaskSpec
) -> None:
    task, (node,) = _begin_unheard(world, submit, spec)
    forgotten = world.nodes[node].runs.pop(str(task.name))
    asked = {"reason": "", "request_id": "r", "request_digest": "d"}
    world.order(
        lambda correlation_id: RemoveNode(correlation_id=correlation_id, node=node, **asked)
    )
    assert world.where(str(task.name))
    assert world.newest_run(task.id).token > forgotten.token


def test_move_run_is_in_doubt_for_at_most_one_node_lease(
    world: World, submit: Submit, spec: TaskSpec
) -> None:
    moving = changed(spec, tolerance=Tolerance(on_disconnect=OnDisconnect.MOVE))
    task, _ = _begin_unheard(world, submit, moving)
    assert _begun(world).count(str(task.name)) == 1
    world.run(60_000)
    assert _begun(world).count(str(task.name)) == 2
