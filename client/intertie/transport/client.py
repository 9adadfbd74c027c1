"""Defaults for client calls: a deadline, and the client's time for detecting clock skew.

Only unary calls are intercepted, because grpc.aio adds a queue to intercepted streams, which breaks
backpressure. Streams pass `clock_metadata` explicitly. Retries are up to the caller.
"""

from collections.abc import Awaitable, Callable
from typing import Any

import grpc.aio

from intertie.base.interfaces import Clock
from intertie.base.timeouts import scaled
from intertie.transport.metadata import CLOCK_KEY
from intertie.transport.versions import PROTOCOL_MAX, PROTOCOL_MIN

DEFAULT_DEADLINE_S = scaled(20.0)


def clock_metadata(clock: Clock) -> tuple[tuple[str, str], ...]:
    """Return the metadata that carries the client's time and protocol, for opening a stream."""
    return ((CLOCK_KEY, _clock_value(clock)),)


def _clock_value(clock: Clock) -> str:
    return f"{clock.now().utc_ms};protocol={PROTOCOL_MIN}-{PROTOCOL_MAX}"


class ClientDefaults(grpc.aio.UnaryUnaryClientInterceptor):
    """Adds a default deadline and the client's time and protocol to unary calls."""

    def __init__(self, clock: Clock, deadline_s: float = DEFAULT_DEADLINE_S) -> None:
        self._clock = clock
        self._deadline_s = deadline_s

    async def intercept_unary_unary(
        self,
        continuation: Callable[
            [grpc.aio.ClientCallDetails, Any], Awaitable[grpc.aio.UnaryUnaryCall[Any, Any]]
        ],
        client_call_details: grpc.aio.ClientCallDetails,
        request: object,
    ) -> Any:  # noqa: ANN401 - the call object or the response, as grpc.aio has it
        """Add the defaults and make the call."""
        details = client_call_details
        metadata = details.metadata or grpc.aio.Metadata()
        metadata[CLOCK_KEY] = _clock_value(self._clock)
        completed = grpc.aio.ClientCallDetails(
            details.method,
            self._deadline_s if details.timeout is None else details.timeout,
            metadata,
            details.credentials,
            details.wait_for_ready,
        )
        try:
            return await continuation(completed, request)
        except grpc.aio.UsageError as closed:
            # The channel was closed concurrently, after a certificate rotation or a peer's removal.
            # Convert the error, because grpc.aio raises anything other than AioRpcError again when
            # the call is garbage-collected.
            raise grpc.aio.AioRpcError(
                grpc.StatusCode.UNAVAILABLE,
                grpc.aio.Metadata(),
                grpc.aio.Metadata(),
                details="the connection was closed before the call was sent",
            ) from closed
