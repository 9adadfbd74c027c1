"""Run a real supervisor process and talk to it with a blocking client."""

import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

from edge_agent.supervisor import launch, protocol
from edge_agent.supervisor.logs import LogReader
from edge_agent.supervisor.protocol import Framer, ProtocolError
from edge_agent.supervisor.report import ENDED, RUNNING, Ended, RunView, StartFailure
from edge_agent.supervisor.spec import FencingToken, StartSpec
from tests.support.waiting import WAIT_TIMEOUT_S, eventually_sync

T = TypeVar("T")


def wait_for(condition: Callable[[], T | None], what: str = "condition") -> T:
    """Poll until `condition` returns a true value, and return that value."""
    value = eventually_sync(condition, every_s=0.005, what=what)
    assert value is not None
    return value


class BlockingClient:
    """A blocking client of the supervisor that records the notifications it receives."""

    def __init__(self, path: str) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(WAIT_TIMEOUT_S)
        try:
            with launch.short_address(path) as address:
                self.sock.connect(address)
        except OSError:
            self.sock.close()
            raise
        self._framer = Framer(protocol.MAX_MESSAGE_BYTES)
        self._frames: list[dict[str, Any]] = []
        self._number = 0
        self.pid = 0
        self.notifications: list[tuple[str, RunView]] = []

    def hello(self) -> protocol.Hello:
        hello = protocol.Hello.from_body(
            self.request("hello", versions=[protocol.VERSION_NEWEST] * 2)
        )
        self.pid = hello.pid
        return hello

    def send(self, op: str, **fields: Any) -> int:
        self._number += 1
        self.sock.sendall(protocol.request(self._number, op, **fields))
        return self._number

    def request(self, op: str, **fields: Any) -> dict[str, Any]:
        return self.receive(self.send(op, **fields))

    def receive(self, number: int) -> dict[str, Any]:
        while True:
            frame = self.frame()
            if "note" in frame:
                continue
            assert frame["id"] == number
            if frame["ok"]:
                return dict(frame["result"])
            raise ProtocolError.from_body(frame["error"])

    def frame(self) -> dict[str, Any]:
        while not self._frames:
            data = self.sock.recv(1 << 16)
            if not data:
                raise ConnectionError("the supervisor closed the connection")
            self._frames += [json.loads(line) for line in self._framer.feed(data)]
        frame = self._frames.pop(0)
        if "note" in frame:
            self.notifications.append((frame["note"], RunView.from_body(frame["run"])))
        return frame

    def wait_notification(self, kind: str, run: str) -> RunView:
        """Wait for a notification."""
        while True:
            for note, view in self.notifications:
                if note == kind and view.run == run:
                    return view
            self.frame()

    def start(self, spec: StartSpec) -> RunView:
        return RunView.from_body(self.request("start", **spec.to_body()))

    def runs(self) -> list[RunView]:
        return [RunView.from_body(body) for body in self.request("list")["runs"]]

    def run(self, name: str) -> RunView:
        return next(view for view in self.runs() if view.run == name)

    def outcome(self, name: str) -> Ended:
        """Return the listed outcome of a run that has already ended."""
        ended = self.run(name).ended
        assert ended is not None
        return ended

    def start_failure(self, name: str) -> StartFailure:
        """Wait for a run to end, and return why it could not start."""
        failure = self.ended(name).start_failure
        assert failure is not None
        return failure

    def ended(self, name: str) -> Ended:
        view = self.wait_notification("ended", name)
        assert view.state == ENDED
        assert view.ended is not None
        return view.ended

    def running(self, name: str) -> RunView:
        view: RunView = wait_for(
            lambda: next((v for v in self.runs() if v.run == name and v.state == RUNNING), None),
            f"{name} runs",
        )
        return view

    def stop(self, run: str, token: FencingToken, reason: str = "asked", **fields: Any) -> RunView:
        body = self.request("stop", run=run, token=list(token), reason=reason, **fields)
        return RunView.from_body(body)

    def purge(self, run: str, token: FencingToken) -> bool:
        return bool(self.request("purge", run=run, token=list(token))["purged"])

    def close(self) -> None:
        self.sock.close()


class SupervisorHarness:
    """A supervisor with its state directory, and work directories for its runs."""

    def __init__(self, root: Path, cgroup: str, t_kill_ms: int = 10_000) -> None:
        self.root = root
        self.state = root / "state"
        self.cgroup = cgroup
        self.t_kill_ms = t_kill_ms
        self.node = "-"
        self.process: subprocess.Popen[bytes] | None = None
        self.clients: list[BlockingClient] = []
        self.tasks = 0

    def up(self) -> BlockingClient:
        command = launch.command(
            str(self.state), cgroup=self.cgroup, t_kill_ms=self.t_kill_ms, node=self.node
        )
        with (self.root / "supervisor.log").open("ab") as log:
            self.process = subprocess.Popen(command, stderr=log)
        return self.connect()

    def connect(self) -> BlockingClient:
        client = wait_for(self._connect, f"the supervisor is ready; {self.log()}")
        client.hello()
        self.clients.append(client)
        return client

    def _connect(self) -> BlockingClient | None:
        assert self.process is not None
        if self.process.poll() is not None:
            raise RuntimeError(f"the supervisor has ended: {self.log()}")
        try:
            return BlockingClient(launch.socket_path(str(self.state)))
        except (FileNotFoundError, ConnectionRefusedError):
            return None

    def log(self) -> str:
        path = self.root / "supervisor.log"
        return path.read_text() if path.exists() else ""

    def groups(self) -> list[Path]:
        """Return the directories of this supervisor's cgroups."""
        supervisor = json.loads((self.state / "schema.json").read_text())["supervisor"]
        walk = os.walk("/sys/fs/cgroup")  # tolerates directories that disappear
        return [
            Path(at, name) for at, names, _ in walk for name in names if name.endswith(supervisor)
        ]

    @property
    def pid(self) -> int:
        """The supervisor's PID. The process that `up` starts is its watchdog."""
        assert self.clients, "no client has connected"
        return self.clients[-1].pid

    @property
    def watchdog(self) -> subprocess.Popen[bytes]:
        assert self.process is not None
        return self.process

    def kill(self) -> None:
        """Send SIGKILL to the supervisor and wait for its watchdog to exit."""
        assert self.process is not None
        os.kill(self.pid, signal.SIGKILL)
        self.process.wait(WAIT_TIMEOUT_S)

    def down(self) -> None:
        for client in self.clients:
            client.close()
        if self.process is not None and self.process.poll() is None:
            if self.clients:
                os.kill(self.pid, signal.SIGCONT)
            self.process.terminate()
            try:
                self.process.wait(WAIT_TIMEOUT_S)
            except subprocess.TimeoutExpired:
                self.kill()

    def spec(
        self,
        *argv: str,
        task: str = "",
        n: int = 1,
        token: FencingToken | None = None,
        **changes: Any,
    ) -> StartSpec:
        """Build a start spec with a new work directory."""
        self.tasks += 1
        task = task or f"t{self.tasks}"
        home = self.root / f"work-{self.tasks}"
        control = home / "control"
        work = home / "work"
        for directory in (control, work):
            directory.mkdir(parents=True)
        self.root.chmod(0o755)
        home.chmod(0o755)
        spec = StartSpec(
            run=f"projects/p/tasks/{task}/runs/{n}",
            token=token or FencingToken(1, n, 1),
            argv=argv,
            env={"PATH": os.environ["PATH"]},
            cwd=str(work),
            stdout=str(home / "stdout"),
            stderr=str(home / "stderr"),
            log_bytes=1 << 16,
            grace_ms=5_000,
            control_dir=str(control),
        )
        return spec._replace(**changes)

    def python(self, code: str, **changes: Any) -> StartSpec:
        """Build a start spec that runs Python code."""
        return self.spec(sys.executable, "-I", "-S", "-c", code, **changes)

    def output(self, spec: StartSpec) -> bytes:
        return LogReader(spec.stdout).read(0, 1 << 20).data

    def wait_output(self, spec: StartSpec, text: bytes) -> None:
        wait_for(lambda: text in self.output(spec), f"{text!r} printed")

    def printed_pids(self, spec: StartSpec, count: int) -> list[int]:
        """Wait for the task to print `count` PIDs, one per line, and return them."""
        wait_for(lambda: self.output(spec).count(b"\n") >= count, f"{count} pids printed")
        return [int(word) for word in self.output(spec).split()]
