"""A fake witness and mirror for metering logs.

It serves the part of MeteringService that a region needs, using the real witness logic on in-memory
state.
"""

from collections import deque
from collections.abc import AsyncIterator

from intertie.api.metering.v1 import metering_service_pb2 as pb
from intertie.api.metering.v1 import metering_service_pb2_grpc as pb_grpc
from intertie.base.interfaces import Clock
from intertie.billing.metering.log.note import ED25519_COSIGNATURE, NoteKey, Signer
from intertie.errors import Reason, error
from serverlib.metering.witness import WitnessState, decide
from serverlib.rpc.call import Context

PAGE_SIZE = 500


class FakeWitness(pb_grpc.MeteringServiceServicer):
    """An in-memory witness. Responses queued in `faults` replace the next cosignatures.

    Args:
        name: Name of the witness key.
        clock: Source of the cosignature timestamps.
    """

    def __init__(self, name: str, clock: Clock) -> None:
        self.signer = Signer.from_seed(name, bytes(range(32)), ED25519_COSIGNATURE)
        self.states: dict[str, WitnessState] = {}
        self.logs: dict[str, list[NoteKey]] = {}
        self.mirror: dict[str, list[bytes]] = {}
        self.faults: deque[pb.AddLogCheckpointResponse] = deque()
        self.checkpoint_requests = 0
        self.is_unavailable = False
        self._clock = clock

    def size(self, origin: str) -> int:
        """Return the cosigned size of a log."""
        return self.states.get(origin, WitnessState()).size

    def _check(self) -> None:
        if self.is_unavailable:
            raise error(Reason.STORE_UNAVAILABLE, "The witness is unavailable.")

    async def GetWitnessed(
        self, request: pb.GetWitnessedRequest, context: Context
    ) -> pb.GetWitnessedResponse:
        """Return the last cosigned checkpoint."""
        del context
        self._check()
        state = self.states.get(request.origin, WitnessState())
        mirrored = len(self.mirror.get(request.origin, []))
        return pb.GetWitnessedResponse(note=state.signed, mirrored_size=mirrored)

    async def PushEntries(
        self, request: pb.PushEntriesRequest, context: Context
    ) -> pb.PushEntriesResponse:
        """Append new entries to the mirror. Existing entries are not changed."""
        del context
        self._check()
        entries = self.mirror.setdefault(request.origin, [])
        if request.start > len(entries):
            raise error(Reason.OFFSET_MISMATCH, f"The mirror has {len(entries)} entries.")
        entries += request.entries[len(entries) - request.start :]
        return pb.PushEntriesResponse(mirrored_size=len(entries))

    async def AddLogCheckpoint(
        self, request: pb.AddLogCheckpointRequest, context: Context
    ) -> pb.AddLogCheckpointResponse:
        """Cosign, unless a fault is queued."""
        del context
        self._check()
        self.checkpoint_requests += 1
        if self.faults:
            return self.faults.popleft()
        now_s = self._clock.now().utc_ms // 1000
        answer = decide(self.states, self.logs, request.body, witness=self.signer, time_s=now_s)
        for origin in self.logs:
            if answer.status in (200, 409) and f"\n\n{origin}\n".encode() in request.body:
                self.states[origin] = answer.state
        return pb.AddLogCheckpointResponse(
            status=answer.status, content_type=answer.content_type, body=answer.body
        )

    async def PullEntries(
        self, request: pb.PullEntriesRequest, context: Context
    ) -> AsyncIterator[pb.PullEntriesResponse]:
        """Stream entries from the mirror."""
        del context
        entries = self.mirror.get(request.origin, [])
        end = request.end or len(entries)
        for start in range(request.start, end, PAGE_SIZE):
            yield pb.PullEntriesResponse(
                origin=request.origin,
                start=start,
                entries=entries[start : min(start + PAGE_SIZE, end)],
            )
