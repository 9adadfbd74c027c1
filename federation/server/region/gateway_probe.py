"""Check that an address leads to the expected server, without sending it a call."""

import asyncio

import grpc.aio

from intertie.transport.channel import ChannelOptions, channel_arguments
from intertie.transport.connection_errors import ConnectionCause, FailureKind, connection_cause

_UNKNOWN = ConnectionCause("", FailureKind.PEER, "the connection failed")
_SETTLED = (
    grpc.ChannelConnectivity.READY,
    grpc.ChannelConnectivity.TRANSIENT_FAILURE,
    grpc.ChannelConnectivity.SHUTDOWN,
)


async def probe(
    target: str, server_name: str, credentials: grpc.ChannelCredentials
) -> ConnectionCause | None:
    """Connect as a client would. Return why that failed, or None. See `open_channel`."""
    options = ChannelOptions()
    arguments = channel_arguments(target, server_name, options)
    async with grpc.aio.secure_channel(target, credentials, arguments) as channel:
        try:
            # The DNS lookup and the connection each have this timeout.
            async with asyncio.timeout(3 * options.connect_timeout_ms / 1000):
                while (state := channel.get_state(try_to_connect=True)) not in _SETTLED:
                    await channel.wait_for_state_change(state)
                if state is not grpc.ChannelConnectivity.READY:
                    # Only a call reveals the cause. It fails at once, inside this process.
                    check: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes]
                    check = channel.unary_unary("/grpc.health.v1.Health/Check")
                    await check(b"")
        except grpc.aio.AioRpcError as failure:
            return connection_cause(failure.details() or "") or _UNKNOWN
        except TimeoutError:
            return _UNKNOWN
    return None
