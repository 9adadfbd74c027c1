"""Compare tasks on pilots with native jobs of the same cluster. Needs root.

    python -m bench.providers [-o json]

Each figure is measured from the submission to the moment at which the client sees the result. The
cluster, the federation and the region share this machine. Slurm has its default scheduler settings,
with which it starts a batch of jobs every one to three seconds, so its sweep takes about 5 minutes.
"""

import asyncio
import statistics
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from bench.harness import Figure, Report, report
from intertie.model.states import TaskState
from intertie.values import changed
from tests.support.cluster import SMALL, RealCluster, User, connect
from tests.support.pilot_cluster import list_pilots, pilot_cluster
from tests.support.slurm import NODES, Slurm, running_slurm
from tests.support.waiting import eventually

ROUNDS = 3
SWEEP = 500
GRACE_S = 5
ONE_CORE = changed(SMALL, cpu=1_000)
"""The same as a native job, so that both run equally many at once."""
STUBBORN = "trap '' TERM; echo ready; while :; do sleep 1; done"
"""Ignores SIGTERM, so the owner waits for as long as a task can make it wait."""


@dataclass(frozen=True)
class Native:
    """The operations of a cluster's owner. Each is awaited until the job has ended.

    Attributes:
        name: The prefix of the metrics.
        run_job: Runs a job that does nothing.
        run_owner_job: Runs one that needs the whole cluster, and preempts the pilots.
        is_empty: Whether the cluster has no jobs.
    """

    name: str
    run_job: Callable[[], Awaitable[None]]
    run_owner_job: Callable[[], Awaitable[None]]
    is_empty: Callable[[], bool]


async def timed(operation: Awaitable[object]) -> float:
    """Return how many seconds an operation takes."""
    started = time.perf_counter()
    await operation
    return time.perf_counter() - started


async def run_tasks(user: User, count: int) -> None:
    """Run tasks that do nothing, and check that they succeed."""
    spec = changed(user.spec("", command=["true"]), resources=ONE_CORE)
    created = await user.client.create_tasks([spec] * count)
    names = [each.task for each in created]
    ended = await user.client.wait_all(names, timeout_s=600)
    assert [task.state for task in ended.values()] == [TaskState.SUCCEEDED] * count


async def scale_to_zero(cluster: RealCluster, native: Native) -> None:
    """Wait until the region has released its pilots."""

    async def is_empty() -> bool:
        return native.is_empty() and not await list_pilots(cluster)

    await eventually(is_empty, 120, 0.3, what="an empty cluster")


async def first_task(results: Report, cluster: RealCluster, user: User, native: Native) -> None:
    """Measure how much longer a task takes than a native job, if no pilot exists."""
    ours, theirs = [], []
    for _ in range(ROUNDS):
        await scale_to_zero(cluster, native)
        theirs.append(await timed(native.run_job()))
        await scale_to_zero(cluster, native)
        ours.append(await timed(run_tasks(user, 1)))
    task_s, job_s = statistics.median(ours), statistics.median(theirs)
    against = f"task {task_s:.1f} s, native job {job_s:.1f} s; target: at most 5"
    results.add(Figure(f"{native.name}_first_task_extra", task_s - job_s, "s", against))


async def owner_delay(results: Report, cluster: RealCluster, user: User, native: Native) -> None:
    """Measure how much later the owner's job ends if it must preempt a pilot."""
    await scale_to_zero(cluster, native)
    empty_s = await timed(native.run_owner_job())
    task = await user.submit(STUBBORN)
    await user.wait_for_log(task, b"ready")
    delay_s = await timed(native.run_owner_job()) - empty_s
    await user.clear()
    against = f"a task that ignores SIGTERM; target: at most {GRACE_S} s of grace plus 2"
    results.add(Figure(f"{native.name}_owner_delay", delay_s, "s", against))


def slurm_owner(slurm: Slurm) -> Native:
    """Return the operations of a Slurm user."""

    async def run(*options: str) -> None:
        job = slurm.sbatch("true", *options)
        await eventually(lambda: job not in slurm.jobs(), 120, 0.1)

    whole = (f"--nodes={NODES}", "--exclusive")
    return Native("slurm", run, lambda: run(*whole), lambda: not slurm.jobs())


async def sweep(results: Report, cluster: RealCluster, user: User, slurm: Slurm) -> None:
    """Compare short tasks, starting from zero pilots, with one Slurm job array."""
    await scale_to_zero(cluster, slurm_owner(slurm))
    ours_s = await timed(run_tasks(user, SWEEP))
    await scale_to_zero(cluster, slurm_owner(slurm))
    slurm.sbatch("true", f"--array=1-{SWEEP}")
    theirs_s = await timed(eventually(lambda: not slurm.jobs(), 1_800, 0.5))
    against = (
        f"{SWEEP} tasks in {ours_s:.1f} s, as jobs in {theirs_s:.1f} s with Slurm's default "
        "scheduler settings; target: at least 3"
    )
    results.add(Figure("sweep_vs_sbatch", theirs_s / ours_s, "x", against))


async def bench_slurm(results: Report) -> None:
    """Measure all figures on Slurm."""
    with running_slurm() as slurm:
        provider = slurm.provider(idle_timeout="1s", grace=f"{GRACE_S}s")
        with pilot_cluster(slurm=provider) as cluster:
            async with connect(cluster) as user:
                await first_task(results, cluster, user, slurm_owner(slurm))
                await owner_delay(results, cluster, user, slurm_owner(slurm))
                await sweep(results, cluster, user, slurm)


async def main() -> None:
    """Run the benchmark on each kind of cluster."""
    results = report("providers", __doc__)
    await bench_slurm(results)


if __name__ == "__main__":
    asyncio.run(main())
