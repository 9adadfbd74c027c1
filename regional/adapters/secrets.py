"""Store the ciphertexts of restricted secrets, and obtain the values for a run (ADR 20).

The region has no key of its own for a ciphertext. The federation releases the key only while the
region holds a run that names the secret. Values are never stored here.
"""

import asyncio
from contextlib import suppress
from pathlib import Path

import grpc.aio

from intertie.api.federation.v1 import secret_service_pb2 as pb
from intertie.api.federation.v1.secret_service_pb2_grpc import SecretServiceStub
from intertie.base.removal import delete_tree
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.identity.files import make_private_directory, write_private
from intertie.identity.sealing import OVERHEAD_BYTES, unseal
from intertie.model.gateway import Scope
from intertie.model.names import QUALIFIED_PROJECT
from intertie.model.secrets import MAX_VALUE_BYTES, OPAQUE_ID
from intertie.transport.gateways import Gateways, Target
from intertie.transport.rpc_errors import error_from_rpc
from regional.adapters.membership import Memberships
from regional.domain.runs.run import RegionRank

MAX_CIPHERTEXTS_PER_PROJECT = 10_000
TIMEOUT_S = 10.0


class CiphertextFiles:
    """One file per value, as `directory/PROJECT/VERSION`. All methods block."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def put(self, project: str, version: str, ciphertext: bytes) -> None:
        """Store a ciphertext durably. Raises INVALID_FIELD or QUOTA_EXCEEDED."""
        path = self._path(project, version)
        if len(ciphertext) > MAX_VALUE_BYTES + OVERHEAD_BYTES:
            raise invalid("ciphertext", f"is longer than that of {MAX_VALUE_BYTES} bytes")
        make_private_directory(self._directory)
        make_private_directory(path.parent)
        if sum(1 for _ in path.parent.iterdir()) >= MAX_CIPHERTEXTS_PER_PROJECT:
            message = f"The region stores {MAX_CIPHERTEXTS_PER_PROJECT} secrets of {project}."
            raise error(Reason.QUOTA_EXCEEDED, message, remedy="Delete old secrets or tasks.")
        write_private(path, ciphertext)

    def get(self, project: str, version: str) -> bytes:
        """Return a ciphertext, or empty bytes if there is none."""
        try:
            return self._path(project, version).read_bytes()
        except FileNotFoundError:
            return b""

    def delete(self, project: str, version: str) -> None:
        """Delete a ciphertext. Idempotent."""
        self._path(project, version).unlink(missing_ok=True)

    def delete_partner(self, partner: str) -> None:
        """Delete the ciphertexts of all projects of a partner. Idempotent."""
        for directory in self._directory.glob(f"*.{partner}"):
            delete_tree(directory)

    def _path(self, project: str, version: str) -> Path:
        if not (QUALIFIED_PROJECT.fullmatch(project) and OPAQUE_ID.fullmatch(version)):
            raise invalid("version", "must be 32 hex digits, in a valid project")
        return self._directory / project / version


class SecretSource:
    """Obtains the values of a run's secrets from the federation and, if needed, other regions."""

    def __init__(self, ciphertexts: CiphertextFiles, memberships: Memberships) -> None:
        self._ciphertexts = ciphertexts
        self._memberships = memberships

    async def values(self, run: RegionRank) -> dict[str, bytes]:
        """Return the values by name. Raises an infrastructure error if a retry may help."""
        request = pb.GetRunSecretsRequest(
            task=run.task, run=run.token.epoch.n, for_preparation=bool(run.preparation)
        )
        stub = self._memberships.of(run.project).stubs.secrets()
        try:
            response = await stub.GetRunSecrets(request, timeout=TIMEOUT_S)
        except grpc.aio.AioRpcError as failure:
            raise error_from_rpc(failure) from None
        return {
            secret.name: await self._decrypt(run, secret) if secret.regions else secret.value
            for secret in response.secrets
        }

    async def _decrypt(self, run: RegionRank, secret: pb.RunSecret) -> bytes:
        unreachable = list(secret.regions)
        here = self._memberships.of(run.project).region
        for region in sorted(secret.regions, key=lambda id_: id_ != here):
            with suppress(IntertieError):
                ciphertext = await self._ciphertext(run, region, secret.version)
                unreachable.remove(region)
                if (value := unseal(secret.value, ciphertext, secret.version)) is not None:
                    return value
        where = ", ".join(unreachable or secret.regions)
        raise error(
            Reason.REGION_UNREACHABLE if unreachable else Reason.NOT_FOUND,
            f"Secret {secret.name} cannot be read from {where}.",
            remedy="If it is lost, set it again.",
        )

    async def _ciphertext(self, run: RegionRank, region: str, version: str) -> bytes:
        membership = self._memberships.of(run.project)
        if region == membership.region:
            return await asyncio.to_thread(self._ciphertexts.get, run.project, version)
        gateways = membership.peers.gateways
        return await fetch_ciphertext(gateways, region, run.project, version, run.task)


async def fetch_ciphertext(
    gateways: Gateways, region: str, project: str, version: str, consumer: str
) -> bytes:
    """Return a ciphertext from another region, or empty bytes. Raises IntertieError."""
    target = Target(region, Scope.SECRETS, f"projects/{project}", consumer)
    stub, metadata = await gateways.open(target, SecretServiceStub)
    request = pb.GetCiphertextRequest(parent=target.name, version=version)
    try:
        response = await stub.GetCiphertext(request, timeout=TIMEOUT_S, metadata=metadata)
    except grpc.aio.AioRpcError as failure:
        raise gateways.convert_error(target, failure) from failure
    return bytes(response.ciphertext)
