"""Behaviour of `stay` and `move` runs when processes freeze or die (docs/internals/guarantees.md).

Agent leases last 6 s here, and the region's lease 8 s. A `move` run stops 3 s before its lease
expires and may start elsewhere 1 s after.
"""

from collections.abc import Callable
from pathlib import Path

import pytest

from intertie.base.values import changed
from intertie.model.spec import CheckpointSpec, Tolerance
from intertie.model.states import Outcome, TaskState
from intertie.model.task import Run, Task
from tests.support.cluster import RealCluster, User, last_run
from tests.support.process_log import LOG_SCRIPT, overlaps, read_lifetimes
from tests.support.waiting import eventually, let_pass

pytestmark = [pytest.mark.short_leases, pytest.mark.alone]

AGENT_LEASE_S, REGION_LEASE_S = 6.0, 8.0
TRAIN = (
    LOG_SCRIPT
    + """
    cd "$INTERTIE_CHECKPOINT_DIR"
    rm -rf ./*.tmp  # An interrupted save can leave its temporary directory.
    step=$(ls | sort -n | tail -n 1); step=${step:-0}
    echo "from $step"
    while [ $step -lt $1 ]; do
        step=$((step + 1))
        mkdir $step.tmp; echo $step > $step.tmp/state; mv $step.tmp $step
        [ $step -gt 3 ] && rm -r $((step - 3))
        log_event alive $$ $own_start
        sleep 0.2
    done
    echo "done $step"
"""
)


async def training(user: User, liveness_file: Path, *, move: bool, steps: int = 10_000) -> Task:
    return await user.submit(
        TRAIN,
        str(steps),
        move=move,
        env={"PROCESS_LOG": str(liveness_file)},
        checkpoint=CheckpointSpec(interval=1_000),
    )


async def checkpointed(user: User, task: Task, step: int = 2) -> Run:
    """Wait for a committed checkpoint of at least `step`, and return the run."""
    found = await user.wait_until(
        task, lambda t: t.checkpoint is not None and t.checkpoint.step >= step, "a checkpoint"
    )
    assert last_run(found).node
    return last_run(found)


def saved_step(run: Run) -> int:
    assert run.checkpoint is not None
    return run.checkpoint.step


def runs_elsewhere_than(run: Run) -> Callable[[Task], bool]:
    return lambda task: (
        task.state is TaskState.RUNNING
        and last_run(task).started_ms > 0
        and last_run(task).token > run.token
    )


def _has_ended(user: User, task: Task) -> bool:
    return not user.processes(task)


async def finish(
    user: User, cluster: RealCluster, tasks: list[Task], liveness_file: Path
) -> list[Task]:
    """Cancel the tasks. Check that no process remains and that no task ever ran twice at once."""
    for task in tasks:
        await user.client.cancel_task(str(task.name), "seen enough")
    ended = [await user.wait(task) for task in tasks]
    assert [task.state for task in ended] == [TaskState.CANCELLED] * len(tasks)
    await eventually(lambda: not any(user.processes(task) for task in tasks), 5, what="no process")
    found, twice = read_lifetimes(liveness_file)
    assert twice == []
    assert overlaps(found) == []
    return ended


async def test_move_run_leaves_a_killed_node_after_its_lease_expires(
    user: User, cluster: RealCluster, liveness_file: Path
) -> None:
    task = await training(user, liveness_file, move=True)
    before = await checkpointed(user, task)
    cluster.kill(before.node)
    await eventually(
        lambda: not user.processes(task), 2, what="the task's exit with its supervisor"
    )
    moved = await user.wait_until(task, runs_elsewhere_than(before), "the run elsewhere")
    assert last_run(moved).node != before.node
    assert last_run(moved).resumed_step >= saved_step(before)
    printed = await user.wait_for_log(task, b"from ")
    assert int(printed.split()[1]) >= last_run(moved).resumed_step, "each snapshot has a later step"
    await finish(user, cluster, [task], liveness_file)


@pytest.mark.heavy
async def test_frozen_agent_stops_move_runs_but_not_stay_runs(
    user: User, cluster: RealCluster, liveness_file: Path
) -> None:
    stay = await training(user, liveness_file, move=False)
    move = await training(user, liveness_file, move=True)
    stay_run, move_run = await checkpointed(user, stay), await checkpointed(user, move)
    for node in cluster.description.agents:
        cluster.freeze(node)
    await eventually(lambda: not user.processes(move), AGENT_LEASE_S, what="the deadline kill")
    before = user.processes(stay)
    await let_pass(AGENT_LEASE_S, "the agents are frozen for longer than a lease")
    assert before & user.processes(stay), "a stay run outlives the connection to its agent"
    for node in cluster.description.agents:
        cluster.thaw(node)
    resumed = await user.wait_until(move, runs_elsewhere_than(move_run), "the move run again")
    assert last_run(resumed).resumed_step >= saved_step(move_run)
    after = await user.wait_running(stay)
    assert (after.token, after.placements) == (stay_run.token, 1)
    await finish(user, cluster, [stay, move], liveness_file)


@pytest.mark.heavy
async def test_run_survives_a_killed_agent_and_ends_once(
    user: User, cluster: RealCluster, liveness_file: Path
) -> None:
    task = await training(user, liveness_file, move=False, steps=15)
    run = await user.wait_running(task)
    cluster.crash(run.node)
    await eventually(
        lambda: not user.processes(task), 20, what="the end of the task while its agent is down"
    )
    cluster.start(run.node)
    ended = await user.wait(task)
    assert (ended.state, ended.attempts, len(ended.runs)) == (TaskState.SUCCEEDED, 1, 1)
    assert last_run(ended).placements == 1
    assert (await user.logs(ended)).splitlines() == [b"from 0", b"done 15"]
    assert len(read_lifetimes(liveness_file)[0]) == 1


async def test_runs_of_a_killed_supervisor_restart_with_a_new_token(
    user: User, cluster: RealCluster, liveness_file: Path
) -> None:
    task = await training(user, liveness_file, move=False)
    before = await checkpointed(user, task)
    pids = user.processes(task)
    assert pids
    cluster.crash_supervisor(before.node)
    await eventually(lambda: not pids & user.processes(task), 5)
    after = await user.wait_until(task, runs_elsewhere_than(before), "a new token")
    assert last_run(after).resumed_step >= saved_step(before)
    await finish(user, cluster, [task], liveness_file)


@pytest.mark.heavy
async def test_partition_from_the_federation_stops_only_move_runs_until_it_heals(
    user: User, cluster: RealCluster, liveness_file: Path
) -> None:
    stay = await training(user, liveness_file, move=False)
    move = await training(user, liveness_file, move=True)
    stay_run, move_run = await checkpointed(user, stay), await checkpointed(user, move)
    cluster.freeze("federation")
    await eventually(lambda: not user.processes(move), REGION_LEASE_S, what="the deadline kill")
    before = user.processes(stay)
    await let_pass(REGION_LEASE_S / 2, "the partition lasts longer than the lease of the region")
    assert not user.processes(move)
    assert before & user.processes(stay)
    cluster.thaw("federation")
    resumed = await user.wait_until(move, runs_elsewhere_than(move_run), "the move run again")
    assert last_run(resumed).resumed_step >= saved_step(move_run)
    assert (await user.wait_running(stay)).token == stay_run.token
    ended = await finish(user, cluster, [stay, move], liveness_file)
    assert last_run(ended[0]).outcome is Outcome.CANCELLED


@pytest.mark.heavy
async def test_run_survives_restarts_of_region_and_federation(
    user: User, cluster: RealCluster, liveness_file: Path
) -> None:
    task = await training(user, liveness_file, move=False, steps=40)
    run = await checkpointed(user, task)
    for name in ("region", "federation"):
        cluster.crash(name)
        cluster.start(name)
    ended = await user.wait(task)
    assert ended.state is TaskState.SUCCEEDED
    assert last_run(ended).token == run.token, "a short absence stops nothing"
    assert len(read_lifetimes(liveness_file)[0]) == 1


@pytest.mark.heavy
async def test_default_task_continues_from_what_it_saved_in_an_outage(
    user: User, cluster: RealCluster
) -> None:
    script = """
        cd "$INTERTIE_CHECKPOINT_DIR"
        if [ -f state ]; then exec cat state; fi
        trap 'echo saved > state; exit 0' TERM
        echo started
        sleep 600 & wait
    """
    spec = user.spec(script, checkpoint=CheckpointSpec())
    spec = changed(spec, tolerance=Tolerance(max_attempts=1))
    assert "moves within about 8s" in (await user.client.plan_task(spec)).on_disconnect
    task = await user.create(spec)
    await user.wait_running(task)
    await user.wait_for_log(task, b"started")
    cluster.crash("region")
    await eventually(lambda: not user.processes(task), REGION_LEASE_S, what="the stop")
    await let_pass(REGION_LEASE_S, "the lease of the region expires too")
    cluster.start("region")
    ended = await user.wait(task)
    assert (ended.state, ended.attempts, ended.free_attempts) == (TaskState.SUCCEEDED, 1, 1)
    assert await user.logs(ended) == b"saved\n"
