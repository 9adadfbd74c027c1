"""Measure what guests cost the owner of a machine. Needs root.

`owner_speed_ratio` is the speed of the owner's CPU job beside guests that want every core, over its
speed alone. The baseline is the same load under `nice -n 19` in another login. `yield_delay_s` is
the time from the owner's process on a simulated device to the death of a guest that ignores
SIGTERM, without the notice.

By default the agent is started by hand, which needs cgroup v1. With `--ssh`, it is the unit of
`intertie join --systemd` in the Debian guest (cgroup v2), and the owner logs in with SSH.
"""

import argparse
import asyncio
import os
import shlex
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from statistics import median

from bench.harness import CLUSTER, Figure, Report, require
from devcluster.faults import inject
from devcluster.layout import describe
from intertie.base.values import changed
from intertie.model.lending import Lending
from intertie.model.spec import Accelerators
from intertie.sdk.pool import PoolClient
from regional.domain.settings import Timing
from tests.support.cluster import RealCluster, User, connect, is_running, make_cluster
from tests.support.guest.machine import TIMEOUT_S, USER, running_guest
from tests.support.guest.nodes import GuestNodes, Launch, make_empty_cluster
from tests.support.waiting import eventually

AGENT = "agent-1"
JOB = f"python3 -c {shlex.quote(Path(__file__).with_name('owner_job.py').read_text())}"
JOB_S = 5
NOTICE_MS = 3_000
SPIN = "while :; do :; done"

Login = Callable[[str], str]
"""Runs a script in a new session of the owner, and returns its output."""


def local_login(script: str) -> str:
    """Run a script in a new session on this machine."""
    return subprocess.check_output(["sh", "-c", script], text=True, start_new_session=True)


async def run_job(login: Login, processes: int) -> tuple[float, float]:
    """Return the steps per second of the owner's job, and the cores that it got."""
    speed, cores = (await asyncio.to_thread(login, f"{JOB} {processes} {JOB_S}")).split()
    return float(speed), float(cores)


async def beside_guests(
    user: User, login: Login, processes: int, cores: int
) -> tuple[float, float]:
    """Run the owner's job beside one busy guest for each core."""
    spec = user.spec(f"echo busy; {SPIN}")
    spec = changed(spec, resources=changed(spec.resources, cpu=1_000))
    tasks = [await user.create(spec) for _ in range(cores)]
    for task in tasks:
        await user.wait_for_log(task, b"busy", TIMEOUT_S)
    result = await run_job(login, processes)
    for task in tasks:
        after = await user.client.get_task(str(task.name))
        assert is_running(after), "the guests and their agent have survived"
    await user.clear()
    await user.wait_all(tasks, TIMEOUT_S)
    return result


async def beside_nice(
    login: Login, other: Login, processes: int, cores: int
) -> tuple[float, float]:
    """Run the owner's job beside the same load at the lowest priority of a process."""
    pids = other(f"nice -n 19 sh -c '{SPIN}' >/dev/null 2>&1 & echo $!\n" * cores).split()
    try:
        return await run_job(login, processes)
    finally:
        other(f"kill {' '.join(pids)}")


async def measure_speed(
    report: Report, cluster: RealCluster, login: Login, other: Login, rounds: int
) -> None:
    """Report the median ratios for a job on every core, and for a job on one."""
    cores = int(login("nproc"))
    async with connect(cluster) as user:
        for suffix, processes in (("", cores), ("_one_core", 1)):
            ratios = []
            for _ in range(rounds):
                alone, alone_cores = await run_job(login, processes)
                shared, shared_cores = await beside_guests(user, login, processes, cores)
                niced, _ = await beside_nice(login, other, processes, cores)
                ratios.append((shared / alone, niced / alone, shared_cores / alone_cores))
            speed, baseline, cpu = map(median, zip(*ratios, strict=True))
            report.add(Figure(f"owner_speed_ratio{suffix}", speed, "x", f"nice: {baseline:.2f}"))
            report.add(Figure(f"owner_cpu_ratio{suffix}", cpu, "x"))


async def yield_delay_s(cluster: RealCluster, user: User, *, has_region: bool) -> float:
    """Return the delay of one reclaim beyond its notice."""
    spec = user.spec("trap '' TERM; echo ready; sleep 600")
    resources = changed(spec.resources, accelerators=Accelerators(count=1))
    task = await user.create(changed(spec, resources=resources))
    await user.wait_for_log(task, b"ready")
    assert user.processes(task), "the guest is visible"
    if not has_region:
        cluster.freeze("region")
    started_s = time.perf_counter()
    inject(cluster.layout.root, AGENT, "set", "foreign_memory=2GiB")
    await eventually(lambda: not user.processes(task))
    delay_s = time.perf_counter() - started_s - NOTICE_MS / 1000
    cluster.thaw("region")
    await user.clear()
    inject(cluster.layout.root, AGENT, "clear")
    return delay_s


async def measure_yield(report: Report, cluster: RealCluster, rounds: int) -> None:
    """Report the longest delay, with and without a region."""
    async with PoolClient.from_context("dev", config=cluster.layout.context_file) as pool:
        await pool.set_lending_policy(Lending(notice=NOTICE_MS), "a shorter benchmark")
    async with connect(cluster) as user:
        for metric, has_region in (("yield_delay_s", True), ("yield_delay_offline_s", False)):
            delays = [
                await yield_delay_s(cluster, user, has_region=has_region) for _ in range(rounds)
            ]
            report.add(Figure(metric, max(delays), "s", "target: 10"))


@contextmanager
def one_node(fake_gpus: str) -> Iterator[RealCluster]:
    """Run a development federation that has the production values of what matters here."""
    cluster = make_cluster(agents=1)
    cluster.layout.save(replace(describe(agents=1), fake_gpus=fake_gpus))
    cluster.change(AGENT, "task", low_weight=True)
    cluster.change(AGENT, "capacity", cpu=str(len(os.sched_getaffinity(0))), memory="8GiB")
    cluster.change("region", "timing", heartbeat=f"{Timing().heartbeat_ms}ms")
    try:
        cluster.up()
        yield cluster
    finally:
        cluster.end()


def on_this_machine(report: Report, rounds: int) -> None:
    """Measure the speed without a GPU, because a node keeps some of its cores for each one."""
    with one_node(fake_gpus="") as cluster:
        asyncio.run(measure_speed(report, cluster, local_login, local_login, rounds))
    with one_node(fake_gpus="H100:1") as cluster:
        asyncio.run(measure_yield(report, cluster, rounds))


def in_debian(report: Report, rounds: int) -> None:
    """Measure a node that has joined with the documented command."""
    with contextmanager(running_guest)(user_mode=False) as guest:
        cluster = make_empty_cluster()
        nodes = GuestNodes(guest, cluster)
        try:
            cluster.up()
            nodes.join(Launch.ROOT_UNIT)
            login = partial(guest.output, user=USER)
            asyncio.run(measure_speed(report, cluster, login, guest.output, rounds))
        finally:
            nodes.remove_all()
            cluster.end()


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    parser.add_argument("--ssh", action="store_true", help="measure in the Debian guest")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    guest = ("depmod", "mkfs.ext4", "mmdebstrap", "qemu-system-x86_64", "rsync", "ssh")
    require("root", *CLUSTER, *(guest if options.ssh else ()))
    report = Report("owner-ssh" if options.ssh else "owner", options.output == "json")
    measure = in_debian if options.ssh else on_this_machine
    measure(report, options.rounds)


if __name__ == "__main__":
    main()
