"""Receive payloads and their files at the gateway, and send them to users and other regions."""

from collections.abc import Callable, Container, Sequence
from typing import Protocol

from intertie.api.federation.v1 import blob_service_pb2 as blob_pb
from intertie.api.regional.v1 import payload_service_pb2 as pb
from intertie.api.regional.v1.payload_service_pb2_grpc import PayloadServiceServicer
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.identity.identity import Identity
from intertie.model.gateway import Scope
from intertie.model.inputs import uploaded_digests
from intertie.model.spec import PayloadRef, TaskSpec
from intertie.model.validate import validation_steps
from intertie.wire.canonical import check_size, encode_spec
from intertie.wire.payloads import decode_payload, metadata_message
from serverlib.blobs.run_uploads import RunUploads
from serverlib.blobs.service import BlobServicer
from serverlib.blobs.store import BlobStore, Upload
from serverlib.rpc.call import Context
from serverlib.rpc.layers.capability import capability
from serverlib.rpc.slices import Slices

MIN_SALT = 32
"""In hex digits."""


class Payloads(Protocol):
    """See `regional.adapters.payloads.PayloadStore`."""

    async def reserve(self, project: str, sha256: str, size: int) -> None:
        """Count an upload against the project's limit."""
        ...

    def check_pending(self, project: str, size: int, pending: int) -> None:
        """Limit the bytes of a project's unfinished and failed uploads."""
        ...

    def record_upload(self, project: str, sha256: str) -> None:
        """Record that a project has uploaded a whole blob."""
        ...

    async def uploaded(self, project: str, digests: Sequence[str]) -> Container[str]:
        """Return the digests that a project may reference."""
        ...

    async def store(self, project: str, data: bytes) -> None:
        """Store a payload until a task claims it or it expires."""
        ...

    async def read(self, project: str, sha256: str) -> bytes | None:
        """Return the bytes of a payload."""
        ...

    async def get(self, project: str, sha256: str) -> "tuple[TaskSpec, Container[str]] | None":
        """Return a payload and the digests of its files."""
        ...


CheckEgress = Callable[[TaskSpec, str, str], None]
"""Takes a payload, the reader's jurisdiction and a blob's digest. Raises RESIDENCY_VIOLATION."""


class PayloadServicer(PayloadServiceServicer):
    """Implements PayloadService, and the access control of the gateway's BlobService."""

    def __init__(self, payloads: Payloads, check_egress: CheckEgress) -> None:
        self._payloads = payloads
        self._check_egress = check_egress
        self._run_uploads = RunUploads()

    async def StorePayload(
        self, request: pb.StorePayloadRequest, context: Context
    ) -> pb.StorePayloadResponse:
        data = request.serialized_spec
        slices = Slices()
        spec = decode_payload(data)
        await slices.pause()
        check_size(encode_spec(spec))
        await slices.run(validation_steps(spec))
        salt = spec.payload.salt if spec.payload is not None else ""
        if len(salt) < MIN_SALT or spec.payload != PayloadRef(salt=salt):
            raise invalid("payload", f"must have only a salt, of at least {MIN_SALT} hex digits")
        if hidden := self._run_uploads.hidden(uploaded_digests(spec)):
            remedy = "Give the file's path instead of its digest, so that it is uploaded."
            raise invalid("run.files", f"this run has not uploaded {min(hidden)}", remedy=remedy)
        await self._payloads.store(capability().project, data)
        return pb.StorePayloadResponse(spec=metadata_message(data, spec, capability().region))

    async def GetPayload(
        self, request: pb.GetPayloadRequest, context: Context
    ) -> pb.GetPayloadResponse:
        spec, _ = await self._payload()
        granted = capability()
        self._check_egress(spec, granted.reader, "")
        data = await self._payloads.read(granted.project, granted.payload)
        if data is None:
            raise _no_payload()
        return pb.GetPayloadResponse(serialized_spec=data)

    async def visible(self, identity: Identity, digests: Sequence[str]) -> Container[str]:
        """Return the project's uploads, or the files of the capability's task."""
        granted = capability()
        if granted.scope is Scope.UPLOAD:
            own = set(digests) - self._run_uploads.hidden(digests)
            return await self._payloads.uploaded(granted.project, list(own))
        spec, files = await self._payload()
        for sha256 in digests:
            self._check_egress(spec, granted.reader, sha256)
        return files

    async def record_upload(self, identity: Identity, sha256: str, size: int) -> None:
        """Let the caller's project reference the blob."""
        self._payloads.record_upload(capability().project, sha256)
        self._run_uploads.record(sha256)

    async def _payload(self) -> tuple[TaskSpec, Container[str]]:
        granted = capability()
        found = await self._payloads.get(granted.project, granted.payload)
        if found is None:
            raise _no_payload()
        return found


def _no_payload() -> IntertieError:
    return error(
        Reason.NOT_FOUND,
        f"Region {capability().region} does not have the payload of {capability().resource}.",
        remedy="It has expired or was deleted. Submit the task file again.",
    )


class GatewayBlobServicer(BlobServicer):
    """A BlobService that limits the uploads of each project before it receives them."""

    def __init__(self, store: BlobStore, access: PayloadServicer, payloads: Payloads) -> None:
        def check_upload(_: Identity, size: int, pending: int) -> None:
            payloads.check_pending(capability().project, size, pending)

        super().__init__(store, access, check_upload=check_upload)
        self._payloads = payloads

    async def _begin(self, first: blob_pb.UploadBlobRequest) -> Upload:
        await self._payloads.reserve(capability().project, first.sha256, first.size_bytes)
        return await super()._begin(first)
