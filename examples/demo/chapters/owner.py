"""Chapter: the owner of a region takes its machines back; the guest saves its work and moves."""

from examples.demo.chapters.choices import CHEAPEST
from examples.demo.scene import WEST, Scene
from intertie.model.lending import Quantity, Reclaim, ReclaimState
from intertie.model.states import Outcome
from intertie.model.task import Run, Task

DEADLINE_MS = 30_000
SECOND_MS = 1_000


async def reclaim(scene: Scene) -> None:
    """Reclaim everything, see the guest go and go on elsewhere, give it back."""
    tell = scene.tell
    tell.heading(f"The owner of {WEST} takes everything back")
    name = scene.names[CHEAPEST][0]
    before = await scene.running(name, lambda run: run.checkpoint, f"a checkpoint of {CHEAPEST}")
    tell.check(before.region == WEST, f"a guest works on {before.node}")
    async with scene.pool(WEST) as pool:
        nodes = [node.capability async for node in pool.list_nodes()]
        cpu = sum(node.cpu for node in nodes if node is not None)
        tell.command(f"intertie pool reclaim --cpu {cpu // 1000} --deadline 30s --reason ...")
        begun = await pool.create_reclaim(
            Quantity(cpu=cpu), "our own training", deadline_ms=DEADLINE_MS
        )
        tell.fact(f"{begun.guests} guests were told to go within {DEADLINE_MS // SECOND_MS} s")
        done = await scene.until(
            lambda: pool.get_reclaim(begun.name),
            lambda reclaim: reclaim.state is not ReclaimState.RECLAIMING,
            "the guests to go",
        )
        _check_in_time(scene, done)
        await _moved(scene, name)
        await pool.cancel_reclaim(begun.name)
        tell.fact("the owner gives it back")


def _check_in_time(scene: Scene, done: Reclaim) -> None:
    took_ms = done.reclaimed_ms - done.created_ms
    in_time = done.state is ReclaimState.RECLAIMED and took_ms <= DEADLINE_MS
    scene.tell.check(in_time, f"after {took_ms / SECOND_MS:.1f} s the owner has it all")


async def _moved(scene: Scene, name: str) -> None:
    after = await scene.running(name, lambda run: run.region != WEST, "the guest elsewhere")
    task = await scene.client.get_task(name)
    left = _left(task)
    scene.tell.check(
        left.outcome is Outcome.RECLAIMED,
        f"the run in {left.region} has {left.outcome}: {left.useful_ms / SECOND_MS:.1f} s useful,"
        f" {left.reclaimed_ms / SECOND_MS:.1f} s lost to the owner",
    )
    kept = left.checkpoint.step if left.checkpoint is not None else 0
    scene.tell.check(
        kept and after.resumed_step >= kept,
        f"it goes on in {after.region} from snapshot {after.resumed_step}",
    )


def _left(task: Task) -> Run:
    return next(run for run in task.runs if run.region == WEST)
