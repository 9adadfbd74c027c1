"""Fetch payloads, checkpoints and task outputs from other regions.

Every request names the task that needs the data. The federation issues a capability only to a
region that runs that task, and the other region checks residency before it sends anything.
"""

from collections.abc import AsyncGenerator, Callable, Collection, Sequence
from contextlib import aclosing, suppress
from functools import partial
from typing import Any, cast

import grpc.aio

from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.blob_service_pb2 import BlobUrl
from intertie.api.federation.v1.blob_service_pb2_grpc import BlobServiceStub
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.api.regional.v1.payload_service_pb2 import GetPayloadRequest
from intertie.api.regional.v1.payload_service_pb2_grpc import PayloadServiceStub
from intertie.base.interfaces import Clock
from intertie.errors import IntertieError, Reason, error
from intertie.model.gateway import Scope
from intertie.model.run_update import RunUpdate
from intertie.model.task import CheckpointOrigin
from intertie.rules.residency import Constraints
from intertie.transport.channels import Channels
from intertie.transport.gateways import Gateways, Metadata, Target
from intertie.transport.rpc_errors import error_from_rpc
from regional.domain.runs.run import RegionRank
from regional.storage.pull import BlobLocation, DirectSource, PullSource
from serverlib.blobs.http_client import RouteBreaker, data_server_route

_LOCATE_S = 30.0


class Peers:
    """The region's client of one federation and of its other regions.

    Methods raise IntertieError.

    Args:
        channels: Channels with the region's identity.
        trust_domain: The federation's trust domain.
        federation: Returns the federation's TaskService.
        clock: The time source.
    """

    def __init__(
        self,
        channels: Channels,
        trust_domain: str,
        federation: Callable[[], TaskServiceStub],
        clock: Clock,
    ) -> None:
        self._federation = federation
        self._breakers: dict[str, RouteBreaker] = {}
        self.gateways = Gateways(
            channels, trust_domain, lambda r: self._call("IssueCapability", r), federation, clock
        )

    async def claimed_payloads(self, digests: Sequence[str]) -> Collection[str]:
        """Ask the federation which of these payloads tasks use."""
        response = await self._call("CheckPayloads", pb.CheckPayloadsRequest(sha256=digests))
        return tuple(response.claimed)

    async def check_runs(self, runs: Sequence[pb.StoredRun]) -> Sequence[pb.StoredRunStatus]:
        """Ask the federation whether the data of some runs is still needed."""
        response = await self._call("CheckCheckpoints", pb.CheckCheckpointsRequest(runs=runs))
        if len(response.statuses) != len(runs):
            raise error(Reason.INVALID_FIELD, "The federation did not answer for each run.")
        return tuple(response.statuses)

    async def payload_regions(self, task: str) -> Sequence[str]:
        """Ask the federation where a payload is now. Its regions may have handed it over."""
        return tuple(
            (await self._call("LocatePayload", pb.LocatePayloadRequest(name=task))).regions
        )

    async def payload(self, region: str, task: str, consumer: str = "") -> bytes:
        """Return the payload of a task. The caller verifies it."""
        target = Target(region, Scope.TASK, task, consumer)
        stub, metadata = await self.gateways.open(target, PayloadServiceStub)
        try:
            response = await stub.GetPayload(GetPayloadRequest(name=task), metadata=metadata)
        except grpc.aio.AioRpcError as failure:
            raise self.gateways.convert_error(target, failure) from failure
        return bytes(response.serialized_spec)

    async def payload_files(
        self, region: str, task: str, consumer: str = ""
    ) -> tuple[BlobServiceStub, Metadata]:
        """Return a stub and call metadata for reading the files of a task's payload."""
        return await self.gateways.open(Target(region, Scope.TASK, task, consumer), BlobServiceStub)

    async def producers(self, run: RegionRank, name: str, token: str) -> pb.ListProducersResponse:
        """Return one page of the runs that hold the outputs of the upstream task `name`."""
        request = pb.ListProducersRequest(name=name, consumer=run.task, page_token=token)
        return cast(pb.ListProducersResponse, await self._call("ListProducers", request))

    async def locate_runs(self, request: pb.ListRunLocationsRequest) -> pb.ListRunLocationsResponse:
        """Ask the federation which runs of a task a reader needs, and where they are."""
        return cast(pb.ListRunLocationsResponse, await self._call("ListRunLocations", request))

    async def report(self, run: RegionRank, origin: CheckpointOrigin) -> RunUpdate:
        """Return the report of the run `origin` of an upstream task, which lists its outputs."""
        target = Target(origin.region, Scope.TASK, origin.task, run.task)
        return await self.gateways.report(target, origin.run)

    def source(
        self, origin: CheckpointOrigin, consumer: str, constraints: Constraints, *, results: bool
    ) -> PullSource:
        """Return the source of the blobs of a run's checkpoint, or of its `results`.

        `consumer` is the task that needs them. It is at least as restricted as the data it reads.
        """
        target = Target(origin.region, Scope.TASK, origin.task, consumer)
        method = "ReadTaskOutput" if results else "ReadTaskCheckpoint"
        new_request = pb.ReadTaskOutputRequest if results else pb.ReadTaskCheckpointRequest

        async def read(sha256: str, offset: int, verify: bool = False) -> AsyncGenerator[bytes]:
            request = new_request(
                name=origin.task,
                run=origin.run,
                sha256=sha256,
                offset=offset,
                consumer=consumer,
                verify=verify,
            )
            stream = self.gateways.read(
                target, method, request, is_confidential=constraints.is_restricted
            )
            async with aclosing(stream):
                async for response in stream:
                    yield response.data

        async def locate(digests: Sequence[str]) -> dict[str, BlobLocation]:
            request = new_request(
                name=origin.task,
                run=origin.run,
                sha256=digests[0],
                batch=digests[1:],
                wants_url=True,
            )
            with suppress(IntertieError, grpc.aio.AioRpcError):
                return await self._locate(target, method, request)
            return {}

        breaker = RouteBreaker(f"the data server of {origin.region}")
        breaker = self._breakers.setdefault(origin.region, breaker)
        return PullSource(
            read=read,
            read_checked=partial(read, verify=True),
            direct=DirectSource(locate, breaker),
            region=origin.region,
        )

    async def _locate(
        self,
        target: Target,
        method: str,
        request: pb.ReadTaskOutputRequest | pb.ReadTaskCheckpointRequest,
    ) -> dict[str, BlobLocation]:
        if (access := await self.gateways.direct_access(target)) is None:
            return {}
        stub, metadata = self.gateways.stub(target.region, access, TaskServiceStub)
        urls: dict[str, BlobUrl] = {}
        async for response in getattr(stub, method)(request, metadata=metadata, timeout=_LOCATE_S):
            urls = {blob.sha256: blob.url for blob in response.batch[: len(request.batch)]}
            urls[request.sha256] = response.url
        gateway, name = access.gateway, self.gateways.server_name(target.region)
        return {
            sha256: (
                data_server_route(gateway.address, url.port, name, gateway.trust_pem),
                url.path,
            )
            for sha256, url in urls.items()
            if url.path
        }

    async def _call(self, method: str, request: object) -> Any:  # noqa: ANN401 - its response
        try:
            return await getattr(self._federation(), method)(request)
        except grpc.aio.AioRpcError as failure:
            raise error_from_rpc(failure) from failure


PeersOf = Callable[[str], Peers]
"""Returns the client for the federation of a project. Raises UNREACHABLE if there is none."""
