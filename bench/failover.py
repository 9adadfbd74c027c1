"""Leader failover under load: `python -m bench.failover [--kills N]`.

Three replicas share one PostgreSQL (fsync on) and one etcd, with leases of 2 s. The leader is
repeatedly killed with SIGKILL and restarted. The figures are the gap between acknowledgements
around each kill, and the number of acknowledged tasks that are missing at the end.
"""

import argparse
import asyncio
import json
import random
import sys
import tempfile
import uuid
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import grpc.aio

from bench.harness import Figure, Report, quantile, report, require
from bench.submit import PARENT
from devcluster.ports import free_ports
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.base.clock import SystemClock
from intertie.identity.load import IdentityDirectory
from intertie.identity.spiffe import federation_dns_name
from intertie.model.spec import RunSpec, TaskSpec
from intertie.transport.channel import open_channel
from intertie.transport.credentials import channel_credentials
from intertie.wire.tasks import spec_to_pb
from serverlib.etcd.client import EtcdClient
from tests.support.etcd_server import running_etcd
from tests.support.pki import FederationPki, federation_pki
from tests.support.postgres import running_postgres
from tests.support.waiting import eventually

REPLICAS = ("r1", "r2", "r3")
KILLS = 20
"""Default for `--kills`."""
TTL_S = 2
WORKERS = 8
LEADER_KEY = "federation/leader"
RETRYABLE = {
    grpc.StatusCode.UNAVAILABLE,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.CANCELLED,
}


@dataclass(slots=True)
class Cluster:
    """Replica processes with their shared store and etcd."""

    root: Path
    pki: FederationPki
    store: str
    etcd: EtcdClient
    endpoints: list[str]
    ports: dict[str, int]
    processes: dict[str, asyncio.subprocess.Process] = field(default_factory=dict)

    async def spawn(self, name: str) -> None:
        """Start a replica and wait until it serves or stands by."""
        identity = self.root / f"identity-{name}"
        if not identity.exists():
            self.pki.directory(f"federation/{name}", path=identity)
        address = f"127.0.0.1:{self.ports[name]}"
        flags = [
            f"state_dir={self.root / name}",
            f"identity_dir={identity}",
            f"replica={name}",
            f"listen={address}",
            f"store={self.store}",
            f"blobs={self.root / 'blobs'}",
            f"keys_dir={self.root / 'keys'}",
            f"replicas.address={address}",
            f"etcd.endpoints={json.dumps(self.endpoints)}",
            f"etcd.ttl_seconds={TTL_S}",
            "log_level=ERROR",
        ]
        self.processes[name] = process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "federation"),
            *(part for flag in flags for part in ("--set", flag)),
            stdout=asyncio.subprocess.PIPE,
        )
        assert process.stdout is not None
        assert await asyncio.wait_for(process.stdout.readline(), 60), f"{name} did not start"

    async def leader(self) -> str:
        """Return the name of the leader, or "" if there is none."""
        entry = await self.etcd.get(LEADER_KEY)
        if entry is None:
            return ""
        port = int(entry.value.rpartition(b":")[2])
        return next(name for name, known in self.ports.items() if known == port)

    def tasks(self) -> Any:
        """Return a task service stub that can use any replica."""
        return TaskServiceStub(self.channel(random.Random(0).sample(REPLICAS, len(REPLICAS))))

    def channel(self, order: Sequence[str]) -> grpc.aio.Channel:
        """Open a client channel to the first of these replicas that responds."""
        path = self.pki.directory("project/bench/ann")
        target = "ipv4:" + ",".join(f"127.0.0.1:{self.ports[name]}" for name in order)
        credentials = channel_credentials(IdentityDirectory(path, self.pki.trust_domain).current)
        name = federation_dns_name(self.pki.trust_domain)
        return open_channel(target, name, credentials, SystemClock())


@asynccontextmanager
async def cluster() -> AsyncIterator[Cluster]:
    """Start the replicas and wait until they serve requests."""
    with (
        tempfile.TemporaryDirectory(prefix="intertie-bench-") as name,
        running_postgres(fsync=True) as postgres,
        running_etcd(Path(name) / "etcd") as etcd,
    ):
        root = Path(name)
        ports = dict(zip(REPLICAS, free_ports(len(REPLICAS)), strict=True))
        pki = federation_pki(root / "pki", regions=["eu"])
        client = EtcdClient(etcd.endpoints)
        result = Cluster(root, pki, postgres.url(), client, list(etcd.endpoints), ports)
        try:
            for replica in REPLICAS:
                await result.spawn(replica)
            await eventually(result.leader, 20.0, what="a leader")
            stub: Any = TaskServiceStub(result.channel(REPLICAS[-1:]))
            await _call_with_retry(stub.ListTasks, pb.ListTasksRequest(parent=PARENT))
            yield result
        finally:
            await client.close()
            for process in result.processes.values():
                with suppress(ProcessLookupError):
                    process.kill()
                await process.wait()


class Load:
    """Submits tasks continuously and retries each until it is acknowledged."""

    def __init__(self, stub: Any) -> None:
        self.acked: set[str] = set()
        self.last_s = 0.0
        self.longest_s = 0.0
        self._stub = stub
        self._number = 0
        self._ending = False
        self._workers = [asyncio.create_task(self._work()) for _ in range(WORKERS)]

    async def stop(self) -> None:
        """Stop after the submissions in progress."""
        self._ending = True
        await asyncio.gather(*self._workers)

    async def _work(self) -> None:
        clock = asyncio.get_running_loop().time
        spec = spec_to_pb(TaskSpec(run=RunSpec(command=("true",))))
        while not self._ending:
            self._number += 1
            id_ = str(uuid.uuid5(uuid.NAMESPACE_OID, f"failover {self._number}"))
            request = pb.CreateTaskRequest(parent=PARENT, spec=spec, request_id=id_)
            task = await _call_with_retry(self._stub.CreateTask, request)
            now_s = clock()
            self.longest_s = max(self.longest_s, now_s - (self.last_s or now_s))
            self.last_s = now_s
            self.acked.add(task.name)


async def _call_with_retry(method: Any, request: object) -> Any:
    """Retry a call until it succeeds; during a failover a replica may have no leader."""
    while True:
        try:
            return await method(request, timeout=2)
        except grpc.aio.AioRpcError as failure:
            if failure.code() not in RETRYABLE:
                raise
            await asyncio.sleep(0.02)


async def measure(out: Report, kills: int) -> None:
    """Kill the leader `kills` times and report gaps and lost tasks."""
    async with cluster() as running:
        load = Load(running.tasks())
        gaps_s = []
        for _ in range(kills):
            await _more(load, 50)
            killed = await eventually(running.leader, 20.0, what="a leader")
            load.longest_s = 0.0
            running.processes[killed].kill()
            await running.processes[killed].wait()
            await _more(load, 50)
            gaps_s.append(load.longest_s)
            await running.spawn(killed)
        await load.stop()
        lost = load.acked - await _all(running.tasks())
        limit = f"<= {TTL_S} + 2"
        out.add(Figure("kills", kills, "kills"))
        out.add(Figure("acked_tasks", len(load.acked), "tasks"))
        out.add(Figure("lost_tasks", len(lost), "tasks", "0"))
        out.add(Figure("gap_p50_s", quantile(gaps_s, 0.5), "s", limit))
        out.add(Figure("gap_max_s", max(gaps_s), "s", limit))


async def _more(load: Load, count: int) -> None:
    wanted = len(load.acked) + count
    await eventually(lambda: len(load.acked) >= wanted, 120.0, what="acknowledged tasks")


async def _all(stub: Any) -> set[str]:
    names: set[str] = set()
    token = ""
    while True:
        request = pb.ListTasksRequest(parent=PARENT, page_size=500, page_token=token)
        page = await _call_with_retry(stub.ListTasks, request)
        names.update(task.name for task in page.tasks)
        token = page.next_page_token
        if not token:
            return names


def _kills() -> int:
    """Parse and remove `--kills`, leaving the options that all benchmarks share."""
    parser = argparse.ArgumentParser(add_help=False)
    parser.add_argument("--kills", type=int, default=KILLS)
    own, sys.argv[1:] = parser.parse_known_args()
    return int(own.kills)


if __name__ == "__main__":
    kills = _kills()
    output = report("failover", __doc__ or "")
    require("etcd", "postgres")
    # uvloop starts subprocesses with fork(), which is unsafe with gRPC's threads.
    asyncio.run(measure(output, kills))
    sys.exit(0)
