"""Step: an owner reclaims its machines, and the guest task checkpoints and moves."""

from examples.demo.context import WEST, Demo
from examples.demo.steps.routing import CHEAPEST
from intertie.model.lending import Quantity, Reclaim, ReclaimState
from intertie.model.states import Outcome
from intertie.model.task import Run, Task

DEADLINE_MS = 30_000
SECOND_MS = 1_000


async def reclaim(demo: Demo) -> None:
    """Reclaim all CPUs, check that the guest resumes elsewhere, then cancel the reclaim."""
    reporter = demo.reporter
    reporter.heading(f"Reclaim: the owner of {WEST} takes back all its capacity")
    name = demo.names[CHEAPEST][0]
    before = await demo.running(name, lambda run: run.checkpoint, f"a checkpoint of {CHEAPEST}")
    reporter.check(before.region == WEST, f"a guest task runs on {before.node}")
    async with demo.pool(WEST) as pool:
        nodes = [node.capability async for node in pool.list_nodes()]
        cpu = sum(node.cpu for node in nodes if node is not None)
        reporter.command(f"intertie pool reclaim --cpu {cpu // 1000} --deadline 30s --reason ...")
        created = await pool.create_reclaim(
            Quantity(cpu=cpu), "owner's training job", deadline_ms=DEADLINE_MS
        )
        reporter.info(
            f"{created.guests} guests received notice to stop within {DEADLINE_MS // SECOND_MS} s"
        )
        done = await demo.until(
            lambda: pool.get_reclaim(created.name),
            lambda reclaim: reclaim.state is not ReclaimState.RECLAIMING,
            "the guests to stop",
        )
        _check_in_time(demo, done)
        await _moved(demo, name)
        await pool.cancel_reclaim(created.name)
        reporter.info("the owner lends the capacity again")


def _check_in_time(demo: Demo, done: Reclaim) -> None:
    took_ms = done.reclaimed_ms - done.created_ms
    in_time = done.state is ReclaimState.RECLAIMED and took_ms <= DEADLINE_MS
    demo.reporter.check(in_time, f"the reclaim completed after {took_ms / SECOND_MS:.1f} s")


async def _moved(demo: Demo, name: str) -> None:
    after = await demo.running(
        name, lambda run: run.region != WEST, "the guest to restart elsewhere"
    )
    task = await demo.client.get_task(name)
    left = _reclaimed_run(task)
    demo.reporter.check(
        left.outcome is Outcome.RECLAIMED,
        f"the run in {left.region} ended as {left.outcome}: {left.useful_ms / SECOND_MS:.1f} s "
        f"useful, {left.reclaimed_ms / SECOND_MS:.1f} s lost to the reclaim",
    )
    saved_step = left.checkpoint.step if left.checkpoint is not None else 0
    demo.reporter.check(
        saved_step and after.resumed_step >= saved_step,
        f"the task resumed in {after.region} from snapshot {after.resumed_step}",
    )


def _reclaimed_run(task: Task) -> Run:
    return next(run for run in task.runs if run.region == WEST)
