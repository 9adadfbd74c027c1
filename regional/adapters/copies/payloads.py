"""Take over the payloads and secrets of a region that leaves, and prove that they are here.

A payload outlives its files, so a handover covers the files that the leaving region still has.
"""

import asyncio
from contextlib import aclosing
from dataclasses import dataclass
from hashlib import sha256

import grpc.aio

from intertie.api.federation.v1.blob_service_pb2 import StatBlobsRequest
from intertie.errors import Reason, error
from intertie.model.inputs import uploaded_digests, uploaded_trees
from intertie.model.names import project_of
from intertie.model.spec import TaskSpec
from intertie.transport.rpc_errors import error_from_rpc
from intertie.wire.payloads import decode_payload
from regional.adapters.copies.proofs import CopyProofs
from regional.adapters.payloads import PayloadStore
from regional.adapters.secrets import CiphertextFiles, fetch_ciphertext
from regional.storage.blob_source import BlobSource
from regional.storage.peers import PeersOf
from regional.storage.pull import Puller, TransferProgress
from serverlib.blobs.client_uploads import ClientUploads
from serverlib.blobs.progress import progress_of
from serverlib.model.copies import PAYLOAD_COPY, CopyRequest


@dataclass(frozen=True)
class PayloadHandover:
    """Both sides of a handover. `keep_ms` is how long files stay that no live task uses."""

    payloads: PayloadStore
    ciphertexts: CiphertextFiles
    uploads: ClientUploads
    source: BlobSource
    puller: Puller
    peers: PeersOf
    proofs: CopyProofs
    keep_ms: int

    async def prove(self, request: CopyRequest, progress: TransferProgress) -> str:
        """Fetch the data of a request unless it is `proof_only`, and return the proof.

        Raises:
            IntertieError: NOT_FOUND if the source lacks the data, or as `Puller.pull`.
        """
        project = project_of(request.task)
        read = self._ciphertext if request.secret else self._payload
        if not (data := await read(project, request)):
            raise error(Reason.NOT_FOUND, f"{request.source.region} does not have the data.")
        prefix = request.proof_for
        if request.payload:
            spec = decode_payload(data)
            if request.proof_only:
                files = set(await self.uploads.uploaded(project, uploaded_digests(spec)))
            else:
                files = {
                    name
                    for name in uploaded_digests(spec)
                    if await self._pull(request, spec, name, progress)
                }
            trees = files & uploaded_trees(spec)
            prefix = await self.proofs.of_files(request, trees, files, progress)
        return sha256(f"{prefix}\n".encode() + data).hexdigest()

    async def _ciphertext(self, project: str, request: CopyRequest) -> bytes:
        source, version = request.source.region, request.secret
        gateways = self.peers(project).gateways
        data = await asyncio.to_thread(self.ciphertexts.get, project, version)
        if data or request.proof_only:  # The source's bytes cannot be verified, so ours stay.
            return data
        if data := await fetch_ciphertext(gateways, source, project, version, PAYLOAD_COPY):
            await asyncio.to_thread(self.ciphertexts.put, project, version, data)
        return data

    async def _payload(self, project: str, request: CopyRequest) -> bytes | None:
        data = await self.payloads.read(project, request.payload)
        if request.proof_only:
            return data
        if data is None:
            peers = self.peers(project)
            data = await peers.payload(request.source.region, request.task, PAYLOAD_COPY)
            await self.uploads.admit(project, len(data))
        if sha256(data).hexdigest() != request.payload:
            raise error(Reason.DIGEST_MISMATCH, "The payload has another digest.")
        await self.payloads.take_over(project, request.payload, data)
        return data

    async def _pull(
        self, request: CopyRequest, spec: TaskSpec, name: str, progress: TransferProgress
    ) -> bool:
        """Pull a file or tree, and return whether the source has it."""
        task = request.task
        peers = self.peers(project_of(task))
        stub, metadata = await peers.payload_files(request.source.region, task, PAYLOAD_COPY)
        try:
            stats = await stub.StatBlobs(StatBlobsRequest(sha256=[name]), metadata=metadata)
        except grpc.aio.AioRpcError as failure:
            raise error_from_rpc(failure) from failure
        if not any(stat.exists for stat in stats.blobs):
            return False
        reference = self.uploads.reference(project_of(task), name, self.keep_ms)
        before, pulled = progress.done_bytes, self.puller.progress(reference)
        pull = self.source.pull(reference, task, spec, stub, metadata)
        async with aclosing(progress_of(pull, lambda: pulled.done_bytes)) as counts:
            async for count in counts:
                progress.done_bytes = before + count
        progress.done_bytes = before + pulled.done_bytes
        return True
