"""An owner reclaims its machines, and the guest task checkpoints and moves."""

from intertie.model.lending import Quantity, Reclaim, ReclaimState
from intertie.model.states import Outcome
from intertie.model.task import Run, Task
from tests.e2e.tour.context import WEST, Tour
from tests.e2e.tour.routing import CHEAPEST

DEADLINE_MS = 30_000
SECOND_MS = 1_000


async def reclaim(tour: Tour) -> None:
    """Reclaim all CPUs, check that the guest resumes elsewhere, then cancel the reclaim."""
    name = tour.names[CHEAPEST][0]
    before = await tour.running(name, lambda run: run.checkpoint, f"a checkpoint of {CHEAPEST}")
    assert before.region == WEST
    async with tour.pool(WEST) as pool:
        nodes = [node.capability async for node in pool.list_nodes()]
        cpu = sum(node.cpu for node in nodes if node is not None)
        created = await pool.create_reclaim(
            Quantity(cpu=cpu), "owner's training job", deadline_ms=DEADLINE_MS
        )
        done = await tour.until(
            lambda: pool.get_reclaim(created.name),
            lambda reclaim: reclaim.state is not ReclaimState.RECLAIMING,
            "the guests to stop",
        )
        _check_in_time(tour, done)
        await _moved(tour, name)
        await pool.cancel_reclaim(created.name)


def _check_in_time(tour: Tour, done: Reclaim) -> None:
    took_ms = done.reclaimed_ms - done.created_ms
    in_time = done.state is ReclaimState.RECLAIMED and took_ms <= DEADLINE_MS
    assert in_time, f"the reclaim completed after {took_ms / SECOND_MS:.1f} s"


async def _moved(tour: Tour, name: str) -> None:
    after = await tour.running(
        name, lambda run: run.region != WEST, "the guest to restart elsewhere"
    )
    task = await tour.client.get_task(name)
    left = _reclaimed_run(task)
    assert left.outcome is Outcome.RECLAIMED
    saved_step = left.checkpoint.step if left.checkpoint is not None else 0
    assert saved_step
    assert after.resumed_step >= saved_step


def _reclaimed_run(task: Task) -> Run:
    return next(run for run in task.runs if run.region == WEST)
