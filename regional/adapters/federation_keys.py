"""The grant and witness keys that this region trusts (docs/operate/signing-keys.md).

The configuration pins them, and the federation's successions extend them. The region saves the
successions before it reports the new keys, so that it still knows them after a crash.
"""

from collections.abc import Callable, Sequence
from pathlib import Path

import grpc.aio

from intertie.api.metering.v1 import key_service_pb2 as pb
from intertie.api.metering.v1.key_service_pb2_grpc import KeyServiceStub
from intertie.base import lookup
from intertie.base.logs import logger
from intertie.base.timeouts import scaled
from intertie.billing.metering.dsse import StatementKey
from intertie.billing.metering.errors import MeteringError
from intertie.billing.metering.log.note import NoteKey
from intertie.billing.metering.succession import (
    Successions,
    decode_statements,
    encode_statements,
    grant_note_key,
)
from intertie.identity.files import file_error, read_private, write_private
from intertie.transport.rpc_errors import error_from_rpc
from serverlib.store.durable import sync_directory

EXCHANGE_INTERVAL_S = 5.0
CALL_TIMEOUT_S = scaled(10.0)
FILE = "federation.successions"
_REPORTED = 8
"""How many of the newest keys of each kind the region reports."""

_log = logger(__name__)


class FederationKeys:
    """Follows the federation's keys.

    Args:
        directory: The region's key directory.
        grant_keys: The pinned keys for grants and capabilities.
        witness_keys: The pinned witness keys.
        stub: Creates a stub for each call.
        roots_pem: Returns the federation's root CAs.

    Raises:
        IntertieError: CONFIG_INVALID if the saved successions cannot be followed.
    """

    def __init__(
        self,
        directory: Path,
        grant_keys: Sequence[StatementKey],
        witness_keys: Sequence[NoteKey],
        stub: Callable[[], KeyServiceStub],
        roots_pem: Callable[[], bytes],
    ) -> None:
        self._path = directory / FILE
        self._pinned_grant_keys = grant_keys
        self._pinned_witness_keys = witness_keys
        self._stub = stub
        self._roots_pem = roots_pem
        self._refusal = ""
        try:
            saved = read_private(self._path) if lookup.exists(self._path) else b"[]"
            self._successions = Successions.restore(decode_statements(saved, FILE))
            self._grant_keys, self._witness_keys = self._follow(self._successions)
        except MeteringError as exc:
            remedy = "Delete the file. The region then gets it from the federation again."
            raise file_error(self._path, f"cannot be followed: {exc.message}", remedy) from None

    def grant_keys(self) -> tuple[StatementKey, ...]:
        """Return the keys that may sign grants and capabilities."""
        return self._grant_keys

    def witness_keys(self) -> tuple[NoteKey, ...]:
        """Return the keys that may have cosigned this region's log.

        They include revoked ones. These cosign until all regions have accepted the replacement,
        and the region reads only checkpoints that it has signed itself.
        """
        names = {key.name for key in self._pinned_witness_keys}
        revoked = (key for key in self._successions.revoked if key.name in names)
        return (*self._witness_keys, *revoked)

    async def exchange(self) -> None:
        """Learn new successions, and report the trusted keys. Raises the error of the call."""
        while self._accept(await self._call()):
            _log.info("accepted new signing keys of the federation")

    async def _call(self) -> Sequence[str]:
        grant_keys = [grant_note_key(key) for key in self._grant_keys[-_REPORTED:]]
        request = pb.ExchangeKeysRequest(
            trusted_keys=[key.vkey for key in (*grant_keys, *self._witness_keys[-_REPORTED:])],
            successions=self._successions.texts,
        )
        try:
            response = await self._stub().ExchangeKeys(request, timeout=CALL_TIMEOUT_S)
        except grpc.aio.AioRpcError as failure:
            raise error_from_rpc(failure) from failure
        return list(response.successions)

    def _accept(self, texts: Sequence[str]) -> bool:
        """Save and apply statements, and return whether any was new."""
        successions = self._successions.extended(texts, self._roots_pem())
        try:
            grant_keys, witness_keys = self._follow(successions)
            if successions.accepted == self._successions.accepted:
                return False
            write_private(self._path, encode_statements(successions.texts))
            sync_directory(self._path.parent)
        except (MeteringError, OSError) as exc:
            # The region keeps its keys, so the federation names it as one that has not accepted.
            if str(exc) != self._refusal:
                _log.error("refused new signing keys of the federation", error=str(exc))
            self._refusal = str(exc)
            return False
        self._successions = Successions(successions.accepted)
        self._grant_keys = grant_keys
        self._witness_keys = witness_keys
        return True

    def _follow(
        self, successions: Successions
    ) -> tuple[tuple[StatementKey, ...], tuple[NoteKey, ...]]:
        witness_keys: list[NoteKey] = []
        for name in dict.fromkeys(key.name for key in self._pinned_witness_keys):
            pinned = [key for key in self._pinned_witness_keys if key.name == name]
            witness_keys += successions.follow(pinned)
        return successions.statement_keys(self._pinned_grant_keys), tuple(witness_keys)
