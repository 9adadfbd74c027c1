"""The gRPC server that all services use.

It provides mutual TLS with certificate rotation, the middleware layers, health checks and
reflection. Add services with the generated `add_XServicer_to_server(servicer, server)`. Do not fork
the process after starting it.
"""

import errno
import socket
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

import grpc
import grpc.aio
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection, reflection_pb2_grpc

from intertie.base.interfaces import Clock, IdSource
from intertie.base.timeouts import scaled
from intertie.errors import IntertieError, Reason, error
from intertie.identity.identity import Identity
from intertie.identity.load import IdentityDirectory
from intertie.identity.spiffe import Role
from intertie.transport.channel import MAX_RESPONSE_BYTES, PERSISTENT_MS
from serverlib.identity.clock_trust import ClockTrust
from serverlib.identity.issuers import TrustAnchors
from serverlib.identity.peer_check import PeerCheck
from serverlib.rpc.audit_trail import AuditTrail
from serverlib.rpc.credentials import server_credentials
from serverlib.rpc.layers import Layer
from serverlib.rpc.layers.authorization import AuthorizationLayer
from serverlib.rpc.layers.chain import Chain, Handler
from serverlib.rpc.layers.errors import ErrorMapper
from serverlib.rpc.layers.identity import IdentityLayer
from serverlib.rpc.layers.logging import LoggingLayer
from serverlib.rpc.layers.metrics import MetricsLayer
from serverlib.rpc.layers.rate_limit import RateLimitLayer, RateLimits
from serverlib.rpc.layers.streams import OpenStreams
from serverlib.rpc.layers.validation import SizeLayer
from serverlib.rpc.local import LocalChannel
from serverlib.rpc.methods import METHODS
from serverlib.rpc.shares import Shares
from serverlib.telemetry.registry import Metrics

MAX_CONNECTION_AGE_MS = 7 * 24 * 3_600_000
"""gRPC options are 32-bit integers, which hold 24.8 days, and gRPC adds up to 10% of jitter."""
_UNLIMITED_MS = 2**31 - 1


@dataclass(frozen=True, slots=True)
class ServerOptions:
    """Size limits and timeouts of a server.

    `max_connection_age_ms` defaults to half the lifetime of the server's certificate, at most 7
    days. New calls then use a new connection. Open streams continue, because a debug session cannot
    be resumed; they end when the caller's certificate expires.

    The keepalive timeout is long, because clients decide whether a connection should outlast
    an outage. Sessions have their own idle timeout.
    """

    max_message_bytes: int = 4 * 1024 * 1024
    max_connections: int = 16_384
    """For each port. Strangers on three ports then leave a quarter of the descriptors free."""
    handshake_timeout_ms: int = scaled(20_000)
    max_concurrent_streams: int = 1000
    keepalive_ms: int = scaled(5000)
    keepalive_timeout_ms: int = PERSISTENT_MS
    min_ping_interval_ms: int = 1000
    max_connection_age_ms: int | None = None
    connection_age_grace_ms: int = _UNLIMITED_MS
    default_deadline_s: float = scaled(30.0)
    limits: RateLimits = field(default_factory=RateLimits)


class Server:
    """A gRPC server with one identity and one or more ports.

    Args:
        identity: The server's identity directory.
        check: Validates peer certificates. Its ban list also aborts open streams.
        clock: The time source.
        ids: Generates error IDs.
        metrics: Receives the RPC metrics.
        methods: The authorization table.
        options: Size limits and timeouts.
        home_region: The region that this server belongs to, or None for the federation.
        trail: The audit trail, if any. The caller starts and stops it.
        layers: Further checks, which run after authorization.
    """

    def __init__(
        self,
        identity: IdentityDirectory,
        check: PeerCheck,
        *,
        clock: Clock,
        ids: IdSource,
        metrics: Metrics,
        methods: Mapping[str, frozenset[Role]] = METHODS,
        options: ServerOptions = ServerOptions(),
        home_region: str | None = None,
        trail: AuditTrail | None = None,
        layers: Sequence[Layer] = (),
    ) -> None:
        self._identity = identity
        self._metrics = metrics
        self._other_regions: Callable[[], bytes] = bytes
        self._clock = clock
        self.clock_trust = ClockTrust()
        self._server = grpc.aio.server(options=_channel_arguments(options, identity))
        self._authorization = AuthorizationLayer(methods, home_region=home_region)
        self.streams = OpenStreams(check, clock, metrics)
        self.shares = Shares(home_region)
        identification = IdentityLayer(check, self._anchors, clock, self.clock_trust)
        self._chain = Chain(
            [MetricsLayer(metrics, clock), identification],
            self.shares,
            [
                LoggingLayer(),
                RateLimitLayer(options.limits),
                self._authorization,
                SizeLayer(),
                *layers,
            ],
            ErrorMapper(ids, metrics, trail),
            self.streams,
            clock,
            options.default_deadline_s,
            trail,
        )
        self._services: list[str] = []
        self._handlers: dict[str, Handler] = {}
        self._health = health.aio.HealthServicer()

    def add_registered_method_handlers(self, service: str, handlers: Mapping[str, Handler]) -> None:
        """Add a service. Generated code calls this. All methods must be in the table."""
        names = {name: f"/{service}/{name}" for name in handlers}
        self._authorization.require_rows(names.values())
        wrapped = {name: self._chain.wrap(names[name], handlers[name]) for name in handlers}
        self._server.add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler(service, wrapped),)
        )
        self._services.append(service)
        self._handlers |= {names[name]: handler for name, handler in wrapped.items()}

    def local_channel(self, identity: Identity) -> LocalChannel:
        """Return a channel for calls from this process, as an identity that it authenticated."""
        return LocalChannel(self._handlers, identity)

    def add_generic_rpc_handlers(self, handlers: Sequence[grpc.GenericRpcHandler]) -> None:
        """Do nothing. Generated code also calls `add_registered_method_handlers`."""

    @property
    def identity(self) -> IdentityDirectory:
        """The server's identity directory."""
        return self._identity

    def is_clock_trusted(self) -> bool:
        """Return whether a peer has confirmed the wall clock. See `ClockTrust`."""
        return self.clock_trust.is_trusted(self._clock.now())

    def listen(
        self, address: str, *, anonymous: bool = False, client_roots: Callable[[], bytes] = bytes
    ) -> int:
        """Bind an address and return the port.

        Args:
            address: `host:port`. Port 0 picks a free port.
            anonymous: Accept peers without a certificate, for joining.
            client_roots: For a gateway, returns the anchors of the other regions, as PEM.

        Raises:
            IntertieError: PORT_IN_USE, or CONFIG_INVALID for an address that cannot be bound.
        """
        if not anonymous:
            self._other_regions = client_roots
        credentials = server_credentials(
            self._identity, self._metrics, anonymous=anonymous, client_roots=client_roots
        )
        try:
            return self._server.add_secure_port(address, credentials)
        except RuntimeError as exc:
            raise _bind_error(address) from exc

    def _anchors(self) -> TrustAnchors:
        own = self._identity.current
        region = own.identity.region
        return TrustAnchors(
            trust_domain=self._identity.federation,
            federation=own.trust_pem,
            region=region,
            own_region=own.region_trust_pem if region else b"",
            other_regions=self._other_regions() if region else own.region_trust_pem,
        )

    async def start(self) -> None:
        """Add the health and reflection services, and start serving."""
        health_pb2_grpc.add_HealthServicer_to_server(self._health, self)
        reflection_pb2_grpc.add_ServerReflectionServicer_to_server(
            reflection.aio.ReflectionServicer((*self._services, reflection.SERVICE_NAME)), self
        )
        await self.set_serving(serving=True)
        self.streams.start()
        await self._server.start()

    async def set_serving(self, *, serving: bool) -> None:
        """Set the status that health checks report."""
        status = health_pb2.HealthCheckResponse.ServingStatus.Value(
            "SERVING" if serving else "NOT_SERVING"
        )
        for service in ("", *self._services):
            await self._health.set(service, status)

    async def stop(self, grace_s: float) -> None:
        """Reject new calls, and cancel running ones after `grace_s` seconds. Idempotent."""
        await self._health.enter_graceful_shutdown()
        await self._server.stop(grace_s)
        self.streams.stop()

    async def wait_for_termination(self) -> None:
        """Wait until the server has stopped."""
        await self._server.wait_for_termination()


def _channel_arguments(
    options: ServerOptions, identity: IdentityDirectory
) -> list[tuple[str, int]]:
    own = identity.current.identity
    age_ms = options.max_connection_age_ms
    if age_ms is None:
        age_ms = (own.not_after_ms - own.not_before_ms) // 2
    return [
        ("grpc.so_reuseport", 0),  # otherwise two servers could silently share a port
        ("grpc.max_allowed_incoming_connections", options.max_connections),
        ("grpc.server_handshake_timeout_ms", options.handshake_timeout_ms),
        ("grpc.max_receive_message_length", options.max_message_bytes),
        ("grpc.max_send_message_length", MAX_RESPONSE_BYTES),
        ("grpc.max_concurrent_streams", options.max_concurrent_streams),
        ("grpc.keepalive_time_ms", options.keepalive_ms),
        ("grpc.keepalive_timeout_ms", options.keepalive_timeout_ms),
        ("grpc.keepalive_permit_without_calls", 1),
        ("grpc.http2.max_pings_without_data", 0),
        ("grpc.http2.min_ping_interval_without_data_ms", options.min_ping_interval_ms),
        ("grpc.max_connection_age_ms", min(age_ms, MAX_CONNECTION_AGE_MS)),
        ("grpc.max_connection_age_grace_ms", options.connection_age_grace_ms),
    ]


def _bind_error(address: str) -> IntertieError:
    # gRPC does not report why binding failed, so repeat the bind to find out.
    host, _, port = address.rpartition(":")
    host = host.strip("[]")
    try:
        family, kind, protocol, _, where = socket.getaddrinfo(
            host, int(port), type=socket.SOCK_STREAM
        )[0]
        with socket.socket(family, kind, protocol) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind(where)
            probe.listen(1)
    except (OSError, ValueError, OverflowError) as exc:
        if isinstance(exc, OSError) and exc.errno == errno.EADDRINUSE:
            return error(
                Reason.PORT_IN_USE,
                f"{address} is in use by another process.",
                remedy="Stop it, or set another port.",
            )
        return error(
            Reason.CONFIG_INVALID,
            f"Cannot listen on {address}: {exc}.",
            remedy="Set an address of this machine as host:port.",
        )
    return error(Reason.PORT_IN_USE, f"{address} was in use a moment ago.", remedy="Start again.")
