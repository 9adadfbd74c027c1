"""Chapter: a task that may not leave the campus goes to the edge while there is room, else to the
core. What fills the edge is the owner's own work, which goes before every guest.
"""

from examples.demo.scene import CORE, EDGE, Change, Scene
from examples.demo.verdicts import show_verdicts
from intertie.model.spec import Resources, RunSpec, TaskSpec
from intertie.model.states import Outcome, TaskState
from intertie.sdk.pool import PoolClient
from intertie.sdk.resources import Node

OWN_MEMORY = 64 << 20
OWN_S = "600"


async def spill(scene: Scene) -> None:
    """Plan and run it, fill the edge, plan and run it again."""
    tell = scene.tell
    tell.heading("Room: the edge first, the core when the edge is full; never off the campus")
    before = await scene.until_plan("campus", lambda plan: plan.chosen, "a region on the campus")
    tell.check(before.chosen == EDGE, f"while there is room, campus goes to {before.chosen}")
    async with scene.pool(EDGE) as pool:
        own = await _fill(scene, pool)
        after = await scene.until_plan("campus", lambda p: p.chosen != EDGE, "a plan elsewhere")
        show_verdicts(tell, after)
        tell.check(after.chosen == CORE, f"with the edge full, campus goes to {after.chosen}")
        scene.changes.append(Change("free blocks", "campus", before.chosen, after.chosen))
        task = await scene.ended(await scene.submit("campus"))
        tell.check(
            (task.state, task.region) == (TaskState.SUCCEEDED, CORE),
            f"campus has {task.state} in {task.region}, {task.run and task.run.jurisdiction}",
        )
        await _clear(scene, pool, own)


async def _fill(scene: Scene, pool: PoolClient) -> list[str]:
    """A native task for whatever is free of each node."""
    nodes = [node async for node in pool.list_nodes() if node.free_cpu]
    own = [(await pool.create_native_task(_own(node))).task for node in nodes]

    async def free() -> int:
        return sum([node.free_cpu async for node in pool.list_nodes()])

    left = await scene.until(free, lambda cpu: not cpu, f"a full {EDGE}")
    scene.tell.fact(f"{len(own)} tasks of the owner's fill {EDGE}: {left} cores are free")
    return own


def _own(node: Node) -> TaskSpec:
    return TaskSpec(
        name="own-work",
        run=RunSpec(command=("sleep", OWN_S)),
        resources=Resources(cpu=node.free_cpu, memory=OWN_MEMORY, disk=OWN_MEMORY),
    )


async def _clear(scene: Scene, pool: PoolClient, own: list[str]) -> None:
    for task in own:
        await pool.evict_run(task, "the owner's work is done")
    ends = [await pool.wait_run(task, timeout_s=60) for task in own]
    gone = all(run.outcome is Outcome.EVICTED for run in ends)
    scene.tell.check(gone, f"the owner ends its own work, {EDGE} is free again")
