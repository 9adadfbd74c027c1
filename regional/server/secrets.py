"""The region's SecretService: values for its nodes, and ciphertexts at its gateway."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Protocol

from intertie.api.federation.v1 import secret_service_pb2 as pb
from intertie.api.federation.v1 import secret_service_pb2_grpc as pb_grpc
from intertie.errors import Reason, error
from regional.domain.runs.run import RegionRank
from serverlib.rpc.call import Context, caller
from serverlib.rpc.layers.capability import capability

Ranks = Callable[[str, int], Iterable[RegionRank]]
"""Returns the ranks of an open run, given its task and number."""


class Ciphertexts(Protocol):
    """The encrypted secrets that this region stores. Both methods block."""

    def put(self, project: str, version: str, ciphertext: bytes) -> None:
        """Store one version of a secret."""

    def get(self, project: str, version: str) -> bytes:
        """Return one version of a secret."""
        ...


class SecretServicer(pb_grpc.SecretServiceServicer):
    """Implements the regional methods. Each server's authorization table selects among them."""

    def __init__(
        self,
        ranks: Ranks,
        values: Callable[[RegionRank], Awaitable[dict[str, bytes]]],
        ciphertexts: Ciphertexts,
    ) -> None:
        self._ranks = ranks
        self._values = values
        self._ciphertexts = ciphertexts

    async def GetRunSecrets(
        self, request: pb.GetRunSecretsRequest, context: Context
    ) -> pb.GetRunSecretsResponse:
        node = caller().name
        ranks = self._ranks(request.task, request.run)
        ranks = (rank for rank in ranks if bool(rank.preparation) == request.for_preparation)
        run = next((r for r in ranks if r.node == node and r.is_live and not r.native), None)
        if run is None:
            raise error(Reason.NOT_FOUND, f"Node {node} holds no such run.")
        values = await self._values(run)
        secrets = [pb.RunSecret(name=name, value=value) for name, value in values.items()]
        return pb.GetRunSecretsResponse(secrets=secrets)

    async def PutCiphertext(
        self, request: pb.PutCiphertextRequest, context: Context
    ) -> pb.PutCiphertextResponse:
        project = capability().project
        await asyncio.to_thread(self._ciphertexts.put, project, request.version, request.ciphertext)
        return pb.PutCiphertextResponse()

    async def GetCiphertext(
        self, request: pb.GetCiphertextRequest, context: Context
    ) -> pb.GetCiphertextResponse:
        found = await asyncio.to_thread(
            self._ciphertexts.get, capability().project, request.version
        )
        return pb.GetCiphertextResponse(ciphertext=found)
