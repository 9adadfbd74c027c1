"""No-op tasks from submission to a cosigned record: `python -m bench.roundtrip [-o json]`.

Runs one replica, one region, two agents and etcd on this machine, with mutual TLS and durable
stores. A task counts once a cosigned log checkpoint covers its run_end record. It measures
twice: with the sandbox, which is the default, and without it.

`sandbox_vs_crun` divides the CPU time per task of all processes, including the client and exited
children, by that of a bare `crun run`. Kernel threads count on neither side.
"""

import asyncio
import json
import multiprocessing
import os
import time
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import uvloop

from bench import bare_crun
from bench.harness import CLUSTER, Figure, Report, report, require
from bench.processes import federation, machine_cpu_s, pids, tree_cpu_s, usage
from devcluster import configs
from devcluster.cluster import Cluster
from devcluster.layout import REGION, TRUST_DOMAIN
from intertie.model.spec import Resources, RunSpec, TaskSpec
from intertie.sdk.client import Client
from tests.support.waiting import eventually

TASKS = 1_500
WINDOW = 400
"""Maximum number of unfinished tasks; enough to keep both agents busy."""
STEADY = (0.2, 0.9)
"""The range of completions over which the rate is measured, excluding warm-up and tail."""
TRUE = "/bin/true"
ORIGIN = f"{TRUST_DOMAIN}/region/{REGION}/metering"


class WithoutSandbox(Cluster):
    """A development cluster whose tasks are plain processes."""

    def _config(self, name: str) -> dict[str, configs.Table]:
        config = super()._config(name)
        if name in self.description.agents:
            config["sandbox"] = {**config["sandbox"], "mode": "off"}
        return config


def spec(number: int) -> TaskSpec:
    """Return a unique no-op task. It is so small that hundreds fit at once and none has to wait."""
    resources = Resources(cpu=10, memory=16 << 20, disk=1 << 20)
    return TaskSpec(
        name=f"no-op-{number}", run=RunSpec(command=(TRUE, str(number))), resources=resources
    )


async def submit(client: Client, seen: dict[str, float]) -> None:
    """Keep the window full."""
    sent = 0
    while sent < TASKS:
        free_slots = WINDOW - (sent - len(seen))
        if free_slots < 100:
            await asyncio.sleep(0.02)
            continue
        count = min(free_slots, TASKS - sent)
        created = await client.create_tasks([spec(sent + n) for n in range(count)])
        assert all(result.error is None for result in created), "a submission failed"
        sent += count


async def collect(billing: Client, seen: dict[str, float]) -> None:
    """Record when a cosigned checkpoint first covers the end of each task."""
    read = 0
    while len(seen) < TASKS:
        notes = await billing.metering.checkpoints(ORIGIN)
        size = int(notes[0].split(b"\n")[1]) if notes else 0
        if size == read:
            await asyncio.sleep(0.05)
            continue
        async for leaves in billing.metering.entries(ORIGIN, read, size):
            now = time.perf_counter()
            for leaf in leaves:
                assert isinstance(leaf, bytes), "billing may read every leaf"
                record = json.loads(leaf)
                if record["kind"] == "run_end" and record["outcome"] == "SUCCEEDED":
                    seen[record["task"]] = now
        read = size


def steady_rate(ends: Sequence[float]) -> float:
    """Return tasks per second over the `STEADY` range."""
    first, last = (int(len(ends) * share) for share in STEADY)
    return (last - first) / (ends[last] - ends[first])


async def measure(cluster: Cluster, out: Report, prefix: str) -> float:
    """Run all tasks, and return the CPU ms of one. The name of each figure starts with `prefix`."""
    config = cluster.layout.context_file
    async with (
        Client.from_context("dev", config=config) as client,
        Client.from_context("dev-billing", config=config) as billing,
    ):
        await client.wait(str((await client.create_task(spec(TASKS))).name))
        before = {name: usage(pid) for name, pid in pids(cluster).items()}
        roots = (os.getpid(), *pids(cluster).values())
        all_before_s = tree_cpu_s(roots)
        machine_before_s = machine_cpu_s()
        seen: dict[str, float] = {}
        start = time.perf_counter()
        async with asyncio.timeout(300), asyncio.TaskGroup() as group:
            group.create_task(submit(client, seen))
            group.create_task(collect(billing, seen))
        wall = time.perf_counter() - start
        rate = steady_rate(sorted(seen.values()))
        out.add(Figure(f"{prefix}tasks_per_s", rate, "tasks/s", "a bare subprocess: about 1,000/s"))
        out.add(Figure(f"{prefix}wall_s", wall, "s", f"{TASKS} tasks, start and tail included"))
        for name, pid in pids(cluster).items():
            spent = usage(pid).cpu_s - before[name].cpu_s
            out.add(Figure(f"{prefix}cpu_ms_per_task.{name}", spent * 1000 / TASKS, "ms/task"))
        all_ms = (tree_cpu_s(roots) - all_before_s) * 1000 / TASKS
        machine_ms = (machine_cpu_s() - machine_before_s) * 1000 / TASKS
        out.add(Figure(f"{prefix}cpu_ms_per_task.all", all_ms, "ms/task"))
        out.add(Figure(f"{prefix}cpu_ms_per_task.machine", machine_ms, "ms/task"))
        return all_ms


async def measure_crun(cluster: Cluster) -> tuple[float, float]:
    """Return the CPU ms of a bare `crun run` with the mounts, namespaces and seccomp of a task.

    The second value is for crun on a read-only mount. That task has no network, so crun creates a
    network namespace and nothing connects it.
    """
    async with Client.from_context("dev", config=cluster.layout.context_file) as client:
        run = RunSpec(command=("/bin/sleep", "600"), network="none")
        task = await client.create_task(
            TaskSpec(name="model", run=run, resources=spec(0).resources)
        )
        pattern = f"**/*{str(task.name).rpartition('/')[2]}*/**/runtime/sandbox/status"
        agents = [cluster.layout.process(name) for name in cluster.description.agents]

        def started() -> list[Path]:
            return [path for agent in agents for path in agent.glob(pattern)]

        await eventually(started, what="the task's container starts")
        config_file = started()[0].with_name("config.json")
        with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
            crun_ms = await asyncio.wrap_future(pool.submit(bare_crun.cpu_ms_per_run, config_file))
        await client.cancel_task(str(task.name))
        await client.wait(str(task.name))
        return crun_ms


def main() -> None:
    """Start a federation, measure, stop it."""
    out = report("roundtrip", __doc__ or "")
    require(*CLUSTER)
    if not configs.has_sandbox():
        raise SystemExit("This machine has no sandbox. Run `intertie server agent doctor`.")
    with federation() as cluster:
        crun_ms, read_only_ms = uvloop.run(measure_crun(cluster))
        out.add(Figure("crun_cpu_ms", crun_ms, "ms/run"))
        out.add(Figure("read_only_crun_cpu_ms", read_only_ms, "ms/run"))
        task_ms = uvloop.run(measure(cluster, out, ""))
        out.add(Figure("sandbox_vs_crun", task_ms / crun_ms, "x", "<= 5"))
        out.add(Figure("sandbox_vs_read_only_crun", task_ms / read_only_ms, "x"))
    with federation(kind=WithoutSandbox) as cluster:
        uvloop.run(measure(cluster, out, "no_sandbox."))


if __name__ == "__main__":
    main()
