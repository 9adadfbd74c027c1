"""What a full federation costs: `python -m bench.control_plane [PART]... [-o json]`.

part        figures
waiting     waiting_cores, start_behind_queue_vs_empty and freed_gpu_idle_s.one_region: a real
            region with a full node of eight GPUs, and a free node without any
full        leader_cores_full and freed_gpu_idle_s.many_regions: light regions, all of them full
cancel      cancel_vs_slurm
commands    list_vs_floor, submit_vs_floor, and the same for show, logs and cancel
life-cycles life_cycles_per_s.N: empty tasks on N light regions, until their usage is cosigned
restart     restart_s, and list_running_vs_empty beside the same queue
empty-task  empty_task_cpu_ms and empty_task_cpu_vs_slurm

The servers are real processes on SQLite with default settings. The peers are those of
`bench.light_peers`, and share the machine with them. The parts with Slurm need root.

    python -m bench.control_plane waiting full --scale 0.2 --watch 10s
    python -m bench.control_plane waiting --run-time 2s --seed 7 --figure waiting_cores
"""

import argparse
import asyncio
import random
import resource
import statistics
import time
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass

import uvloop

from bench import control_plane_commands as commands
from bench.control_plane_queue import (
    SAMPLE_PAUSE_S,
    Queue,
    cores,
    create_all,
    gpu_task,
    idle_times_s,
    projects,
    start_times_s,
)
from bench.harness import CLUSTER, Figure, Report, at_concurrency, quantile, require
from bench.light_peers import (
    TIMEOUT_S,
    LightNode,
    Observed,
    connected,
    light_agents,
    light_regions,
)
from bench.processes import DefaultTiming, federation, pids, usage
from devcluster.cluster import Cluster, StoreChoice
from intertie.base import logs
from intertie.base.clock import SystemClock
from intertie.sdk.client import Client
from serverlib.config import millis
from tests.support.waiting import eventually

SETTLE_S = 5.0
"""The time between the last submission and the first measurement."""
STARTS = 10
TASKS_PER_REGION = 16
"""Unfinished tasks in `life-cycles`, which is twice what a light region runs at once."""


@dataclass(frozen=True, slots=True)
class Bench:
    """The options of a run. See `--help`."""

    out: Report
    scale: float
    watch_s: float
    run_s: float
    seed: int
    samples: int
    figures: Sequence[str]

    def scaled(self, count: int) -> int:
        """Return a size of the full benchmark, scaled."""
        return max(1, round(count * self.scale))

    def wants(self, figure: str) -> bool:
        """Return whether a figure is selected."""
        return not self.figures or figure in self.figures

    def add(self, metric: str, value: float, unit: str, note: str = "") -> None:
        """Report a figure."""
        self.out.add(Figure(metric, value, unit, note))

    def queue(
        self, clients: Sequence[Client], nodes: Sequence[LightNode], seen: Observed, sizes: int
    ) -> Queue:
        """Return a queue with the selected mix of sizes and run time."""
        return Queue(clients, nodes, seen, sizes, self.run_s, random.Random(self.seed))


async def waiting(bench: Bench, cluster: Cluster) -> None:
    """Four projects queue 2,000 tasks of 1,000 sizes for one node."""
    seen = Observed()
    nodes = light_agents(cluster, 1, seen)
    measures_starts = bench.wants("start_behind_queue_vs_empty")
    async with connected(nodes, seen), projects(cluster, 5) as (other, *clients):
        queue = bench.queue(clients, nodes, seen, bench.scaled(1_000))
        await queue.fill_nodes()
        empty_s = await start_times_s(other, STARTS + 1) if measures_starts else []
        async with queue.waiting(bench.scaled(2_000)):
            await asyncio.sleep(SETTLE_S)
            if bench.wants("waiting_cores"):
                used = await cores(cluster, ("federation", "region"), bench.watch_s)
                note = f"<= 0.15; federation {used['federation']:.2f}, region {used['region']:.2f}"
                bench.add("waiting_cores", used["federation"] + used["region"], "cores", note)
            if measures_starts:
                median_s = statistics.median(empty_s[1:])
                slowest_s = max(await start_times_s(other, STARTS))
                note = f"<= 4; {slowest_s:.3f} s against {median_s:.3f} s"
                bench.add("start_behind_queue_vs_empty", slowest_s / median_s, "x", note)
            await _freed_gpus(bench, "one_region", nodes)


async def full(bench: Bench, cluster: Cluster) -> None:
    """100 projects queue ten sizes each, two tasks of each size, for 50 regions."""
    cluster.stop_region("region")
    seen = Observed()
    regions = light_regions(cluster, bench.scaled(50), seen)
    nodes = [region.node for region in regions]
    async with connected(regions, seen), projects(cluster, bench.scaled(100)) as clients:
        queue = bench.queue(clients, nodes, seen, 10 * len(clients))
        await queue.fill_nodes()
        # Each region takes a short queue of its own.
        async with queue.waiting(2 * queue.sizes + TASKS_PER_REGION * len(regions)):
            await asyncio.sleep(SETTLE_S)
            if bench.wants("leader_cores_full"):
                before = seen.offer_requests
                used = await cores(cluster, ("federation",), bench.watch_s)
                note = f"<= 0.2; the regions use {used['peers']:.2f}, and at most 1"
                bench.add("leader_cores_full", used["federation"], "cores", note)
                rate = (seen.offer_requests - before) / bench.watch_s
                bench.add("offer_requests_per_s", rate, "1/s")
            await _freed_gpus(bench, "many_regions", nodes)


async def _freed_gpus(bench: Bench, name: str, nodes: Sequence[LightNode]) -> None:
    if not bench.wants("freed_gpu_idle_s"):
        return
    # A region's own queue hides the federation's delay, so the second series empties that queue.
    series = {name: (nodes, SAMPLE_PAUSE_S), f"{name}.drained": (nodes[:1], 0.0)}
    for suffix, (some, pause_s) in series.items():
        times_s = await idle_times_s(some, bench.samples, pause_s)
        note = f"<= 1; 95th percentile of {len(times_s)}, the longest {max(times_s):.2f} s"
        bench.add(f"freed_gpu_idle_s.{suffix}", quantile(times_s, 0.95), "s", note)


def life_cycles(count: int) -> Part:
    """Return the part that runs 10,000 empty tasks on `count` regions."""

    async def measure(bench: Bench, cluster: Cluster) -> None:
        cluster.stop_region("region")
        seen = Observed()
        regions = light_regions(cluster, bench.scaled(count), seen)
        tasks = bench.scaled(10_000)
        window = min(TASKS_PER_REGION * len(regions), 1_000)
        leader = pids(cluster)["federation"]
        async with connected(regions, seen), projects(cluster, 1) as (client,):
            before_s = usage(leader).cpu_s
            peers_before_s = time.process_time()
            started = time.perf_counter()
            sent = 0
            while seen.closed_runs < tasks:
                batch = min(window - (sent - seen.closed_runs), tasks - sent)
                await create_all(client, [gpu_task(1, command=("sleep", "0"))] * batch)
                sent += batch
                await asyncio.sleep(0.05)
            for region in regions:
                await eventually(region.is_metered, TIMEOUT_S, 0.05, what="cosigned usage")
            took_s = time.perf_counter() - started
            leader_s = usage(leader).cpu_s - before_s
            peer_cores = (time.process_time() - peers_before_s) / took_s
            assert await client.count_tasks("state = SUCCEEDED") == tasks
        note = f"the regions use {peer_cores:.2f} cores; near 1, they are the limit"
        bench.add(f"life_cycles_per_s.{len(regions)}", tasks / took_s, "tasks/s", note)
        bench.add(f"life_cycles_per_leader_cpu_s.{len(regions)}", tasks / leader_s, "tasks/s")

    return measure


async def restart(bench: Bench, cluster: Cluster) -> None:
    """The leader is killed while 100,000 tasks of twelve sizes wait."""
    seen = Observed()
    nodes = light_agents(cluster, 1, seen)
    tasks = bench.scaled(100_000)
    async with connected(nodes, seen), projects(cluster, 1) as (client,):

        async def list_running(_: int) -> None:
            running = [task async for task in client.list_tasks("state = RUNNING")]
            assert len(running) == 1

        queue = Queue([client], nodes, seen, 12, 0, random.Random(bench.seed))
        await queue.fill_nodes()
        empty_s = statistics.median(await at_concurrency(21, 1, list_running))
        leader = pids(cluster)["federation"]
        before_mib = usage(leader).resident_mib
        async with queue.waiting(tasks - 10):  # The default quota also counts the first tasks.
            await asyncio.sleep(SETTLE_S)
            task_kib = (usage(leader).resident_mib - before_mib) * 1024 / tasks
            bench.add("waiting_task_kib", task_kib, "KiB")
            full_s = statistics.median(await at_concurrency(21, 1, list_running))
            note = f"{full_s * 1000:.1f} ms against {empty_s * 1000:.1f} ms"
            bench.add("list_running_vs_empty", full_s / empty_s, "x", note)
            await asyncio.to_thread(cluster.kill, "federation")
            killed = time.perf_counter()
            await asyncio.to_thread(cluster.start, "federation")
            await list_running(0)
            note = f"from the kill until it answers, with {tasks} waiting tasks"
            bench.add("restart_s", time.perf_counter() - killed, "s", note)
            bench.add("restart_cpu_s", usage(pids(cluster)["federation"]).cpu_s, "s")


async def _cancel(bench: Bench, cluster: Cluster) -> None:
    await commands.cancel_times(bench.out, cluster, bench.scaled(10_000))


async def _commands(bench: Bench, cluster: Cluster) -> None:
    await commands.command_times(bench.out, cluster, max(3, bench.scaled(15)))


async def _empty_task(bench: Bench, cluster: Cluster) -> None:
    await commands.empty_task_cpu(bench.out, cluster, bench.scaled(200))


Part = Callable[[Bench, Cluster], Coroutine[None, None, None]]
PARTS: dict[str, Sequence[Part]] = {
    "waiting": [waiting],
    "full": [full],
    "cancel": [_cancel],
    "commands": [_commands],
    "life-cycles": [life_cycles(50), life_cycles(500)],
    "restart": [restart],
    "empty-task": [_empty_task],
}
"""Each function gets a new federation."""
QUEUE_FIGURES = {
    "waiting_cores": ("waiting",),
    "start_behind_queue_vs_empty": ("waiting",),
    "leader_cores_full": ("full",),
    "freed_gpu_idle_s": ("waiting", "full"),
}
"""The figures that take time of their own within a part, and their parts."""


def _parse() -> argparse.Namespace:
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=formatter)
    parser.add_argument("parts", nargs="*", metavar="PART", help="default: all")
    parser.add_argument("--figure", action="append", choices=QUEUE_FIGURES, default=[])
    parser.add_argument("--scale", type=float, default=1, help="multiplies all sizes")
    parser.add_argument("--watch", type=millis, default="30s", help="how long CPU is measured")
    parser.add_argument("--samples", type=int, default=60, help="of freed_gpu_idle_s")
    parser.add_argument("--seed", type=int, default=0, help="selects the mix of sizes")
    parser.add_argument(
        "--run-time", type=millis, default=0, help="runs end after about this time; default: never"
    )
    parser.add_argument("--store", choices=["sqlite", "postgres"], default="sqlite")
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    options = parser.parse_args()
    if unknown := set(options.parts) - PARTS.keys():
        parser.error(f"no part {', '.join(unknown)}; choose from {', '.join(PARTS)}")
    return options


def main() -> None:
    """Run the parts that the options select."""
    options = _parse()
    of_figures = dict.fromkeys(part for each in options.figure for part in QUEUE_FIGURES[each])
    parts = options.parts or of_figures or PARTS
    slurm = ("root", "slurmctld") if {"cancel", "empty-task"} & set(parts) else ()
    require(*CLUSTER, *slurm, *(("postgres",) if options.store == "postgres" else ()))
    logs.set_up(SystemClock(), service="peers", level="ERROR")
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    bench = Bench(
        out=Report("control_plane", options.output == "json", options.store),
        scale=options.scale,
        watch_s=options.watch / 1000,
        run_s=options.run_time / 1000,
        seed=options.seed,
        samples=options.samples,
        figures=options.figure,
    )
    # One loop for all parts, because gRPC delivers late events to the loop of the closed channels.
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        for measure in (each for part in parts for each in PARTS[part]):
            with federation(1, DefaultTiming, StoreChoice(kind=options.store)) as cluster:
                runner.run(measure(bench, cluster))


if __name__ == "__main__":
    main()
