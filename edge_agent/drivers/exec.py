"""The process of `intertie task exec`: its pipes or pseudo-terminal, and its end."""

import asyncio
import fcntl
import os
import signal
import socket
import stat
import struct
import termios
import time
import tty
from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from edge_agent.supervisor.masking import Masker
from intertie.base.programs import python_variables

STDOUT, STDERR = "stdout", "stderr"
_READ_BYTES = 1 << 20
_DRAIN_READS = 32
"""Reads after the exit. They empty a pipe, even if a background process keeps it open."""
_ECHO_DELAY_S = 0.05
"""How long a terminal's output is held back while it may be the beginning of a secret."""
_FREE_MASKING_S = 0.001
_MASKING_REST_FACTOR = 32
"""If masking takes longer than `_FREE_MASKING_S`, the output pauses for this multiple of it."""
_HANGUP_S = 2.0
_END_OF_INPUT = b"\x04"
_PTS_MAJORS = range(136, 144)
"""Device numbers of pseudo-terminal slaves (Linux, admin-guide/devices.txt)."""


class ExecProcess:
    """One command. Call `start`, then `close` in any case.

    Args:
        size: The rows and columns of its terminal, or None for no terminal.
        use_socket: Whether its input and output are one socket, as with inetd, instead of pipes.
    """

    def __init__(self, size: tuple[int, int] | None, *, use_socket: bool = False) -> None:
        self._is_socket = use_socket
        self._is_terminal = size is not None
        self._process: asyncio.subprocess.Process | None = None
        self._stdin: int | None
        if size is not None:
            master, slave = os.openpty()
            tty.setraw(slave)  # Only the terminal inside the sandbox interprets input.
            self._stdin, self._outputs = os.dup(master), {master: STDOUT}
            self._theirs = (slave, slave, slave)
            self.resize(*size)
        elif use_socket:
            pair = socket.socketpair()
            for end in pair:
                end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _READ_BYTES)
            ours, theirs = (end.detach() for end in pair)
            stderr = os.pipe()
            self._stdin = os.dup(ours)
            self._outputs = {ours: STDOUT, stderr[0]: STDERR}
            self._theirs = (theirs, theirs, stderr[1])
        else:
            stdin = os.pipe()
            stdout = os.pipe()
            stderr = os.pipe()
            self._stdin, self._outputs = stdin[1], {stdout[0]: STDOUT, stderr[0]: STDERR}
            self._theirs = (stdin[0], stdout[1], stderr[1])
        for fd in (self._stdin, *self._outputs):
            os.set_blocking(fd, False)

    async def start(self, argv: Sequence[str]) -> None:
        """Start the host command that enters the sandbox. Raises OSError."""
        stdin, stdout, stderr = self._theirs
        try:
            self._process = await asyncio.create_subprocess_exec(
                *argv,
                stdin=stdin,
                stdout=stdout,
                stderr=stderr,
                env=python_variables(),
                start_new_session=True,
            )
        finally:
            for fd in set(self._theirs):
                os.close(fd)

    def resize(self, rows: int, columns: int) -> None:
        """Set the size of the terminal, if there is one."""
        if not self._is_terminal:
            return
        size = struct.pack("HHHH", min(rows, 0xFFFF), min(columns, 0xFFFF), 0, 0)
        fcntl.ioctl(next(iter(self._outputs)), termios.TIOCSWINSZ, size)
        # crun copies the size to the terminal inside only once, when the command starts.
        for path in (f"/proc/{pid}/fd/{n}" for pid in self._commands() for n in range(3)):
            with suppress(OSError), ExitStack() as stack:
                handle = os.open(path, os.O_PATH)  # The task decides what this is, so look first.
                stack.callback(os.close, handle)
                if not Path(f"/proc/self/fd/{handle}").readlink().is_relative_to("/dev"):
                    continue  # On a volume, fstat(2) could wait for the file server.
                status = os.fstat(handle)
                if stat.S_ISCHR(status.st_mode) and os.major(status.st_rdev) in _PTS_MAJORS:
                    fd = os.open(f"/proc/self/fd/{handle}", os.O_NOCTTY | os.O_NONBLOCK)
                    stack.callback(os.close, fd)
                    fcntl.ioctl(fd, termios.TIOCSWINSZ, size)

    async def write(self, data: bytes) -> None:
        """Write input, waiting while the command does not read. Empty data ends the input."""
        if not data and not self._is_terminal:
            self._close_stdin()
        rest = memoryview(data or _END_OF_INPUT)
        while rest and self._stdin is not None:
            try:
                rest = rest[os.write(self._stdin, rest) :]
            except BlockingIOError:
                await _until_ready([self._stdin], writing=True)
            except OSError:
                self._close_stdin()

    async def output(self, secrets: Sequence[str]) -> AsyncGenerator[tuple[str, bytes]]:
        """Yield the name of a stream and its data, until the command has exited.

        Only a terminal is masked. A pipe may carry an archive, which masking would corrupt.
        """
        assert self._process is not None, "not started"
        maskers = {fd: Masker(secrets if self._is_terminal else ()) for fd in self._outputs}
        exited = asyncio.ensure_future(self._process.wait())
        open_fds, drains = set(self._outputs), 0
        try:
            while open_fds and drains < _DRAIN_READS:
                drains += exited.done()
                timeout_s = _ECHO_DELAY_S if self._is_terminal and secrets else None
                await _until_ready(open_fds, other=exited, timeout_s=timeout_s)
                for fd in sorted(open_fds):
                    data = _read(fd)
                    if data == b"":
                        open_fds.remove(fd)
                    is_idle = data is None and self._is_terminal
                    if masked := await _mask(maskers[fd], data or b"", final=is_idle):
                        yield self._outputs[fd], masked
            for fd, masker in maskers.items():
                if rest := masker.feed(b"", final=True):
                    yield self._outputs[fd], rest
        finally:
            exited.cancel()

    async def wait(self) -> int:
        """Return the exit code, or 128 plus the signal."""
        assert self._process is not None, "not started"
        code = await self._process.wait()
        return code if code >= 0 else 128 - code

    async def close(self) -> None:
        """Hang up, kill the command if it does not exit, and close the streams."""
        try:
            if self._process is not None and self._process.returncode is None:
                self._signal(signal.SIGHUP)
                with suppress(TimeoutError):
                    async with asyncio.timeout(_HANGUP_S):
                        await self._process.wait()
        finally:
            self._kill()
            self._close_stdin()
            for fd in self._outputs:
                os.close(fd)

    def _kill(self) -> None:
        """Kill the command too, because the container runtime cannot forward SIGKILL."""
        for pid in self._commands():
            with suppress(OSError):
                os.killpg(os.getpgid(pid), signal.SIGKILL)
        self._signal(signal.SIGKILL)

    def _commands(self) -> list[int]:
        """Return the host PIDs of the container runtime's children."""
        if self._process is not None and self._process.returncode is None:
            pid = self._process.pid
            with suppress(OSError):
                return list(map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split()))
        return []

    def _signal(self, number: int) -> None:
        if self._process is not None and self._process.returncode is None:
            with suppress(ProcessLookupError):
                os.kill(self._process.pid, number)

    def _close_stdin(self) -> None:
        if self._stdin is not None and self._is_socket:
            with socket.socket(fileno=self._stdin) as end, suppress(OSError):
                end.shutdown(socket.SHUT_WR)
        elif self._stdin is not None:
            os.close(self._stdin)
        self._stdin = None


async def _mask(masker: Masker, data: bytes, *, final: bool) -> bytes:
    """Mask data, and pause the command's output if that was costly for the event loop."""
    started_s = time.thread_time()
    masked = masker.feed(data, final=final)
    if (used_s := time.thread_time() - started_s) > _FREE_MASKING_S:
        await asyncio.sleep(used_s * _MASKING_REST_FACTOR)
    return masked


def _read(fd: int) -> bytes | None:
    """Return the available data, empty bytes at the end, or None if there is nothing yet."""
    try:
        return os.read(fd, _READ_BYTES)
    except BlockingIOError:
        return None
    except OSError:  # A pseudo-terminal reports its end as EIO.
        return b""


async def _until_ready(
    fds: Iterable[int],
    *,
    writing: bool = False,
    other: asyncio.Future[int] | None = None,
    timeout_s: float | None = None,
) -> None:
    """Wait until a descriptor is ready, `other` is done, or the time is up."""
    loop, watched = asyncio.get_running_loop(), list(fds)
    ready: asyncio.Future[int] = loop.create_future()
    for fd in watched:
        add = loop.add_writer if writing else loop.add_reader
        add(fd, lambda: None if ready.done() else ready.set_result(0))
    try:
        futures = [ready, other or ready]
        await asyncio.wait(futures, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for fd in watched:
            (loop.remove_writer if writing else loop.remove_reader)(fd)
