"""Real agents with real supervisors, in this process or in one of their own, and a scripted region."""

import asyncio
import itertools
import json
import os
import signal
import socket
import struct
import subprocess
import sys
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from edge_agent.app import Application
from edge_agent.config import Config
from edge_agent.domain.events import RunKey
from edge_agent.domain.settings import Settings
from intertie.clock import SystemIds
from intertie.config import load
from intertie.model.agent_session import StartRun
from intertie.model.names import task_id
from intertie.model.pool import NodeCapability
from intertie.model.spec import FileRef
from tests.support.fakes.region_server import ScriptedRegion, start_command
from tests.support.pki import FederationPki
from tests.support.waiting import WAIT_TIMEOUT_S, eventually, eventually_sync

PYTHON = "/usr/bin/python3"
"""Tasks run as users who may not enter the directories of the interpreter that runs the tests."""

CAPABILITY = NodeCapability(cpu=2_000, memory=4 << 30, disk=10 << 30, architecture="x86_64")


def alive(pid: int) -> bool:
    """Whether a process runs; a zombie does not."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return False
    return stat.rpartition(")")[2].split()[0] not in "ZX"


def supervisor_pid(state: Path) -> int | None:
    """Who listens on the supervisor's socket."""
    with socket.socket(socket.AF_UNIX) as connection:
        try:
            connection.connect(str(state / "supervisor" / "supervisor.sock"))
        except (FileNotFoundError, ConnectionRefusedError):
            return None
        size = struct.calcsize("3i")
        peer = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, size)
    return int(struct.unpack("3i", peer)[0])


@dataclass
class Agent:
    """One agent's directory, and what serves from it now."""

    name: str
    state: Path
    settings: dict[str, Any]
    application: Application | None = None
    process: "subprocess.Popen[bytes] | None" = None
    supervisors: set[int] = field(default_factory=set)

    def load(self) -> Settings:
        flags = [f"{key}={json.dumps(value)}" for key, value in self.settings.items()]
        return load(Config, flags=flags, environment={}).as_settings()

    async def up(self) -> Application:
        """Serve in this process."""
        self.application = Application(self.load(), capability=CAPABILITY)
        await self.application.start()
        self._note_supervisor()
        return self.application

    async def down(self) -> None:
        """Hang up; the supervisor stays."""
        if self.application is not None:
            await self.application.stop()
            self.application = None

    def spawn(self) -> "subprocess.Popen[bytes]":
        """Serve in a process of its own."""
        flags = [f"--set={key}={json.dumps(value)}" for key, value in self.settings.items()]
        with (self.state.parent / f"{self.name}.log").open("ab") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "edge_agent", *flags], stdout=log, stderr=log
            )
        return self.process

    def kill_link(self) -> None:
        """kill -9 of the link's process."""
        assert self.process is not None
        self._note_supervisor()
        self.process.kill()
        self.process.wait(WAIT_TIMEOUT_S)
        self.process = None

    def supervisor(self) -> int:
        """The supervisor's pid."""
        pid = eventually_sync(lambda: supervisor_pid(self.state), what="a supervisor serves")
        assert pid is not None
        self.supervisors.add(pid)
        return pid

    def _note_supervisor(self) -> None:
        pid = supervisor_pid(self.state)
        if pid is not None:
            self.supervisors.add(pid)

    def clean(self) -> None:
        """Stop what still runs, by its pid."""
        if self.process is not None:
            self.kill_link()
        self._note_supervisor()
        for pid in self.supervisors:
            if alive(pid) and b"supervisor" in Path(f"/proc/{pid}/cmdline").read_bytes():
                os.kill(pid, signal.SIGCONT)
                os.kill(pid, signal.SIGTERM)
                eventually_sync(lambda p=pid: not alive(p), what="the supervisor ends")  # type: ignore[misc] # mypy cannot infer defaults of a lambda

    @property
    def live(self) -> Application:
        assert self.application is not None
        return self.application

    def directory(self, order: StartRun) -> Path:
        """The directories of a run."""
        return Path(self.live.directories.for_run(RunKey(order.task, order.token)).root)


class Site:
    """A region and its agents in one directory that any user may pass."""

    def __init__(self, root: Path, pki: FederationPki) -> None:
        self.root = root
        self.pki = pki
        self.region = ScriptedRegion(pki, root / "blobs")
        self.agents: list[Agent] = []
        self._uids = itertools.count(60_000, 1_000)
        self._ids = SystemIds()

    def agent(self, name: str = "n1", state: str = "", **settings: Any) -> Agent:
        """A directory for an agent; nothing runs yet."""
        directory = self.root / (state or name)
        values: dict[str, Any] = {
            "node": name,
            "region": "eu",
            "scheduler": self.region.address,
            "trust_domain": self.pki.trust_domain,
            "state_dir": str(directory),
            "identity_dir": str(self.pki.directory(f"eu:node/{name}")),
            "uid_base": next(self._uids),
            "timing.kill": "2s",
            "timing.resend": "1s",
            "timing.grace": "1s",
            "timing.reconnect": "50ms",
            "timing.reconnect_max": "400ms",
            **{key.replace("__", "."): value for key, value in settings.items()},
        }
        agent = Agent(name, directory, values)
        self.agents.append(agent)
        return agent

    def task(self) -> str:
        """A fresh name of a task."""
        return f"projects/p1/tasks/{task_id(7, self._ids.uuid7())}"

    def order(self, *command: str, task: str = "", **changes: Any) -> StartRun:
        """The order to start a fresh task."""
        return start_command(task or self.task(), command, **changes)

    def python(self, code: str, **changes: Any) -> StartRun:
        """The order to run a small program."""
        return self.order(PYTHON, "-I", "-S", "-c", code, **changes)

    def files(self, *files: tuple[str, str, int, int]) -> dict[str, Any]:
        """Fields of an order: (path, digest, size, mode) each."""
        return {
            "files": tuple(FileRef(path=f[0], sha256=f[1], size=f[2], mode=f[3]) for f in files),
        }

    def hold_blobs(self, held_back: str) -> None:
        """Let reads of a blob hang, as on a link that passes nothing."""
        read = self.region.blobs.read

        async def held(sha256: str, offset: int = 0, limit: int = 0) -> AsyncIterator[bytes]:
            if sha256 == held_back:
                await asyncio.Event().wait()
            async for chunk in read(sha256, offset, limit):
                yield chunk

        self.region.blobs.read = held  # type: ignore[method-assign] # the fault that is tested

    async def output(self, order: StartRun, stream: str = "stdout") -> bytes:
        """What an ended run has printed, as the region keeps it."""
        end = await self.region.ended(order)
        kept = [file for file in end.logs if file.path == stream]
        parts = [await self.region.blobs.get(file.sha256, 1 << 30) for file in reversed(kept)]
        return b"".join(parts)

    async def print_of(self, node: str, order: StartRun, text: bytes) -> bytes:
        """Wait until a live run has printed something."""

        async def printed() -> bytes:
            chunk = await self.region.read(node, order, "stdout")
            return chunk.data if text in chunk.data else b""

        return await eventually(printed, every_s=0.05, what=f"{text!r} is printed")
