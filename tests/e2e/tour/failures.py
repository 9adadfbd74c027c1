"""Steps: a training task survives the loss of its node, the servers and its whole region.

Processes are killed with SIGKILL, as in a power failure.
"""

import asyncio
import time
from dataclasses import dataclass

from intertie.base.values import changed
from intertie.model.states import Outcome, RunState, TaskState
from intertie.model.task import Run, Task
from intertie.sdk.resources import PoolRun
from tests.e2e.tour.context import CORE, EDGE, Tour

TRAINING = "campus-training"
FIRST_SNAPSHOT = 2
"""Wait for this snapshot before killing anything, so that there is progress to recover."""

EDGE_WAIT_MS = 300_000
NODE_GRACE_S = 7.0
"""How long a node keeps running without its region: the 10 s lease minus kill time and margin."""


@dataclass(frozen=True, slots=True)
class LostRegion:
    """A killed region, and the run that it had."""

    region: str
    before: Run


async def kill_node(tour: Tour) -> None:
    """Kill the training's node. The task resumes on another node of the same region."""
    name = tour.names[TRAINING][0]
    before = await _checkpointed(tour, name, FIRST_SNAPSHOT)
    assert before.region == EDGE
    await asyncio.to_thread(tour.cluster.kill, before.node)
    after = await tour.running(
        name, lambda run: run.token > before.token, "the task to restart on another node"
    )
    assert after.node != before.node, "the fencing token increased, so the old node is fenced"
    _check_resumed(tour, before, after)
    await asyncio.to_thread(tour.cluster.start, before.node)


async def kill_servers(tour: Tour) -> None:
    """Kill and restart the regional scheduler, then the federation replica."""
    name = tour.names[TRAINING][0]
    before = await tour.client.get_task(name)
    killed_s = time.perf_counter()
    for process in (EDGE, "federation"):
        await asyncio.to_thread(tour.cluster.kill, process)
        await asyncio.to_thread(tour.cluster.start, process)
    after = await tour.client.get_task(name)
    listed = [await tour.client.get_task(each) for each in tour.tasks]
    count = len(tour.tasks)
    assert len(listed) == count
    # Slower restarts outlast the node's lease, and the training then resumes from its checkpoint.
    if time.perf_counter() - killed_s < NODE_GRACE_S:
        assert _same_run(before, after), "the training continued without a restart"


async def kill_region(tour: Tour) -> LostRegion:
    """Start another training at the edge, and kill all processes of that region."""
    # The first training may have left the edge during the earlier failures, or have ended.
    await tour.until_plan(TRAINING, lambda plan: plan.chosen == EDGE, f"{EDGE} to reconnect")
    spec = tour.spec(TRAINING)
    placement = changed(spec.placement, spill_after=EDGE_WAIT_MS)
    name = await tour.submit(TRAINING, changed(spec, placement=placement))
    before = await _checkpointed(tour, name, FIRST_SNAPSHOT)
    assert before.region == EDGE
    assert before.checkpoint is not None, "awaited"
    step = before.checkpoint.step
    await tour.until_task(
        name,
        lambda task: any(c.checkpoint and c.checkpoint.step >= step for c in task.copies),
        f"a copy of snapshot {step}",
    )
    await asyncio.to_thread(tour.cluster.stop_region, EDGE, kill=True)
    return LostRegion(EDGE, before)


async def check_region_recovery(tour: Tour, lost: LostRegion) -> None:
    """Check that the training resumed from a copy of its checkpoint in another campus region."""
    name = tour.names[TRAINING][-1]
    after = await tour.running(
        name, lambda run: run.region != lost.region, "the task to restart in another region"
    )
    assert after.region == CORE
    _check_resumed(tour, lost.before, after)
    await asyncio.to_thread(tour.cluster.start_region, lost.region)
    await _check_old_run_ended(tour, lost, name)


async def _check_old_run_ended(tour: Tour, lost: LostRegion, name: str) -> None:
    """Check that the restarted region ends its stored run, which a newer run has replaced."""
    async with tour.pool(lost.region) as pool:

        async def old() -> list[PoolRun]:
            return [run async for run in pool.list_runs() if run.task == name and run.outcome]

        ended = await tour.until(old, bool, f"the old run in {lost.region} to end")
    run = ended[0]
    older = run.token == lost.before.token and run.outcome is not Outcome.SUCCEEDED
    assert older, f"{lost.region} restarted; its old run (token {run.token}) ended as {run.outcome}"


async def _checkpointed(tour: Tour, name: str, step: int) -> Run:
    """Wait until the task's run has committed snapshot `step`, and return the run."""

    def is_satisfied(task: Task) -> bool:
        run = task.run
        live = task.state is TaskState.RUNNING and run is not None
        saved = run.checkpoint if live and run is not None else None
        running = run is not None and run.state is RunState.RUNNING
        return running and saved is not None and saved.step >= step

    task = await tour.until_task(name, is_satisfied, f"snapshot {step} to be committed")
    assert task.run is not None, "awaited"
    return task.run


def _check_resumed(tour: Tour, before: Run, after: Run) -> None:
    assert before.checkpoint is not None, "the run had a checkpoint before the failure"
    assert after.resumed_step >= before.checkpoint.step


def _same_run(before: Task, after: Task) -> bool:
    first, second = before.run, after.run
    return first is not None and second is not None and first.token == second.token
