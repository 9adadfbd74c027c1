"""One connection to the supervisor's Unix socket, with requests, replies and notifications.

The client does not retry. If the connection is lost, all pending requests fail.
"""

import asyncio
from collections.abc import Callable
from typing import Any, cast

from edge_agent.supervisor import launch, protocol
from edge_agent.supervisor.protocol import Body, Framer, Hello, ProtocolError
from edge_agent.supervisor.report import RunView

UpdateCallback = Callable[[RunView], None]


class TooLargeError(Exception):
    """A request exceeds the supervisor's frame limit and was not sent."""


class SupervisorClient(asyncio.Protocol):
    """Create it with `connect`. `on_update` receives the run of each notification."""

    def __init__(self, on_update: UpdateCallback) -> None:
        self._on_update = on_update
        self._framer = Framer(protocol.MAX_MESSAGE_BYTES)
        self._transport: asyncio.Transport | None = None
        self._pending: dict[int, asyncio.Future[Body]] = {}
        self._number = 0
        self.closed: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    @classmethod
    async def connect(cls, path: str, on_update: UpdateCallback) -> tuple[SupervisorClient, Hello]:
        """Connect and negotiate the protocol version.

        Raises:
            OSError: No supervisor is listening.
            ProtocolError: There is no common protocol version.
        """
        loop = asyncio.get_running_loop()
        with launch.short_address(path) as address:
            _, client = await loop.create_unix_connection(lambda: cls(on_update), address)
        versions = [protocol.VERSION_OLDEST, protocol.VERSION_NEWEST]
        try:
            return client, Hello.from_body(await client.request("hello", versions=versions))
        except BaseException:
            client.close()
            raise

    async def request(self, op: str, **fields: Any) -> Body:  # noqa: ANN401 - JSON values
        """Send a request and return its result.

        Raises:
            ProtocolError: The supervisor rejected the request.
            ConnectionError: The connection was lost. The request may still have been applied.
            TooLargeError: The request does not fit into a frame.
        """
        if self._transport is None or self._transport.is_closing():
            raise ConnectionResetError("not connected to the supervisor")
        self._number += 1
        frame = protocol.request(self._number, op, **fields)
        if len(frame) > protocol.MAX_REQUEST_BYTES:
            raise TooLargeError(f"{len(frame)} bytes")
        reply: asyncio.Future[Body] = asyncio.get_running_loop().create_future()
        self._pending[self._number] = reply
        self._transport.write(frame)
        return await reply

    def close(self) -> None:
        """Close the connection."""
        if self._transport is not None:
            self._transport.abort()

    # --- asyncio.Protocol -------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Store the transport."""
        # uvloop's transports implement asyncio.Transport without inheriting from it.
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        """Handle each complete frame."""
        try:
            for line in self._framer.feed(data):
                self._on_frame(protocol.decode(line))
        except ProtocolError, KeyError, TypeError, ValueError:
            self.close()  # The peer violated the protocol. The session reconnects.

    def connection_lost(self, _exc: Exception | None) -> None:
        """Fail all pending requests."""
        for reply in self._pending.values():
            if not reply.done():
                reply.set_exception(ConnectionResetError("the supervisor closed the connection"))
        self._pending.clear()
        if not self.closed.done():
            self.closed.set_result(None)

    def _on_frame(self, body: Body) -> None:
        if "note" in body:
            self._on_update(RunView.from_body(body["run"]))
            return
        reply = self._pending.pop(int(body["id"]), None)
        if reply is None or reply.done():
            return
        if body["ok"]:
            reply.set_result(body["result"])
        else:
            reply.set_exception(ProtocolError.from_body(body["error"]))
