"""Run real agents and supervisors against a scripted region."""

import asyncio
import json
import os
import signal
import socket
import struct
import subprocess
import sys
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from devcluster.configs import UIDS_PER_AGENT
from edge_agent.adapters.region.session import SessionToRegion
from edge_agent.app import Application
from edge_agent.config import Config
from edge_agent.domain.events import RunKey
from edge_agent.domain.settings import AgentSettings
from edge_agent.drivers.supervisor_session import SupervisorSession
from edge_agent.supervisor import launch
from intertie.base.clock import SystemIds
from intertie.errors import IntertieError
from intertie.model.names import task_id
from intertie.model.pool import NodeCapability
from intertie.model.spec import FileRef
from intertie.model.states import RunState
from serverlib.blobs.store import BlobStat, BlobStore
from serverlib.config import load
from serverlib.model.agent_session import StartRun
from tests.support.fakes.region_server import ScriptedRegion, start_command
from tests.support.pki import FederationPki
from tests.support.processes import alive
from tests.support.user_ids import UserIdRanges
from tests.support.waiting import WAIT_TIMEOUT_S, eventually, eventually_sync

PYTHON = "/usr/bin/python3"
"""The users of tasks may be unable to access the interpreter that runs the tests."""

CAPABILITY = NodeCapability(cpu=2_000, memory=4 << 30, disk=10 << 30, architecture="x86_64")


def supervisor_pid(state: Path) -> int | None:
    """Return the PID that listens on the supervisor's socket, if any."""
    with socket.socket(socket.AF_UNIX) as connection:
        try:
            with launch.short_address(launch.socket_path(str(state / "supervisor"))) as address:
                connection.connect(address)
        except (FileNotFoundError, ConnectionRefusedError):
            return None
        size = struct.calcsize("3i")
        peer = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, size)
    return int(struct.unpack("3i", peer)[0])


@dataclass
class Agent:
    """An agent's settings and state directory, and its running instance if there is one."""

    name: str
    state: Path
    settings: dict[str, Any]
    application: Application | None = None
    process: "subprocess.Popen[bytes] | None" = None
    supervisors: set[int] = field(default_factory=set)

    def load(self) -> AgentSettings:
        flags = [f"{key}={json.dumps(value)}" for key, value in self.settings.items()]
        return load(Config, flags=flags, environment={}).as_settings()

    async def up(self) -> Application:
        """Start the agent in this process."""
        self.application = Application(self.load(), capability=CAPABILITY)
        await self.application.start()
        self._record_supervisor()
        return self.application

    async def down(self) -> None:
        """Stop the in-process agent. The supervisor keeps running."""
        if self.application is not None:
            await self.application.stop()
            self.application = None

    def spawn(self, wrapper: Sequence[str] = ()) -> "subprocess.Popen[bytes]":
        """Start the agent as a subprocess, through `wrapper` if one is given."""
        flags = [f"--set={key}={json.dumps(value)}" for key, value in self.settings.items()]
        with (self.state.parent / f"{self.name}.log").open("ab") as log:
            self.process = subprocess.Popen(
                [*wrapper, sys.executable, "-m", "edge_agent", *flags], stdout=log, stderr=log
            )
        return self.process

    def kill(self) -> None:
        """Send SIGKILL to the agent subprocess."""
        assert self.process is not None
        self._record_supervisor()
        self.process.kill()
        self.process.wait(WAIT_TIMEOUT_S)
        self.process = None

    def supervisor(self) -> int:
        """Wait for the supervisor and return its PID."""
        pid = eventually_sync(lambda: supervisor_pid(self.state), what="the supervisor is ready")
        assert pid is not None
        self.supervisors.add(pid)
        return pid

    def _record_supervisor(self) -> None:
        pid = supervisor_pid(self.state)
        if pid is not None:
            self.supervisors.add(pid)

    def clean(self) -> None:
        """Stop the agent subprocess and all of its supervisors."""
        if self.process is not None:
            self.kill()
        self._record_supervisor()
        for pid in self.supervisors:
            if alive(pid) and b"supervisor" in Path(f"/proc/{pid}/cmdline").read_bytes():
                os.kill(pid, signal.SIGCONT)
                os.kill(pid, signal.SIGTERM)
                eventually_sync(lambda p=pid: not alive(p), what="the supervisor ends")  # type: ignore[misc] # mypy cannot infer defaults of a lambda

    @property
    def live(self) -> Application:
        assert self.application is not None
        return self.application

    @property
    def child(self) -> "subprocess.Popen[bytes]":
        """The agent subprocess, which must have been spawned."""
        assert self.process is not None
        return self.process

    @property
    def session(self) -> SessionToRegion:
        return self.live.session

    @property
    def supervisor_session(self) -> SupervisorSession:
        return self.live.supervisor

    async def session_error(self) -> IntertieError:
        """Wait until a connection to the region fails, and return the error."""
        error = await eventually(lambda: self.session.last_error, what="the session fails")
        assert error is not None
        return error

    def directory(self, command: StartRun) -> Path:
        """Return the root directory of a run."""
        return Path(self.live.directories.for_run(RunKey(command.task, command.token)).root)


class Site:
    """A scripted region and its agents, in a directory that all users can traverse."""

    def __init__(self, root: Path, pki: FederationPki) -> None:
        self.root = root
        self.pki = pki
        self.region = ScriptedRegion(pki, root / "blobs")
        self.agents: list[Agent] = []
        self.user_ids = UserIdRanges()
        self._ids = SystemIds()

    def agent(self, name: str = "n1", state: str = "", **settings: Any) -> Agent:
        """Configure an agent without starting it."""
        directory = self.root / (state or name)
        values: dict[str, Any] = {
            "node": name,
            "region": "eu",
            "scheduler": self.region.address,
            "trust_domain": self.pki.trust_domain,
            "state_dir": str(directory),
            "identity_dir": str(self.pki.directory(f"eu:node/{name}")),
            "uid_base": self.user_ids.first_uid(str(len(self.agents))),
            "uid_count": UIDS_PER_AGENT,
            "sandbox.guests_without_sandbox": True,
            "sandbox.gang_host_network": True,
            "sandbox.veth": False,
            "task.low_weight": False,  # Other tests keep the CPUs busy.
            "timing.kill": "2s",
            "timing.resend": "1s",
            "timing.grace": "1s",
            "timing.reconnect_max": "400ms",
            **{key.replace("__", "."): value for key, value in settings.items()},
        }
        agent = Agent(name, directory, values)
        self.agents.append(agent)
        return agent

    def task(self) -> str:
        """Return a new task name."""
        return f"projects/p1/tasks/{task_id(7, self._ids.uuid7())}"

    def command(self, *argv: str, task: str = "", **changes: Any) -> StartRun:
        """Build a start command for a new task."""
        return start_command(task or self.task(), argv, **changes)

    def python(self, code: str, **changes: Any) -> StartRun:
        """Build a start command that runs Python code."""
        return self.command(PYTHON, "-I", "-S", "-c", code, **changes)

    def files(self, *files: tuple[str, str, int, int]) -> dict[str, Any]:
        """Build the `files` argument of a start command from (path, digest, size, mode) tuples."""
        return {
            "files": tuple(FileRef(path=f[0], sha256=f[1], size=f[2], mode=f[3]) for f in files),
        }

    def block_blob(self, blocked_digest: str) -> None:
        """Make all reads of a blob hang."""
        stat = self.region.blobs.stat

        async def blocking_stat(digests: Sequence[str], **options: Any) -> Sequence[BlobStat]:
            if blocked_digest in digests:
                await asyncio.Event().wait()
            return await stat(digests, **options)

        self.region.blobs.stat = blocking_stat  # type: ignore[method-assign] # the fault that is tested

    async def output(self, command: StartRun, stream: str = "stdout") -> bytes:
        """Wait for a run to end and return its log."""
        await self.region.ended(command)
        return self.region.record(command).output(stream)

    async def host_pid(self, command: StartRun) -> int:
        """Wait until a run is running, and return the host's PID of its main process."""
        pid = (await self.region.reported(command, RunState.RUNNING)).pid
        assert pid > 2, "the update has the host's PID"
        return pid

    async def wait_output(self, node: str, command: StartRun, text: bytes) -> bytes:
        """Wait until a live run has printed `text`, and return its output."""

        async def printed() -> bytes:
            await self.region.read(node, command)
            output = self.region.record(command).output()
            return output if text in output else b""

        return await eventually(printed, every_s=0.05, what=f"{text!r} is printed")


async def use_store(
    site: Site, url: str, staging: Path, *, has_data_server: bool = False
) -> Counter[str]:
    """Give the region a new blob store, and return the counter of what its scheduler carries."""
    traffic = Counter[str]()
    store = BlobStore(url, staging=staging, on_bytes=lambda key, n: traffic.update({key: n}))
    await site.region.down()
    site.region.blobs = store
    if has_data_server:
        site.region.blobs = store.of("vision")
        site.region.add_data_server()
    await site.region.up()
    await site.region.attached("n1")
    return traffic
