"""A campus-only task prefers the edge region and spills to the core when the edge is full.

The edge is filled with native tasks, which have priority over guests.
"""

from intertie.model.spec import Resources, RunSpec, TaskSpec
from intertie.model.states import Outcome, TaskState
from intertie.sdk.pool import PoolClient
from intertie.sdk.resources import Node
from tests.e2e.tour.context import CORE, EDGE, Tour

FILLER_MEMORY = 64 << 20
FILLER_DURATION_S = "600"


async def spill(tour: Tour) -> None:
    """Plan the task, fill the edge region, then plan it again and run it."""
    before = await tour.until_plan("campus", lambda plan: plan.chosen, "a region on the campus")
    assert before.chosen == EDGE
    async with tour.pool(EDGE) as pool:
        fillers = await _fill(tour, pool)
        after = await tour.until_plan(
            "campus", lambda plan: "spill_after" in plan.conclusion, "a plan that waits at first"
        )
        assert after.remedy.startswith(f"{CORE} could start it now")
        task = await tour.ended(await tour.submit("campus"))
        assert (task.state, task.region) == (TaskState.SUCCEEDED, CORE)
        await _clear(tour, pool, fillers)


async def _fill(tour: Tour, pool: PoolClient) -> list[str]:
    """Submit one native task per node that takes all its free CPUs."""
    nodes = [node async for node in pool.list_nodes() if node.free_cpu]
    fillers = [(await pool.create_native_task(_filler_task(node))).task for node in nodes]

    async def free() -> int:
        return sum([node.free_cpu async for node in pool.list_nodes()])

    await tour.until(free, lambda cpu: not cpu, f"{EDGE} to be full")
    return fillers


def _filler_task(node: Node) -> TaskSpec:
    return TaskSpec(
        name="own-work",
        run=RunSpec(command=("sleep", FILLER_DURATION_S)),
        resources=Resources(cpu=node.free_cpu, memory=FILLER_MEMORY, disk=FILLER_MEMORY),
    )


async def _clear(tour: Tour, pool: PoolClient, fillers: list[str]) -> None:
    for task in fillers:
        await pool.evict_run(task, "tour step finished")
    ends = [await pool.wait_run(task, timeout_s=60) for task in fillers]
    gone = all(run.outcome is Outcome.EVICTED for run in ends)
    assert gone, f"the owner evicted the native tasks; {EDGE} is free again"
