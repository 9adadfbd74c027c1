"""Harness for replica subprocesses that share a real PostgreSQL and a real etcd."""

import asyncio
import json
import os
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol

import grpc.aio

from devcluster.ports import free_ports
from devcluster.postgres import LocalPostgres
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.base.clock import SystemClock
from intertie.billing.metering.dsse import StatementKey
from intertie.identity.load import IdentityDirectory
from intertie.identity.spiffe import federation_dns_name
from intertie.model.spec import Residency, RunSpec, TaskSpec
from intertie.transport.channel import open_channel
from intertie.transport.credentials import channel_credentials
from intertie.wire.tasks import spec_to_pb
from serverlib.etcd.client import EtcdClient
from tests.support.etcd_server import EtcdServers
from tests.support.fakes.region_client import FakeRegion
from tests.support.pki import FederationPki, federation_pki
from tests.support.waiting import WAIT_TIMEOUT_S, eventually

PARENT = "projects/demo"
TTL_S = 2
LEADER_KEY = "federation/leader"
JURISDICTIONS = {"r1": "DE/DE-HE", "r2": "FR"}
RETRYABLE = {
    grpc.StatusCode.UNAVAILABLE,
    grpc.StatusCode.DEADLINE_EXCEEDED,
    grpc.StatusCode.CANCELLED,
}
"""Status codes that the SDK also retries. A stopping server cancels calls that it has not started.
"""
NO_CHANGES: Mapping[str, object] = {}


class Database(Protocol):
    """The database that the replicas connect to."""

    def url(self) -> str: ...


@dataclass
class Replicas:
    """A federation of several replicas, with the clients that a test opens."""

    root: Path
    pki: FederationPki
    postgres: Database
    etcd: EtcdServers
    processes: dict[str, asyncio.subprocess.Process] = field(default_factory=dict)
    ports: dict[str, int] = field(default_factory=dict)
    channels: list[grpc.aio.Channel] = field(default_factory=list)
    regions: list[FakeRegion] = field(default_factory=list)
    settings: dict[str, object] = field(default_factory=dict)

    async def spawn(self, name: str) -> str:
        """Start or restart a replica, and return its address."""
        with (self.root / f"{name}.log").open("ab") as log:
            self.processes[name] = process = await asyncio.create_subprocess_exec(
                *self.command(name),
                stdout=asyncio.subprocess.PIPE,
                stderr=log,
                env={k: v for k, v in os.environ.items() if not k.startswith("INTERTIE_")},
            )
        assert process.stdout is not None
        line = await asyncio.wait_for(process.stdout.readline(), WAIT_TIMEOUT_S)
        assert line, self.log(name)
        return str(json.loads(line)["address"])

    def command(self, name: str, changes: Mapping[str, object] = NO_CHANGES) -> list[str]:
        """Return the command line of a replica, with optional overrides."""
        port = self.ports.setdefault(name, free_ports(1)[0])
        identity = self.root / f"identity-{name}"
        if not identity.exists():
            self.pki.directory(f"federation/{name}", path=identity)
        address = f"127.0.0.1:{port}"
        flags = {
            "state_dir": self.root / name,
            "identity_dir": identity,
            "replica": name,
            "listen": address,
            "store": self.postgres.url(),
            "blobs": self.root / "blobs",
            "keys_dir": self.root / "keys",
            "replicas.address": address,
            "etcd.endpoints": json.dumps(list(self.etcd.endpoints)),
            "etcd.ttl_seconds": TTL_S,
            "replicas.store_timeout": "3s",
            "jurisdiction": JURISDICTIONS.get(name, "DE"),
            "readers.demo": "DE",
            "timing.heartbeat": "300ms",
            "timing.lease": "3m",
            "timing.delta": "100ms",
            "timing.unknown_after": "30s",
            **self.settings,
            **changes,
        }
        settings = (part for key, value in flags.items() for part in ("--set", f"{key}={value}"))
        return [sys.executable, "-m", "federation", *settings]

    def address(self, name: str) -> str:
        return f"127.0.0.1:{self.ports[name]}"

    async def leader(self, not_: str = "", within_s: float = WAIT_TIMEOUT_S) -> str:
        """Wait until a leader other than `not_` serves requests, and return its name."""
        client = EtcdClient(self.etcd.endpoints)
        by_address = {self.address(name): name for name in self.ports}

        async def current_leader() -> str:
            entry = await client.get(LEADER_KEY)
            if entry is None:
                return ""
            name = by_address.get(entry.value.split(b"\n")[-1].decode(), "")
            return "" if name == not_ else name

        try:
            name = await eventually(current_leader, within_s, what="an owner")
            await self.wait_serving(name)
        finally:
            await client.close()
        return name

    async def wait_serving(self, name: str) -> None:
        stub = self.tasks(name)

        async def responds() -> bool:
            try:
                await stub.ListTasks(pb.ListTasksRequest(parent=PARENT), timeout=WAIT_TIMEOUT_S)
            except grpc.aio.AioRpcError as failure:
                if failure.code() is not grpc.StatusCode.UNAVAILABLE:
                    raise
                return False
            return True

        await eventually(responds, every_s=0.05, what=f"{name} answering: {self.log(name)[-2000:]}")

    def channel(self, target: str, identity: str = "project/demo/ann") -> grpc.aio.Channel:
        path = self.pki.directory(identity)
        channel = open_channel(
            target,
            federation_dns_name(self.pki.trust_domain),
            channel_credentials(IdentityDirectory(path, self.pki.trust_domain).current),
            SystemClock(),
        )
        self.channels.append(channel)
        return channel

    def tasks(self, name: str, identity: str = "project/demo/ann") -> TaskServiceStub:
        return TaskServiceStub(self.channel(self.address(name), identity))

    def any_replica_stub(self) -> TaskServiceStub:
        """Return a TaskService stub that can use any replica."""
        return TaskServiceStub(self.channel(self.all_addresses()))

    def all_addresses(self) -> str:
        return "ipv4:" + ",".join(self.address(name) for name in sorted(self.ports))

    def create(self, n: int, within: tuple[str, ...] = ()) -> pb.CreateTaskRequest:
        residency = Residency(within=within)
        spec = TaskSpec(run=RunSpec(command=("true",)), residency=residency)
        request_id = f"00000000-0000-4000-8000-{n:012x}"
        return pb.CreateTaskRequest(parent=PARENT, spec=spec_to_pb(spec), request_id=request_id)

    def region(self, target: str, region: str = "eu") -> FakeRegion:
        """Create a fake region that connects to `target` and trusts the federation's grants."""
        public = bytes.fromhex((self.root / "keys" / "grant.pub").read_text().strip())
        channel = self.channel(target, f"{region}:scheduler")
        fake = FakeRegion(channel, region, grant_keys=(StatementKey(public),))
        self.regions.append(fake)
        return fake

    def load(self) -> "Load":
        """Start submitting tasks in the background."""
        return Load(self)

    async def names(self, name: str) -> list[str]:
        """List the names of all tasks through one replica."""
        names, token, stub = [], "", self.tasks(name)
        while True:
            request = pb.ListTasksRequest(parent=PARENT, page_size=500, page_token=token)
            page = await stub.ListTasks(request)
            names += [task.name for task in page.tasks]
            token = page.next_page_token
            if not token:
                return names

    async def leader_task_names(self) -> list[str]:
        """List the names of all tasks. A leader may still step down just after a store outage."""

        async def listed() -> list[str]:
            try:
                return await self.names(await self.leader())
            except grpc.aio.AioRpcError as failure:
                if failure.code() is not grpc.StatusCode.UNAVAILABLE:
                    raise
                return []

        return await eventually(listed, what="a list of tasks from the leader")

    async def kill(self, name: str) -> None:
        self.processes[name].kill()
        await self.processes[name].wait()

    def log(self, name: str) -> str:
        return (self.root / f"{name}.log").read_text(encoding="utf-8")

    async def close(self) -> None:
        for region in self.regions:
            await region.detach()
        for channel in self.channels:
            await channel.close()
        for process in self.processes.values():
            if process.returncode is None:
                process.kill()
            await process.wait()


class Load:
    """Submits tasks continuously, retries each until it succeeds, and records the times."""

    def __init__(self, replicas: Replicas, workers: int = 4) -> None:
        self.acked: list[str] = []
        self.times_s: list[float] = []
        self._replicas = replicas
        self._stub = replicas.any_replica_stub()
        self._number = 0
        self._stopping = False
        self._tasks = [asyncio.create_task(self._work()) for _ in range(workers)]

    async def _work(self) -> None:
        while not self._stopping:
            self._number += 1
            request = self._replicas.create(self._number)
            while True:
                try:
                    task = await self._stub.CreateTask(request, timeout=2)
                except grpc.aio.AioRpcError as failure:
                    if failure.code() not in RETRYABLE:
                        raise
                    await asyncio.sleep(0)
                else:
                    self.acked.append(task.name)
                    self.times_s.append(asyncio.get_running_loop().time())
                    break

    async def stop(self) -> None:
        self._stopping = True
        await asyncio.gather(*self._tasks)

    def longest_gap_s(self) -> float:
        pairs = zip(self.times_s, self.times_s[1:], strict=False)
        return max(later - earlier for earlier, later in pairs)


def make_replicas(root: Path, postgres: LocalPostgres, etcd: EtcdServers) -> Replicas:
    postgres.empty()
    pki = federation_pki(root / "pki", regions=["eu"])
    return Replicas(root, pki, postgres, etcd)


async def start_pair(replicas: Replicas) -> tuple[str, str]:
    await asyncio.gather(*(replicas.spawn(name) for name in ("r1", "r2")))
    leader = await replicas.leader()
    standby = "r2" if leader == "r1" else "r1"
    await replicas.wait_serving(standby)
    return leader, standby
