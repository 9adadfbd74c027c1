"""Pass one HTTP/1.1 request and its response between two connections, without buffering."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

import h11

from intertie.base.background import wait_first

Headers = list[tuple[bytes, bytes]]
"""Names are in lower case."""
_READ_BYTES = 1 << 18


class LocalReply(NamedTuple):
    """A plain-text response of a proxy itself."""

    status: int
    text: str
    headers: Sequence[tuple[bytes, bytes]] = ()


@dataclass(slots=True)
class HttpStream:
    """A connection and its HTTP state. Methods raise OSError or `h11.ProtocolError`."""

    http: h11.Connection
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter
    pace: Callable[[int], Awaitable[None]] | None = None
    """Receives the size of each read, and can delay it."""

    @property
    def is_closed(self) -> bool:
        """Whether the other side has closed or reset the connection."""
        return self.reader.at_eof() or self.reader.exception() is not None

    def abort(self) -> None:
        """Close without waiting for the other side."""
        self.writer.close()
        self.writer.transport.abort()

    async def _read(self) -> bytes:
        data = await self.reader.read(_READ_BYTES)
        if self.pace is not None:
            await self.pace(len(data))
        return data

    async def receive(self) -> h11.Event:
        """Return the next part of the current message."""
        while (event := self.http.next_event()) is h11.NEED_DATA:
            self.http.receive_data(await self._read())
        assert isinstance(event, h11.Event), "the message has already ended"
        return event

    async def send(self, event: h11.Event) -> None:
        """Send a part of a message, and wait if the other side reads slowly."""
        self.writer.write(self.http.send(event) or b"")
        await self.writer.drain()

    async def reply(self, reply: LocalReply, reason: str = "") -> None:
        """Send the last response of this connection."""
        headers = [
            (b"content-type", b"text/plain; charset=utf-8"),
            (b"cache-control", b"no-store"),
            (b"connection", b"close"),
            *reply.headers,
        ]
        await self.send(
            h11.Response(status_code=reply.status, reason=reason.encode(), headers=headers)
        )
        await self.send(h11.Data(f"{reply.text}\n".encode()))
        await self.send(h11.EndOfMessage())

    async def send_body_to(self, server: "HttpStream") -> None:
        """Pass on a request's body. Return only if the client leaves, which frees the server."""
        while self.http.their_state is h11.SEND_BODY:
            event = await self.receive()
            with suppress(OSError):  # The response may say why the server stopped reading.
                await server.send(event)
        if data := await self._read():
            self.http.receive_data(data)
            await asyncio.Event().wait()

    async def copy_to(self, target: "HttpStream") -> None:
        """Pass on all bytes that follow a change of the protocol."""
        target.writer.write(self.http.trailing_data[0])
        while data := await self._read():
            target.writer.write(data)
            await target.writer.drain()


async def relay(
    browser: HttpStream, gateway: HttpStream, rewrite: Callable[[Headers], Headers]
) -> bool:
    """Pass on the body of a request whose head is sent, and the response or the WebSocket.

    `rewrite` changes the response's headers. Returns whether another request can follow.
    """
    await wait_first(browser.send_body_to(gateway), _download(gateway, browser, rewrite))
    if browser.http.our_state is h11.SWITCHED_PROTOCOL:
        await wait_first(browser.copy_to(gateway), gateway.copy_to(browser))
    if {*browser.http.states.values(), *gateway.http.states.values()} != {h11.DONE}:
        return False
    browser.http.start_next_cycle()
    gateway.http.start_next_cycle()
    return True


async def _download(
    gateway: HttpStream, browser: HttpStream, rewrite: Callable[[Headers], Headers]
) -> None:
    while gateway.http.their_state in (h11.SEND_RESPONSE, h11.SEND_BODY):
        event = await gateway.receive()
        if isinstance(event, h11.Response | h11.InformationalResponse):
            headers = rewrite(list(event.headers))
            event = type(event)(status_code=event.status_code, reason=event.reason, headers=headers)
        await browser.send(event)
