"""A region that is restored from a backup, together with the real federation core."""

import json
from collections.abc import Callable, Mapping

import pytest

from federation.domain.events import CancelTask, ConfirmFederationRestore, RetryTask
from federation.domain.restore.generation import GENERATION, GENERATION_KEY, next_generation
from intertie.base.values import changed
from intertie.model.arrays import new_member
from intertie.model.spec import Gang, OutputSpec, TaskSpec, Tolerance
from intertie.model.states import OnDisconnect, RunState, TaskState
from intertie.model.task import Task
from regional.domain.core import RegionCore
from regional.domain.events import EvictRun, LogReplayed, RemoveNode
from regional.domain.nodes.removal import Removed
from regional.domain.rows import REMOVED, RESTORED, SINGLETON_KEY
from regional.domain.runs.replay import LogReplay
from regional.domain.runs.restore_status import RestoreMarker
from regional.domain.runs.run import RegionRank
from tests.simulation.single_region import SingleRegion

Submit = Callable[[TaskSpec], Task]
Rows = Mapping[tuple[str, str], object]


def _restore(world: SingleRegion, backup: Rows) -> list[bytes]:
    """Restart the region from a backup, disconnected. Return the newer metering records."""
    pending = {key: body for key, body in world.region_rows.items() if key[0] == "pending"}
    world.region_rows = {**backup, (RESTORED, SINGLETON_KEY): RestoreMarker()}
    world.restart_region(connect=False)
    return [body for key, body in pending.items() if key not in backup and isinstance(body, bytes)]


def _reconnect(world: SingleRegion, since: list[bytes]) -> None:
    """Replay the metering log, then reconnect the region and its nodes."""
    core = world.region.core
    assert isinstance(core, RegionCore)
    replay = LogReplay(core.runs.values())
    for body in since:
        replay.add(json.loads(body))
    world.region_request(
        lambda correlation_id: LogReplayed(
            correlation_id=correlation_id,
            known_runs=replay.known_runs(),
            unknown_runs=replay.unknown_runs(),
            metered_until_ms=replay.metered_until_ms,
        )
    )
    world.connect()
    world.run(1_500)
    for node in world.nodes.values():
        if node.is_up:
            world.attach(node)


def _end_all(world: SingleRegion, tasks: list[Task]) -> None:
    running = [
        (node, str(task.name)) for task in tasks for node in world.nodes_running(str(task.name))
    ]
    for node, name in running:
        world.end(node, name, exit_code=0)


def _settle(world: SingleRegion, tasks: list[Task]) -> None:
    """Run all tasks to completion."""
    for _ in range(20):
        world.run(300)
        _end_all(world, tasks)


def _started(world: SingleRegion) -> list[str]:
    """Return the task name of every process that was started."""
    return sorted(task for node in world.nodes.values() for task, _ in node.processes)


def test_runs_that_ended_after_the_backup_do_not_restart(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    tasks = [submit(spec) for _ in range(8)]
    world.run(300)
    backup = dict(world.region_rows)
    waiting = [task for task in tasks if not world.nodes_running(str(task.name))]
    assert waiting, "some tasks are queued when the backup is taken"
    cancelled = waiting[-1]
    fields = {"actor": "p", "request_id": "c", "request_digest": "d"}
    world.request(
        lambda correlation_id: CancelTask(
            correlation_id=correlation_id,
            id=cancelled.id,
            project="vision",
            reason="",
            discard=False,
            **fields,
        )
    )
    _settle(world, tasks)
    ended = {task.id: world.task(task.id).state for task in tasks}
    assert set(ended.values()) == {TaskState.SUCCEEDED, TaskState.CANCELLED}
    started = _started(world)
    since = _restore(world, backup)
    world.run(60_000)
    assert _started(world) == started, "nothing starts before the region reconnects"
    _reconnect(world, since)
    world.run(60_000)
    assert _started(world) == started
    assert {task.id: world.task(task.id).state for task in tasks} == ended
    assert (RESTORED, SINGLETON_KEY) not in world.region_rows
    ends = [json.loads(body) for body in since] + world.records("run_end")
    names = [end["task"] for end in ends if end["kind"] == "run_end"]
    assert len(names) == len(set(names)), "each run has one end"


def test_runs_that_are_active_during_the_restore_continue(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    tasks = [submit(spec) for _ in range(8)]
    world.run(300)
    backup = dict(world.region_rows)
    _end_all(world, tasks)
    world.run(300)
    running = [task for task in tasks if world.nodes_running(str(task.name))]
    assert running, "some tasks started after the backup"
    since = _restore(world, backup)
    world.run(5_000)
    _reconnect(world, since)
    _settle(world, tasks)
    assert {world.task(task.id).state for task in tasks} == {TaskState.SUCCEEDED}
    assert _started(world) == sorted(str(task.name) for task in tasks), "each task started once"


@pytest.mark.parametrize("has_log", [True, False], ids=["log", "no-log"])
def test_runs_assigned_after_the_backup_are_recovered_and_start_once(
    world: SingleRegion, submit: Submit, spec: TaskSpec, has_log: bool
) -> None:
    backup = dict(world.region_rows)
    tasks = [submit(spec) for _ in range(8)]
    world.run(300)
    world.disconnect()
    since = _restore(world, backup)
    _reconnect(world, since if has_log else [])
    _settle(world, tasks)
    assert {world.task(task.id).state for task in tasks} == {TaskState.SUCCEEDED}
    assert _started(world) == sorted(str(task.name) for task in tasks)


def test_placement_known_only_to_its_node_continues(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    backup = dict(world.region_rows)
    tasks = [submit(spec) for _ in range(8)]
    world.run(300)
    world.disconnect()
    _end_all(world, tasks)
    running = [task for task in tasks if world.nodes_running(str(task.name))]
    assert running, "some tasks started during the partition"
    _restore(world, backup)
    _reconnect(world, [])
    _settle(world, tasks)
    assert {world.task(task.id).state for task in tasks} == {TaskState.SUCCEEDED}
    assert {_started(world).count(str(task.name)) for task in running} == {1}


@pytest.mark.parametrize(("outputs", "runs"), [((), 1), ((OutputSpec(path="out"),), 2)])
def test_result_known_only_to_the_log_counts_unless_its_outputs_are_lost(
    world: SingleRegion, submit: Submit, spec: TaskSpec, outputs: tuple[OutputSpec, ...], runs: int
) -> None:
    backup = dict(world.region_rows)
    task = submit(changed(spec, outputs=outputs))
    world.run(300)
    world.disconnect()
    _end_all(world, [task])
    _reconnect(world, _restore(world, backup))
    _settle(world, [task])
    assert (world.task(task.id).state, len(_started(world))) == (TaskState.SUCCEEDED, runs)


def test_run_missing_from_the_backup_waits_for_its_unreachable_node(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    backup = dict(world.region_rows)
    task = submit(spec)
    world.run(300)
    (node,) = world.nodes_running(str(task.name))
    world.kill(node)
    _reconnect(world, _restore(world, backup))
    world.run(120_000)
    wait = world.wait_of(task.id)
    assert wait is not None
    assert wait.detail.startswith(f"{node} is unreachable")
    assert len(_started(world)) == 1
    world.attach(world.nodes[node])
    _settle(world, [task])
    assert world.task(task.id).state is TaskState.SUCCEEDED


def test_cancelled_run_missing_from_the_backup_is_stopped_and_recorded(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    backup = dict(world.region_rows)
    task = submit(spec)
    world.run(300)
    since = _restore(world, backup)
    fields = {"actor": "p", "request_id": "c", "request_digest": "d", "reason": ""}
    world.request(
        lambda correlation_id: CancelTask(
            correlation_id=correlation_id, id=task.id, project="vision", discard=False, **fields
        )
    )
    _reconnect(world, since)
    assert world.task(task.id).state is TaskState.CANCELLED
    assert not world.nodes_running(str(task.name))
    assert [end["outcome"] for end in world.records("run_end")] == ["CANCELLED"]


def test_gang_missing_from_the_backup_is_stopped_before_it_restarts(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    backup = dict(world.region_rows)
    task = submit(changed(spec, gang=Gang(nodes=2, shared=())))
    world.run(300)
    _reconnect(world, _restore(world, backup))
    assert not world.nodes_running(str(task.name))
    _settle(world, [task])
    assert world.task(task.id).state is TaskState.SUCCEEDED


def test_node_removed_in_the_backup_keeps_its_newer_runs(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    backup = world.region_rows | {(REMOVED, node): Removed(node=node) for node in world.nodes}
    task = submit(spec)
    world.run(300)
    _reconnect(world, _restore(world, backup))
    _settle(world, [task])
    assert (world.task(task.id).state, len(_started(world))) == (TaskState.SUCCEEDED, 1)


def test_move_run_missing_from_the_backup_continues_until_the_log_is_replayed(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    backup = dict(world.region_rows)
    task = submit(changed(spec, tolerance=Tolerance(on_disconnect=OnDisconnect.MOVE)))
    world.run(300)
    since = _restore(world, backup)
    world.connect()
    world.run(900_000)
    assert world.nodes_running(str(task.name)), "its node gets leases"
    assert [run.outcome for run in world.task(task.id).runs] == [None]
    _reconnect(world, since)
    _settle(world, [task])
    assert (world.task(task.id).state, len(_started(world))) == (TaskState.SUCCEEDED, 1)


def _start_during_partition(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> tuple[Task, list[str]]:
    """Start a task during a partition, then restore the region while the task's nodes are down."""
    before = [submit(spec)]
    world.run(300)
    while world.nodes_running(str(before[-1].name)):
        before.append(submit(spec))
        world.run(300)
    task, backup = before.pop(), dict(world.region_rows)
    world.disconnect()
    _end_all(world, before)
    nodes = world.nodes_running(str(task.name))
    assert nodes, "the task has started"
    for node in nodes:
        world.nodes[node].is_up = False
    since = _restore(world, backup)
    _reconnect(world, [row for row in since if task.id.encode() not in row])
    return task, nodes


def test_run_known_only_to_a_late_node_is_not_duplicated_and_blocks_no_other_run(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    task, (node,) = _start_during_partition(world, submit, spec)
    world.restart_region()
    later = submit(spec)
    world.run(120_000)
    assert world.nodes_running(str(later.name))
    world.attach(world.nodes[node])
    _settle(world, [task])
    assert world.task(task.id).state is TaskState.SUCCEEDED
    assert _started(world).count(str(task.name)) == 1


def test_run_in_doubt_is_not_requeued_until_its_process_is_dead(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    task, (node,) = _start_during_partition(world, submit, spec)
    fields = {"reason": "", "request_id": "e", "request_digest": "d"}
    world.region_request(
        lambda correlation_id: EvictRun(
            correlation_id=correlation_id, task=str(task.name), **fields
        )
    )
    world.run(60_000)
    assert world.newest_run(task.id).n == 1
    world.attach(world.nodes[node])
    world.run(60_000)
    assert world.newest_run(task.id).n == 2
    assert len(world.nodes_running(str(task.name))) == 1


def test_run_in_doubt_starts_with_a_new_token_when_its_node_is_removed(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    task, (node,) = _start_during_partition(world, submit, spec)
    unrecorded = world.nodes[node].runs.pop(str(task.name))
    fields = {"reason": "", "request_id": "r", "request_digest": "d"}
    world.region_request(
        lambda correlation_id: RemoveNode(correlation_id=correlation_id, node=node, **fields)
    )
    assert world.nodes_running(str(task.name))
    assert world.newest_run(task.id).token > unrecorded.token


def test_move_run_is_in_doubt_for_at_most_one_node_lease(
    world: SingleRegion, submit: Submit, spec: TaskSpec
) -> None:
    moving = changed(spec, tolerance=Tolerance(on_disconnect=OnDisconnect.MOVE))
    task, _ = _start_during_partition(world, submit, moving)
    assert _started(world).count(str(task.name)) == 1
    world.run(60_000)
    assert _started(world).count(str(task.name)) == 2


@pytest.mark.parametrize("was_staging", [False, True])
def test_after_a_restore_of_both_sides_only_a_retry_repeats_a_task(
    world: SingleRegion, submit: Submit, spec: TaskSpec, was_staging: bool
) -> None:
    survivor, *tasks = [submit(spec) for _ in range(8)]
    array = submit(changed(spec, array=5, max_parallel=2))
    world.run(300)
    federation_backup = dict(world.federation_rows)
    region_backup = dict(world.region_rows)
    for key, row in region_backup.items():
        if was_staging and isinstance(row, RegionRank) and row.task == str(tasks[0].name):
            region_backup[key] = changed(row, state=RunState.STAGING).with_placement(started_ms=0)
    _settle(world, tasks)
    members = [new_member(array, index) for index in range(5)]
    _settle(world, members)
    started = _started(world)
    assert len(started) == 13
    for node in world.nodes.values():
        node.reports_unknown_runs = True

    world.disconnect()
    generation = next_generation(None, world.now.utc_ms, "root", "lab")
    world.federation_rows = {**federation_backup, (GENERATION, GENERATION_KEY): generation}
    world.restart_federation(connect=False)
    _restore(world, region_backup)
    _reconnect(world, [])
    world.request(lambda id_: ConfirmFederationRestore(correlation_id=id_, pause=generation.pause))
    for _ in range(3):
        world.run(60_000)
        for node in world.nodes.values():
            world.attach(node)
    assert _started(world) == started
    assert {world.task(task.id).state for task in (*tasks, array)} == {TaskState.HELD}
    assert world.task(survivor.id).state is TaskState.RUNNING

    def retry(task: Task) -> None:
        world.request(
            lambda correlation_id: RetryTask(
                correlation_id=correlation_id,
                id=task.id,
                project="vision",
                reason="",
                actor="p",
                request_id=task.id,
                request_digest="d",
            )
        )

    retry(tasks[0])
    retry(array)
    world.restart_federation()
    expected = [survivor, tasks[0], submit(spec), *members]
    _settle(world, expected)
    assert {world.task(task.id).state for task in expected} == {TaskState.SUCCEEDED}
    assert len(_started(world)) == len(started) + 7
