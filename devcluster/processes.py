"""Start and track the detached processes of a development cluster.

The processes outlive the command that started them. PIDs can be reused, so each process is
identified by its PID and its kernel start time, never by name.
"""

import contextlib
import fcntl
import http.client
import json
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from http import HTTPStatus
from pathlib import Path

from tenacity import RetryError, retry, retry_if_result, stop_after_delay, wait_fixed

from devcluster.layout import Layout, write_json
from devcluster.postgres import is_accepting_connections
from intertie.base.timeouts import scaled, slow_machine_remedy
from intertie.errors import IntertieError, Reason, error

STOP_S = scaled(15.0)
POSTGRES = "postgres:"
"""Prefix of the health address of PostgreSQL, which has no HTTP endpoint."""
HEALTH_S = scaled(180.0)
"""Startup timeout. It is generous because a busy machine starts many interpreters at once."""


@dataclass(frozen=True, slots=True)
class ClusterProcess:
    """One process. `started` is field 22 of /proc/PID/stat; `health` is `host:port/path`."""

    name: str
    pid: int
    started: int
    health: str

    @property
    def is_alive(self) -> bool:
        """Whether this process is running and its PID has not been reused."""
        return start_time(self.pid) == self.started


def start_time(pid: int) -> int:
    """Return a process's start time in clock ticks since boot, or 0 if it has exited."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text(encoding="ascii")
    except FileNotFoundError, ProcessLookupError:
        return 0
    fields = stat.rpartition(")")[2].split()
    return 0 if fields[0] == "Z" else int(fields[19])


class Processes:
    """The processes of one state directory, recorded in its `processes.json`."""

    def __init__(self, layout: Layout) -> None:
        self._layout = layout
        self.environment: Mapping[str, str] = {}
        """Extra environment variables for every started process."""

    def all(self) -> dict[str, ClusterProcess]:
        """Return all processes that were started and not stopped, including dead ones."""
        try:
            raw = json.loads(self._layout.processes_file.read_text(encoding="utf-8"))
        except FileNotFoundError:
            return {}
        return {name: ClusterProcess(**value) for name, value in raw.items()}

    def alive(self) -> dict[str, ClusterProcess]:
        """Return the running processes."""
        return {name: p for name, p in self.all().items() if p.is_alive}

    def start(
        self, name: str, argv: Sequence[str], health: str, env: Mapping[str, str] | None = None
    ) -> ClusterProcess:
        """Start a process with its output redirected to its log, unless it is running."""
        running = self.alive().get(name)
        if running is not None:
            return running
        self._layout.process(name).mkdir(parents=True, exist_ok=True)
        self._layout.log(name).touch(mode=0o600)  # Tasks of other users can reach this directory.
        with _defer_signals():
            with self._layout.log(name).open("ab") as log:
                child = subprocess.Popen(
                    argv,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    start_new_session=True,
                    cwd=self._layout.process(name),
                    env={**os.environ, **self.environment, **(env or {})},
                )
            process = ClusterProcess(name, child.pid, start_time(child.pid), health)
            child.returncode = 0  # Prevents Popen's warning about a running child.
            self._record(name, process)
        return process

    def wait_healthy(self, process: ClusterProcess, within_s: float = HEALTH_S) -> None:
        """Wait until a process is healthy. Raise UNREACHABLE with its last log lines otherwise."""
        if not _poll_until(lambda: not process.is_alive or _is_healthy(process), within_s):
            raise self.timeout_error(process.name, f"did not become healthy within {within_s:g} s")
        if not process.is_alive:
            raise self.startup_error(process.name, "exited during startup")

    def stop(self, name: str, *, kill: bool = False) -> None:
        """Stop a process with SIGTERM, or with SIGKILL if `kill` is set or it does not exit."""
        process = self.all().get(name)
        if process is None:
            return
        if process.is_alive:
            os.kill(process.pid, signal.SIGKILL if kill else signal.SIGTERM)
        if not _poll_until(lambda: _is_gone(process), STOP_S):
            os.kill(process.pid, signal.SIGKILL)
            _poll_until(lambda: _is_gone(process), STOP_S)
        self._record(name, None)

    def _record(self, name: str, process: ClusterProcess | None) -> None:
        """Add or remove a record under a file lock, because other commands may run concurrently."""
        file = self._layout.processes_file
        with file.with_suffix(".lock").open("ab") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            records = {n: asdict(p) for n, p in self.all().items() if n != name}
            if process is not None:
                records[name] = asdict(process)
            write_json(file, records)

    def startup_error(self, name: str, what: str) -> IntertieError:
        """Return the error "<name> <what>" with the last lines of the process's log."""
        log = self._layout.log(name)
        lines = log.read_text(encoding="utf-8", errors="replace").splitlines()
        tail = [line[:400] for line in lines[-8:]]
        return error(
            Reason.UNREACHABLE,
            f"{name} {what}. Last lines of {log}:\n" + "\n".join(tail),
            remedy="The other processes keep running. Fix the problem and repeat the command.",
        )

    def timeout_error(self, name: str, what: str) -> IntertieError:
        """Return a `startup_error` whose remedy also says how to wait longer."""
        problem = self.startup_error(name, what)
        remedy = f"{problem.remedy} {slow_machine_remedy()}"
        return error(problem.reason, problem.message, remedy=remedy)


def wait_exited(pids: Sequence[int]) -> None:
    """Wait up to `STOP_S` until processes that are not our children have exited."""
    _poll_until(lambda: not any(map(start_time, pids)), STOP_S)


def _is_gone(process: ClusterProcess) -> bool:
    """Return whether a process has exited, reaping it if it is a child."""
    with contextlib.suppress(ChildProcessError):
        os.waitpid(process.pid, os.WNOHANG)
    return not process.is_alive


def _is_healthy(process: ClusterProcess) -> bool:
    """Run the health check. A process without a health address always passes."""
    if not process.health:
        return True
    if process.health.startswith(POSTGRES):
        return is_accepting_connections(int(process.health.rpartition(":")[2]))
    address, _, path = process.health.partition("/")
    connection = http.client.HTTPConnection(address, timeout=scaled(1))
    with contextlib.closing(connection):
        try:
            connection.request("GET", f"/{path}")
            return connection.getresponse().status == HTTPStatus.OK
        except OSError, http.client.HTTPException:
            return False


def _poll_until(condition: Callable[[], bool], within_s: float) -> bool:
    """Poll until the condition is true or the time is up, and return the result."""
    poll = retry(
        retry=retry_if_result(lambda result: not result),
        stop=stop_after_delay(within_s),
        wait=wait_fixed(scaled(0.05)),
    )(condition)
    try:
        return bool(poll())
    except RetryError:
        return False


def interpreter() -> str:
    """Return this environment's interpreter. `python3` on the PATH may be a different one."""
    return sys.executable


@contextmanager
def _defer_signals() -> Iterator[None]:
    """Defer SIGINT and SIGTERM, so that a started process is always recorded and can be stopped.

    The signals are not masked, because the child would inherit the mask. Only the main thread
    receives signals.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    received: list[int] = []
    numbers = (signal.SIGINT, signal.SIGTERM)
    before = {n: signal.signal(n, lambda number, _: received.append(number)) for n in numbers}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
    if received:
        signal.raise_signal(received[0])
