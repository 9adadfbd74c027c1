"""Many regions, many agents and a long time: `python -m bench.scale [-o json]`.

- regions: one federation replica on PostgreSQL (fsync on) with 200 regions.
- agents: one region on SQLite with 2,000 agents, in a federation.
- growth: the memory that finished tasks leave in each process (`bench.scale_growth`).
- `--soak 30m` runs `bench.soak` instead.

The servers are real processes with the default timeouts. The peers are those of
`bench.light_peers`. There is one long `on_disconnect: move` task for every two peers, and short
tasks flow throughout. The server is measured, killed with SIGKILL, and restarted, so that all peers
reconnect at once. A false loss is a session that ends while the server is up, or a long task that
is stopped, started again or outlives its node's lease. The exit code is 1 if there is one, or if a
short task fails. The region's `max_nodes` is the number of agents, and its timeouts follow from it.
"""

import argparse
import asyncio
import contextlib
import os
import resource
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import uvloop

from bench.harness import CLUSTER, Figure, Report, quantile, report, require
from bench.light_peers import (
    LONG,
    TIMEOUT_S,
    LightAgent,
    LightRegion,
    Observed,
    connected,
    light_agents,
    light_regions,
)
from bench.processes import DefaultTiming, descriptors, federation, usage
from bench.scale_growth import MIN_TASKS, growth
from bench.soak import soak
from devcluster.cluster import Cluster, StoreChoice
from intertie.base import logs
from intertie.base.clock import SystemClock, SystemIds
from intertie.errors import IntertieError, Reason
from intertie.model.spec import Accelerators, Resources, RunSpec, TaskSpec, Tolerance
from intertie.model.states import OnDisconnect, TaskState
from intertie.sdk.client import Client
from serverlib.config import millis
from tests.support.waiting import eventually

TASKS_PER_S = 5
AFTER_RESTART_S = 30.0
"""Longer than it takes either server to close an idle session."""

Peer = LightAgent | LightRegion


@dataclass
class Trial:
    """Measures one server with its peers.

    Attributes:
        kind: `regions` or `agents`; the prefix of each figure.
        server: The name of the server's process.
        resources: What a long task needs.
    """

    out: Report
    kind: str
    cluster: Cluster
    server: str
    resources: Resources
    watch_s: float
    seen: Observed = field(default_factory=Observed)
    latencies_s: list[float] = field(default_factory=list)
    failed: int = 0

    def add(self, metric: str, value: float, unit: str, note: str = "") -> None:
        self.out.add(Figure(f"{self.kind}.{metric}", value, unit, note))

    @property
    def pid(self) -> int:
        return self.cluster.processes.all()[self.server].pid

    async def run(self, peers: Sequence[Peer]) -> bool:
        """Report all figures. Return whether nothing was lost."""
        self.add("memory_alone", usage(self.pid).resident_mib, "MiB")
        config = self.cluster.layout.context_file
        async with connected(peers, self.seen), Client.from_context("dev", config=config) as user:
            return await self._work(user, len(peers))

    async def _work(self, user: Client, peers: int) -> bool:
        seen, long_tasks = self.seen, peers // 2
        move = Tolerance(on_disconnect=OnDisconnect.MOVE, move_after=1_000)
        spec = TaskSpec(run=RunSpec(command=LONG), resources=self.resources, tolerance=move)
        await user.create_tasks([spec] * long_tasks)
        await self._until(lambda: len(seen.long_runs) >= long_tasks, "the long tasks")
        async with asyncio.TaskGroup() as group:
            flow = group.create_task(self._flow(user, group))
            await self._watch(peers)
            dropped = seen.dropped
            await self._restart(peers)
            await asyncio.sleep(AFTER_RESTART_S)
            flow.cancel()
        dropped += seen.dropped
        disturbed = len(seen.stopped_runs) + len(seen.long_runs) - long_tasks
        note = f"must be 0; sessions: {dropped}, runs: {disturbed}"
        self.add("false_losses", dropped + disturbed, "losses", note)
        if self.kind == "agents":
            self.add("lease_left_s", seen.lease_left_s, "s", "at the latest renewal; must be > 0")
        self.add("failed_tasks", self.failed, "tasks", f"must be 0 of {len(self.latencies_s)}")
        return not (dropped or disturbed or self.failed)

    async def _watch(self, peers: int) -> None:
        before = usage(self.pid), time.process_time(), _database_cpu_s(self.cluster)
        await asyncio.sleep(self.watch_s)
        now, percent = usage(self.pid), 100 / self.watch_s
        load = f"load average {os.getloadavg()[0]:.1f}"
        self.add("cpu", (now.cpu_s - before[0].cpu_s) * percent, "% of a core", load)
        self.add("cpu_peers", (time.process_time() - before[1]) * percent, "% of a core")
        if self.cluster.description.postgres:
            database_s = _database_cpu_s(self.cluster) - before[2]
            self.add("cpu_postgres", database_s * percent, "% of a core")
        self.add("memory", now.resident_mib, "MiB")
        self.add("descriptors", descriptors(self.pid), "descriptors", f"{peers} peers")
        if self.latencies_s:
            note = "submit to result; the task takes 1 s"
            self.add("task_p50_s", quantile(self.latencies_s, 0.5), "s", note)
            self.add("task_p99_s", quantile(self.latencies_s, 0.99), "s")

    async def _restart(self, peers: int) -> None:
        await asyncio.to_thread(self.cluster.kill, self.server)
        killed = time.perf_counter()
        await self._until(lambda: not self.seen.leased, "the end of all sessions")
        self.seen.dropped = 0
        await asyncio.to_thread(self.cluster.start, self.server)
        self.add(
            "restart_s", time.perf_counter() - killed, "s", "from the kill until it is healthy"
        )
        await self._until(lambda: len(self.seen.leased) == peers, "a new lease for each peer")
        note = f"from the kill until all have a lease; load average {os.getloadavg()[0]:.1f}"
        self.add("recovery_s", time.perf_counter() - killed, "s", note)
        self.add("recovery_cpu_s", usage(self.pid).cpu_s, "s")

    async def _flow(self, user: Client, group: asyncio.TaskGroup) -> None:
        while True:
            group.create_task(self._short_task(user))
            await asyncio.sleep(1 / TASKS_PER_S)

    async def _short_task(self, user: Client) -> None:
        started, request_id, problem = time.perf_counter(), SystemIds().uuid7(), ""
        spec = TaskSpec(run=RunSpec(command=("short",)))
        while time.perf_counter() < started + TIMEOUT_S:
            try:
                task = await user.create_task(spec, request_id=request_id)
                task = await user.wait(str(task.name), timeout_s=TIMEOUT_S)
                problem = "" if task.state is TaskState.SUCCEEDED else f"{task.name}: {task.state}"
                break
            except IntertieError as exc:
                problem = str(exc)
                if exc.reason is not Reason.UNREACHABLE:  # The SDK gives up before the restart.
                    break
        self.latencies_s.append(time.perf_counter() - started)
        if problem:
            self.failed += 1
            print(f"a short task failed: {problem}", file=sys.stderr)

    async def _until(self, condition: Callable[[], bool], what: str) -> None:
        await eventually(condition, TIMEOUT_S, 0.05, what=what)


def _database_cpu_s(cluster: Cluster) -> float:
    """Return the CPU time of PostgreSQL's live processes, or 0 if the cluster has none."""
    if not cluster.description.postgres:
        return 0.0
    parent, total = cluster.processes.all()["postgres"].pid, 0.0
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError, StopIteration):  # The process has exited.
            if int(stat.read_bytes().rpartition(b")")[2].split()[1]) == parent:
                total += usage(int(stat.parent.name)).cpu_s
    return total


def many_regions(out: Report, runner: asyncio.Runner, count: int, watch_s: float) -> bool:
    """Measure a replica with `count` regions. Return whether nothing was lost."""
    with federation(1, DefaultTiming, StoreChoice(kind="postgres")) as cluster:
        cluster.stop_region("region")
        trial = Trial(out, "regions", cluster, "federation", Resources(), watch_s)

        async def run() -> bool:
            peers = light_regions(cluster, count, trial.seen, has_beacon=True)
            is_intact = await trial.run(peers)
            trial.add("logs_cosigned", sum(peer.is_cosigned for peer in peers), "logs")
            return is_intact

        return runner.run(run())


def many_agents(out: Report, runner: asyncio.Runner, count: int, watch_s: float) -> bool:
    """Measure a region with `count` agents. Return whether nothing was lost."""
    DefaultTiming.max_nodes = count
    with federation(1, DefaultTiming) as cluster:
        cluster.kill("agent-1")
        whole_node = Resources(accelerators=Accelerators(count=8))
        trial = Trial(out, "agents", cluster, "region", whole_node, watch_s)

        async def run() -> bool:
            return await trial.run(light_agents(cluster, count, trial.seen))

        return runner.run(run())


def main() -> int:
    """Run the parts that the options select, and return the exit code."""
    parser = argparse.ArgumentParser(add_help=False)
    parser.add_argument("--regions", type=int, default=200, help="0 skips this part")
    parser.add_argument("--agents", type=int, default=2_000, help="0 skips this part")
    parser.add_argument("--tasks", type=int, default=24_000, help="for growth; 0 skips this part")
    parser.add_argument("--watch", type=millis, default="1m", help="how long CPU is measured")
    parser.add_argument("--soak", type=millis, default=0, help="how long to soak, such as 30m")
    if {"-h", "--help"} & set(sys.argv):
        parser.print_help()
    options, sys.argv[1:] = parser.parse_known_args()
    if 0 < options.tasks < MIN_TASKS:
        parser.error(f"--tasks must be 0 or at least {MIN_TASKS}")
    out = report("scale", __doc__ or "")
    require(*CLUSTER, *(("postgres",) if options.regions and not options.soak else ()))
    if options.soak:
        return 0 if soak(out, options.soak / 1000) else 1
    logs.set_up(SystemClock(), service="peers", level="ERROR")
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    parts = ((many_regions, options.regions), (many_agents, options.agents))
    # One loop for all parts, because gRPC delivers late events to the loop of the closed channels.
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        results = [part(out, runner, count, options.watch / 1000) for part, count in parts if count]
        if options.tasks:
            results.append(growth(out, runner, options.tasks))
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
