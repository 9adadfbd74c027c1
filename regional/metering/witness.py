"""Client for the mirror and witness methods of the federation's MeteringService."""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass

import grpc.aio

from intertie.api.metering.v1 import metering_service_pb2 as pb
from intertie.api.metering.v1.metering_service_pb2_grpc import MeteringServiceStub
from intertie.base.interfaces import Clock
from intertie.base.timeouts import scaled
from intertie.billing.metering.errors import MeteringError
from intertie.billing.metering.log.checkpoint import LogCheckpoint
from intertie.billing.metering.log.note import Note, NoteKey
from intertie.errors import Reason, error
from intertie.transport.client import clock_metadata
from intertie.transport.rpc_errors import error_from_rpc

PULL_TIMEOUT_S = 600.0
CALL_TIMEOUT_S = scaled(20.0)


@dataclass(frozen=True, slots=True)
class Witnessed:
    """The latest cosigned checkpoint, and the numbers of mirrored and archived entries."""

    head: LogCheckpoint | None
    mirrored: int
    archived: int = 0


@dataclass(frozen=True, slots=True)
class CosignResponse:
    """A response to add-checkpoint (C2SP tlog-witness)."""

    status: int
    content_type: str
    body: bytes


class WitnessClient:
    """Calls the witness, verifies its signatures, and converts gRPC errors to IntertieError.

    Args:
        stub: Creates a stub for each call, so that renewed certificates are used.
        clock: Sent to the server for the clock skew check.
        origin: Name of this region's log.
        log_keys: Returns this region's past and current public log keys.
        witnesses: Returns the trusted witness keys. One of them must have cosigned.
        update_witnesses: Learns the successors of those keys.
    """

    def __init__(
        self,
        stub: Callable[[], MeteringServiceStub],
        clock: Clock,
        origin: str,
        log_keys: Callable[[], Sequence[NoteKey]],
        witnesses: Callable[[], Sequence[NoteKey]],
        update_witnesses: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        self._stub = stub
        self._clock = clock
        self._origin = origin
        self._log_keys = log_keys
        self._witnesses = witnesses
        self._update_witnesses = update_witnesses

    async def witnessed(self) -> Witnessed:
        """Return the latest cosigned checkpoint, verified with the log key and a witness key.

        Raises:
            IntertieError: LOG_FORK if verification fails, or the error of the call.
        """
        try:
            response = await self._stub().GetWitnessed(
                pb.GetWitnessedRequest(origin=self._origin), timeout=CALL_TIMEOUT_S
            )
        except grpc.aio.AioRpcError as failure:
            raise error_from_rpc(failure) from failure
        if not response.note:
            return Witnessed(None, response.mirrored_size)
        if self._update_witnesses is not None and not self.is_cosigned(response.note):
            await self._update_witnesses()  # The region's backup may be older than a rotation.
        return Witnessed(
            self._verified(response.note), response.mirrored_size, response.archived_size
        )

    def _verified(self, signed: bytes) -> LogCheckpoint:
        try:
            note = Note.parse(signed)
            head = LogCheckpoint.parse(note.text)
            good = note.verified(self._log_keys()) and note.verified(self._witnesses())
        except MeteringError as exc:
            raise _mismatch_error(self._origin, exc.message) from exc
        if not good or head.origin != self._origin:
            raise _mismatch_error(
                self._origin, "it lacks the signature of the region or of the witness"
            )
        return head

    def is_cosigned(self, signed: bytes) -> bool:
        """Return whether a note is signed by this region and cosigned by a trusted witness."""
        try:
            note = Note.parse(signed)
            return bool(note.verified(self._log_keys()) and note.verified(self._witnesses()))
        except MeteringError:
            return False

    async def push(self, start: int, entries: Sequence[bytes]) -> int:
        """Push entries to the mirror and return its size."""
        request = pb.PushEntriesRequest(origin=self._origin, start=start, entries=entries)
        try:
            response = await self._stub().PushEntries(request, timeout=CALL_TIMEOUT_S)
        except grpc.aio.AioRpcError as failure:
            raise error_from_rpc(failure) from failure
        return int(response.mirrored_size)

    async def cosign(self, body: bytes) -> CosignResponse:
        """Send an add-checkpoint request."""
        try:
            response = await self._stub().AddLogCheckpoint(
                pb.AddLogCheckpointRequest(body=body), timeout=CALL_TIMEOUT_S
            )
        except grpc.aio.AioRpcError as failure:
            raise error_from_rpc(failure) from failure
        return CosignResponse(response.status, response.content_type, response.body)

    async def pull(self, start: int, end: int) -> AsyncIterator[list[bytes]]:
        """Yield this log's entries [start, end) from the mirror, in pages.

        Raises:
            IntertieError: LOG_FORK if the mirror skips or adds an entry; UNREACHABLE if it ends
                early.
        """
        call = self._stub().PullEntries(
            pb.PullEntriesRequest(origin=self._origin, start=start, end=end),
            timeout=PULL_TIMEOUT_S,
            metadata=clock_metadata(self._clock),
        )
        at = start
        try:
            async for response in call:
                if response.start != at or not response.entries:
                    raise _mismatch_error(self._origin, f"the mirror has no entry {at}")
                at += len(response.entries)
                if at > end:
                    raise _mismatch_error(self._origin, f"the mirror sent entries beyond {end}")
                yield list(response.entries)
        except grpc.aio.AioRpcError as failure:
            raise error_from_rpc(failure) from failure
        if at != end:
            raise error(
                Reason.UNREACHABLE,
                f"{self._origin}: the mirror returned {at - start} of {end - start} entries.",
                remedy="Restore the federation's mirror. No checkpoint is signed until then.",
            )


def _mismatch_error(origin: str, what: str) -> Exception:
    return error(
        Reason.LOG_FORK,
        f"{origin}: the federation's copy does not match this region's log: {what}.",
        remedy="Do not sign. Compare the log key and the mirror with the federation's operator.",
        metadata={"origin": origin},
    )
