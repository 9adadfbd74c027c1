"""One HAProxy: a master process and its workers, driven through the runtime API.

A reload starts a new worker, and the old one finishes its requests. The parent owns the listening
socket, so connections wait in the kernel while a killed HAProxy starts again. The kernel kills
HAProxy when the parent dies. See HAProxy's management guide, sections 4, 9.3 and 9.4.
"""

import asyncio
import csv
import os
import re
import signal
import socket
import subprocess
from collections import deque
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryFile
from typing import NamedTuple

from intertie.base import lookup
from intertie.base.programs import program
from intertie.base.timeouts import scaled
from intertie.identity.files import PRIVATE
from serverlib.haproxy.config import plain

CONFIG = "haproxy.cfg"
TIMEOUT_S = scaled(30.0)
_POLL_S = 0.01
_MASTER = "master.sock"
_MALLOC = {"MALLOC_MMAP_THRESHOLD_": str(4 << 20), "MALLOC_TRIM_THRESHOLD_": str(64 << 20)}
"""Without this, each large buffer is returned to the kernel and faulted in again (mallopt(3))."""


class Stat(NamedTuple):
    """One row of `show stat`. `server` is `BACKEND` for the totals of a backend.

    `active` counts requests, including the queued ones of a backend. The peaks are the highest
    values since the previous `HAProxy.sync`. `is_current` is false for a worker that is finishing.
    `check_status` is the result of the last health check, such as `L4TOUT`. `worker` is a PID.
    `max_active` is a server's limit, or 0. `idle` counts its connections that await a request.
    """

    backend: str
    server: str
    status: str
    active: int
    peak_active: int
    queued: int
    peak_queued: int
    is_current: bool
    check_status: str
    worker: int
    max_active: int
    idle: int


class HAProxy:
    """Methods raise OSError if HAProxy fails or does not answer, and must not overlap.

    Args:
        directory: For its files and sockets. The parent directory must be private.
        listener: A bound socket that the configuration names as `fd@N`.
        prefix: A command that runs HAProxy, such as `nsenter` with its options.
        on_line: Receives each line that HAProxy logs.
    """

    def __init__(
        self,
        directory: Path,
        *,
        listener: socket.socket | None = None,
        prefix: tuple[str, ...] = (),
        on_line: Callable[[str], None] = lambda _line: None,
    ) -> None:
        self._directory = directory
        self._listener = listener
        self._prefix = prefix
        self._on_line = on_line
        self._process: subprocess.Popen[bytes] | None = None
        self._worker = 0
        self._sockets: list[str] = []
        self._alerts: deque[str] = deque(maxlen=5)
        self._partial_line = b""

    @property
    def is_running(self) -> bool:
        """Whether the master, the current worker and their socket files all exist.

        If not, `load` starts HAProxy again. A reload would not replace a deleted socket.
        """
        if self._process is None or self._process.poll() is not None or not self._worker:
            return False
        try:
            os.getpgid(self._worker)  # The master can stay alive with only old workers.
        except ProcessLookupError:
            return False
        return all(lookup.exists(self._directory / name) for name in self._sockets)

    async def load(self, files: Mapping[str, str], keep: str = "") -> None:
        """Write `CONFIG` and the files that it names, then start or reload.

        If a reload fails, the previous worker keeps serving. `keep` names a map among the files,
        whose keys get the values that they have in the running worker.
        """
        if files.get(keep) and self.is_running:
            values = await self._read_map(keep)
            entries = map(str.split, files[keep].splitlines())
            text = "".join(f"{key} {values.get(key, initial)}\n" for key, initial in entries)
            files = {**files, keep: text}
        self._directory.mkdir(parents=True, exist_ok=True)
        self._directory.chmod(0o711)  # The worker's root directory, if it drops its privileges.
        # At a reload, the master exits if the disk has no inodes for its socket and a backup of it.
        with TemporaryFile(dir=self._directory), TemporaryFile(dir=self._directory):
            for name, text in files.items():
                (self._directory / name).touch(PRIVATE)
                (self._directory / name).write_text(text, encoding="utf-8")
        self._alerts.clear()
        if self._process is not None and self.is_running:
            before = await self.workers()
            failures = await self._failed_reloads()
            self._process.send_signal(signal.SIGUSR2)
        else:
            await self.stop()
            before = []
            failures = 0
            self._spawn()
        self._worker = await self._await_worker(before, failures)
        self._sockets = [_MASTER, *re.findall(r"bind unix@(\S+)", files[CONFIG])]

    async def _await_worker(self, before: Collection[int], failures: int) -> int:
        """Wait until HAProxy has started a new worker, and return its PID.

        An alert does not mean failure. HAProxy logs one at each reload if it has only `fd@N`.

        Args:
            before: The PIDs of the workers before this reload.
            failures: HAProxy's count of failed reloads before this one.
        """
        assert self._process is not None, "HAProxy was started"
        for _ in range(int(TIMEOUT_S / _POLL_S)):
            await asyncio.sleep(_POLL_S)
            with suppress(OSError):  # The master does not answer while it reads the files.
                if (worker := (await self.workers())[0]) not in before:
                    return worker
                if await self._failed_reloads() > failures:
                    break
            if self._process.poll() is not None:
                break
        self._read_output()
        raise OSError(f"HAProxy did not load its configuration: {' '.join(self._alerts)}")

    async def _failed_reloads(self) -> int:
        if found := re.search(r"\[failed: (\d+)\]", await self._ask("show proc")):
            return int(found[1])
        raise OSError("HAProxy did not list its processes")

    async def sync(self, servers: Mapping[tuple[str, str], str], managed: str) -> list[Stat]:
        """Make the listed servers the only ones in use, and return the counters of all workers.

        Args:
            servers: The address and options of each server, by backend and name. A new server with
                a health check gets no request until the check passes.
            managed: Only servers whose names start with this are taken out of use. They finish
                their requests, and stay listed until the next reload.
        """
        stats: list[Stat] = []
        for position, worker in enumerate(await self.workers()):
            rows = await self._stats(worker, is_current=not position)
            status = {(r.backend, r.server): r.status for r in rows if r.server.startswith(managed)}
            unused = [key for key in status if key not in servers and status[key] != "MAINT"]
            for key in unused:
                await self.send(worker, f"set server {'/'.join(key)} state maint")
            for key, options in servers.items() if not position else ():
                if status.get(key, "MAINT") == "MAINT":
                    await self._enable(worker, "/".join(key), options, is_new=key not in status)
            if unused:  # A request may have reached them between the reading and the command.
                again = await self._stats(worker, is_current=not position)
                stats += [row for row in again if (row.backend, row.server) in unused]
            stats += [row for row in rows if (row.backend, row.server) not in unused]
        return stats

    async def update_map(
        self, name: str, values: Mapping[str, str], *, keeps_values: bool = False
    ) -> None:
        """Replace a map in the current worker. With `keeps_values`, only add and delete keys."""
        worker = (await self.workers())[0]
        current = await self._read_map(name)
        commands = [f"del map {name} {key}" for key in current if key not in values]
        for key, value in values.items():
            if key not in current:
                commands.append(f"add map {name} {key} {value}")
            elif value != current[key] and not keeps_values:
                commands.append(f"set map {name} {key} {value}")
        for command in commands:
            if answer := (await self.send(worker, command)).strip():
                raise OSError(f"HAProxy did not change {name}: {answer}")

    async def _read_map(self, name: str) -> dict[str, str]:
        text = await self.send((await self.workers())[0], f"show map {name}")
        return {row[1]: row[2] for row in map(str.split, text.splitlines()) if len(row) == 3}

    async def await_check(self, server: str) -> None:
        """Put a server with weight 0 into use as soon as its health check passes."""
        worker = (await self.workers())[0]
        await self.send(worker, f"set server {server} health down", f"set weight {server} 1")

    async def table_keys(self, worker: int, table: str) -> list[str]:
        """Return the keys of a worker's stick table that are in use."""
        return re.findall(r" key=(\S+) use=[1-9]", await self.send(worker, f"show table {table}"))

    async def disconnect(self, worker: int, clients: Collection[str]) -> None:
        """End a worker's streams from these `ip:port` addresses."""
        listed = await self.send(worker, "show sess")
        for stream, client in re.findall(r"(0x\w+): proto=\S+ src=(\S+)", listed):
            if client in clients:
                await self.send(worker, f"shutdown session {stream}")

    async def stop(self) -> None:
        """End all processes and their connections. Idempotent."""
        if (process := self._process) is None:
            return
        process.terminate()
        with suppress(subprocess.TimeoutExpired):
            await asyncio.to_thread(process.wait, 2)
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
        assert process.stdout is not None, "the output is a pipe"
        asyncio.get_running_loop().remove_reader(process.stdout.fileno())
        process.stdout.close()
        self._process = None
        self._worker = 0

    async def _enable(self, worker: int, server: str, options: str, *, is_new: bool) -> None:
        # A server that leaves maintenance counts as healthy, so weight 0 keeps requests from it.
        if is_new:
            answer = await self.send(worker, f"add server {server} {options} weight 0")
            if "New server registered" not in answer:
                raise OSError(f"HAProxy did not add {server}: {answer.strip()}")
        ready = f"set server {server} state ready"
        if "check" in options.split():
            await self.send(worker, f"set weight {server} 0", f"enable health {server}", ready)
            await self.await_check(server)
        else:
            await self.send(worker, ready)

    def _spawn(self) -> None:
        descriptors = []
        if self._listener is not None:
            self._listener.listen(socket.SOMAXCONN)
            descriptors.append(self._listener.fileno())
        guard = (program("setpriv"), "--pdeathsig", "KILL")
        options = ("-W", "-db", "-S", f"unix@{_MASTER},mode,600", "-f", CONFIG)
        # The event loop would use fork(2), which is unsafe in a process with gRPC's threads.
        self._process = subprocess.Popen(
            [*self._prefix, *guard, program("haproxy"), *options],
            cwd=self._directory,
            env=_MALLOC,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            pass_fds=descriptors,
            start_new_session=True,
        )
        assert self._process.stdout is not None, "the output is a pipe"
        os.set_blocking(self._process.stdout.fileno(), False)
        asyncio.get_running_loop().add_reader(self._process.stdout.fileno(), self._read_output)

    def _read_output(self) -> None:
        if self._process is None or self._process.stdout is None:
            return
        with suppress(BlockingIOError):
            data = os.read(self._process.stdout.fileno(), 1 << 16)
            if not data:
                asyncio.get_running_loop().remove_reader(self._process.stdout.fileno())
            *lines, self._partial_line = (self._partial_line + data).split(b"\n")
            for line in (raw.decode(errors="replace") for raw in lines):
                if line.startswith("[ALERT]") and "has no server available" not in line:
                    self._alerts.append(line)
                self._on_line(line)

    async def workers(self) -> list[int]:
        """Return the PIDs of the workers, the current one first and then the oldest."""
        rows = [line.split() for line in (await self._ask("show proc")).splitlines()]
        reloads = {int(row[0]): int(row[2]) for row in rows if row[1:2] == ["worker"]}
        if reloads:
            current, *old = reloads
            return [current, *sorted(old, key=lambda pid: -reloads[pid])]
        raise OSError("HAProxy has no worker")

    async def _stats(self, worker: int, *, is_current: bool) -> list[Stat]:
        text = await self.send(worker, "show stat -1 6 -1", "clear counters")
        if not text.startswith("# pxname"):
            if is_current:
                raise OSError(f"HAProxy sent no counters: {text[:200]!r}")
            return []  # An old worker exits after its last request.
        return [
            Stat(
                backend=row["# pxname"],
                server=row["svname"],
                status=row["status"].partition(" ")[0],
                active=int(row["scur"] or 0),
                peak_active=int(row["smax"] or 0),
                queued=int(row["qcur"] or 0),
                peak_queued=int(row["qmax"] or 0),
                is_current=is_current,
                check_status=row["check_status"].removeprefix("* "),  # while the next one runs
                worker=worker,
                max_active=int(row["slim"] or 0),
                idle=int(row["idle_conn_cur"] or 0) + int(row["safe_conn_cur"] or 0),
            )
            for row in csv.DictReader(text.splitlines())
            if row["status"] is not None
        ]

    async def send(self, worker: int, *commands: str) -> str:
        """Run commands of the runtime API in the worker with this PID, and return its answers."""
        return await self._ask("; ".join(f"@!{worker} {plain(each)}" for each in commands))

    @contextmanager
    def socket_path(self, name: str) -> Iterator[str]:
        """Yield a path to one of HAProxy's Unix sockets that is within their limit of 107 bytes."""
        directory = os.open(self._directory, os.O_PATH)
        try:
            yield f"/proc/self/fd/{directory}/{name}"
        finally:
            os.close(directory)

    async def _ask(self, line: str) -> str:
        loop, answer = asyncio.get_running_loop(), b""
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as master:
            with self.socket_path(_MASTER) as path:
                master.connect(path)
            async with asyncio.timeout(TIMEOUT_S):
                await loop.sock_sendall(master, f"{line}; quit\n".encode())
                while data := await loop.sock_recv(master, 1 << 16):
                    answer += data
        return answer.decode(errors="replace")
