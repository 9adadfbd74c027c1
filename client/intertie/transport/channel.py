"""Open a grpc.aio channel with mutual TLS, keepalive and fast reconnection.

gRPC for Python can verify only host names. The channel therefore verifies a DNS name derived from
the server's SPIFFE ID, not the address that it connects to.
"""

from dataclasses import dataclass, replace

import grpc.aio

from intertie.base.interfaces import Clock
from intertie.base.timeouts import scaled
from intertie.transport.client import DEFAULT_DEADLINE_S, ClientDefaults
from intertie.transport.forks import claim_grpc
from intertie.transport.proxy import proxy_for

MAX_RESPONSE_BYTES = 64 << 20
"""Large enough for a task with 32 runs, each with its list of outputs."""
PERSISTENT_MS = scaled(60_000)
"""How long a connection that should outlast an outage waits for its peer.

TCP doubles the pause between retransmissions. After an outage of 10 s it may resume only after
20 s, or after 40 s if one more packet is lost.
"""


@dataclass(frozen=True, slots=True)
class ChannelOptions:
    """Size limits and timeouts of a channel (docs/operate/networks.md).

    gRPC also uses `keepalive_timeout_ms` as TCP_USER_TIMEOUT: the connection ends when data stays
    unacknowledged for that long. The default gives up early in an outage, because a new connection
    works sooner than one whose retransmissions have backed off.
    """

    max_message_bytes: int = 4 * 1024 * 1024
    keepalive_ms: int = scaled(3000)
    keepalive_timeout_ms: int = scaled(6000)
    first_backoff_ms: int = 200
    max_backoff_ms: int = 1000
    connect_timeout_ms: int = scaled(10_000)
    default_deadline_s: float = DEFAULT_DEADLINE_S

    def persistent(self) -> "ChannelOptions":
        """Return the options for streams that cannot be resumed, and so must outlast an outage."""
        return replace(self, keepalive_ms=scaled(15_000), keepalive_timeout_ms=PERSISTENT_MS)


def open_channel(
    target: str,
    server_name: str,
    credentials: grpc.ChannelCredentials,
    clock: Clock,
    options: ChannelOptions = ChannelOptions(),
) -> grpc.aio.Channel:
    """Open a channel that accepts only a server with the DNS name `server_name`.

    Args:
        target: `host:port`, or any name that gRPC can resolve.
        server_name: The server's `SpiffeId.dns_name`, or `federation_dns_name` for any replica.
        credentials: From `intertie.transport.credentials`.
        clock: Its time is sent with each call, to detect clock skew.
        options: Size limits and timeouts.
    """
    return grpc.aio.secure_channel(
        target,
        credentials,
        options=channel_arguments(target, server_name, options),
        interceptors=[ClientDefaults(clock, options.default_deadline_s)],
    )


def channel_arguments(
    target: str, server_name: str, options: ChannelOptions = ChannelOptions()
) -> list[tuple[str, str | int]]:
    """Return the gRPC arguments of a channel. See `open_channel`."""
    claim_grpc()  # Every channel to a server needs these arguments first.
    proxy = proxy_for(target)
    return [
        ("grpc.http_proxy", proxy.url) if proxy else ("grpc.enable_http_proxy", 0),
        ("grpc.ssl_target_name_override", server_name),
        ("grpc.max_receive_message_length", MAX_RESPONSE_BYTES),
        ("grpc.max_send_message_length", options.max_message_bytes),
        ("grpc.keepalive_time_ms", options.keepalive_ms),
        ("grpc.keepalive_timeout_ms", options.keepalive_timeout_ms),
        ("grpc.keepalive_permit_without_calls", 1),
        ("grpc.http2.max_pings_without_data", 0),
        ("grpc.initial_reconnect_backoff_ms", options.first_backoff_ms),
        ("grpc.max_reconnect_backoff_ms", options.max_backoff_ms),
        # Despite its name, this option is the connect timeout. If it is too short, a handshake over
        # a slow network never completes.
        ("grpc.min_reconnect_backoff_ms", options.connect_timeout_ms),
        ("grpc.dns_ares_query_timeout", options.connect_timeout_ms),
        # By default, gRPC keeps dialing an old address for 30 s before it resolves the name again.
        ("grpc.dns_min_time_between_resolutions_ms", 5_000),
        # Channels of the same target must not share a connection made with an old certificate.
        ("grpc.use_local_subchannel_pool", 1),
    ]
