"""Chapters: one training loses its node, the servers, and then its whole region.

What is killed is killed as a power cut does, with everything that runs there.
"""

import asyncio
from dataclasses import dataclass

from examples.demo.scene import CORE, EDGE, Scene
from intertie.model.states import Outcome, RunState, TaskState
from intertie.model.task import Run, Task
from intertie.sdk.resources import PoolRun

TRAINING = "campus-training"
FIRST_SNAPSHOT = 2
"""Nothing is killed before this snapshot is committed: there must be something to lose."""

ALONE_S = 7.0
"""For so long a node works on while its region is away: the lease of 10 s, less kill and margin."""


@dataclass(frozen=True, slots=True)
class Lost:
    """A region that was killed with a run in it, and when (UTC ms)."""

    region: str
    before: Run
    at_ms: int


async def lose_the_node(scene: Scene) -> None:
    """Kill the node of the training; it goes on at another node of the region."""
    tell = scene.tell
    tell.heading("A node is lost: agent, supervisor and tasks at once")
    name = scene.names[TRAINING][0]
    before = await _checkpointed(scene, name, FIRST_SNAPSHOT)
    tell.check(before.region == EDGE, f"{TRAINING} runs on {before.node}, {_saved(before)}")
    await asyncio.to_thread(scene.cluster.kill, before.node)
    killed_s = tell.seconds()
    tell.fact(f"{before.node} is dead; its region waits until the node's lease is over")
    after = await scene.running(
        name, lambda run: run.token > before.token, "the run on another node"
    )
    waited_s = tell.seconds() - killed_s
    tell.fact(f"after {waited_s:.1f} s it runs on {after.node} under token {after.token}")
    tell.check(after.node != before.node, "the token grew: the old node may not act")
    _check_resumed(scene, before, after)
    await asyncio.to_thread(scene.cluster.start, before.node)
    tell.fact(f"{before.node} is back")


async def lose_the_servers(scene: Scene) -> None:
    """Kill -9 of the region's scheduler and of the federation; both start again."""
    tell = scene.tell
    tell.heading("kill -9 the region's scheduler, then the federation, and start them again")
    name = scene.names[TRAINING][0]
    before = await scene.client.get_task(name)
    killed_s = tell.seconds()
    for process in (EDGE, "federation"):
        await asyncio.to_thread(scene.cluster.kill, process)
        tell.fact(f"{process} is dead")
        await asyncio.to_thread(scene.cluster.start, process)
    after = await scene.client.get_task(name)
    listed = [task async for task in scene.client.list_tasks()]
    count = len(scene.tasks)
    tell.check(len(listed) == count, f"all {count} tasks are still there")
    if tell.seconds() - killed_s < ALONE_S or _same_run(before, after):
        tell.check(_same_run(before, after), "the training went on meanwhile, as the same run")
    else:
        tell.fact("this machine is slow: the node's lease was over, the training resumes")


async def lose_the_region(scene: Scene) -> Lost:
    """Kill all processes of the region in which the training runs."""
    tell = scene.tell
    tell.heading("A region is lost: scheduler, agents, supervisors and tasks at once")
    name = scene.names[TRAINING][0]
    moved = await scene.client.get_task(name)
    least = moved.run.resumed_step if moved.run is not None else 0
    before = await _checkpointed(scene, name, least + 1)
    tell.fact(f"{TRAINING} runs on {before.node}, {_saved(before)}")
    await asyncio.to_thread(scene.cluster.stop_region, EDGE, kill=True)
    tell.fact(f"{EDGE} is dead; its lease at the federation runs on, the others work on meanwhile")
    return Lost(EDGE, before, tell.utc_ms())


async def region_was_lost(scene: Scene, lost: Lost) -> None:
    """The training goes on in the other region of the campus, from its checkpoint."""
    tell = scene.tell
    tell.heading(f"What became of the training in {lost.region}?")
    name = scene.names[TRAINING][0]
    after = await scene.running(
        name, lambda run: run.region != lost.region, "the run in another region"
    )
    waited_s = (after.assigned_ms - lost.at_ms) / 1000
    tell.fact(f"{waited_s:.1f} s after the loss it was given to {after.region}: {after.node}")
    tell.check(after.region == CORE, f"it did not leave the campus: {after.jurisdiction}")
    _check_resumed(scene, lost.before, after)
    await asyncio.to_thread(scene.cluster.start_region, lost.region)
    await _is_superseded(scene, lost, name)


async def _is_superseded(scene: Scene, lost: Lost, name: str) -> None:
    """The region comes back with the run in its store, and must learn that another replaced it."""
    async with scene.pool(lost.region) as pool:

        async def old() -> list[PoolRun]:
            return [run async for run in pool.list_runs() if run.task == name and run.outcome]

        ended = await scene.until(old, bool, f"the end of the old run in {lost.region}")
    run = ended[0]
    older = run.token == lost.before.token and run.outcome is not Outcome.SUCCEEDED
    scene.tell.check(older, f"{lost.region} is back; what it held under {run.token}: {run.outcome}")


async def _checkpointed(scene: Scene, name: str, step: int) -> Run:
    """The training's run once it has committed a snapshot."""

    def is_so(task: Task) -> bool:
        run = task.run
        live = task.state is TaskState.RUNNING and run is not None
        saved = run.checkpoint if live and run is not None else None
        running = run is not None and run.state is RunState.RUNNING
        return running and saved is not None and saved.step >= step

    task = await scene.until_task(name, is_so, f"committed snapshot {step}")
    assert task.run is not None, "awaited"
    return task.run


def _saved(run: Run) -> str:
    assert run.checkpoint is not None, "awaited"
    return f"snapshot {run.checkpoint.step} committed under token {run.checkpoint.token}"


def _check_resumed(scene: Scene, before: Run, after: Run) -> None:
    assert before.checkpoint is not None, "awaited before the loss"
    scene.tell.check(
        after.resumed_step >= before.checkpoint.step,
        f"it resumed from committed snapshot {after.resumed_step}",
    )


def _same_run(before: Task, after: Task) -> bool:
    first, second = before.run, after.run
    return first is not None and second is not None and first.token == second.token
