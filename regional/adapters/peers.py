"""Fetch payloads, checkpoints and task outputs from other regions.

Every request names the task that needs the data. The federation issues a capability only to a
region that runs that task, and the other region checks residency before it sends anything.
"""

from collections.abc import Callable, Collection, Sequence
from typing import Any, cast

import grpc.aio

from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1.blob_service_pb2_grpc import BlobServiceStub
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.api.regional.v1.payload_service_pb2 import GetPayloadRequest
from intertie.api.regional.v1.payload_service_pb2_grpc import PayloadServiceStub
from intertie.base.interfaces import Clock
from intertie.errors import Reason, error
from intertie.model.federation_session import RunUpdate
from intertie.model.gateway import Scope
from intertie.model.manifest import MAX_BYTES
from intertie.model.task import CheckpointOrigin, StoredFile
from intertie.rules.residency import constraints_of
from intertie.transport.channels import Channels
from intertie.transport.gateways import Gateways, Metadata, Read, Target
from intertie.transport.rpc_errors import error_from_rpc
from regional.adapters.fetcher import RemoteBlob, fetch_blob, peer_blob
from regional.domain.runs.run import RegionRun
from serverlib.blobs.store import BlobStore


class Peers:
    """The region's client of other regions. Methods raise IntertieError.

    Args:
        channels: Channels with the region's identity.
        trust_domain: The federation's trust domain.
        federation: Returns the federation's TaskService.
        blobs: Receives the fetched blobs, which are verified against their digests.
        clock: The time source.
    """

    def __init__(
        self,
        channels: Channels,
        trust_domain: str,
        federation: Callable[[], TaskServiceStub],
        blobs: BlobStore,
        clock: Clock,
    ) -> None:
        self._federation = federation
        self._blobs = blobs
        self.gateways = Gateways(
            channels, trust_domain, lambda r: self._call("IssueCapability", r), federation, clock
        )

    async def claimed_payloads(self, digests: Sequence[str]) -> Collection[str]:
        """Ask the federation which of these payloads tasks use."""
        response = await self._call("CheckPayloads", pb.CheckPayloadsRequest(sha256=digests))
        return tuple(response.claimed)

    async def needed_checkpoints(self, runs: Collection[tuple[str, int]]) -> set[tuple[str, int]]:
        """Ask the federation whose checkpoints are needed. A run is a task's name and a number."""
        request = pb.CheckCheckpointsRequest()
        for task, n in runs:
            request.runs.add(task=task, run=n)
        response = await self._call("CheckCheckpoints", request)
        return {(each.task, each.run) for each in response.needed}

    async def payload(self, region: str, task: str) -> bytes:
        """Return the payload of a task that is assigned here. The caller verifies it."""
        target = Target(region, Scope.TASK, task)
        stub, metadata = await self.gateways.open(target, PayloadServiceStub)
        try:
            response = await stub.GetPayload(GetPayloadRequest(name=task), metadata=metadata)
        except grpc.aio.AioRpcError as failure:
            raise self.gateways.convert_error(target, failure) from failure
        return bytes(response.serialized_spec)

    async def payload_files(self, region: str, task: str) -> tuple[BlobServiceStub, Metadata]:
        """Return a stub and call metadata for reading the files of a task's payload."""
        return await self.gateways.open(Target(region, Scope.TASK, task), BlobServiceStub)

    async def copy_checkpoint(
        self,
        run: RegionRun,
        origin: CheckpointOrigin,
        sha256: str,
        size: int | None = None,
        on_offset: Callable[[int], None] = lambda _: None,
    ) -> None:
        """Copy a manifest or file of a run's checkpoint, even if this region has that digest.

        `on_offset` gets the number of the blob's bytes that the region has, whenever data arrives.
        """
        request = pb.ReadTaskCheckpointRequest(
            name=origin.task, run=origin.run, sha256=sha256, consumer=run.task
        )
        if (size or 0) > run.resources.disk + MAX_BYTES:  # A bundle also has a manifest.
            message = f"{origin.region} has a checkpoint file that is larger than resources.disk."
            raise error(Reason.TOO_LARGE, message, remedy="Raise resources.disk.")
        await fetch_blob(self._blobs, self._source(run, origin, request), sha256, size, on_offset)

    async def producers(self, run: RegionRun, name: str, token: str) -> pb.ListProducersResponse:
        """Return one page of the runs that hold the outputs of the upstream task `name`."""
        request = pb.ListProducersRequest(name=name, consumer=run.task, page_token=token)
        return cast(pb.ListProducersResponse, await self._call("ListProducers", request))

    async def locate_runs(self, request: pb.ListRunLocationsRequest) -> pb.ListRunLocationsResponse:
        """Ask the federation which runs of a task a reader needs, and where they are."""
        return cast(pb.ListRunLocationsResponse, await self._call("ListRunLocations", request))

    async def report(self, run: RegionRun, origin: CheckpointOrigin) -> RunUpdate:
        """Return the report of the run `origin` of an upstream task, which lists its outputs."""
        target = Target(origin.region, Scope.TASK, origin.task, run.task)
        return await self.gateways.report(target, origin.run)

    async def copy_output(
        self,
        run: RegionRun,
        origin: CheckpointOrigin,
        file: StoredFile,
        on_offset: Callable[[int], None],
    ) -> None:
        """Copy one of the files that `report` lists, even if this region has that digest."""
        request = pb.ReadTaskOutputRequest(
            name=origin.task, run=origin.run, path=file.path, rank=file.rank, consumer=run.task
        )
        source = self._source(run, origin, request)
        await fetch_blob(self._blobs, source, file.sha256, file.size, on_offset)

    def _source(self, run: RegionRun, origin: CheckpointOrigin, request: Read) -> RemoteBlob:
        target = Target(origin.region, Scope.TASK, origin.task, run.task)
        # A task is at least as restricted as the tasks whose data it reads.
        is_restricted = constraints_of(run.spec).is_restricted
        return peer_blob(self.gateways, target, request, run.project, is_confidential=is_restricted)

    async def _call(self, method: str, request: object) -> Any:  # noqa: ANN401 - its response
        try:
            return await getattr(self._federation(), method)(request)
        except grpc.aio.AioRpcError as failure:
            raise error_from_rpc(failure) from failure
