"""The program of a worker task. It needs only the standard library and cloudpickle.

The main process speaks `protocol` and runs none of the user's code. A child process makes the
calls. If the child crashes or times out, only that call fails, and a new child makes the others.
"""

import json
import math
import os
import pickle
import signal
import socket
import subprocess
import sys
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from select import select
from time import perf_counter
from types import SimpleNamespace
from typing import Any

from intertie.functions import protocol
from intertie.functions.child import CallRunner
from intertie.functions.exceptions import WorkerError, encode_exception
from intertie.functions.protocol import Frame, frame, take_frames

CONNECT_TIMEOUT_S = 30.0
"""How long a new worker waits for its client, which may have died while the task was queued."""
_FLUSH_S = 0.05
_READ_BYTES = 1 << 20


def main() -> int:
    """Run the role that the JSON settings in the first argument select. Return the exit code."""
    settings, scratch = json.loads(sys.argv[1]), os.environ["INTERTIE_SCRATCH"]
    if len(sys.argv) > 2:
        CallRunner(socket.socket(fileno=int(sys.argv.pop())), Path(scratch), settings).run()
    worker = _Worker(settings["timeout_s"], settings.get("idle_s", 0))
    if "socket" not in settings:
        results = Path(os.environ["INTERTIE_OUTPUT_DIR"], protocol.RESULTS_FILE)
        with Path(protocol.CALLS_FILE).open("rb") as calls, results.open("wb") as output:
            while data := calls.read(_READ_BYTES):
                worker.receive(data, output.write)
        return int(settings["spawned"] and worker.last_answer in (Frame.RAISED, Frame.ITEMS_RAISED))
    with suppress(ConnectionError, TimeoutError), socket.socket(socket.AF_UNIX) as listener:
        # The directory's own path may be too long for a socket address (unix(7)).
        listener.bind(f"/proc/self/fd/{os.open(scratch, os.O_RDONLY)}/{settings['socket']}")
        listener.listen()
        listener.settimeout(CONNECT_TIMEOUT_S)
        worker.serve(listener.accept()[0])
    return 0  # The client has left, or never came.


class _Worker:
    """The main process. It passes batches to the child, and results and output to the client."""

    def __init__(self, timeout_s: float, idle_s: float) -> None:
        self.last_answer = 0
        self._idle_s = idle_s
        self._read_buffer = memoryview(bytearray(_READ_BYTES))
        self._input = bytearray()
        self._waiting = deque[tuple[int, bytes]]()
        """The frames of the batches that have not started."""
        self._next_calls: list[bytes] = []
        self._calls = deque[bytes]()
        self._import_path: list[str] = []
        self._has_new_files = False
        self._is_child_used = False
        self._credit_bytes: float = 0
        self._read_at = 0.0
        self._timeout_s = timeout_s
        self._definition = b""
        self._client: list[socket.socket] = []
        self._outputs, self._child_outputs = zip(os.pipe(), os.pipe(), strict=True)
        self._start_child()

    def serve(self, client: socket.socket) -> None:
        """Run batches until the client closes the connection or is idle for too long."""
        self._client, idle_since = [client], perf_counter()
        client.sendall(frame(Frame.STDOUT))
        while (remaining_s := idle_since + self._idle_s - perf_counter()) > 0:
            if client.fileno() in select([client.fileno(), *self._outputs], [], [], remaining_s)[0]:
                self.receive(self._read(client), client.sendall)
                idle_since = perf_counter()
            elif output := self._read_output():
                client.sendall(output)

    def receive(self, data: bytes, write: Callable[[Any], object]) -> None:
        """Handle bytes from the client. Run each complete batch, and write its answers."""
        self._read_frames(data, write)
        while self._waiting:
            kind, body = self._waiting.popleft()
            if kind == Frame.FILES:
                self._update_files(*pickle.loads(body))
            elif kind == Frame.DEFINE:
                self._definition = body
                self._has_new_definition = True
            elif kind == Frame.CALL:
                self._next_calls.append(body)
            elif kind == Frame.RUN:
                self._run_batch(write)

    def _read(self, source: socket.socket) -> bytes:
        # `recv` would map and unmap a buffer of the full size for each small message.
        return bytes(self._read_buffer[: source.recv_into(self._read_buffer)])

    def _read_frames(self, data: bytes, write: Callable[[Any], object]) -> None:
        """Queue the frames of batches. Handle the others at once, even during a call."""
        if not data:
            raise ConnectionError
        self._input += data
        for kind, body in take_frames(self._input):
            if kind == Frame.CREDIT:
                self._credit_bytes += int.from_bytes(body)
                self._read_at = perf_counter()
            elif kind == Frame.CLOSE:
                self._credit_bytes = math.inf
                self._send_to_child(None)
            elif kind == Frame.REVOKE:
                write(frame(Frame.REVOKED, self._drop_batches().to_bytes(4)))
            else:
                self._waiting.append((kind, body))

    def _drop_batches(self) -> int:
        """Drop the batches that have not started, and return their number."""
        count = sum(kind == Frame.RUN for kind, _ in self._waiting)
        self._waiting = deque(
            each for each in self._waiting if each[0] not in (Frame.CALL, Frame.RUN)
        )
        self._next_calls.clear()
        return count

    def _update_files(self, roots: list[str], files: dict[str, tuple[bytes, int] | None]) -> None:
        # Only a new process is sure to keep nothing of an old file or an old directory listing.
        directories = {str(Path(name).parent) for name in files} - {*roots}
        if self._is_child_used and any(Path(name).exists() for name in (*files, *directories)):
            self._kill_child()
        self._import_path = [str(Path(root).absolute()) for root in roots]
        self._has_new_files = True
        for name, file in files.items():
            path = Path(name)
            path.unlink(missing_ok=True)
            # Cached bytecode is validated only by the size, and the time in whole seconds.
            with suppress(OSError):
                for bytecode in list(path.parent.glob("__pycache__/*.pyc")):
                    bytecode.unlink(missing_ok=True)
            if file is not None:
                content, mode = file
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_bytes(content)
                path.chmod(mode)

    def _run_batch(self, write: Callable[[Any], object]) -> None:
        self._credit_bytes = protocol.STREAM_WINDOW_BYTES
        self._calls += self._next_calls
        self._next_calls.clear()
        while self._calls:
            if self._child.poll() is not None:
                self._start_child()
            import_path = self._import_path if self._has_new_files else None
            definition = self._definition if self._has_new_definition else None
            self._send_to_child((import_path, definition, list(self._calls)))
            self._has_new_definition = False
            self._has_new_files = False
            self._is_child_used = True
            self._collect(write)

    def _send_to_child(self, message: object) -> None:
        with suppress(ConnectionError):
            pickle.dump(message, SimpleNamespace(write=self._socket.sendall))

    def _start_child(self) -> None:
        self._has_new_files = True
        self._has_new_definition = True
        self._socket, theirs = socket.socketpair()
        argv, (out, err) = [sys.executable, *sys.argv, str(theirs.fileno())], self._child_outputs
        with theirs:
            self._child = subprocess.Popen(
                argv, pass_fds=[theirs.fileno()], stdout=out, stderr=err, process_group=0
            )

    def _collect(self, write: Callable[[Any], object]) -> None:
        """Forward answers and remove their calls, until none is left or the child has ended."""
        received = bytearray()
        unsent = bytearray()
        has_ended = False
        started = flushed = now = perf_counter()
        while self._calls and not has_ended:
            is_paused = self._credit_bytes <= 0
            data = self._poll(write, is_paused=is_paused)
            received += data or b""
            if is_paused:  # Waiting for the caller does not count towards the timeout.
                started += perf_counter() - now
            now = perf_counter()
            unsent += self._read_output()  # A call's output precedes its result.
            waiting = len(self._calls)
            unsent += self._forward(received)
            if len(self._calls) < waiting:
                started = now
            # A result that is arriving is in time, but a generator may never stop sending.
            is_returning = bool(data and received and received[0] != Frame.ITEM)
            timeout = None if is_returning else self._timeout(now - started)
            if self._calls and (timeout or data is None):
                has_ended = True
                unsent += frame(Frame.RAISED, encode_exception(self._end_child(timeout)))
                self._calls.popleft()
                self.last_answer = Frame.RAISED
            is_due = now - flushed > _FLUSH_S or len(unsent) > _READ_BYTES
            if unsent and (not self._calls or has_ended or is_due):
                write(unsent)
                unsent, flushed = bytearray(), now

    def _poll(self, write: Callable[[Any], object], *, is_paused: bool) -> bytes | None:
        """Wait briefly for any input. Return what the child has sent, or None if it has ended."""
        # A process that the function started may keep the socket open after a crash.
        was_dead = self._child.poll() is not None
        child = [] if is_paused else [self._socket]
        watched: list[socket.socket | int] = [*child, *self._client, *self._outputs]
        ready = select(watched, [], [], _FLUSH_S)[0]
        for client in self._client:
            if client in ready:
                self._read_frames(self._read(client), write)
        if self._socket not in ready:
            return None if was_dead and not is_paused else b""
        with suppress(ConnectionError):
            return self._read(self._socket) or None
        return None

    def _forward(self, received: bytearray) -> bytes:
        """Remove and return the child's complete frames, as far as the client's credit allows."""
        frames = []
        while self._credit_bytes > 0 and (taken := take_frames(received, 1)):
            [(kind, body)] = taken
            frames.append(frame(kind, body))
            if kind == Frame.ITEM:
                self._credit_bytes -= protocol.item_bytes(body)
                self._read_at = perf_counter()
            elif kind != Frame.STREAM:
                self._calls.popleft()
                self.last_answer = kind
        return b"".join(frames)

    def _timeout(self, running_s: float) -> TimeoutError | None:
        if 0 < self._timeout_s < running_s:
            return TimeoutError(f"The call exceeded its timeout of {self._timeout_s:g} s.")
        if self._credit_bytes <= 0 and perf_counter() - self._read_at > self._idle_s:
            return TimeoutError(
                f"The generator was stopped, because no item was read for {self._idle_s:g} s. "
                "Raise idle_timeout, or max_workers if you read several generators together."
            )
        return None

    def _kill_child(self) -> int:
        """Kill the child and its processes, and return its exit code."""
        with suppress(ProcessLookupError):
            os.killpg(self._child.pid, signal.SIGKILL)
        return self._child.wait()

    def _end_child(self, timeout: TimeoutError | None) -> Exception:
        """Kill the child, and return the error of the call that it was making."""
        code = self._kill_child()
        if code == -signal.SIGTERM:  # The node is stopping the task. The input is not the cause.
            signal.raise_signal(signal.SIGTERM)
        how = f"exit code {code}" if code >= 0 else f"signal {-code}, {signal.strsignal(-code)}"
        how += "; it may need more memory" if code == -signal.SIGKILL else ""
        return timeout or WorkerError(f"The call crashed its process ({how}).")

    def _read_output(self) -> bytes:
        """Copy the child's output to the task's log, and return it as frames for a client."""
        frames = b""
        for pipe in select(self._outputs, [], [], 0)[0]:
            data, is_stdout = os.read(pipe, protocol.MAX_OUTPUT_BYTES), pipe == self._outputs[0]
            os.write(1 if is_stdout else 2, data)
            frames += frame(Frame.STDOUT if is_stdout else Frame.STDERR, data)
        return frames if self._client else b""
