"""Reverse tunnels: open a debug session to a peer that has no inbound port.

The server sends `DialBack` on the peer's session. The peer calls DebugService.DialBack, and that
stream then carries one session. Every hop waits for its writes, so a slow reader slows the writer
and nothing is buffered without a limit.
"""

import asyncio
import itertools
from collections import Counter, defaultdict
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Container, Iterator
from contextlib import aclosing, contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any

import grpc.aio

from intertie.api.federation.v1.debug_service_pb2 import (
    DebugRequest,
    DebugResponse,
    DebugStart,
    DialBackRequest,
)
from intertie.api.federation.v1.debug_service_pb2_grpc import DebugServiceStub
from intertie.base.background import cancel_and_wait, wait_first
from intertie.base.logs import logger
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.debug import DialBack, SessionKind
from intertie.model.names import TaskName
from intertie.model.partners import tenant_of
from intertie.transport.rpc_errors import preserve_status
from intertie.transport.status import error_of, status_of
from intertie.wire.strictness import check_known, is_unknown_kind
from serverlib.rpc.call import Context
from serverlib.rpc.layers.authorization import denied
from serverlib.rpc.layers.rate_limit import MAX_DIAL_BACKS

TIMEOUT_S = 15.0
"""Time for the first message of a stream, and for a peer to dial back."""
RECHECK_S = 1.0
MAX_PEER_STREAMS = MAX_DIAL_BACKS - 40
"""The rest of a peer's channel stays free for routes of links and for renewed certificates."""
_QUEUED_REQUESTS = 2
_ALL_KINDS = frozenset(SessionKind)
_CALL_ENDED = (grpc.aio.BaseError, asyncio.InvalidStateError)

Requests = AsyncIterator[DebugRequest]
Responses = AsyncGenerator[DebugResponse]
Handler = Callable[[DebugStart, Requests], Responses]
"""Serves a session, given its first message and the later ones. Raises IntertieError."""

_log = logger(__name__)


async def read_start(requests: Requests, kinds: Container[SessionKind] = _ALL_KINDS) -> DebugStart:
    """Return the first message of a session. Raises INVALID_FIELD or PERMISSION_DENIED."""
    with suppress(TimeoutError, StopAsyncIteration):
        async with asyncio.timeout(TIMEOUT_S):
            first = await anext(requests)
        if first.HasField("start"):
            if (kind := kind_of(first.start)) not in kinds:
                raise denied(f"This call does not permit a session of the kind `{kind}`.")
            return first.start
    raise invalid("start", "must be the first message")


def kind_of(start: DebugStart) -> SessionKind:
    """Return the kind of a session. Raises INVALID_FIELD or UNKNOWN_FIELD."""
    check_known(start, "start")  # A node gets it in a response, which no layer checks.
    name = start.WhichOneof("kind")
    if name is None:
        raise invalid("start.kind", "is missing")
    if name == SessionKind.EXEC and not start.exec.command:
        raise invalid("start.exec.command", "must name a program")
    return SessionKind(name)


def port_details(start: DebugStart) -> dict[str, int]:
    """Return the audit details that mark a session as a forwarded connection, if it is one."""
    return {"port": start.port} if start.HasField("port") else {}


@dataclass(slots=True)
class _Tunnel:
    start: DebugStart
    requests: Requests
    from_peer: asyncio.Future[AsyncIterator[DialBackRequest]] = field(
        default_factory=asyncio.Future
    )
    closed: asyncio.Event = field(default_factory=asyncio.Event)
    refusal: IntertieError | None = None


class Tunnels:
    """The server's side of all tunnels.

    Args:
        send: Queues a message on a peer's session, and returns False if it has none.
        unreachable: The reason of the error for a peer that does not answer.
    """

    def __init__(self, send: Callable[[str, DialBack], bool], unreachable: Reason) -> None:
        self._send = send
        self._unreachable = unreachable
        self._waiting: dict[tuple[str, int], _Tunnel] = {}
        self._ids = itertools.count(1)
        self._streams: defaultdict[str, Counter[str]] = defaultdict(Counter)
        """The open streams, by peer and project."""

    @contextmanager
    def reserve_stream(self, peer: str, project: str) -> Iterator[None]:
        """Count a stream to or from a peer during the block. Raises RATE_LIMITED.

        A project may have only as many streams as remain free, so each leaves some for the next
        (dynamic thresholds: Choudhury and Hahne, IEEE/ACM Transactions on Networking, 1998).
        """
        project = tenant_of(project)
        streams = self._streams[peer]
        if streams[project] >= MAX_PEER_STREAMS - streams.total():
            raise error(
                Reason.RATE_LIMITED,
                f"The project {project} has {streams[project]} sessions and connections at {peer}, "
                "which is its current share.",
                remedy="Close some first.",
            )
        streams[project] += 1
        try:
            yield
        finally:
            streams[project] -= 1
            if not streams[project]:
                del streams[project]
            if not streams:
                del self._streams[peer]

    async def open(
        self,
        peer: str,
        start: DebugStart,
        requests: Requests,
        check: Callable[[], None] = lambda: None,
    ) -> Responses:
        """Forward a session to a peer, and yield its responses. Raises the peer's error.

        `check` is called every `RECHECK_S`. If it raises IntertieError, the session ends with it.
        """
        with self.reserve_stream(peer, TaskName.parse(start.task, "task").project):
            async with aclosing(self._relay(peer, start, requests, check)) as responses:
                async for response in responses:
                    yield response

    async def _relay(
        self, peer: str, start: DebugStart, requests: Requests, check: Callable[[], None]
    ) -> Responses:
        id_, tunnel = next(self._ids), _Tunnel(start, requests)
        self._waiting[peer, id_], is_complete = tunnel, False
        checking = asyncio.create_task(self._recheck(peer, id_, tunnel, check))
        try:
            if self._send(peer, DialBack(tunnel=id_)):
                await asyncio.wait([tunnel.from_peer], timeout=TIMEOUT_S)
            if not tunnel.from_peer.done():
                raise error(self._unreachable, f"{peer} is unreachable.", remedy="Try again.")
            while (message := await _read(tunnel.from_peer.result())) is not None:
                if tunnel.refusal is not None:
                    break
                if is_unknown_kind(message.response):
                    continue
                kind = message.response.WhichOneof("message")
                is_complete = message.HasField("error") or kind in ("exit_code", "stats")
                if message.HasField("error"):
                    raise error_of(message.error)
                yield message.response
                if is_complete:
                    return
            raise tunnel.refusal or error(self._unreachable, f"The connection to {peer} was lost.")
        finally:
            checking.cancel()
            self._waiting.pop((peer, id_), None)
            tunnel.closed.set()
            if not is_complete:  # Unread input would delay the end of the call.
                self._send(peer, DialBack(tunnel=id_, cancel=True))

    async def _recheck(
        self, peer: str, id_: int, tunnel: _Tunnel, check: Callable[[], None]
    ) -> None:
        try:
            while True:
                await asyncio.sleep(RECHECK_S)
                check()
        except IntertieError as exc:
            tunnel.refusal = exc
            tunnel.closed.set()
            self._send(peer, DialBack(tunnel=id_, cancel=True))

    async def accept(
        self, peer: str, from_peer: AsyncIterator[DialBackRequest], context: Context
    ) -> None:
        """Serve a DialBack call. A peer can answer only the tunnels that were opened to it."""
        tunnel = None
        with suppress(TimeoutError, StopAsyncIteration):
            async with asyncio.timeout(TIMEOUT_S):
                tunnel = self._waiting.pop((peer, (await anext(from_peer)).tunnel), None)
        if tunnel is None:
            raise error(Reason.NOT_FOUND, "No session is waiting for this call.")
        tunnel.from_peer.set_result(from_peer)
        await context.write(DebugRequest(start=tunnel.start))
        await wait_first(tunnel.closed.wait(), _forward(tunnel, context))


async def _read(from_peer: AsyncIterator[DialBackRequest]) -> DialBackRequest | None:
    with suppress(*_CALL_ENDED):
        return await anext(from_peer, None)
    return None


async def _forward(tunnel: _Tunnel, context: Context) -> None:
    with suppress(*_CALL_ENDED):
        async for request in tunnel.requests:
            await context.write(request)
    await tunnel.closed.wait()


class DialBacks:
    """The peer's side of all tunnels. `stub` returns a stub on the current channel."""

    def __init__(self, stub: Callable[[], DebugServiceStub], handler: Handler) -> None:
        self._stub = stub
        self._handler = handler
        self._tasks: dict[asyncio.Task[None], int] = {}

    def dial(self, message: DialBack) -> None:
        """Serve a tunnel in the background, or cancel it."""
        if message.cancel:
            for task in (task for task, id_ in self._tasks.items() if id_ == message.tunnel):
                task.cancel()
            return
        if len(self._tasks) >= 2 * MAX_PEER_STREAMS:  # An honest server asks for half of that.
            return
        task = asyncio.create_task(self._serve(message.tunnel), name="debug session")
        self._tasks[task] = message.tunnel
        task.add_done_callback(self._tasks.pop)

    async def stop(self) -> None:
        """End all sessions."""
        await cancel_and_wait(*self._tasks)

    async def _serve(self, tunnel: int) -> None:
        call: Any = preserve_status(self._stub().DialBack())  # The type stubs lack `write`.
        # Cancelling a read cancels the whole call, so the handler must not read from it directly.
        queue: asyncio.Queue[DebugRequest] = asyncio.Queue(_QUEUED_REQUESTS)

        async def receive() -> None:
            async for request in call:
                await queue.put(request)

        try:
            await call.write(DialBackRequest(tunnel=tunnel))
            await wait_first(receive(), self._respond(call, _Queued(queue)))
        except (grpc.aio.AioRpcError, asyncio.InvalidStateError) as exc:
            _log.info("debug session lost", error=type(exc).__name__)
        finally:
            call.cancel()

    async def _respond(self, call: Any, requests: Requests) -> None:  # noqa: ANN401 - see above
        try:
            async with aclosing(self._handler(await read_start(requests), requests)) as responses:
                async for response in responses:
                    await call.write(DialBackRequest(response=response))
        except IntertieError as exc:
            await call.write(DialBackRequest(error=status_of(exc)))
        await call.done_writing()
        async for _ in requests:  # The server ends the call when it has read everything.
            pass


class _Queued:
    """Iterates over a queue without end. Unlike a generator, it survives a cancelled read."""

    def __init__(self, queue: asyncio.Queue[DebugRequest]) -> None:
        self._queue = queue

    def __aiter__(self) -> _Queued:
        return self

    async def __anext__(self) -> DebugRequest:
        return await self._queue.get()
