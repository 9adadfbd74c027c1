"""Start and watch the data server, and sign its URLs."""

import asyncio
import os
import secrets
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Collection
from contextlib import closing
from contextvars import Context

import msgspec

from intertie.base.background import cancel_and_wait
from intertie.base.backoff import Backoff
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.identity.load import IdentityDirectory
from serverlib.blobs.data_server.messages import BlobTicket, FetchJob, WorkerSettings
from serverlib.blobs.http_client import IDLE_TIMEOUT_S, BlobRequestError
from serverlib.blobs.store import BlobStore
from serverlib.identity.issuers import TrustAnchors
from serverlib.wire.tokens import Tokens

URL_LIFETIME_S = 30.0
"""A request must begin within this time. It is how long a revoked caller can use its last URLs."""
START_TIMEOUT_S = 20.0
_STALLED_S = 60
_COMMAND = (sys.executable, "-P", "-m", "serverlib.blobs.data_server.worker")
_ANY_IPV6 = "[::]"
_ANY_IPV4 = "0.0.0.0"  # noqa: S104 - only if the scheduler listens there

_log = logger(__name__)


class DataServer:
    """The data server of one store. Its processes start with the first large transfer.

    The scheduler owns the sockets, so connections wait while the processes are replaced.

    Attributes:
        port: The TCP port, after `listen`.
        pid: The leader of the server's process group, or 0.
        problem: Why it does not serve, or "".
        regions_trust_pem: The anchor for the certificates of other regions.
    """

    def __init__(self, blobs: BlobStore, identity: IdentityDirectory) -> None:
        self._blobs = blobs
        self._identity = identity
        self._key = secrets.token_bytes(32)
        self._listeners: list[socket.socket] = []
        self._control = socket.socket(socket.AF_UNIX)
        self._control.bind("")  # An abstract address, as the state directory's may be too long.
        self._control.listen(socket.SOMAXCONN)
        self._settings: WorkerSettings | None = None
        self._supervising: asyncio.Task[None] | None = None
        self._replacing = asyncio.Lock()
        self._has_tried = asyncio.Event()
        self.port = 0
        self.pid = 0
        self.problem = ""
        self.regions_trust_pem = ""

    def listen(self, hosts: Collection[str], port: int) -> None:
        """Bind one port on some hosts. If that fails, transfers go through the scheduler."""
        self.port = port
        if _ANY_IPV4 in hosts or _ANY_IPV6 in hosts:  # For gRPC, each means both IP versions.
            hosts = [_ANY_IPV6 if socket.has_dualstack_ipv6() else _ANY_IPV4]
        try:
            for host in hosts:
                self._listeners.append(_listener(host, self.port))
                self.port = self._listeners[0].getsockname()[1]
        except OSError as exc:
            _log.warning("the data server cannot listen", error=str(exc))
            self.problem = f"cannot listen on port {port}: {exc.strerror}; set `data_port`"

    async def is_ready(self) -> bool:
        """Start the processes if needed, also for a new certificate. Return whether they serve."""
        async with self._replacing:
            if not self._listeners:
                return False
            if (settings := self._current_settings()) != self._settings:
                await cancel_and_wait(self._supervising)
                self._settings = settings
                self._has_tried.clear()
                # Not in the caller's context, whose share of the server would pay for it.
                self._supervising = asyncio.create_task(
                    self._supervise(settings), context=Context()
                )
        await self._has_tried.wait()
        return not self.problem

    def sign(self, method: str, peer: str, ticket: BlobTicket) -> str:
        """Return the path of a URL that only the caller with the SPIFFE ID `peer` can use."""
        ticket = changed(ticket, expires_s=asyncio.get_running_loop().time() + URL_LIFETIME_S)
        return "/" + Tokens(self._key).seal(method, [peer], msgspec.json.encode(ticket))

    async def fetch(self, job: FetchJob, on_received: Callable[[int], None]) -> None:
        """Run a job. Only its scratch object proves that it succeeded. Raises BlobRequestError."""
        try:
            with socket.socket(socket.AF_UNIX) as connection:  # uvloop has no abstract addresses.
                connection.settimeout(0)
                connection.connect(self._control.getsockname())
                reader, writer = await asyncio.open_unix_connection(sock=connection.dup())
            with closing(writer):
                writer.write(msgspec.json.encode(job) + b"\n")
                while True:
                    async with asyncio.timeout(IDLE_TIMEOUT_S):
                        line = (await reader.readline()).decode().strip()
                    if not line:
                        return
                    if not line.isdigit():
                        raise BlobRequestError(line)
                    on_received(int(line))
        except OSError as exc:
            raise BlobRequestError(str(exc) or "the transfer has stalled") from None

    async def stop(self) -> None:
        """Stop the processes, and free the port."""
        sockets = [*self._listeners, self._control]
        self._listeners = []
        async with self._replacing:
            await cancel_and_wait(self._supervising)
        self._has_tried.set()
        for each in sockets:
            each.close()

    def _current_settings(self) -> WorkerSettings:
        own = self._identity.current
        return WorkerSettings(
            root=self._blobs.url,
            uploads=str(self._blobs.staging),
            url_key=self._key,
            identity_pem=own.key_pem + own.cert_pem,
            anchors=TrustAnchors(
                trust_domain=self._identity.federation,
                region=own.identity.region,
                own_region=own.region_trust_pem,
                other_regions=self.regions_trust_pem.encode(),
            ),
            listeners=tuple(each.fileno() for each in self._listeners),
            control=self._control.fileno(),
        )

    async def _supervise(self, settings: WorkerSettings) -> None:
        backoff = Backoff()
        while True:
            try:
                await self._run(settings)
                backoff.reset()
            except (OSError, EOFError) as exc:
                self.problem = f"does not start ({type(exc).__name__}); see the region's log"
                self._has_tried.set()
            _log.warning("the data server has ended; restarting it", problem=self.problem)
            await backoff.wait()

    async def _run(self, settings: WorkerSettings) -> None:
        loop = asyncio.get_running_loop()
        ours, theirs = socket.socketpair()
        with ours, theirs:
            # The event loop would use fork(2), which is unsafe in a process with gRPC's threads.
            process = subprocess.Popen(  # noqa: ASYNC220 - see above
                _COMMAND,
                stdin=theirs.fileno(),
                pass_fds=(*settings.listeners, settings.control),
                start_new_session=True,
            )
            self.pid = process.pid
            try:
                theirs.close()
                ours.settimeout(0)
                async with asyncio.timeout(START_TIMEOUT_S):
                    await loop.sock_sendall(ours, msgspec.json.encode(settings) + b"\n")
                    if not await loop.sock_recv(ours, 1):
                        raise EOFError
                self.problem = ""
                self._has_tried.set()
                while await loop.sock_recv(ours, 1):  # Each worker sends a byte.
                    pass
            finally:
                self.pid = 0
                os.killpg(process.pid, signal.SIGKILL)
                await asyncio.to_thread(process.wait)


def _listener(host: str, port: int) -> socket.socket:
    listener = socket.create_server(
        (host.strip("[]"), port),
        family=socket.AF_INET6 if ":" in host else socket.AF_INET,
        backlog=socket.SOMAXCONN,
        dualstack_ipv6=host == _ANY_IPV6,
    )
    # Connections inherit these. The kernel then closes those whose peer is gone or reads nothing.
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, _STALLED_S)
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, _STALLED_S * 1000)
    return listener
