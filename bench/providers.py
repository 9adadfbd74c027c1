"""Compare tasks on pilots with native jobs of the same cluster. Needs root and `make test-all`.

    python -m bench.providers [-o json]

Each figure is measured from the submission to the moment at which the client sees the result. The
cluster, the federation and the region share this machine. Slurm has its default scheduler settings,
with which it starts a batch of jobs every one to three seconds, so its sweep takes about 5 minutes.
"""

import asyncio
import secrets
import statistics
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from bench.harness import Figure, Report, report
from intertie.base.values import changed
from intertie.model.states import TaskState
from intertie.sdk.client import Client
from tests.support.cluster import SMALL, RealCluster, User, connect
from tests.support.kubernetes.deployment import Deployment, deployed_federation
from tests.support.kubernetes.image import PAUSE_IMAGE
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
        is_empty: Whether the cluster has no jobs, and the region has no pilots.
    """

    name: str
    run_job: Callable[[], Awaitable[None]]
    run_owner_job: Callable[[], Awaitable[None]]
    is_empty: Callable[[], Awaitable[bool]]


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


async def scale_to_zero(native: Native) -> None:
    """Wait until the region has released its pilots."""
    await eventually(native.is_empty, 120, 0.3, what="an empty cluster")


async def first_task(results: Report, user: User, native: Native) -> None:
    """Measure how much longer a task takes than a native job, if no pilot exists."""
    ours, theirs = [], []
    for _ in range(ROUNDS):
        await scale_to_zero(native)
        theirs.append(await timed(native.run_job()))
        await scale_to_zero(native)
        ours.append(await timed(run_tasks(user, 1)))
    task_s, job_s = statistics.median(ours), statistics.median(theirs)
    against = f"task {task_s:.1f} s, native job {job_s:.1f} s; target: at most 5"
    results.add(Figure(f"{native.name}_first_task_extra", task_s - job_s, "s", against))


async def owner_delay(results: Report, user: User, native: Native) -> None:
    """Measure how much later the owner's job ends if it must preempt a pilot."""
    await scale_to_zero(native)
    empty_s = await timed(native.run_owner_job())
    task = await user.submit(STUBBORN)
    await user.wait_for_log(task, b"ready")
    delay_s = await timed(native.run_owner_job()) - empty_s
    await user.clear()
    against = f"a task that ignores SIGTERM; target: at most {GRACE_S} s of grace plus 2"
    results.add(Figure(f"{native.name}_owner_delay", delay_s, "s", against))


def slurm_owner(slurm: Slurm, cluster: RealCluster) -> Native:
    """Return the operations of a Slurm user."""

    async def run(*options: str) -> None:
        job = slurm.sbatch("true", *options)
        await eventually(lambda: job not in slurm.jobs(), 120, 0.1)

    async def is_empty() -> bool:
        return not slurm.jobs() and not await list_pilots(cluster)

    whole = (f"--nodes={NODES}", "--exclusive")
    return Native("slurm", run, lambda: run(*whole), is_empty)


async def sweep(results: Report, user: User, slurm: Slurm, native: Native) -> None:
    """Compare short tasks, starting from zero pilots, with one Slurm job array."""
    await scale_to_zero(native)
    ours_s = await timed(run_tasks(user, SWEEP))
    await scale_to_zero(native)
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
            native = slurm_owner(slurm, cluster)
            async with connect(cluster) as user:
                await first_task(results, user, native)
                await owner_delay(results, user, native)
                await sweep(results, user, slurm, native)


def kubernetes_owner(deployment: Deployment) -> Native:
    """Return the operations of a Kubernetes user."""
    kubernetes = deployment.kubernetes

    async def run(cpu: str) -> None:
        container = {"name": "own", "image": PAUSE_IMAGE, "command": ["/bin/sleep", "0"]}
        containers = [container | {"resources": {"requests": {"cpu": cpu}}}]
        template = {"spec": {"restartPolicy": "Never", "containers": containers}}
        name = f"own-{secrets.token_hex(4)}"  # Applying a completed Job again would run nothing.
        job = {"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name}}
        kubernetes.apply(job | {"spec": {"template": template}})
        kubernetes.kubectl("wait", f"job/{name}", "--for=condition=Complete", "--timeout=120s")

    async def is_empty() -> bool:
        return not deployment.pilot_pods()

    whole = kubernetes.get("nodes")[0]["status"]["allocatable"]["cpu"]
    return Native("kubernetes", lambda: run("1"), lambda: run(whole), is_empty)


async def bench_kubernetes(results: Report) -> None:
    """Measure the first task and the owner's delay on an installation by the Helm chart."""
    with deployed_federation() as deployment:
        size = {"cpu": 1, "memory": "2GiB", "disk": "2GiB"}
        timing = {"idle_timeout": "1s", "grace": f"{GRACE_S}s"}
        # An unprivileged pod cannot have a sandbox, and the chart asks for consent to that.
        environment = {"INTERTIE_AGENT_SANDBOX__MODE": "auto"}
        deployment.install_region(size | timing | {"environment": environment})
        async with Client.from_context("ann", config=deployment.contexts) as client:
            await first_task(results, User(client), kubernetes_owner(deployment))
            await owner_delay(results, User(client), kubernetes_owner(deployment))


async def main() -> None:
    """Run the benchmark on each kind of cluster."""
    results = report("providers", __doc__)
    await bench_slurm(results)
    await bench_kubernetes(results)


if __name__ == "__main__":
    asyncio.run(main())
