"""A hundred regions at one replica: `python -m bench.regions [-o json]`.

The replica is a process of its own (SQLite, mutual TLS). The regions are real links of scripted
ones (`tests.support.fakes.region_client`), all in the process of the bench, each under a
certificate of its own CA: they say hello, have a lease, send a summary every two seconds as real
ones do by their defaults, answer offers, accept and end runs at once. What real regions do beside
(stores, nodes, metering) is not in the figures.

memory     resident, before and with the regions attached
idle       CPU of the replica, no task at all
busy       CPU of the replica at 500 tasks a second, submitted in batches, run and closed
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
    """How many runs the federation has closed, and when there will have been enough."""

    wanted: int
    count: int = 0
    all: asyncio.Event = field(default_factory=asyncio.Event)


class QuickRegion(FakeRegion):
    """Ends a run as soon as it has accepted it."""

    def __init__(self, server: Replica, name: str, path: str, closed_runs: Closed) -> None:
        super().__init__(server.channel(f"{name}:scheduler"), name, path)
        self._closed_runs = closed_runs

    @property
    def is_linked(self) -> bool:
        """Whether its first stream still stands."""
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
            self.heard.clear()


def main() -> None:
    """All figures."""
    region_client.HEARTBEAT_S = 2.0  # as a region by its defaults; tests heartbeat faster
    asyncio.run(measure(report("regions", __doc__ or "")))


async def measure(to: Report) -> None:
    """Attach, idle, work."""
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
        to.add(Figure("memory_alone", before, "MiB"))
        to.add(Figure("memory_attached", after, "MiB", f"{REGIONS} regions"))
        to.add(Figure("memory_a_region", (after - before) / REGIONS * 1024, "KiB"))
        used = server.cpu_seconds()
        await asyncio.sleep(WATCH_S)
        idle = (server.cpu_seconds() - used) / WATCH_S
        to.add(Figure("cpu_idle", 100 * idle, "% of a core"))
        to.add(Figure("cpu_idle_a_region", 1e6 * idle / REGIONS, "us a second"))
        await work(to, server, closed)
        to.add(Figure("memory_after_work", resident_mib(server), "MiB"))
        lost = sum(not region.is_linked for region in regions)
        to.add(Figure("links_lost", lost, "regions", "before the bench ends them all at once"))
        for region in regions:
            await region.detach()


async def work(to: Report, server: Replica, closed: Closed) -> None:
    """Tasks at a rate, all from one submitter."""
    stub: Any = TaskServiceStub(server.channel("project/bench/ann"))
    clock, used = asyncio.get_running_loop().time, server.cpu_seconds()
    began, own = clock(), time.process_time()
    async with asyncio.TaskGroup() as calls:
        for first in range(0, closed.wanted, BATCH):
            await asyncio.sleep(max(0.0, began + first / RATE - clock()))
            calls.create_task(_submit(stub, first))
    took = clock() - began
    await asyncio.wait_for(closed.all.wait(), DRAIN_S)
    drained, used = clock() - began, server.cpu_seconds() - used
    own, sent = time.process_time() - own, closed.wanted
    to.add(Figure("submitted_per_s", sent / took, "tasks/s", f"asked: {RATE}"))
    to.add(Figure("finished_per_s", sent / drained, "tasks/s"))
    to.add(Figure("cpu_busy", 100 * used / drained, "% of a core"))
    to.add(Figure("cpu_a_task", 1e6 * used / sent, "us", "submit, route, assign, end, close"))
    to.add(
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
    """Of the replica."""
    status = Path(f"/proc/{server.process.pid}/status").read_text(encoding="ascii")
    line = next(line for line in status.splitlines() if line.startswith("VmRSS:"))
    return int(line.split()[1]) / 1024


if __name__ == "__main__":
    main()
