"""Serve blobs over HTTPS, and verify what is uploaded or fetched. A worker decides nothing.

GET /TICKET     streams a blob, from the offset in `Range: bytes=OFFSET-`
PUT /TICKET     writes a scratch object, which the scheduler then commits
"""

import asyncio
import errno
import fcntl
import hashlib
import os
import re
import resource
import signal
import socket
import ssl
import struct
import sys
from collections.abc import AsyncIterator
from contextlib import aclosing, closing, suppress
from http import HTTPStatus
from pathlib import Path

import msgspec
import uvicorn
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response, StreamingResponse
from starlette.types import Receive, Scope, Send
from uvicorn.protocols.http.h11_impl import H11Protocol

from intertie.base.garbage_collection import tune_allocator
from intertie.errors import IntertieError
from intertie.identity.check import read_leaf
from intertie.transport.pinning import unverified_chain
from serverlib.blobs.data_server.messages import BlobTicket, FetchJob, WorkerSettings
from serverlib.blobs.http_client import (
    IDLE_TIMEOUT_S,
    PIECE_BYTES,
    BlobClient,
    BlobRequestError,
    mutual_tls,
)
from serverlib.blobs.root import BlobFile, BlobRoot, DirectoryRoot
from serverlib.blobs.uploads import usable_space
from serverlib.identity.issuers import TrustAnchors
from serverlib.runtime.http_server import BoundedHttpServer
from serverlib.wire.tokens import Tokens

MAX_WORKERS = 16
"""The maximum number of worker processes. Each can use several cores through its threads."""
MAX_CONNECTIONS = 48
"""Of one node or other region at one worker. It bounds the memory that slow readers take."""
_READ_BYTES = 1 << 20
_WRITE_BYTES = 4 << 20
"""What a thread gets at once. Each connection can take this much memory."""
_MAX_PIECES = 1024
_REPORT_S = 1.0
_RANGE = re.compile(r"bytes=(\d{1,19})-")


class _WrongContentError(Exception):
    """The content is not that of the ticket, or the ticket has been used."""


class _PeerConnection(H11Protocol):
    """Gives requests the caller's SPIFFE ID, and limits the connections of each caller."""

    anchors: TrustAnchors
    party = ""

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]  # as in uvicorn
        super().connection_made(transport)
        chain = unverified_chain(transport.get_extra_info("ssl_object"))
        chain_pem = "".join(map(ssl.DER_cert_to_PEM_cert, chain)).encode()
        try:
            peer = read_leaf(chain_pem, self.anchors.trust_domain)
        except IntertieError:
            peer = None
        if peer is None or not self.anchors.accept(peer.region, chain_pem):
            self.app_state = {"peer": ""}
            transport.abort()
            return
        self.app_state = {"peer": str(peer)}
        # Another region can issue as many identities as it likes.
        self.party = str(peer if peer.region == self.anchors.region else peer.region)
        parties = [each.party for each in self.connections if isinstance(each, _PeerConnection)]
        if parties.count(self.party) > MAX_CONNECTIONS:
            transport.abort()


class _Worker(BoundedHttpServer):
    def __init__(self, settings: WorkerSettings, scheduler_pid: int) -> None:
        config = uvicorn.Config(
            self._serve_request,
            interface="asgi3",
            http=_PeerConnection,
            ws="none",
            lifespan="off",
            log_config=None,
            log_level="error",
            access_log=False,
            proxy_headers=False,
            timeout_keep_alive=int(IDLE_TIMEOUT_S),
        )
        config.load()
        trust_pem = settings.anchors.own_region + settings.anchors.other_regions
        config.ssl = mutual_tls(settings.identity_pem, trust_pem.decode(), is_server=True)
        super().__init__(config)
        _PeerConnection.anchors = settings.anchors
        self._settings = settings
        self._scheduler_pid = scheduler_pid
        self._tokens = Tokens(settings.url_key)
        self._client = BlobClient(lambda: settings.identity_pem)
        self._root = _open_root(settings.root)

    async def main_loop(self) -> None:
        # A transfer that is cut off is repeated, so there is nothing to finish.
        asyncio.get_running_loop().add_reader(sys.stdin, os._exit, 0)
        control = socket.socket(fileno=self._settings.control)
        jobs = await asyncio.start_unix_server(self._serve_job, sock=control, limit=PIECE_BYTES)
        os.write(sys.stdin.fileno(), b".")
        await jobs.serve_forever()

    def handle_exit(self, _number: int, _frame: object) -> None:
        os._exit(0)

    async def _serve_request(self, scope: Scope, receive: Receive, send: Send) -> None:
        request = Request(scope, receive)
        status = HTTPStatus.OK
        try:
            if (ticket := self._verified_ticket(request)) is None:
                status = HTTPStatus.FORBIDDEN
            elif request.method == "PUT":
                await self._store(ticket, request.stream())
            else:
                file = await asyncio.to_thread(self._root.of(ticket.project).open, ticket.sha256)
                with closing(file), suppress(OSError):  # The reader sees that data is missing.
                    await _download(file, ticket.size, request)(scope, receive, send)
                return
        except _WrongContentError, ClientDisconnect:
            status = HTTPStatus.BAD_REQUEST
        except IntertieError, FileNotFoundError, BlockingIOError:
            status = HTTPStatus.NOT_FOUND
        except OSError:
            status = HTTPStatus.SERVICE_UNAVAILABLE
        headers = {} if status is HTTPStatus.OK else {"connection": "close"}
        await Response(status_code=status, headers=headers)(scope, receive, send)

    def _verified_ticket(self, request: Request) -> BlobTicket | None:
        token = request.scope["path"].removeprefix("/")
        try:
            payload = self._tokens.open(request.method, [request.state.peer], token, "path")
        except IntertieError:
            return None
        ticket: BlobTicket = msgspec.json.decode(payload, type=BlobTicket)
        return ticket if asyncio.get_running_loop().time() < ticket.expires_s else None

    async def _serve_job(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Run one `FetchJob`. It stops if the scheduler closes the connection."""
        with closing(writer), suppress(ConnectionError):
            peer = writer.get_extra_info("socket")
            credentials = peer.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
            pid, _uid, _gid = struct.unpack("3i", credentials)
            if pid == self._scheduler_pid and (line := await reader.readline()):
                job: FetchJob = msgspec.json.decode(line, type=FetchJob)
                fetch = asyncio.create_task(self._fetch(job, writer))
                try:
                    await reader.read()
                finally:
                    fetch.cancel()

    async def _fetch(self, job: FetchJob, answer: asyncio.StreamWriter) -> None:
        download = self._client.get(job.route, job.path, 0, job.ticket.size)

        async def pieces() -> AsyncIterator[bytes]:
            now_s = asyncio.get_running_loop().time
            reported_s = now_s()
            new_bytes = 0
            async for data in download:
                new_bytes += len(data)
                if now_s() - reported_s >= _REPORT_S:
                    answer.write(b"%d\n" % new_bytes)
                    reported_s = now_s()
                    new_bytes = 0
                yield data
            answer.write(b"%d\n" % new_bytes)

        with closing(answer):
            try:
                async with aclosing(download):
                    await self._store(job.ticket, pieces())
            except (BlobRequestError, _WrongContentError, OSError) as exc:
                answer.write(f"error: {exc}\n".encode())

    async def _store(self, ticket: BlobTicket, pieces: AsyncIterator[bytes]) -> None:
        """Write the ticket's slot, and make it a scratch object if it has the right content."""
        slot = Path(self._settings.uploads, ticket.slot)
        digest = hashlib.sha256()
        size = 0
        # A buffered file has a lock, so closing it waits for the write of a cancelled job.
        with await asyncio.to_thread(slot.open, "r+b") as file:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if os.fstat(file.fileno()).st_size:
                raise _WrongContentError("the URL has been used")

            def write(batch: list[bytes]) -> None:
                if usable_space(slot.parent)[1] < sum(map(len, batch)):
                    raise OSError(errno.ENOSPC, "Only the reserve of the database is free")
                for data in batch:
                    digest.update(data)
                    file.write(data)

            def finish(batch: list[bytes]) -> None:
                write(batch)
                if (size, digest.hexdigest()) != (ticket.size, ticket.sha256):
                    raise _WrongContentError("the content does not match its size and digest")
                file.flush()
                os.fsync(file.fileno())
                self._root.put_scratch(slot, ticket.scratch)

            batch: list[bytes] = []
            written_bytes = 0
            try:
                async for data in pieces:
                    if (size := size + len(data)) > ticket.size:
                        break
                    batch.append(data)
                    # Many tiny pieces would take far more memory than their bytes.
                    if size - written_bytes >= _WRITE_BYTES or len(batch) >= _MAX_PIECES:
                        await asyncio.to_thread(write, batch)
                        batch = []
                        written_bytes = size
                await asyncio.to_thread(finish, batch)
            finally:
                slot.unlink(missing_ok=True)


def _download(file: BlobFile, size: int, request: Request) -> Response:
    found = _RANGE.fullmatch(request.headers.get("range", "bytes=0-"))
    if found is None or (offset := int(found[1])) >= size:
        return Response(status_code=HTTPStatus.REQUESTED_RANGE_NOT_SATISFIABLE)

    async def content() -> AsyncIterator[bytes]:
        file.seek(offset)
        for _ in range(offset, size, _READ_BYTES):
            yield await asyncio.to_thread(file.read, _READ_BYTES)

    headers = {
        "content-length": str(size - offset),
        "content-range": f"bytes {offset}-{size - 1}/{size}",
    }
    return StreamingResponse(content(), HTTPStatus.PARTIAL_CONTENT, headers)


def _open_root(url: str) -> BlobRoot:
    if not url.startswith("s3://"):
        return DirectoryRoot(Path(url))
    from serverlib.blobs.bucket import BucketRoot  # obstore is slow to import

    return BucketRoot(url)


def main() -> None:
    """Fork a worker for each core, and exit when one ends. The scheduler then replaces them all."""
    settings: WorkerSettings = msgspec.json.decode(sys.stdin.buffer.readline(), type=WorkerSettings)
    scheduler_pid = os.getppid()
    tune_allocator()
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    for _ in range(min(len(os.sched_getaffinity(0)), MAX_WORKERS)):
        if os.fork() == 0:
            listeners = [socket.socket(fileno=fd) for fd in settings.listeners]
            _Worker(settings, scheduler_pid).run(listeners)
            return
    os.wait()
    os.killpg(os.getpid(), signal.SIGKILL)


if __name__ == "__main__":
    main()
