"""Harness for a real federation replica on loopback, with mutual TLS and SQLite."""

import asyncio
import json
import os
import sys
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import grpc.aio

from federation.app import Application
from federation.config import Config
from intertie.api.federation.v1 import states_pb2, task_pb2
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.base.clock import SystemClock
from intertie.base.interfaces import Clock
from intertie.errors import IntertieError, Reason
from intertie.identity.load import IdentityDirectory
from intertie.identity.spiffe import federation_dns_name
from intertie.model.spec import RunSpec, TaskSpec
from intertie.transport.channel import open_channel
from intertie.transport.credentials import channel_credentials
from intertie.transport.rpc_errors import error_from_rpc
from intertie.wire.tasks import spec_to_pb
from serverlib.config import load
from tests.support.fakes.region_client import FakeRegion
from tests.support.pki import FederationPki
from tests.support.waiting import WAIT_TIMEOUT_S, eventually

PARENT = "projects/demo"
CLOCK = SystemClock()
"""Shared by all replicas, because the console compiles its templates once for each clock."""


@dataclass
class FederationHarness:
    """Starts replicas, clients and fake regions for one test, and stops them afterwards."""

    pki: FederationPki
    state: Path
    overrides: dict[str, Any] = field(
        default_factory=lambda: {
            "jurisdiction": "DE/DE-HE",
            "timing.heartbeat": "300ms",
            "timing.lease": "3m",
            "timing.delta": "100ms",
            "timing.unknown_after": "30s",
            "timing.probe_interval": "0s",  # Fake regions advertise addresses that do not exist.
        }
    )
    channels: list[grpc.aio.Channel] = field(default_factory=list)
    applications: list[Application] = field(default_factory=list)
    processes: list[asyncio.subprocess.Process] = field(default_factory=list)
    regions: list[FakeRegion] = field(default_factory=list)

    def flags(self) -> list[str]:
        return [
            f"state_dir={self.state}",
            f"identity_dir={self.state.parent / 'identity-r1'}",
            "listen=127.0.0.1:0",
            *(f"{key}={value}" for key, value in self.overrides.items()),
        ]

    async def start(self, clock: Clock | None = None) -> Application:
        config = load(Config, flags=self.flags(), environment={})
        application = Application(config, clock=clock or CLOCK)
        await application.start()
        self.applications.append(application)
        return application

    async def spawn(self) -> tuple[asyncio.subprocess.Process, str]:
        """Start a replica as a subprocess, and return it with its address."""
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            "-m",
            "federation",
            *(part for flag in self.flags() for part in ("--set", flag)),
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.DEVNULL,
            env={k: v for k, v in os.environ.items() if not k.startswith("INTERTIE_")},
        )
        self.processes.append(process)
        assert process.stdout is not None
        line = await asyncio.wait_for(process.stdout.readline(), WAIT_TIMEOUT_S)
        return process, str(json.loads(line)["address"])

    def channel(self, address: str, identity: str = "project/demo/ann") -> grpc.aio.Channel:
        path = self.pki.directory(identity)
        channel = open_channel(
            address,
            federation_dns_name(self.pki.trust_domain),
            channel_credentials(IdentityDirectory(path, self.pki.trust_domain).current),
            SystemClock(),
        )
        self.channels.append(channel)
        return channel

    def region(self, address: str, region: str = "eu", **options: Any) -> FakeRegion:
        """Create a fake region with its own identity. Call `attach` to connect it."""
        channel = self.channel(address, f"{region}:scheduler")
        options.setdefault("log_vkey", "")
        fake = FakeRegion(channel, region, **options)
        self.regions.append(fake)
        return fake

    def tasks(self, address: str, identity: str = "project/demo/ann") -> TaskServiceStub:
        return TaskServiceStub(self.channel(address, identity))

    async def close(self) -> None:
        for region in self.regions:
            await region.detach()
        for channel in self.channels:
            await channel.close()
        for application in self.applications:
            await application.stop()
        for process in self.processes:
            if process.returncode is None:
                process.kill()
            await process.wait()


def make_spec(**changes: Any) -> TaskSpec:
    return TaskSpec(run=changes.pop("run", RunSpec(command=("true",))), **changes)


def make_request_id(n: int) -> str:
    return f"00000000-0000-4000-8000-{n:012x}"


def make_create(n: int = 1, *, parent: str = PARENT, **changes: Any) -> pb.CreateTaskRequest:
    return pb.CreateTaskRequest(
        parent=parent, spec=spec_to_pb(make_spec(**changes)), request_id=make_request_id(n)
    )


async def wait_for_state(tasks: TaskServiceStub, name: str, state: str) -> task_pb2.Task:
    """Wait until a task is in a state such as "RUNNING", and return it."""
    number = states_pb2.TaskState.Value(f"TASK_STATE_{state}")

    async def poll() -> task_pb2.Task | None:
        task: task_pb2.Task = await tasks.GetTask(pb.GetTaskRequest(name=name))
        return task if task.state == number else None

    task = await eventually(poll, what=f"{name} in {state}")
    assert task is not None
    return task


async def refusal_of(call: Any) -> IntertieError:
    """Await a call that must fail, and return its error."""
    try:
        if hasattr(call, "__aiter__"):
            async for _ in call:
                pass
        else:
            await call
    except grpc.aio.AioRpcError as failure:
        return error_from_rpc(failure)
    raise AssertionError("the call was not refused")


async def reason_of(call: Any) -> Reason:
    return (await refusal_of(call)).reason
