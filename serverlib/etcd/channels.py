"""Connections to the members of an etcd cluster, with failover.

Each member has its own channel. Members are tried in order, and one that fails or times out moves
to the end. gRPC's load balancing is not used: a frozen member keeps its TCP connection, so gRPC
would keep using it until a keepalive timed out.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, cast

import grpc
import grpc.aio
from google.protobuf.message import Message

from intertie.base.timeouts import scaled
from intertie.identity.files import read_private, read_public

REQUIRE_LEADER = (("hasleader", "true"),)
"""Metadata that makes a member without a leader fail the request instead of waiting."""

_POLL_S = 0.02


@dataclass(frozen=True, slots=True)
class EtcdLimits:
    """Timeouts and size limits of a client.

    A call detects a frozen member after `attempt_s`, and a watch after `idle_timeout_s`. These two
    values determine how long a failover takes.
    """

    call_s: float = scaled(6.0)
    """Timeout of an operation, including retries."""
    attempt_s: float = scaled(2.0)
    """Timeout of one attempt."""
    heartbeat_s: float = scaled(1.0)
    """How often a watch requests a progress notification."""
    idle_timeout_s: float = scaled(4.0)
    """A watch switches members after receiving nothing for this long."""
    backoff_s: float = 0.05
    """Initial retry delay. It doubles, with jitter, up to `backoff_max_s`."""
    backoff_max_s: float = 1.0
    keepalive_s: float = 10.0
    """HTTP/2 ping interval. etcd closes connections that ping more often than every 5 s."""
    message_bytes: int = 64 * 1024 * 1024
    page_keys: int = 1000
    """Page size for listing a prefix."""

    def __post_init__(self) -> None:
        assert 0 < self.attempt_s <= self.call_s, self
        assert 0 < self.heartbeat_s < self.idle_timeout_s, self
        assert self.keepalive_s >= 6, self


@dataclass(frozen=True, slots=True)
class Tls:
    """PEM data for mutual TLS. `server_name` overrides the expected server name."""

    root: bytes
    certificate: bytes
    key: bytes = field(repr=False)
    server_name: str | None = None


@dataclass(frozen=True, slots=True)
class Method[Req: Message, Resp: Message]:
    """An etcd RPC method: its path and message types."""

    path: str
    request: type[Req]
    response: type[Resp]


class CallEndedError(Exception):
    """A call ended without a status, because the stream ended or the channel was closed."""


@contextlib.contextmanager
def _translate_ended_calls() -> Iterator[None]:
    """Convert the different ways in which grpc.aio ends a call into CallEndedError.

    A closed channel raises CancelledError too, so check whether the task itself was cancelled.
    """
    try:
        yield
    except asyncio.CancelledError as cancelled:
        task = asyncio.current_task()
        if task is not None and task.cancelling() > 0:
            raise
        raise CallEndedError("the channel was closed") from cancelled
    except asyncio.InvalidStateError as ended:  # a write to a finished call
        raise CallEndedError("the stream has ended") from ended
    except grpc.aio.UsageError as closed:
        raise CallEndedError("the channel is closed") from closed


class Stream[Req: Message, Resp: Message]:
    """A bidirectional stream: send, receive, close. Raises AioRpcError or CallEndedError."""

    def __init__(
        self,
        call: grpc.aio.StreamStreamCall[Req, Resp],
        on_close: Callable[[Stream[Any, Any]], None],
    ) -> None:
        self._call = call
        self._on_close = on_close

    async def send(self, message: Req) -> None:
        """Write one message."""
        with _translate_ended_calls():
            await self._call.write(message)

    async def receive(self) -> Resp:
        """Read one message."""
        with _translate_ended_calls():
            message = await self._call.read()
        if not isinstance(message, Message):  # grpc.aio.EOF, which is missing from the type stubs
            raise CallEndedError("the server ended the stream")
        return cast(Resp, message)

    def close(self) -> None:
        """Cancel the call. Idempotent."""
        self._call.cancel()
        self._on_close(self)


class EtcdMember:
    """The channel to one cluster member."""

    def __init__(self, target: str, tls: Tls | None, limits: EtcdLimits) -> None:
        self.target = target
        self._streams: set[Stream[Any, Any]] = set()
        options = _options(limits, tls)
        self._channel = (
            grpc.aio.insecure_channel(target, options)
            if tls is None
            else grpc.aio.secure_channel(
                target, grpc.ssl_channel_credentials(tls.root, tls.key, tls.certificate), options
            )
        )

    def is_connected(self) -> bool:
        """Return whether the channel is connected, and start connecting if it is not."""
        return self._channel.get_state(try_to_connect=True) is grpc.ChannelConnectivity.READY

    async def call[Req: Message, Resp: Message](
        self, method: Method[Req, Resp], request: Req, *, timeout_s: float
    ) -> Resp:
        """Make a unary call without retries. It fails immediately if there is no connection.

        Raises AioRpcError or CallEndedError.
        """
        invoke = self._channel.unary_unary(
            method.path,
            request_serializer=method.request.SerializeToString,
            response_deserializer=method.response.FromString,
        )
        with _translate_ended_calls():
            return await invoke(request, timeout=timeout_s, metadata=REQUIRE_LEADER)

    def stream[Req: Message, Resp: Message](
        self, method: Method[Req, Resp], *, timeout_s: float | None = None
    ) -> Stream[Req, Resp]:
        """Open a stream. Without `timeout_s`, the caller must detect an idle stream."""
        invoke: grpc.aio.StreamStreamMultiCallable[Req, Resp] = self._channel.stream_stream(
            method.path,
            request_serializer=method.request.SerializeToString,
            response_deserializer=method.response.FromString,
        )
        with _translate_ended_calls():
            call = invoke(timeout=timeout_s, metadata=REQUIRE_LEADER)
        stream: Stream[Req, Resp] = Stream(call, self._streams.discard)
        self._streams.add(stream)
        return stream

    async def connection_error(self, timeout_s: float) -> str:
        """Return gRPC's description of why the member is not connected."""
        invoke: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes] = self._channel.unary_unary(
            "/etcdserverpb.Maintenance/Status"
        )
        try:
            with _translate_ended_calls():
                await invoke(b"", timeout=timeout_s)
        except grpc.aio.AioRpcError as exc:
            return exc.details() or exc.code().name
        except CallEndedError as ended:
            return str(ended)
        return "connected just now"

    async def close(self, grace_s: float | None = None) -> None:
        """Close streams immediately, then the channel. Running calls get `grace_s` to finish."""
        # Closing a channel leaves its open streams alive (seen with grpcio 1.82).
        for stream in tuple(self._streams):
            stream.close()
        await self._channel.close(grace_s)


class EtcdMembers:
    """The cluster's members, in order of preference."""

    def __init__(self, targets: Sequence[str], tls: Tls | None, limits: EtcdLimits) -> None:
        assert targets, "an etcd client needs at least one endpoint"
        self._targets = tuple(targets)
        self._limits = limits
        self._members = [EtcdMember(target, tls, limits) for target in targets]
        self.closed = False

    @property
    def members(self) -> Sequence[EtcdMember]:
        """All members, the preferred one first."""
        return tuple(self._members)

    async def connected(self, timeout_s: float) -> EtcdMember | None:
        """Return the first connected member, or None if none connects within the timeout."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + timeout_s
        while not self.closed:
            # Check every member, because the check starts the connection.
            connected = [member for member in self._members if member.is_connected()]
            if connected:
                return connected[0]
            if loop.time() >= deadline:
                return None
            await asyncio.sleep(_POLL_S)
        return None

    def demote(self, member: EtcdMember) -> None:
        """Move a member to the end of the preference order."""
        if member in self._members:
            self._members.remove(member)
            self._members.append(member)

    async def replace_tls(self, tls: Tls) -> None:
        """Reconnect with new certificates. gRPC cannot reload client certificates."""
        old, self._members = (
            self._members,
            [EtcdMember(t, tls, self._limits) for t in self._targets],
        )
        await asyncio.gather(*(member.close(self._limits.attempt_s) for member in old))

    async def close(self) -> None:
        """Close all channels. Idempotent."""
        self.closed = True
        await asyncio.gather(*(member.close() for member in self._members))


def _options(limits: EtcdLimits, tls: Tls | None) -> list[tuple[str, str | int]]:
    options: list[tuple[str, str | int]] = [
        # etcd rejects pings on connections without calls, so those are disabled.
        ("grpc.keepalive_time_ms", round(limits.keepalive_s * 1000)),
        ("grpc.keepalive_timeout_ms", scaled(2_000)),
        ("grpc.keepalive_permit_without_calls", 0),
        ("grpc.http2.max_pings_without_data", 0),
        ("grpc.initial_reconnect_backoff_ms", 200),
        ("grpc.min_reconnect_backoff_ms", scaled(200)),
        ("grpc.max_reconnect_backoff_ms", 1_000),
        ("grpc.max_receive_message_length", limits.message_bytes),
        ("grpc.use_local_subchannel_pool", 1),
        ("grpc.enable_http_proxy", 0),
        ("grpc.enable_retries", 0),
    ]
    if tls is not None and tls.server_name is not None:
        options.append(("grpc.ssl_target_name_override", tls.server_name))
    return options


def read_tls(ca: Path | None, cert: Path | None, key: Path | None) -> Tls | None:
    """Read the client's TLS files. Return None unless all three paths are given."""
    if ca is None or cert is None or key is None:
        return None
    return Tls(root=read_public(ca), certificate=read_public(cert), key=read_private(key))
