"""A uvicorn server that bounds the connections that have not finished their TLS handshake.

An event loop accepts any number of them, with a buffer of 256 KiB each, before a protocol can
count or refuse one. So this server accepts connections itself.
"""

import asyncio
import socket
from collections import Counter
from contextlib import suppress
from typing import NamedTuple

import uvicorn

from intertie.base.background import cancel_and_wait
from intertie.base.timeouts import scaled

MAX_HANDSHAKES = 128
HANDSHAKE_TIMEOUT_S = scaled(20.0)
"""As long as a gRPC client waits for a connection."""
_GRACE_S = 1.0
"""How long a handshake keeps its place, so that a burst of honest peers does not evict itself."""
_RETRY_S = 0.1


class _Handshake(NamedTuple):
    connection: socket.socket
    address: str
    started_s: float


class BoundedHttpServer(uvicorn.Server):
    """At the limit, it closes the oldest handshake of the address that has the most."""

    def __init__(self, config: uvicorn.Config) -> None:
        super().__init__(config)
        self._acceptors: list[asyncio.Task[None]] = []
        self._handshakes: dict[asyncio.Task[None], _Handshake] = {}

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        """Start to accept connections on listening sockets."""
        await super().startup(sockets=[])
        self._acceptors = [asyncio.create_task(self._accept(each)) for each in sockets or ()]

    async def shutdown(self, sockets: list[socket.socket] | None = None) -> None:
        """Close the sockets and all connections."""
        for task in self._acceptors:
            await cancel_and_wait(task)
        for task in list(self._handshakes):
            await cancel_and_wait(task)
        await super().shutdown(sockets)

    async def _accept(self, listener: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        listener.setblocking(False)
        listener.listen(socket.SOMAXCONN)
        while True:
            try:
                connection, (address, *_) = await loop.sock_accept(listener)
            except OSError:  # The peer has left, or the process has no free descriptor.
                await asyncio.sleep(_RETRY_S)
                continue
            task = asyncio.create_task(self._shake_hands(connection))
            self._handshakes[task] = _Handshake(connection, address, loop.time())
            task.add_done_callback(self._handshakes.pop)
            await asyncio.sleep(0)  # A flood must not keep the loop from its other work.
            while len(self._handshakes) > MAX_HANDSHAKES:
                await self._free_a_place()

    async def _free_a_place(self) -> None:
        pending = self._handshakes.values()
        ((address, count),) = Counter(each.address for each in pending).most_common(1)
        oldest = next(each for each in pending if each.address == address)
        age_s = asyncio.get_running_loop().time() - oldest.started_s
        if count > MAX_HANDSHAKES // 2 or age_s > _GRACE_S:
            with suppress(OSError):
                oldest.connection.shutdown(socket.SHUT_RDWR)
        await asyncio.wait(self._handshakes, timeout=_RETRY_S, return_when=asyncio.FIRST_COMPLETED)

    async def _shake_hands(self, connection: socket.socket) -> None:
        tls = self.config.ssl
        with suppress(OSError):  # The event loop closes the connection.
            await asyncio.get_running_loop().connect_accepted_socket(
                self._create_protocol,
                connection,
                ssl=tls,
                ssl_handshake_timeout=HANDSHAKE_TIMEOUT_S if tls else None,
            )

    def _create_protocol(self) -> asyncio.Protocol:
        return self.config.http_protocol_class(  # type: ignore[call-arg]  # as in uvicorn
            config=self.config, server_state=self.server_state, app_state=self.lifespan.state
        )
