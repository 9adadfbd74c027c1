"""Forward every call from a client or a region to the leader.

Messages are forwarded as raw bytes. The standby authenticates the caller and passes the identity in
metadata that only replicas may set. The leader applies authorization, bans and rate limits again.
Its responses and errors reach the caller unchanged.

A call is forwarded at most once, so that two replicas with stale leader addresses cannot loop.
"""

import asyncio
import pkgutil
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from importlib import import_module
from typing import Any, cast

import grpc
import grpc.aio
from google.protobuf.descriptor import MethodDescriptor, ServiceDescriptor

import intertie.api.federation.v1 as federation_api
import intertie.api.metering.v1 as metering_api
from intertie.base.interfaces import Clock
from intertie.errors import IntertieError, Reason, error
from intertie.identity.identity import Identity
from intertie.transport.channels import Channels
from intertie.transport.client import clock_metadata
from intertie.transport.rpc_errors import FAILURE_KEY, error_from_rpc, preserve_status
from serverlib.rpc.call import Context, caller
from serverlib.rpc.layers.chain import Handler
from serverlib.rpc.layers.identity import (
    EXPIRY_KEY,
    JURISDICTION_KEY,
    LOCATION_KEY,
    ON_BEHALF_KEY,
    SERIAL_KEY,
)
from serverlib.rpc.server import Server

Pairs = Iterable[tuple[str, str | bytes]]


def services() -> Iterator[ServiceDescriptor]:
    """Discover all services of a replica, so that a new service is forwarded automatically."""
    for package in (federation_api, metering_api):
        for module in pkgutil.iter_modules(package.__path__, f"{package.__name__}."):
            if module.name.endswith("_service_pb2"):
                yield from import_module(module.name).DESCRIPTOR.services_by_name.values()


class Forwarder:
    """A generic gRPC proxy to the leader.

    Args:
        channels: Channels that use this replica's identity.
        server_name: The DNS name in every replica's certificate.
        leader: Returns the leader's host:port, or empty if it is unknown.
        clock: Its time is sent to the leader for the clock skew check.
        jurisdiction: Location of this replica, which the leader needs for residency checks.
    """

    def __init__(
        self,
        channels: Channels,
        server_name: str,
        leader: Callable[[], str],
        clock: Clock,
        jurisdiction: str,
    ) -> None:
        self._channels = channels
        self._server_name = server_name
        self._leader = leader
        self._clock = clock
        self._jurisdiction = jurisdiction
        self._calls: set[Any] = set()
        self._stopped = False

    def stop(self) -> None:
        """Cancel all forwarded calls. Their callers receive a retryable error."""
        self._stopped = True
        for call in list(self._calls):
            call.cancel()

    def add_to(self, server: Server) -> None:
        """Add handlers for all services to a server before it starts."""
        for service in services():
            server.add_registered_method_handlers(service.full_name, self._handlers(service))

    def _handlers(self, service: ServiceDescriptor) -> Mapping[str, Handler]:
        return {method.name: self._handler(method) for method in service.methods}

    def _handler(self, method: MethodDescriptor) -> Handler:
        path = f"/{method.containing_service.full_name}/{method.name}"
        many_in, many_out = method.client_streaming, method.server_streaming

        async def unary_response(request: Any, context: Context) -> bytes:  # noqa: ANN401 - bytes, or several
            kind = "stream_unary" if many_in else "unary_unary"
            with self._tracking(self._call(kind, path, request, context)) as call:
                return cast(bytes, await call)

        async def stream_response(request: Any, context: Context) -> AsyncIterator[bytes]:  # noqa: ANN401 - same
            kind = "stream_stream" if many_in else "unary_stream"
            with self._tracking(self._call(kind, path, request, context)) as call:
                async for response in call:
                    yield response

        make_handler = {
            (False, False): grpc.unary_unary_rpc_method_handler,
            (True, False): grpc.stream_unary_rpc_method_handler,
            (False, True): grpc.unary_stream_rpc_method_handler,
            (True, True): grpc.stream_stream_rpc_method_handler,
        }[many_in, many_out]
        return make_handler(stream_response if many_out else unary_response)

    @contextmanager
    def _tracking(self, call: Any) -> Iterator[Any]:  # noqa: ANN401 - of any kind
        """Track a forwarded call, translate its errors, and cancel it on exit."""
        self._calls.add(call)
        try:
            yield call
        except grpc.aio.AioRpcError as failure:
            if self._stopped and failure.code() is grpc.StatusCode.CANCELLED:
                raise no_leader_error() from failure
            converted = error_from_rpc(failure)
            if converted.reason is Reason.UNREACHABLE and FAILURE_KEY in converted.metadata:
                # The leader's key outlives a crash. The caller's own connection is fine.
                raise no_leader_error(
                    f"This replica cannot reach the leader: {converted.message}"
                ) from failure
            raise converted from failure
        except asyncio.CancelledError:
            task = asyncio.current_task()
            if self._stopped and (task is None or not task.cancelling()):
                raise no_leader_error() from None
            raise
        finally:
            self._calls.discard(call)
            call.cancel()

    def _call(self, kind: str, path: str, request: object, context: Context) -> Any:  # noqa: ANN401 - of any kind
        leader = "" if self._stopped else self._leader()
        # The type stubs declare a mapping, but grpc.aio returns a tuple of pairs.
        metadata = cast(Pairs, context.invocation_metadata() or ())
        if not leader or any(key == ON_BEHALF_KEY for key, _ in metadata):
            raise no_leader_error()
        client = caller()
        channel = self._channels.get(leader, self._server_name, group=_group(client, kind, path))
        identity = (
            (ON_BEHALF_KEY, str(client)),
            (SERIAL_KEY, client.serial),
            (EXPIRY_KEY, str(client.not_after_ms)),
            (LOCATION_KEY, client.location),
            (JURISDICTION_KEY, self._jurisdiction),
        )
        # The leader checks this replica's clock.
        forwarded_metadata = (*clock_metadata(self._clock), *identity)
        left_s = context.time_remaining()
        call = getattr(channel, kind)(path)(request, metadata=forwarded_metadata, timeout=left_s)
        return preserve_status(call) if kind.startswith("stream") else call


def _group(client: Identity, kind: str, path: str) -> str:
    """Keep streams that tenants can open off the shared connection, which they could fill."""
    if client.project is not None and kind != "unary_unary":
        return f"projects/{client.project}"
    return str(client) if ".DebugService/" in path else ""


def no_leader_error(message: str = "The federation has no leader at the moment.") -> IntertieError:
    """Return the retryable error for a call that arrives while no leader serves."""
    return error(
        Reason.NOT_LEADER,
        message,
        remedy="Retry with the same request_id. Another replica takes over within seconds.",
        retry_after_ms=500,
    )
