"""Call the gateways of regions, as a client or as another region."""

import logging
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable
from contextlib import aclosing
from dataclasses import dataclass
from typing import Any, TypeVar

import grpc.aio
import msgspec

from intertie.api.federation.v1.gateway_pb2 import GatewayAccess
from intertie.api.federation.v1.member_outputs_pb2 import ReadMemberOutputsRequest
from intertie.api.federation.v1.task_service_pb2 import (
    IssueCapabilityRequest,
    ReadTaskCheckpointRequest,
    ReadTaskLogsRequest,
    ReadTaskOutputRequest,
)
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.base.interfaces import NS_PER_MS, Clock
from intertie.errors import IntertieError, Reason, error
from intertie.identity.spiffe import region_trust_domain
from intertie.model.arrays import member_id
from intertie.model.gateway import MAX_REPORT_BYTES, REPORT, Scope
from intertie.model.report_limits import listing_error
from intertie.model.run_update import RunUpdate
from intertie.transport.channels import Channels
from intertie.transport.client import clock_metadata
from intertie.transport.connection_errors import FailureKind
from intertie.transport.metadata import CAPABILITY_KEY
from intertie.transport.rpc_errors import FAILURE_KEY, shorten_connection_error
from intertie.wire.reports import decode_report

MAX_CACHED = 1_000
PREFER_RELAY_MS = 60_000
"""How long reads try the relay first after a gateway has failed."""
_ANSWERS = frozenset(
    {
        *(Reason.NOT_FOUND, Reason.RESIDENCY_VIOLATION, Reason.WRONG_STATE, Reason.INVALID_FIELD),
        *(Reason.NODE_UNREACHABLE, Reason.STREAM_EXPIRED, Reason.BANNED),
    }
)
"""Errors from a gateway that the relay would only repeat."""

Stub = TypeVar("Stub")
Metadata = tuple[tuple[str, str | bytes], ...]
Read = (
    ReadTaskLogsRequest
    | ReadTaskOutputRequest
    | ReadTaskCheckpointRequest
    | ReadMemberOutputsRequest
)

_log = logging.getLogger("intertie.files")


@dataclass(frozen=True, slots=True)
class Target:
    """A resource at a region's gateway. The fields are those of `IssueCapabilityRequest`."""

    region: str
    scope: Scope
    name: str
    consumer: str = ""


class Gateways:
    """Caches capabilities, and opens channels that accept only the requested region.

    Args:
        channels: Channels with the caller's identity.
        trust_domain: The federation's trust domain.
        issue: Calls the federation's IssueCapability.
        federation: Returns the federation's TaskService, which relays reads.
        clock: Times the cache.
    """

    def __init__(
        self,
        channels: Channels,
        trust_domain: str,
        issue: Callable[[IssueCapabilityRequest], Awaitable[GatewayAccess]],
        federation: Callable[[], TaskServiceStub],
        clock: Clock,
    ) -> None:
        self._channels = channels
        self._trust_domain = trust_domain
        self._issue = issue
        self._federation = federation
        self._clock = clock
        self._prefer_relay_until_ns: dict[str, int] = {}
        self._reported_down: set[str] = set()
        self._cache: dict[Target, tuple[GatewayAccess, int]] = {}

    async def open(self, target: Target, stub_class: Callable[..., Stub]) -> tuple[Stub, Metadata]:
        """Return a stub and the metadata for one call. Raises what `issue` raises."""
        return self.stub(target.region, await self._access(target), stub_class)

    def stub(
        self, region: str, access: GatewayAccess, stub_class: Callable[..., Stub]
    ) -> tuple[Stub, Metadata]:
        """Like `open`, for a caller that already has a capability."""
        name = self.server_name(region)
        gateway = access.gateway
        stub = self._channels.stub(gateway.address, name, stub_class, gateway.trust_pem.encode())
        return stub, (*clock_metadata(self._clock), (CAPABILITY_KEY, access.capability))

    def server_name(self, region: str) -> str:
        """Return the DNS name in the certificate of a region's scheduler."""
        return f"scheduler.{region_trust_domain(region, self._trust_domain)}"

    async def direct_access(self, target: Target) -> GatewayAccess | None:
        """Return a capability, or None while reads prefer the relay. Raises what `issue` raises."""
        if self._clock.now().boot_ns < self._prefer_relay_until_ns.get(target.region, 0):
            return None
        access = await self._access(target)
        return None if self.is_reported_down(target.region) else access

    def is_reported_down(self, region: str) -> bool:
        """Return whether the federation could not reach the gateway, as of its last capability."""
        return region in self._reported_down

    async def _access(self, target: Target) -> GatewayAccess:
        access, renew_ns = self._cache.get(target, (None, 0))
        now_ns = self._clock.now().boot_ns
        if access is None or now_ns >= renew_ns:
            access = await self._issue(
                IssueCapabilityRequest(
                    name=target.name,
                    region=target.region,
                    scope=target.scope,
                    consumer=target.consumer,
                )
            )
            if len(self._cache) >= MAX_CACHED:
                self._cache.clear()
            self._cache[target] = access, now_ns + access.ttl_ms * NS_PER_MS // 4
            if access.unreachable:
                self._reported_down.add(target.region)
            else:
                self._reported_down.discard(target.region)
        return access

    def invalidate(self, target: Target) -> None:
        """Drop a cached capability after a failed call, because the gateway may have moved."""
        self._cache.pop(target, None)

    def convert_error(self, target: Target, failure: grpc.aio.AioRpcError) -> IntertieError:
        """Convert the error of a call to a gateway, and drop its capability."""
        self.invalidate(target)
        exc = self._channels.convert_error(failure)
        if exc.reason is not Reason.UNREACHABLE:
            return exc
        return error(
            Reason.REGION_UNREACHABLE,
            shorten_connection_error(exc, f"the gateway of {target.region}").message,
            remedy=f"Check that this machine can reach the gateway of {target.region} "
            f"(intertie region list -o wide). {exc.remedy}".strip(),
            metadata=exc.metadata,
        )

    async def read(
        self, target: Target, method: str, request: Read, *, is_confidential: bool
    ) -> AsyncGenerator[Any, None]:
        """Stream a log, output or checkpoint from a gateway, or else through the federation.

        Args:
            target: The task, and the region that has its data.
            method: A method of TaskService that reads a run's data.
            request: Its request.
            is_confidential: Whether the request, which may have a path or a digest, must not reach
                a federation that will refuse to relay it.

        Raises:
            IntertieError: The gateway's error if the relay is not allowed, otherwise the relay's.
        """
        routes = {
            "gateway": self._read_direct(target, method, request),
            "relay": self._read_relayed(target, method, request, is_confidential),
        }
        now_ns = self._clock.now().boot_ns
        prefers_relay = now_ns < self._prefer_relay_until_ns.get(target.region, 0)
        errors: dict[str, IntertieError] = {}
        order = ["relay", "gateway"] if prefers_relay else ["gateway", "relay"]
        while order:
            route = order.pop(0)
            has_data = False
            try:
                if route == "gateway" and order:
                    await self._access(target)
                    if self.is_reported_down(target.region):
                        order.append(route)
                        continue
                async with aclosing(routes[route]) as responses:
                    async for response in responses:
                        has_data = True
                        yield response
                return
            except IntertieError as exc:
                is_answer = exc.reason in _ANSWERS and "region" not in exc.metadata
                if has_data or (route == "gateway" and is_answer):
                    raise
                errors[route] = exc
                if route == "gateway" and exc.metadata.get(FAILURE_KEY) == FailureKind.SILENCE:
                    _log.warning("%s Trying the federation's relay.", exc.message)
                prefer_ns = PREFER_RELAY_MS * NS_PER_MS if route == "gateway" else 0
                self._prefer_relay_until_ns[target.region] = now_ns + prefer_ns
        has_gateway = errors["gateway"].reason is not Reason.NOT_FOUND
        may_relay = errors["relay"].reason is not Reason.RESIDENCY_VIOLATION
        raise errors["gateway" if has_gateway and not may_relay else "relay"]

    async def report(self, target: Target, run: int) -> RunUpdate:
        """Return the complete state of a run, with its messages and outputs. It is untrusted."""
        request = ReadTaskLogsRequest(
            name=target.name, run=run, stream=REPORT, consumer=target.consumer
        )
        responses = self.read(target, "ReadTaskLogs", request, is_confidential=False)
        return await receive_report(responses, target.region)

    async def _read_direct(
        self, target: Target, method: str, request: Read
    ) -> AsyncGenerator[Any, None]:
        stub, metadata = await self.open(target, TaskServiceStub)
        call = getattr(stub, method)(request, metadata=metadata)
        try:
            async for response in call:
                yield response
        except grpc.aio.AioRpcError as failure:
            raise self.convert_error(target, failure) from failure
        finally:
            call.cancel()

    async def _read_relayed(
        self, target: Target, method: str, request: Read, is_confidential: bool
    ) -> AsyncGenerator[Any, None]:
        stub, metadata = self._federation(), clock_metadata(self._clock)
        call = None
        try:
            if is_confidential:
                await self._probe(stub.ReadTaskLogs(_probe_of(target, request), metadata=metadata))
            call = getattr(stub, method)(request, metadata=metadata)
            async for response in call:
                yield response
        except grpc.aio.AioRpcError as failure:
            exc = self._channels.convert_error(failure)
            raise shorten_connection_error(exc, "the federation") from failure
        finally:
            if call is not None:
                call.cancel()

    async def _probe(self, call: AsyncIterable[object]) -> None:
        """Raise the call's error, unless it shows that the federation has agreed to relay."""
        try:
            async for _ in call:
                pass
        except grpc.aio.AioRpcError as failure:
            # The run's region may be lost while another region has a copy of its checkpoint.
            if self._channels.convert_error(failure).reason is not Reason.REGION_UNREACHABLE:
                raise


def _probe_of(target: Target, request: Read) -> ReadTaskLogsRequest:
    """Return a request that the federation relays only if it would relay a confidential one."""
    if isinstance(request, ReadMemberOutputsRequest):
        first = request.members[0]
        name, run = member_id(target.name, first.index), first.run
    else:
        name, run = target.name, request.run
    return ReadTaskLogsRequest(
        name=name, run=run, stream=REPORT, tail_bytes=1, consumer=target.consumer
    )


async def receive_report(responses: AsyncGenerator[Any, None], region: str) -> RunUpdate:
    """Decode the stream `report` of a region, from chunks that have `data`, and close it."""
    data = bytearray()
    async with aclosing(responses):
        async for response in responses:
            data += response.data
            if len(data) > MAX_REPORT_BYTES:
                break
    try:
        report = decode_report(data)
    except (ValueError, msgspec.DecodeError, IntertieError):
        raise error(Reason.INTERNAL, f"{region} sent an invalid run report.") from None
    if problem := listing_error(report.outputs):
        message = f"{region} sent an invalid list of outputs: {problem}."
        raise error(Reason.INVALID_FIELD, message, remedy="Report it to the region's operator.")
    return report
