"""Train a model under a residency rule, through a device fault and a reclaim."""

import json
import re
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from devcluster.faults import inject
from devcluster.layout import Layout
from examples.demo.report import Report
from intertie import Client, PoolClient
from intertie.base.timeouts import scaled
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.health import HealthState
from intertie.model.lending import Quantity, Reclaim, ReclaimState
from intertie.model.spec import Residency, TaskSpec
from intertie.model.states import Outcome, TaskState
from intertie.model.task import Plan, Run, Task

HERE = Path(__file__).parent
FOREIGN = "eu-frankfurt"
NOTICE_S = scaled(30)
IS_IMMEDIATE = scaled(1) > 1
"""A slow machine has a longer notice, within which the training could end without a move."""


@dataclass(frozen=True)
class Progress:
    """A task, and the epochs at which its current process started and is now."""

    task: Task
    run: Run
    first_epoch: int
    epoch: int

    @property
    def has_saved(self) -> bool:
        """Whether the region has stored a checkpoint of the current process."""
        return self.run.checkpoint is not None and self.run.checkpoint.token == self.run.token


@dataclass(frozen=True)
class Training:
    """Follows the submitted task."""

    client: Client
    name: str
    report: Report

    async def until(self, what: str, condition: Callable[[Progress], object]) -> Progress:
        """Show the task's progress until it satisfies a condition."""

        async def poll() -> Progress | None:
            task = await self.client.get_task(self.name)
            progress = await self._progress(task)
            if progress is not None and condition(progress):
                return progress
            if task.is_final or task.state is TaskState.HELD:
                task = await self.client.with_details(task)
                message = f"The task is {task.state} before {what}. {task.message}"
                raise error(Reason.WRONG_STATE, message)
            return None

        return await self.report.until(what, poll)

    async def _progress(self, task: Task) -> Progress | None:
        run, log = task.run, ""
        if run is not None and task.state in (TaskState.RUNNING, TaskState.SUCCEEDED):
            chunks = self.client.logs(self.name, tail_bytes=1 << 20)
            log = b"".join([chunk async for chunk in chunks]).decode()
        starts = re.findall(r"from step (\d+)\n", log)
        epochs = re.findall(r"epoch (\d+)/(\d+) (.*)\n", log.rpartition("from step")[2])
        if run is None or not epochs:
            where = f"{run.region}: preparing the environment and starting" if run else "routing"
            self.report.progress(where)
            return None
        epoch, total, figures = epochs[-1]
        bar = "#" * (30 * int(epoch) // int(total))
        self.report.progress(f"{run.region} [{bar:.<30}] epoch {epoch}/{total} {figures}")
        return Progress(task, run, int(starts[-1]), int(epoch))


async def train(client: Client, spec: TaskSpec, layout: Layout, report: Report) -> Path:
    """Run the training, and return the directory with its downloaded outputs."""
    report.step(
        "2. Train a digit classifier at the lowest price. The data must stay in China",
        "intertie submit examples/demo/train.yaml",
    )
    region = await _compare_regions(client, spec, report)
    training = Training(client, str((await client.create_task(spec, base=HERE)).name), report)
    started = await training.until("the first checkpoint", lambda p: p.has_saved and p.epoch >= 8)
    report.check(
        started.run.region == region,
        f"{region} built the task's own Python environment, and is training.",
    )
    async with PoolClient.from_context(region, config=layout.context_file) as pool:
        resumed = await _break_device(training, started, pool, layout)
        moved = await _reclaim(training, resumed, pool)
    done = await training.until("its end", lambda p: p.task.state is TaskState.SUCCEEDED)
    outputs = layout.root / "outputs"
    await client.download_outputs(training.name, outputs)
    metrics = json.loads((outputs / "metrics.json").read_text())
    report.check(
        metrics["test_accuracy"] > 0.9 and done.epoch == metrics["epochs"] > moved.first_epoch,
        f"All {done.epoch} epochs are done, with no action by the user: "
        f"{metrics['test_accuracy']:.1%} correct on {metrics['test_images']} test images.",
    )
    report.check(
        await _is_refused_abroad(training.name, layout),
        "A member of the same project in Frankfurt is refused the model and the log.",
    )
    return outputs


async def _compare_regions(client: Client, spec: TaskSpec, report: Report) -> str:
    """Show every region's quote, and return the region that the federation chooses."""

    async def quotes() -> Plan | None:
        plan = await client.plan_task(changed(spec, residency=Residency()), base=HERE)
        return plan if all(each.units_now for each in plan.verdicts) else None

    unrestricted = await report.until("a quote from every region", quotes)
    prices = {each.region: each.per_hour for each in unrestricted.verdicts if each.per_hour}
    plan = await client.plan_task(spec, base=HERE)
    rows = []
    for verdict in sorted(plan.verdicts, key=lambda each: prices[each.region].total_nanos):
        failed = [f"{c.name}: needs {c.need}, has {c.have}" for c in verdict.checks if not c.passed]
        decision = "chosen" if verdict.region == plan.chosen else "costs more"
        price = f"{prices[verdict.region].to_decimal():.2f} {prices[verdict.region].currency}"
        rows.append((verdict.region, price, failed[0] if failed else decision))
    report.table(("REGION", "PER HOUR", "DECISION"), *rows)
    allowed = [each.region for each in plan.verdicts if each.feasible]
    cheapest = min(allowed, key=lambda region: prices[region].total_nanos, default=None)
    report.check(
        plan.chosen == cheapest and FOREIGN not in allowed,
        f"{plan.chosen} is the cheapest region that the residency rule allows.",
    )
    return plan.chosen


async def _break_device(
    training: Training, before: Progress, pool: PoolClient, layout: Layout
) -> Progress:
    report, node = training.report, before.run.node
    (device,) = [user.index for user in (await pool.get_node(node)).device_users]
    report.step(
        f"3. The simulated GPU fails at epoch {before.epoch}",
        f"intertie dev fault {node} xid 79 --device {device}",
    )
    start_s = report.seconds()
    inject(layout.root, node, "xid", "79", device=device)
    after = await training.until(
        "the restart", lambda p: p.run.token > before.run.token and p.first_epoch
    )
    status = await pool.get_node(node)
    quarantined = [h.device for h in status.device_health if h.state is HealthState.QUARANTINED]
    (spare,) = [user.index for user in status.device_users]
    report.check(
        quarantined == [device] and spare != device,
        f"GPU {device} is quarantined. After {report.seconds() - start_s:.0f}s the task resumed "
        f"on GPU {spare}, from epoch {after.first_epoch}.",
    )
    return await training.until("the next checkpoint", lambda p: p.has_saved and p.epoch >= 16)


async def _reclaim(training: Training, before: Progress, pool: PoolClient) -> Progress:
    report, region = training.report, before.run.region
    capability = (await pool.get_node(before.run.node)).capability
    assert capability is not None, "a connected node has reported its hardware"
    report.step(
        f"4. The owner of {region} takes the machine back at epoch {before.epoch}",
        f"intertie pool reclaim --cpu {capability.cpu // 1000} --deadline {NOTICE_S}s "
        "--reason 'own work'",
    )
    created = await pool.create_reclaim(
        Quantity(cpu=capability.cpu),
        "own work",
        deadline_ms=NOTICE_S * 1000,
        immediate=IS_IMMEDIATE,
    )
    after, paused_s = await _follow_move(training, before)

    async def finished() -> Reclaim | None:
        reclaim = await pool.get_reclaim(created.name)
        return None if reclaim.state is ReclaimState.RECLAIMING else reclaim

    reclaim = await report.until("the task to save a checkpoint and exit", finished)
    took_s = (reclaim.reclaimed_ms - reclaim.created_ms) / 1000
    report.check(
        reclaim.state is ReclaimState.RECLAIMED and took_s <= NOTICE_S,
        f"The owner had it back after {took_s:.1f}s. The training paused for {paused_s:.1f}s.",
    )
    report.check(
        after.task.runs[-2].outcome is Outcome.RECLAIMED
        and after.first_epoch >= before.epoch
        and after.run.jurisdiction.startswith("CN/"),
        f"The task moved to {after.run.region}, still in China, and resumed from epoch "
        f"{after.first_epoch}.",
    )
    return after


async def _follow_move(training: Training, before: Progress) -> tuple[Progress, float]:
    """Return the first epoch in another region, and the seconds since the epoch before it."""
    seen_s = {before.epoch: training.report.seconds()}

    def has_moved(progress: Progress) -> bool:
        if progress.run.region != before.run.region:
            return True
        seen_s.setdefault(progress.epoch, training.report.seconds())
        return False

    after = await training.until("the move", has_moved)
    return after, training.report.seconds() - max(seen_s.values())


async def _is_refused_abroad(name: str, layout: Layout) -> bool:
    async with Client.from_context(FOREIGN, config=layout.context_file) as client:
        for read in (
            lambda: client.download_outputs(name, layout.root / "abroad"),
            lambda: anext(client.logs(name)),
        ):
            try:
                await read()
            except IntertieError as exc:
                if exc.reason is not Reason.RESIDENCY_VIOLATION:
                    raise
            else:
                return False
    return True
