"""The parts of `bench.control_plane` that run commands, and that compare with Slurm.

Slurm is Debian's, with one node on loopback. It has no accounting database and no sandbox there,
and it acknowledges a change before it is on disk.
"""

import asyncio
import os
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path

from bench.control_plane_queue import create_all, gpu_task
from bench.harness import Figure, Report
from bench.light_peers import GPUS, TIMEOUT_S, Observed, connected, light_agents
from bench.processes import pids, tree_cpu_s
from bench.roundtrip import TRUE, spec
from devcluster.cluster import Cluster
from intertie.base.values import changed
from intertie.model.states import TaskState
from intertie.sdk.client import Client
from intertie.sdk.contexts import VARIABLE
from tests.support.slurm import Slurm, running_slurm
from tests.support.waiting import eventually, eventually_sync

INTERTIE = (str(Path(sys.executable).with_name("intertie")), "--context", "dev")
FLOOR = (sys.executable, "-c", "import grpc, google.protobuf.message")
NO_SANDBOX = "Slurm has no sandbox and no accounting"


@dataclass(frozen=True, slots=True)
class CommandTime:
    """How long a command took, and the CPU time of its process."""

    wall_s: float
    cpu_s: float


def run_command(cluster: Cluster, *command: str, context_file: Path | None = None) -> CommandTime:
    """Run a command in an empty directory, by default with the contexts of the cluster."""
    environment = {**os.environ, VARIABLE: str(context_file or cluster.layout.context_file)}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)  # An installed package has its bytecode.
    with tempfile.TemporaryDirectory() as directory:
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        started = time.perf_counter()
        done = subprocess.run(
            command, cwd=directory, env=environment, capture_output=True, text=True, check=False
        )
        wall_s = time.perf_counter() - started
    assert done.returncode == 0, done.stderr
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return CommandTime(wall_s, after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime)


async def command_times(out: Report, cluster: Cluster, rounds: int) -> None:
    """Report everyday commands against the floor. They take turns, and each figure is a median."""
    async with Client.from_context("dev", config=cluster.layout.context_file) as client:
        (name,) = await create_all(client, [spec(0)])
        await client.wait(name, timeout_s=TIMEOUT_S)
        waiting = await create_all(client, [gpu_task(1)] * (rounds + 1))
    times = defaultdict(list)
    for task in waiting:
        commands = {
            "floor": FLOOR,
            "list": (*INTERTIE, "task", "list"),
            "show": (*INTERTIE, "task", "show", name),
            "logs": (*INTERTIE, "task", "logs", name),
            "cancel": (*INTERTIE, "task", "cancel", task),
            "submit": (*INTERTIE, "submit", "--", TRUE),
        }
        for kind, command in commands.items():
            times[kind].append(run_command(cluster, *command))
    # The first round fills the caches of the operating system and of Python.
    wall_s = {kind: statistics.median(t.wall_s for t in each[1:]) for kind, each in times.items()}
    cpu_s = {kind: statistics.median(t.cpu_s for t in each[1:]) for kind, each in times.items()}
    targets = {"list": "<= 4; ", "submit": "<= 5; "}
    for kind in list(times)[1:]:
        note = (
            f"{targets.get(kind, '')}{wall_s[kind]:.2f} s against {wall_s['floor']:.2f} s; "
            f"{cpu_s[kind] / cpu_s['floor']:.1f} in CPU time"
        )
        out.add(Figure(f"{kind}_vs_floor", wall_s[kind] / wall_s["floor"], "x", note))


async def cancel_times(out: Report, cluster: Cluster, count: int) -> None:
    """Report how long one command needs to cancel separate jobs that wait for a busy node."""
    seen = Observed()
    (agent,) = light_agents(cluster, 1, seen)
    config = cluster.layout.context_file
    async with connected([agent], seen), Client.from_context("dev", config=config) as client:
        await create_all(client, [gpu_task(GPUS)])
        await eventually(lambda: bool(agent.working), TIMEOUT_S, what="a full node")
        await create_all(client, [changed(gpu_task(1), labels={"sweep": "a"})] * count)
        leader = [pids(cluster)["federation"]]
        before_s = tree_cpu_s(leader)
        command = (*INTERTIE, "task", "cancel", "--label", "sweep=a", "--yes")
        took = await asyncio.to_thread(run_command, cluster, *command)
        leader_s = tree_cpu_s(leader) - before_s
        # The few tasks in the region's queue stay CANCELLING until it confirms.
        left = await client.count_tasks("state != CANCELLED AND state != CANCELLING")
        assert left == 1, f"{left - 1} tasks were not cancelled"
    note = f"{count} tasks; CPU: command {took.cpu_s:.1f} s, leader {leader_s:.1f} s"
    out.add(Figure("cancel_s", took.wall_s, "s", note))
    with running_slurm(1) as slurm:
        slurm.sbatch("sleep 1d", "--exclusive")
        _sbatch_many(slurm, count, "--job-name=sweep")
        assert len(slurm.jobs()) == count + 1
        started = time.perf_counter()
        slurm.run("scancel", "--name=sweep")
        slurm_s = time.perf_counter() - started
        assert len(slurm.jobs()) == 1
    out.add(Figure("cancel_vs_slurm", took.wall_s / slurm_s, "x", f"<= 1.5; {slurm_s:.2f} s"))


async def empty_task_cpu(out: Report, cluster: Cluster, count: int) -> None:
    """Report the CPU time of all servers, agents and their children for an empty task."""
    async with Client.from_context("dev", config=cluster.layout.context_file) as client:
        await client.wait_all(await create_all(client, [spec(count)]))
        roots = pids(cluster).values()
        before_s = tree_cpu_s(roots)
        names = await create_all(client, [spec(number) for number in range(count)])
        tasks = await client.wait_all(names, timeout_s=TIMEOUT_S)
        assert all(task.state is TaskState.SUCCEEDED for task in tasks.values())
        task_ms = (tree_cpu_s(roots) - before_s) * 1000 / count
    out.add(Figure("empty_task_cpu_ms", task_ms, "ms/task", "with sandbox and metering"))
    with running_slurm(1) as slurm:
        before_s = tree_cpu_s([slurm.pid])
        _sbatch_many(slurm, count)
        eventually_sync(lambda: not slurm.jobs(), TIMEOUT_S + 3 * count, 1, what="no Slurm job")
        slurm_ms = (tree_cpu_s([slurm.pid]) - before_s) * 1000 / count
    note = f"{slurm_ms:.1f} ms; {NO_SANDBOX}"
    out.add(Figure("empty_task_cpu_vs_slurm", task_ms / slurm_ms, "x", note))


def _sbatch_many(slurm: Slurm, count: int, *options: str) -> None:
    for _ in range(count):
        slurm.sbatch(TRUE, *options)
