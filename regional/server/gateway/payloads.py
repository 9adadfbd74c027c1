"""Receive payloads and their files at the gateway, and send them to users and other regions."""

from collections.abc import Callable, Container
from typing import Protocol

from intertie.api.federation.v1 import blob_service_pb2 as blob_pb
from intertie.api.regional.v1 import payload_service_pb2 as pb
from intertie.api.regional.v1.payload_service_pb2_grpc import PayloadServiceServicer
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.model.gateway import Scope
from intertie.model.spec import PayloadRef, Residency, TaskSpec
from intertie.model.validate import validation_steps
from intertie.model.validate.credentials import credential_steps
from intertie.wire.canonical import check_size, encode_spec
from intertie.wire.payloads import decode_payload, metadata_message
from serverlib.blobs.client_uploads import ClientUploads, UploadingClient, UploadReader
from serverlib.blobs.service import BlobCaller
from serverlib.rpc.call import Context
from serverlib.rpc.layers.capability import capability
from serverlib.rpc.slices import Slices

MIN_SALT = 32
"""In hex digits."""


class Payloads(Protocol):
    """See `regional.adapters.payloads.PayloadStore`."""

    async def store(self, project: str, data: bytes) -> None:
        """Store a payload until a task claims it or it expires."""
        ...

    async def read(self, project: str, sha256: str) -> bytes | None:
        """Return the bytes of a payload."""
        ...

    async def get(self, project: str, sha256: str) -> tuple[TaskSpec, Container[str]] | None:
        """Return a payload and the digests of its files."""
        ...


CheckEgress = Callable[[TaskSpec, str, str], None]
"""Takes a payload, the reader's jurisdiction and a blob's digest. Raises RESIDENCY_VIOLATION."""
CheckUpload = Callable[[Residency, str], None]
"""Takes a residency and the sender's jurisdiction. Raises RESIDENCY_VIOLATION."""


class PayloadServicer(PayloadServiceServicer):
    """Implements PayloadService, and the access control of the gateway's BlobService."""

    def __init__(
        self,
        payloads: Payloads,
        uploads: ClientUploads,
        check_egress: CheckEgress,
        check_upload: CheckUpload,
    ) -> None:
        self._payloads = payloads
        self._check_egress = check_egress
        self._check_upload = check_upload
        self._uploads = uploads

    async def StorePayload(
        self, request: pb.StorePayloadRequest, context: Context
    ) -> pb.StorePayloadResponse:
        data = request.serialized_spec
        slices = Slices()
        spec = decode_payload(data)
        await slices.pause()
        check_size(encode_spec(spec))
        await slices.run(validation_steps(spec))
        await slices.run(credential_steps(spec))
        salt = spec.payload.salt if spec.payload is not None else ""
        if len(salt) < MIN_SALT or spec.payload != PayloadRef(salt=salt):
            raise invalid("payload", f"must have only a salt, of at least {MIN_SALT} hex digits")
        try:
            await self.check_residency(spec.residency)
        except IntertieError:
            # If their uploads did not name the residency, the task's files are here already.
            await self._uploads.discard_new(capability().project, spec)
            raise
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

    async def check_residency(self, residency: Residency) -> None:
        """Raise RESIDENCY_VIOLATION unless this region may store what the caller sends."""
        self._check_upload(residency, capability().reader)

    async def authorize(self, scope: blob_pb.BlobScope) -> BlobCaller:
        """Give access to the project's uploads, or to the files of the capability's task."""
        granted = capability()
        if granted.scope is Scope.UPLOAD:
            return UploadingClient(self._uploads, granted.project)
        spec, files = await self._payload()

        def may_read(sha256: str) -> bool:
            self._check_egress(spec, granted.reader, sha256)
            return sha256 in files

        return UploadReader(self._uploads, granted.project, scope.tree, may_read)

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
