"""Harness for a real regional scheduler with a fake federation and fake agents, over mTLS."""

import asyncio
import json
import os
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from intertie.api.federation.v1 import blob_service_pb2_grpc, session_service_pb2_grpc
from intertie.api.federation.v1.blob_service_pb2 import BlobScope
from intertie.api.federation.v1.blob_service_pb2_grpc import BlobServiceStub
from intertie.api.metering.v1 import key_service_pb2_grpc, metering_service_pb2_grpc
from intertie.api.regional.v1.pool_service_pb2_grpc import PoolServiceStub
from intertie.base.clock import SystemClock, SystemIds
from intertie.billing.metering.log.note import NoteKey
from intertie.identity.authority import region_trust_pem
from intertie.identity.load import IdentityDirectory
from intertie.transport.channels import Channels
from regional.app import Application
from regional.config import Config
from regional.metering.publisher import Publisher
from serverlib.blobs.store import BlobStore
from serverlib.config import load
from serverlib.model.federation_session import AssignAck
from serverlib.rpc.channels import monitored_channels
from serverlib.rpc.server import Server
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.telemetry.registry import Metrics
from tests.support.blob_table import RunBlobs, open_service
from tests.support.fakes.agent import FakeAgent
from tests.support.fakes.federation import FakeFederation
from tests.support.fakes.keys import UnrotatedKeys
from tests.support.fakes.witness import FakeWitness
from tests.support.pki import FederationPki, federation_pki
from tests.support.waiting import WAIT_TIMEOUT_S, eventually

REGION, JURISDICTION = "eu", "DE/DE-HE/fra1"


@dataclass
class Process:
    """A `python -m regional` subprocess."""

    process: asyncio.subprocess.Process
    address: str

    async def kill(self) -> None:
        """Send SIGKILL and wait for the exit."""
        self.process.kill()
        await self.process.wait()


@dataclass
class RegionHarness:
    """Starts schedulers and fake agents for one test, and stops them afterwards."""

    path: Path
    pki: FederationPki
    federation: FakeFederation
    witness: FakeWitness
    federation_blobs: BlobStore
    server: Server
    federation_address: str
    clock: SystemClock = field(default_factory=SystemClock)
    overrides: dict[str, Any] = field(default_factory=dict)
    applications: list[Application] = field(default_factory=list)
    agents: list[FakeAgent] = field(default_factory=list)
    processes: list[Process] = field(default_factory=list)
    channels: list[Channels] = field(default_factory=list)
    address: str = ""

    @property
    def state(self) -> Path:
        """The region's state directory."""
        return self.path / "region"

    @property
    def origin(self) -> str:
        """Origin of the region's log."""
        return f"{self.pki.trust_domain}/region/{REGION}/metering"

    def flags(self) -> list[str]:
        """Return the configuration as KEY=VALUE flags."""
        identity = self.path / "scheduler"
        if not identity.exists():
            self.pki.directory(f"{REGION}:scheduler", path=identity)
        settings = {
            "region": REGION,
            "jurisdiction": JURISDICTION,
            "trust_domain": self.pki.trust_domain,
            "state_dir": str(self.state),
            "identity_dir": str(identity),
            "listen": "127.0.0.1:0",
            "federation.endpoints": f'["{self.federation_address}"]',
            "federation.grant_keys": f'["{self.federation.signer.key.public.hex()}"]',
            "federation.witnesses": f'["{self.witness.signer.key.vkey}"]',
            "timing.agent_lease": "90s",
            "timing.heartbeat": "200ms",
            "timing.kill": "500ms",
            "timing.delta": "100ms",
            "timing.unknown_after": "30s",
            "timing.notice": "0",
            "log.batch_delay": "20ms",
            **self.overrides,
        }
        return [f"{key}={value}" for key, value in settings.items()]

    async def start(self) -> Application:
        """Start a scheduler in this process."""
        application = Application(load(Config, flags=self.flags(), environment={}))
        await application.start()
        self.applications.append(application)
        self.address = application.address
        self.register_log_key()
        return application

    def register_log_key(self) -> None:
        """Register the region's log key with the fake witness."""
        vkey = (self.state / "keys" / "log.vkey").read_text().strip()
        self.witness.logs[self.origin] = [NoteKey.parse(vkey)]

    async def spawn(self) -> Process:
        """Start a scheduler as a subprocess."""
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            "-m",
            "regional",
            *(part for flag in self.flags() for part in ("--set", flag)),
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.DEVNULL,
            env={k: v for k, v in os.environ.items() if not k.startswith("INTERTIE_")},
        )
        assert process.stdout is not None
        line = await asyncio.wait_for(process.stdout.readline(), WAIT_TIMEOUT_S)
        started = Process(process, json.loads(line)["address"])
        self.processes.append(started)
        self.address = started.address
        self.register_log_key()
        return started

    def identity_channels(self, text: str) -> Channels:
        """Return channels for an identity. They always trust the region, so any rejection is the
        server's.
        """
        identity = self.pki.identity(text)
        with (identity.path / "trust.pem").open("ab") as trust:
            trust.write(region_trust_pem(self.pki.regions["eu"]))
        channels = monitored_channels(
            IdentityDirectory(identity.path, identity.federation), self.clock, Metrics()
        )
        self.channels.append(channels)
        return channels

    def blobs(self, task: str, run: int = 1, identity: str = "eu:node/n1") -> RunBlobs:
        """Return the calls with which a node transfers the blobs of a run."""
        channel = self.identity_channels(identity).get(self.address, self.server_name)
        return RunBlobs(BlobServiceStub(channel), BlobScope(task=task, run=run))

    def pool(self, identity: str = "eu:operator/o1") -> PoolServiceStub:
        """Return a PoolService stub for an identity."""
        return PoolServiceStub(self.identity_channels(identity).get(self.address, self.server_name))

    @property
    def server_name(self) -> str:
        """The DNS name in the scheduler's certificate."""
        return self.pki.spiffe_id(f"{REGION}:scheduler").dns_name

    async def agent(self, node: str = "n1") -> FakeAgent:
        """Start a fake agent and wait until it is connected."""
        agent = self.make_agent(node)
        agent.start()
        await eventually(lambda: agent.is_attached, what=f"{node} attaches")
        return agent

    def make_agent(self, node: str = "n1") -> FakeAgent:
        """Create a fake agent without starting it."""
        channels = self.identity_channels(f"{REGION}:node/{node}")
        agent = FakeAgent(node, lambda: self.address, self.server_name, channels, self.clock)
        self.agents.append(agent)
        return agent

    async def wait_connected(self) -> None:
        """Wait until the region has connected to the federation and sent its summary."""
        await eventually(
            lambda: self.federation.is_attached(REGION) and self.federation.summary is not None,
            what="the region attaches",
        )

    async def ack(self, task: str) -> AssignAck:
        """Wait for the region's response to an assignment."""
        await eventually(lambda: self.federation.ack(task), what="the ack")
        ack = self.federation.ack(task)
        assert ack is not None
        return ack

    async def close(self) -> None:
        """Stop everything that the test started."""
        for agent in self.agents:
            await agent.stop()
        for application in self.applications:
            await application.stop()
        for started in self.processes:
            if started.process.returncode is None:
                await started.kill()
        for channels in self.channels:
            await channels.close()
        self.federation.cut(REGION)
        await self.server.stop(0.2)


def publisher_of(application: Application) -> Publisher:
    """Return the log publisher of a running scheduler."""
    assert application.memberships.own.log.publisher is not None
    return application.memberships.own.log.publisher


def commit_loop_of(application: Application) -> CommitLoop:
    """Return the commit loop of a running scheduler."""
    assert application._commit_loop is not None
    return application._commit_loop


@asynccontextmanager
async def open_harness(
    path: Path,
    *,
    has_short_leases: bool = False,
    add_services: Callable[[Server], None] = lambda _: None,
) -> AsyncIterator[RegionHarness]:
    """Start a fake federation, and yield a harness whose regions connect to it."""
    clock = SystemClock()
    pki = federation_pki(path / "pki", regions=[REGION, "us"])
    federation = FakeFederation(clock, lease_ms=20_000 if has_short_leases else 180_000)
    witness = FakeWitness(f"{pki.trust_domain}/witness", clock)
    blobs = BlobStore(str(path / "federation-blobs"))
    identity = IdentityDirectory(pki.directory("federation/r1"), pki.trust_domain)
    server = Server(identity, pki.check(), clock=clock, ids=SystemIds(), metrics=Metrics())
    session_service_pb2_grpc.add_FederationSessionServiceServicer_to_server(federation, server)
    key_service_pb2_grpc.add_KeyServiceServicer_to_server(UnrotatedKeys(), server)
    metering_service_pb2_grpc.add_MeteringServiceServicer_to_server(witness, server)
    served = open_service(blobs)
    blob_service_pb2_grpc.add_BlobServiceServicer_to_server(served, server)
    add_services(server)
    port = server.listen("127.0.0.1:0")
    await server.start()
    created = RegionHarness(path, pki, federation, witness, blobs, server, f"127.0.0.1:{port}")
    if has_short_leases:
        created.overrides |= {"timing.agent_lease": "3s", "timing.unknown_after": "1s"}
    try:
        yield created
    finally:
        await created.close()
