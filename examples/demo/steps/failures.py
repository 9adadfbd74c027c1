"""Steps: a training task survives the loss of its node, the servers and its whole region.

Processes are killed with SIGKILL, as in a power failure.
"""

import asyncio
from dataclasses import dataclass

from examples.demo.context import CORE, EDGE, Demo
from intertie.model.states import Outcome, RunState, TaskState
from intertie.model.task import Run, Task
from intertie.sdk.resources import PoolRun

TRAINING = "campus-training"
FIRST_SNAPSHOT = 2
"""Wait for this snapshot before killing anything, so that there is progress to recover."""

NODE_GRACE_S = 7.0
"""How long a node keeps running without its region: the 10 s lease minus kill time and margin."""


@dataclass(frozen=True, slots=True)
class LostRegion:
    """A killed region, the run that it had, and the time of the kill (UTC ms)."""

    region: str
    before: Run
    at_ms: int


async def kill_node(demo: Demo) -> None:
    """Kill the training's node. The task resumes on another node of the same region."""
    reporter = demo.reporter
    reporter.heading("Node failure: kill an agent, its supervisor and its tasks")
    name = demo.names[TRAINING][0]
    before = await _checkpointed(demo, name, FIRST_SNAPSHOT)
    reporter.check(
        before.region == EDGE, f"{TRAINING} runs on {before.node}, {_describe_checkpoint(before)}"
    )
    await asyncio.to_thread(demo.cluster.kill, before.node)
    killed_s = reporter.seconds()
    reporter.info(f"killed {before.node}; the region waits for the node's lease to expire")
    after = await demo.running(
        name, lambda run: run.token > before.token, "the task to restart on another node"
    )
    waited_s = reporter.seconds() - killed_s
    reporter.info(
        f"after {waited_s:.1f} s the task runs on {after.node} with fencing token {after.token}"
    )
    reporter.check(
        after.node != before.node, "the fencing token increased, so the old node is fenced"
    )
    _check_resumed(demo, before, after)
    await asyncio.to_thread(demo.cluster.start, before.node)
    reporter.info(f"restarted {before.node}")


async def kill_servers(demo: Demo) -> None:
    """Kill and restart the regional scheduler, then the federation replica."""
    reporter = demo.reporter
    reporter.heading(
        "Server failure: kill -9 and restart the regional scheduler, then the federation"
    )
    name = demo.names[TRAINING][0]
    before = await demo.client.get_task(name)
    killed_s = reporter.seconds()
    for process in (EDGE, "federation"):
        await asyncio.to_thread(demo.cluster.kill, process)
        reporter.info(f"killed {process}")
        await asyncio.to_thread(demo.cluster.start, process)
    after = await demo.client.get_task(name)
    listed = [await demo.client.get_task(each) for each in demo.tasks]
    count = len(demo.tasks)
    reporter.check(len(listed) == count, f"all {count} tasks survived")
    if reporter.seconds() - killed_s < NODE_GRACE_S or _same_run(before, after):
        reporter.check(_same_run(before, after), "the training continued without a restart")
    else:
        reporter.info(
            "the restarts took longer than the node's lease, so the training resumes from its "
            "checkpoint"
        )


async def kill_region(demo: Demo) -> LostRegion:
    """Kill all processes of the region in which the training runs."""
    reporter = demo.reporter
    reporter.heading("Region failure: kill the scheduler and all agents, supervisors and tasks")
    name = demo.names[TRAINING][0]
    moved = await demo.client.get_task(name)
    resumed_step = moved.run.resumed_step if moved.run is not None else 0
    before = await _checkpointed(demo, name, resumed_step + 1)
    reporter.info(f"{TRAINING} runs on {before.node}, {_describe_checkpoint(before)}")
    await asyncio.to_thread(demo.cluster.stop_region, EDGE, kill=True)
    reporter.info(f"killed {EDGE}; the demo continues while its lease at the federation expires")
    return LostRegion(EDGE, before, reporter.utc_ms())


async def check_region_recovery(demo: Demo, lost: LostRegion) -> None:
    """Check that the training resumed from its checkpoint in the other campus region."""
    reporter = demo.reporter
    reporter.heading(f"Recovery: the training from {lost.region} resumes in another region")
    name = demo.names[TRAINING][0]
    await demo.until_task(
        name, lambda task: task.region not in ("", lost.region), "the task to move"
    )
    reporter.info(f"restarting {lost.region}, because its gateway has the checkpoint")
    await asyncio.to_thread(demo.cluster.start_region, lost.region)
    after = await demo.running(
        name, lambda run: run.region != lost.region, "the task to restart in another region"
    )
    waited_s = (after.assigned_ms - lost.at_ms) / 1000
    reporter.info(
        f"{waited_s:.1f} s after the failure it was assigned to {after.region}: {after.node}"
    )
    reporter.check(after.region == CORE, f"it stayed on the campus: {after.jurisdiction}")
    _check_resumed(demo, lost.before, after)
    await _check_old_run_ended(demo, lost, name)


async def _check_old_run_ended(demo: Demo, lost: LostRegion, name: str) -> None:
    """Check that the restarted region ends its stored run, which a newer run has replaced."""
    async with demo.pool(lost.region) as pool:

        async def old() -> list[PoolRun]:
            return [run async for run in pool.list_runs() if run.task == name and run.outcome]

        ended = await demo.until(old, bool, f"the old run in {lost.region} to end")
    run = ended[0]
    older = run.token == lost.before.token and run.outcome is not Outcome.SUCCEEDED
    demo.reporter.check(
        older, f"{lost.region} restarted; its old run (token {run.token}) ended as {run.outcome}"
    )


async def _checkpointed(demo: Demo, name: str, step: int) -> Run:
    """Wait until the task's run has committed snapshot `step`, and return the run."""

    def is_satisfied(task: Task) -> bool:
        run = task.run
        live = task.state is TaskState.RUNNING and run is not None
        saved = run.checkpoint if live and run is not None else None
        running = run is not None and run.state is RunState.RUNNING
        return running and saved is not None and saved.step >= step

    task = await demo.until_task(name, is_satisfied, f"snapshot {step} to be committed")
    assert task.run is not None, "awaited"
    return task.run


def _describe_checkpoint(run: Run) -> str:
    assert run.checkpoint is not None, "awaited"
    return f"snapshot {run.checkpoint.step} committed with token {run.checkpoint.token}"


def _check_resumed(demo: Demo, before: Run, after: Run) -> None:
    assert before.checkpoint is not None, "the run had a checkpoint before the failure"
    demo.reporter.check(
        after.resumed_step >= before.checkpoint.step,
        f"it resumed from committed snapshot {after.resumed_step}",
    )


def _same_run(before: Task, after: Task) -> bool:
    first, second = before.run, after.run
    return first is not None and second is not None and first.token == second.token
