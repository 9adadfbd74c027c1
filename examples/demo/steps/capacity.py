"""Step: a campus-only task prefers the edge region and spills to the core when the edge is full.

The edge is filled with native tasks, which have priority over guests.
"""

from examples.demo.context import CORE, EDGE, Change, Demo
from examples.demo.verdicts import show_verdicts
from intertie.model.spec import Resources, RunSpec, TaskSpec
from intertie.model.states import Outcome, TaskState
from intertie.sdk.pool import PoolClient
from intertie.sdk.resources import Node

FILLER_MEMORY = 64 << 20
FILLER_DURATION_S = "600"


async def spill(demo: Demo) -> None:
    """Plan the task, fill the edge region, then plan it again and run it."""
    reporter = demo.reporter
    reporter.heading(
        "Capacity: prefer the edge, spill to the core when it is full, stay on the campus"
    )
    before = await demo.until_plan("campus", lambda plan: plan.chosen, "a region on the campus")
    reporter.check(
        before.chosen == EDGE, f"with free capacity at the edge, campus goes to {before.chosen}"
    )
    async with demo.pool(EDGE) as pool:
        fillers = await _fill(demo, pool)
        after = await demo.until_plan(
            "campus", lambda p: p.chosen != EDGE, "a plan for another region"
        )
        show_verdicts(reporter, after)
        reporter.check(after.chosen == CORE, f"with the edge full, campus goes to {after.chosen}")
        demo.changes.append(Change("free capacity", "campus", before.chosen, after.chosen))
        task = await demo.ended(await demo.submit("campus"))
        reporter.check(
            (task.state, task.region) == (TaskState.SUCCEEDED, CORE),
            f"campus ended as {task.state} in {task.region}, {task.run and task.run.jurisdiction}",
        )
        await _clear(demo, pool, fillers)


async def _fill(demo: Demo, pool: PoolClient) -> list[str]:
    """Submit one native task per node that takes all its free CPUs."""
    nodes = [node async for node in pool.list_nodes() if node.free_cpu]
    fillers = [(await pool.create_native_task(_filler_task(node))).task for node in nodes]

    async def free() -> int:
        return sum([node.free_cpu async for node in pool.list_nodes()])

    left = await demo.until(free, lambda cpu: not cpu, f"{EDGE} to be full")
    demo.reporter.info(f"{len(fillers)} native tasks fill {EDGE}: {left} cores are free")
    return fillers


def _filler_task(node: Node) -> TaskSpec:
    return TaskSpec(
        name="own-work",
        run=RunSpec(command=("sleep", FILLER_DURATION_S)),
        resources=Resources(cpu=node.free_cpu, memory=FILLER_MEMORY, disk=FILLER_MEMORY),
    )


async def _clear(demo: Demo, pool: PoolClient, fillers: list[str]) -> None:
    for task in fillers:
        await pool.evict_run(task, "demo step finished")
    ends = [await pool.wait_run(task, timeout_s=60) for task in fillers]
    gone = all(run.outcome is Outcome.EVICTED for run in ends)
    demo.reporter.check(gone, f"the owner evicted the native tasks; {EDGE} is free again")
