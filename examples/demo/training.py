"""Train a model on a borrowed GPU, through a device fault and the return of its owner."""

import asyncio
import json
import re
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from devcluster.faults import inject
from devcluster.layout import Layout
from examples.demo.labs import HOME, LENDER, LENDER_PROJECT, start_own_work
from examples.demo.report import Report
from intertie import Client, PoolClient
from intertie.errors import IntertieError, Reason, error
from intertie.model.health import HealthState
from intertie.model.spec import TaskSpec
from intertie.model.states import Party, TaskState
from intertie.model.task import Plan, Run, Task, Verdict

HERE = Path(__file__).parent
FOREIGN = "eu-frankfurt"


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
        "2. Your lab is full, so your training borrows a GPU. Its data must stay in China",
        "intertie submit examples/demo/train.yaml",
    )
    own_work = await start_own_work(client, report, gpus=2)
    report.check(own_work.runs[-1].at_home, f"Your colleague's job has both GPUs of {HOME}.")
    await _compare_regions(client, spec, report)
    training = Training(client, str((await client.create_task(spec, base=HERE)).name), report)
    started = await training.until("the first checkpoint", lambda p: p.has_saved and p.epoch >= 8)
    report.check(
        started.run.region == LENDER and started.run.reclaimable,
        f"Your digit classifier trains as a guest in {LENDER}, in its own Python environment.",
    )
    async with PoolClient.from_context(LENDER, config=layout.context_file) as pool:
        resumed = await _break_device(training, started, pool, layout)
    moved = await _return_gpu(training, resumed, own_work, layout)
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


async def _compare_regions(client: Client, spec: TaskSpec, report: Report) -> None:
    """Show where the task would run, and why not in the other regions."""

    async def offers() -> Plan | None:
        plan = await client.plan_task(spec, base=HERE)
        return plan if any(each.feasible and each.units_now for each in plan.verdicts) else None

    plan = await report.until("an offer of a free GPU", offers)
    rows = [(each.region, _decision(each, plan)) for each in plan.verdicts]
    report.table(("REGION", "DECISION"), *rows)
    allowed = {each.region for each in plan.verdicts if each.feasible}
    report.check(
        plan.chosen == LENDER and allowed == {HOME, LENDER},
        f"Only {LENDER} has a free GPU that the residency rule allows.",
    )


def _decision(verdict: Verdict, plan: Plan) -> str:
    for check in verdict.checks:
        if not check.passed and check.name == "capability":
            return "has no suitable GPU"
        if not check.passed:
            return f"{check.name}: needs {check.need}, has {check.have}"
    if verdict.region == plan.chosen and (price := verdict.per_hour):
        return f"chosen, at {price.to_decimal():.2f} {price.currency} per hour"
    return "free" if verdict.units_now else "full"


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


async def _return_gpu(
    training: Training, before: Progress, own_work: Task, layout: Layout
) -> Progress:
    report = training.report
    report.step(
        f"4. Someone in the lab that owns {LENDER} needs its last healthy GPU",
        f"intertie --context {LENDER_PROJECT} submit examples/demo/own-work.yaml",
    )
    async with Client.from_context(LENDER_PROJECT, config=layout.context_file) as colleague:

        async def take_back() -> Task:
            start_s = report.seconds()
            task = await start_own_work(colleague, report, gpus=1)
            report.check(
                task.runs[-1].at_home and task.runs[-1].node == before.run.node,
                f"Their job had that GPU after {report.seconds() - start_s:.0f}s. "
                "Nobody asked you or an administrator.",
            )
            await training.client.cancel_task(str(own_work.name))
            report.note(f"Your colleague stops their job, so {HOME} is free again.")
            return task

        theirs, (after, paused_s) = await asyncio.gather(
            take_back(), _follow_move(training, before)
        )
        await colleague.cancel_task(str(theirs.name))
    report.check(
        after.task.runs[0].cause is Party.OWNER
        and after.first_epoch >= before.epoch
        and after.run.at_home,
        f"Your training saved, paused for {paused_s:.0f}s, and resumed in your lab from epoch "
        f"{after.first_epoch}.",
    )
    report.note(f"The pause includes building the task's Python environment in {HOME}.")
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
            lambda: anext(client.logs(name, run=1)),
            lambda: anext(client.logs(name, run=2)),
        ):
            try:
                await read()
            except IntertieError as exc:
                if exc.reason is not Reason.RESIDENCY_VIOLATION:
                    raise
            else:
                return False
    return True
