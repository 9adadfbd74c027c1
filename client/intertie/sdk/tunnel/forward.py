"""Forward a local TCP port to a port of a task."""

import asyncio
import errno
import logging
import os
import socket
import struct
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from typing import Self

from intertie.api.federation.v1.debug_service_pb2 import DebugStart
from intertie.base.background import cancel_and_wait, wait_first
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.debug import MAX_CONNECTIONS_PER_RUN, not_running_error
from intertie.sdk.connection import is_retryable
from intertie.sdk.tunnel.stream import TaskDialer

OnConnectionError = Callable[[IntertieError], None]

_REFRESH_S = 5.0
_ACCEPT_PAUSE_S = 0.5
_RESET_ON_CLOSE = struct.pack("ii", 1, 0)
_FLUSH_ON_CLOSE = struct.pack("ii", 0, 0)

_log = logging.getLogger("intertie.files")


def port_target(port: int) -> DebugStart:
    """Return the target for a TCP port on a run's loopback. Raises INVALID_FIELD."""
    if not 0 < port <= 0xFFFF:
        raise invalid("port", f"{port} is not between 1 and 65535")
    return DebugStart(port=port)


def listen_on(address: str, port: int) -> list[socket.socket]:
    """Return non-blocking listeners on one port. Raises INVALID_FIELD or PORT_IN_USE.

    127.0.0.1 includes ::1. Browsers try that first for `localhost`, so another local user could
    otherwise listen there and receive their tokens and cookies.
    """
    if not 0 <= port <= 0xFFFF:
        raise invalid("local_port", f"{port} is not between 0 and 65535")
    listeners: list[socket.socket] = []
    for host in (address, "::1") if address == "127.0.0.1" else (address,):
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        try:
            listener = socket.create_server((host, port), family=family, backlog=socket.SOMAXCONN)
        except OSError as exc:
            if listeners and exc.errno != errno.EADDRINUSE:
                break  # The machine has no IPv6.
            for each in listeners:
                each.close()
            cause = os.strerror(exc.errno) if exc.errno and exc.errno > 0 else "unknown address"
            raise error(
                Reason.PORT_IN_USE,
                f"Cannot listen on port {port} of {host}: {cause}.",
                remedy="Choose another local port, or 0 for any free one.",
            ) from None
        listener.setblocking(False)
        listeners.append(listener)
        port = listener.getsockname()[1]
    return listeners


class PortForward:
    """A local listener whose connections go to a task. Use `with` or `async with` to close it.

    Attributes:
        port: The local port.
    """

    def __init__(
        self,
        dialer: TaskDialer,
        target: DebugStart,
        listeners: Sequence[socket.socket],
        on_error: OnConnectionError | None,
    ) -> None:
        self.port: int = listeners[0].getsockname()[1]
        self._dialer = dialer
        self._target = target
        self._on_error = on_error or (lambda exc: _log.warning("%s", exc.message))
        self._connections: set[asyncio.Task[None]] = set()
        self._listeners = listeners
        self._serving = asyncio.create_task(self._serve(), name="port forward")
        self._serving.add_done_callback(self._close_listeners)

    async def wait(self) -> None:
        """Serve until the task has ended or access is lost, and raise that as an IntertieError."""
        await asyncio.shield(self._serving)

    def close(self) -> None:
        """Stop listening, and reset the open connections. Any thread may call this."""
        self._serving.get_loop().call_soon_threadsafe(self._serving.cancel)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await cancel_and_wait(self._serving)

    def _close_listeners(self, _: object) -> None:
        for listener in self._listeners:
            listener.close()

    async def _serve(self) -> None:
        try:
            await wait_first(*map(self._accept, self._listeners), self._follow_task())
        finally:
            await cancel_and_wait(*self._connections)

    async def _follow_task(self) -> None:
        while True:
            await asyncio.sleep(_REFRESH_S)
            try:
                task = await self._dialer.refresh()
            except IntertieError as exc:
                if is_retryable(exc) or exc.reason is Reason.DEADLINE_EXCEEDED:
                    continue
                raise
            if task.is_final and not self._connections:
                raise not_running_error(str(task.name), task.state)

    async def _accept(self, listener: socket.socket) -> None:
        while True:
            if len(self._connections) >= MAX_CONNECTIONS_PER_RUN:
                message = f"{MAX_CONNECTIONS_PER_RUN} connections are open. Further ones wait."
                self._on_error(error(Reason.RATE_LIMITED, message))
                await asyncio.wait(self._connections, return_when=asyncio.FIRST_COMPLETED)
            try:
                local, _ = await asyncio.get_running_loop().sock_accept(listener)
            except OSError as exc:
                self._on_error(error(Reason.RATE_LIMITED, f"Cannot accept a connection: {exc}."))
                await asyncio.sleep(_ACCEPT_PAUSE_S)
                continue
            self._start(local)

    def _start(self, local: socket.socket) -> None:
        connection = asyncio.create_task(self._relay(local), name="forwarded connection")
        self._connections.add(connection)
        connection.add_done_callback(self._connections.discard)
        connection.add_done_callback(lambda _: local.close())

    async def _relay(self, local: socket.socket) -> None:
        try:
            with suppress(OSError):  # The local program has left.
                local.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                # A broken tunnel must not look like the end of the data.
                local.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
                with closing(await self._dialer.open(self._target)) as stream:
                    await stream.relay(local)
                local.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _FLUSH_ON_CLOSE)
        except IntertieError as exc:
            self._on_error(exc)
