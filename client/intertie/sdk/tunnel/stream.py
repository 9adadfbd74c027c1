"""Open byte streams to the current run of a task (docs/tasks/connect.md)."""

import asyncio
import signal
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import grpc.aio

from intertie.api.federation.v1 import debug_service_pb2 as pb
from intertie.api.federation.v1.debug_service_pb2_grpc import DebugServiceStub
from intertie.base.background import wait_all
from intertie.base.timeouts import scaled
from intertie.errors import IntertieError, Reason, error
from intertie.model.debug import TUNNEL_CHUNK_BYTES
from intertie.model.gateway import Scope
from intertie.model.task import Task
from intertie.rules.residency import constraints_of
from intertie.sdk.calls.debug import active_run
from intertie.sdk.connection import Connection

_MAX_STDERR = 2_000
_GATEWAY_TIMEOUT_S = scaled(3.0)
"""How long to wait for a connection to a gateway if the federation may relay instead."""
_KILLED = 128 + signal.SIGKILL
_NO_GATEWAY = (Reason.NOT_FOUND, Reason.REGION_UNREACHABLE)


class TunnelStream:
    """A byte stream into a task. One coroutine may read while another writes. Always close it."""

    def __init__(self, connection: Connection, call: Any) -> None:  # noqa: ANN401 - the type stubs lack `write`
        self._connection = connection
        self._call = call
        self.stderr = ""
        """The end of the messages of the node's program, if the stream leads to one."""
        self._is_at_eof = False
        self._has_ended = False

    async def start(self, start: pb.DebugStart, timeout_s: float | None = None) -> None:
        """Ask for a target, and wait until the node has connected to it.

        Raises:
            TimeoutError: There was no connection to the server within `timeout_s`.
        """
        with suppress(BrokenPipeError):
            async with asyncio.timeout(timeout_s):
                await self._send(pb.DebugRequest(start=start))
        if not (await self._receive()).connected:
            raise error(Reason.WRONG_STATE, "The task's node did not confirm the connection.")

    async def read(self) -> bytes:
        """Return the next bytes, or b"" at their end. Raises IntertieError if the stream broke."""
        while not self._is_at_eof:
            if data := await self._read_message():
                return data
        return b""

    async def write(self, data: bytes) -> None:
        """Send bytes. Raises BrokenPipeError if the stream has ended; `read` then says why."""
        for at in range(0, len(data), TUNNEL_CHUNK_BYTES):
            await self._send(pb.DebugRequest(stdin=data[at : at + TUNNEL_CHUNK_BYTES]))

    async def write_eof(self) -> None:
        """Close the sending direction. The task can still answer."""
        await self._send(pb.DebugRequest(stdin=b""))

    async def wait(self) -> None:
        """Discard further output, and wait until the node confirms the end of both directions."""
        while not self._has_ended:
            await self._read_message()

    def close(self) -> None:
        """End the stream at once. Bytes that are still on their way are lost: see `wait`."""
        self._call.cancel()

    async def relay(self, local: socket.socket) -> None:
        """Copy between this stream and a non-blocking socket until both directions have ended.

        Raises:
            IntertieError: The stream broke.
            OSError: The socket broke.
        """
        loop = asyncio.get_running_loop()

        async def send() -> None:
            with suppress(BrokenPipeError):
                while data := await loop.sock_recv(local, TUNNEL_CHUNK_BYTES):
                    await self.write(data)
                await self.write_eof()

        async def receive() -> None:
            while data := await self.read():
                await loop.sock_sendall(local, data)
            local.shutdown(socket.SHUT_WR)
            await self.wait()

        await wait_all(send(), receive())

    async def _read_message(self) -> bytes:
        response = await self._receive()
        data = response.stdout
        self.stderr = (self.stderr + response.stderr.decode(errors="replace"))[-_MAX_STDERR:]
        if response.exit_code:
            if response.exit_code == _KILLED:
                message = "The session was killed: the run has ended, or is out of memory."
                raise error(Reason.WRONG_STATE, message, remedy="See `intertie task show`.")
            text = "; ".join(self.stderr.splitlines())
            text = text or f"the session ended with exit code {response.exit_code}"
            raise error(Reason.WRONG_STATE, f"In the task: {text}.")
        self._has_ended = response.HasField("exit_code")
        if self._has_ended or (response.HasField("stdout") and not data):
            self._is_at_eof = True
        return data

    async def _send(self, request: pb.DebugRequest) -> None:
        try:
            await self._call.write(request)
        except (grpc.aio.AioRpcError, asyncio.InvalidStateError):
            raise BrokenPipeError("the stream to the task has ended") from None

    async def _receive(self) -> pb.DebugResponse:
        try:
            response = await self._call.read()
        except grpc.aio.AioRpcError as failure:
            raise self._connection.convert_error(failure) from failure
        if not isinstance(response, pb.DebugResponse):
            raise error(Reason.UNREACHABLE, "The session ended without a result.")
        return response


class TaskDialer:
    """Opens streams to one rank of a task, through the region's gateway or else the federation.

    It remembers the run and the route, so a further stream costs no other call.
    """

    def __init__(
        self, connection: Connection, get_task: Callable[[], Awaitable[Task]], rank: int
    ) -> None:
        self._connection = connection
        self._get_task = get_task
        self._rank = rank
        self._task: Task | None = None
        self._relayed_region = ""

    async def refresh(self) -> Task:
        """Look up the task, and use its current run from now on."""
        self._task = await self._get_task()
        return self._task

    async def open(self, target: pb.DebugStart) -> TunnelStream:
        """Return a connected stream. Nothing was sent to the task if this raises IntertieError."""
        if self._task is not None:
            try:
                return await self._open(self._task, target)
            except IntertieError as exc:
                if "port" in exc.metadata:
                    raise
                self._relayed_region = ""  # The task may have moved, or the route has changed.
        return await self._open(await self.refresh(), target)

    async def _open(self, task: Task, target: pb.DebugStart) -> TunnelStream:
        run = active_run(task)
        start = pb.DebugStart(task=str(task.name), run=run.n, rank=self._rank)
        start.MergeFrom(target)
        if run.region != self._relayed_region:
            gateway = self._connection.gateway(run.region, Scope.EXEC, start.task)
            is_restricted = task.spec and constraints_of(task.spec).is_restricted
            try:
                with suppress(TimeoutError):
                    timeout_s = None if is_restricted else _GATEWAY_TIMEOUT_S
                    return await _connect(gateway, start, timeout_s)
            except IntertieError as exc:
                if exc.reason not in ((Reason.NOT_FOUND,) if is_restricted else _NO_GATEWAY):
                    raise
            self._relayed_region = run.region
        return await _connect(self._connection, start)


async def _connect(
    connection: Connection, start: pb.DebugStart, timeout_s: float | None = None
) -> TunnelStream:
    stream = TunnelStream(connection, await connection.open_call(DebugServiceStub, "Debug"))
    try:
        await stream.start(start, timeout_s)
    except BaseException:
        stream.close()
        raise
    return stream
