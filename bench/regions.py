"""Cost of 100 regions for one replica: `python -m bench.regions [-o json]`.

The replica is a separate process with SQLite and mutual TLS. The regions are fakes inside the
benchmark's process, each with a real session and its own CA. They renew leases, send a summary
every two seconds, make offers, and end runs immediately. The figures therefore exclude the work of
real regions, such as stores, nodes and metering.

- memory: resident memory of the replica, without and with the regions.
- idle: CPU of the replica without tasks.
- busy: CPU of the replica at 500 tasks per second.
"""

import asyncio
import time
import uuid
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from bench.harness import Figure, Replica, Report, replica, report
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.model.federation_session import Assign, FromFederation, LeaseGrant, RunClosed
from intertie.model.spec import RunSpec, TaskSpec
from intertie.wire.tasks import spec_to_pb
from tests.support.fakes import region_client
from tests.support.fakes.region_client import FakeRegion

REGIONS = 100
WATCH_S = 20.0
DRAIN_S = 120.0
RATE, BATCH = 500, 50
PARENT = "projects/bench"
COUNTRIES = ("DE/DE-HE", "FR/FR-IDF", "CN/CN-GZ", "US/US-VA", "GB/GB-LND")


@dataclass(slots=True)
class Closed:
    """Counts the runs that the federation has closed, and signals when all are."""

    wanted: int
    count: int = 0
    all: asyncio.Event = field(default_factory=asyncio.Event)


class QuickRegion(FakeRegion):
    """Ends a run as soon as it has accepted it."""

    def __init__(self, server: Replica, name: str, path: str, closed_runs: Closed) -> None:
        super().__init__(server.channel(f"{name}:scheduler"), name, path)
        self._closed_runs = closed_runs

    @property
    def is_connected(self) -> bool:
        """Whether the region's first session is still open."""
        return self._call is not None and not self._call.done()

    async def _on(self, message: FromFederation) -> None:
        await super()._on(message)
        if isinstance(message, Assign) and message.assignment.task in self.runs:
            await self.end(message.assignment.task)
        elif isinstance(message, RunClosed):
            self._closed_runs.count += 1
            if self._closed_runs.count >= self._closed_runs.wanted:
                self._closed_runs.all.set()
        if not isinstance(message, LeaseGrant):
            self.received.clear()


def main() -> None:
    """Report all figures."""
    region_client.HEARTBEAT_S = 2.0  # The production default; tests use a shorter interval.
    asyncio.run(measure(report("regions", __doc__ or "")))


async def measure(out: Report) -> None:
    """Attach the regions, then measure when idle and under load."""
    names = [f"region-{number:03d}" for number in range(REGIONS)]
    async with replica(regions=names) as server:
        before = resident_mib(server)
        closed = Closed(int(RATE * WATCH_S))
        regions = [
            QuickRegion(server, name, f"{COUNTRIES[number % len(COUNTRIES)]}/site-{number}", closed)
            for number, name in enumerate(names)
        ]
        for region in regions:
            await region.attach()
        await asyncio.sleep(2.0)
        after = resident_mib(server)
        out.add(Figure("memory_alone", before, "MiB"))
        out.add(Figure("memory_attached", after, "MiB", f"{REGIONS} regions"))
        out.add(Figure("memory_per_region", (after - before) / REGIONS * 1024, "KiB"))
        used = server.cpu_seconds()
        await asyncio.sleep(WATCH_S)
        idle = (server.cpu_seconds() - used) / WATCH_S
        out.add(Figure("cpu_idle", 100 * idle, "% of a core"))
        out.add(Figure("cpu_idle_per_region", 1e6 * idle / REGIONS, "us/s"))
        await work(out, server, closed)
        out.add(Figure("memory_after_work", resident_mib(server), "MiB"))
        lost = sum(not region.is_connected for region in regions)
        out.add(Figure("sessions_lost", lost, "regions", "before the benchmark disconnects them"))
        for region in regions:
            await region.detach()


async def work(out: Report, server: Replica, closed: Closed) -> None:
    """Submit tasks at a fixed rate from one client."""
    stub: Any = TaskServiceStub(server.channel("project/bench/ann"))
    clock, used = asyncio.get_running_loop().time, server.cpu_seconds()
    started_at, own = clock(), time.process_time()
    async with asyncio.TaskGroup() as calls:
        for first in range(0, closed.wanted, BATCH):
            await asyncio.sleep(max(0.0, started_at + first / RATE - clock()))
            calls.create_task(_submit(stub, first))
    took = clock() - started_at
    await asyncio.wait_for(closed.all.wait(), DRAIN_S)
    drained, used = clock() - started_at, server.cpu_seconds() - used
    own, sent = time.process_time() - own, closed.wanted
    out.add(Figure("submitted_per_s", sent / took, "tasks/s", f"target: {RATE}"))
    out.add(Figure("finished_per_s", sent / drained, "tasks/s"))
    out.add(Figure("cpu_busy", 100 * used / drained, "% of a core"))
    out.add(Figure("cpu_per_task", 1e6 * used / sent, "us", "submit, route, assign, end, close"))
    out.add(
        Figure("cpu_regions", 100 * own / drained, "% of a core", "all regions and the submitter")
    )


async def _submit(stub: Any, first: int) -> None:
    response = await stub.BatchCreateTasks(_batch(first), timeout=120)
    assert all(result.task for result in response.results), response.results[0]


def _batch(first: int) -> pb.BatchCreateTasksRequest:
    items = [
        pb.BatchCreateTasksItem(
            spec=spec_to_pb(TaskSpec(run=RunSpec(command=("true", str(number))))),
            request_id=str(uuid.uuid5(uuid.NAMESPACE_OID, f"bench {number}")),
        )
        for number in range(first, first + BATCH)
    ]
    return pb.BatchCreateTasksRequest(parent=PARENT, requests=items)


def resident_mib(server: Replica) -> float:
    """Return the replica's resident memory in MiB."""
    status = Path(f"/proc/{server.process.pid}/status").read_text(encoding="ascii")
    line = next(line for line in status.splitlines() if line.startswith("VmRSS:"))
    return int(line.split()[1]) / 1024


if __name__ == "__main__":
    main()
