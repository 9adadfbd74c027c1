"""A mail server and a webhook on the loopback interface."""

import asyncio
import email.policy
import json
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import dataclass, field

from aiosmtpd.smtp import SMTP, Envelope


@dataclass
class Inboxes:
    """The addresses of both servers, and the texts that they have accepted.

    The webhook misbehaves on the paths `/redirect`, `/drip` and `/flood`.
    """

    smtp: str = ""
    http: str = ""
    is_down: bool = False
    mails: list[str] = field(default_factory=list)
    posts: list[str] = field(default_factory=list)

    async def handle_DATA(self, _server: SMTP, _session: object, envelope: Envelope) -> str:
        mail = email.message_from_bytes(
            envelope.original_content or b"", policy=email.policy.default
        )
        self.mails.append(f"{mail['to']}\n{mail['subject']}\n{mail.get_content()}")
        return "250 OK"

    async def serve_http(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(ConnectionError):
            head = (await reader.readuntil(b"\r\n\r\n")).decode()
            body = await reader.readexactly(int(re.findall(r"Content-Length: (\d+)", head)[0]))
            path = head.split()[1]
            if self.is_down:
                writer.write(b"HTTP/1.0 503 Down\r\n\r\n")
            elif path == "/redirect":
                writer.write(b"HTTP/1.0 307 Moved\r\nLocation: /inside\r\n\r\n")
            elif path in ("/drip", "/flood"):
                writer.write(b"HTTP/1.0 200 OK\r\n\r\n")
                while not reader.at_eof():
                    writer.write(bytes(1 if path == "/drip" else 16 << 20))
                    await writer.drain()
                    with suppress(TimeoutError):
                        await asyncio.wait_for(reader.read(), 0.01)
            else:
                self.posts.append(head + "{title}\n{message}".format_map(json.loads(body)))
                writer.write(b"HTTP/1.0 200 OK\r\n\r\n")


@asynccontextmanager
async def open_inboxes() -> AsyncIterator[Inboxes]:
    """Run both servers."""
    inboxes = Inboxes()
    loop = asyncio.get_running_loop()
    async with (
        await loop.create_server(lambda: SMTP(inboxes, hostname="mail"), "127.0.0.1", 0) as smtp,
        await asyncio.start_server(inboxes.serve_http, "127.0.0.1", 0) as http,
    ):
        inboxes.smtp = f"127.0.0.1:{smtp.sockets[0].getsockname()[1]}"
        inboxes.http = f"127.0.0.1:{http.sockets[0].getsockname()[1]}"
        yield inboxes
