"""Compare a rehearsal with reality: `python -m bench.fidelity [--change lending] [-o json]`.

Three regions of real processes have eight simulated GPUs each. The benchmark

1. runs `--seconds` of sleeping tasks that ask for 85% of the GPUs, and takes a snapshot;
2. rehearses a change on that snapshot;
3. applies the change to two new federations, and runs the same tasks on both, side by side.

`prediction_error` is the larger relative error of mean wait and utilisation, against the mean of
the two real runs. The real figures come from task events, and share no code with the twin. It
takes about 13 minutes, and needs an otherwise idle machine.
"""

import argparse
import asyncio
import random
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import fmean

from bench.harness import CLUSTER, Figure, Report, require
from devcluster.plan import ClusterPlan, RegionPlan
from intertie.formats.snapshot_file import load_snapshot, save_snapshot
from intertie.model.lending import Lending
from intertie.model.spec import Accelerators, Resources, RunSpec, TaskSpec
from intertie.model.states import RunState, TaskState
from intertie.rules.scheduling.rehearsal import Change
from intertie.rules.scheduling.snapshot import TwinSnapshot
from intertie.sdk.client import Client
from intertie.sdk.membership.admin import AdminClient
from intertie.sdk.pool import PoolClient
from tests.support.cluster import RealCluster, Tables, make_cluster
from tests.support.waiting import eventually
from twin.rehearsal.compare import rehearse

REGIONS, GPUS, LOAD = ("north", "south", "west"), 8, 0.85
CHANGES = {
    "lending": Change(lending={"west": Lending(share=250)}),
    "drain": Change(drains={"west": 0}),
}
Job = tuple[float, int, float]
"""The arrival in seconds, the GPUs, and the seconds of sleep."""


@dataclass(frozen=True)
class Measured:
    """A real run. `held` has the start, end and GPUs of each task, in ms after the first arrival.

    `overhead_ms` is the mean time for which a task held its GPUs without sleeping.
    """

    wait_s: float
    overhead_ms: float
    held: Sequence[tuple[int, int, int]]

    def utilisation(self, period_ms: int) -> float:
        """Return the percentage of all GPU time that tasks held in the period."""
        used = sum(gpus * max(0, min(end, period_ms) - start) for start, end, gpus in self.held)
        return 100 * used / period_ms / GPUS / len(REGIONS)


def workload(seconds: float, seed: int) -> list[Job]:
    """Return tasks of 1 to 4 GPUs and 3 to 30 s that arrive at random, up to `LOAD`."""
    rng, jobs = random.Random(seed), list[Job]()
    while sum(gpus * sleep_s for _, gpus, sleep_s in jobs) < LOAD * GPUS * len(REGIONS) * seconds:
        gpus = rng.choices((1, 2, 4), (55, 30, 15))[0]
        jobs.append((rng.uniform(0, seconds), gpus, round(3 * 10 ** rng.random(), 2)))
    return sorted(jobs)


@asynccontextmanager
async def federation(number: int) -> AsyncIterator[RealCluster]:
    """Start a federation with default timing. `number` selects the user IDs of its tasks."""

    def own_users(_: str, tables: Tables) -> Tables:
        if first := tables[""].get("uid_base"):
            tables[""] = {**tables[""], "uid_base": int(str(first)) + 100_000 * (2 + number)}
        return tables

    cluster = make_cluster()
    cluster.changes, cluster.rewire = {}, own_users
    regions = [RegionPlan(id=r, jurisdiction="DE", coordinates=(50, 9), agents=1) for r in REGIONS]
    try:
        cluster.describe(plan=ClusterPlan(federation=REGIONS[0], region=tuple(regions)))
        cluster.simulate_gpus(f"A100:{GPUS}")
        await asyncio.to_thread(cluster.up)
        async with Client.from_context("dev", config=cluster.layout.context_file) as client:

            async def has_nodes() -> bool:
                found = [r async for r in client.list_regions() if r.summary and r.summary.classes]
                return len(found) == len(REGIONS)

            await eventually(has_nodes, 60, what="the nodes of all regions")
        yield cluster
    finally:
        await asyncio.to_thread(cluster.end)


async def apply(cluster: RealCluster, change: Change) -> None:
    """Make the change as an operator or an administrator would."""
    config = cluster.layout.context_file
    for region, lending in change.lending.items():
        async with PoolClient.from_context(f"{region}-operator", config=config) as pool:
            await pool.set_lending_policy(lending, "benchmark")
    for region, deadline_ms in change.drains.items():
        async with AdminClient.from_context("dev-admin", config=config) as admin:
            await admin.create_drain(region, "benchmark", deadline_ms=deadline_ms)


async def run(cluster: RealCluster, jobs: Sequence[Job]) -> Measured:
    """Submit the tasks at their times, wait for all of them, and read their events."""
    clock = asyncio.get_running_loop().time
    async with Client.from_context("dev", config=cluster.layout.context_file) as client:
        started_s = clock() - jobs[0][0] + 1

        async def submit(at_s: float, gpus: int, sleep_s: float) -> str:
            size = Resources(
                cpu=50, memory=64 << 20, disk=64 << 20, accelerators=Accelerators(count=gpus)
            )
            spec = TaskSpec(run=RunSpec(command=("/bin/sleep", str(sleep_s))), resources=size)
            await asyncio.sleep(started_s + at_s - clock())
            return str((await client.create_task(spec)).name)

        names = await asyncio.gather(*(submit(*job) for job in jobs))
        await client.wait_all(names, timeout_s=120 + 3 * jobs[-1][0])
        waits, held, first_ms = [], [], (await client.get_task(names[0])).created_ms
        for name, (_, gpus, _) in zip(names, jobs, strict=True):
            task = await client.get_task(name)
            assert task.state is TaskState.SUCCEEDED, task
            waiting = (None, RunState.ASSIGNED, RunState.QUEUED)
            events = [e async for e in client.list_task_events(name) if e.run == task.runs[-1].n]
            placed_ms = min(e.at_ms for e in events if e.run_state not in waiting)
            waits.append((placed_ms - task.created_ms) / 1000)
            held.append((placed_ms - first_ms, task.ended_ms - first_ms, gpus))
    overhead_ms = fmean(end - start for start, end, _ in held) - 1000 * fmean(
        job[2] for job in jobs
    )
    return Measured(fmean(waits), overhead_ms, held)


async def record(jobs: Sequence[Job]) -> tuple[Measured, TwinSnapshot]:
    """Run the tasks without a change, and take a snapshot with the command line."""
    async with federation(0) as cluster:
        measured, file = await run(cluster, jobs), cluster.layout.root / "snapshot.json"
        result = cluster.cli("--context", "dev-admin", "admin", "twin", "snapshot", file)
        assert result.returncode == 0, result.stderr
        return measured, load_snapshot(file)


async def repeat(jobs: Sequence[Job], change: Change) -> Sequence[Measured]:
    """Run the tasks on two new federations that have the change."""
    async with federation(0) as one, federation(1) as other:
        await asyncio.gather(apply(one, change), apply(other, change))
        return await asyncio.gather(run(one, jobs), run(other, jobs))


def compare(out: Report, name: str, unit: str, predicted: float, real: Sequence[float]) -> float:
    """Print a prediction and the real values, and return the relative error in percent."""
    error = 100 * abs(predicted - fmean(real)) / fmean(real)
    spread = 100 * (max(real) - min(real)) / fmean(real)
    values = " and ".join(f"{value:.2f}" for value in real)
    out.add(Figure(name, predicted, unit, f"real: {values}"))
    target = f"spread of the real runs {spread:.1f}; target <= {max(10, spread):.1f}"
    out.add(Figure(f"{name}_error", error, "%", target if len(real) > 1 else "one real run"))
    return error


def main() -> int:
    """Print the figures."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--change", choices=CHANGES, default="drain")
    parser.add_argument("--seconds", type=float, default=300, help="how long tasks arrive")
    parser.add_argument("--seed", type=int, default=1, help="selects the workload")
    parser.add_argument("--keep", type=Path, metavar="FILE", help="save the snapshot")
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    options = parser.parse_args()
    require(*CLUSTER)
    out, change = Report("fidelity", options.output == "json"), CHANGES[options.change]
    jobs = workload(options.seconds, options.seed)

    print(f"Recording {len(jobs)} tasks.", file=sys.stderr)
    before, snapshot = asyncio.run(record(jobs))
    if options.keep:
        save_snapshot(snapshot, options.keep)
    report, period_ms = rehearse(snapshot, change, seeds=10), snapshot.duration_ms
    wait, usage = report.metric("wait_mean"), report.metric("utilisation")
    assert wait is not None
    assert usage is not None
    compare(out, "wait_before", "s", wait.before, [before.wait_s])
    compare(out, "utilisation_before", "%", usage.before, [before.utilisation(period_ms)])

    print(f"Running them twice with the change: {options.change}.", file=sys.stderr)
    after = asyncio.run(repeat(jobs, change))
    # The prediction is void if other work on the machine has changed this since the recording.
    overheads = " and ".join(f"{each.overhead_ms:.0f}" for each in after)
    out.add(Figure("overhead", before.overhead_ms, "ms when recorded", f"repeats: {overheads}"))
    out.add(Figure("wait_margin", wait.margin, "s", "95% interval of the rehearsed difference"))
    errors = (
        compare(out, "wait", "s", wait.after, [each.wait_s for each in after]),
        compare(out, "utilisation", "%", usage.after, [r.utilisation(period_ms) for r in after]),
    )
    target = "target <= 10, or the spread of the real runs"
    out.add(Figure("prediction_error", max(errors), "%", target))
    return 0


if __name__ == "__main__":
    sys.exit(main())
