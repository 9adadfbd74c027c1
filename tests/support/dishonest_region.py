"""A region that has a real identity, speaks the real protocol, and reports whatever a test wants.

    liar = DishonestRegion(channel, "eu")
    await liar.open_gateway(pki)          # Without it, clients read through the relay.
    await liar.attach()
    await liar.finish(task, outputs=(liar.output("a", b"real", sha256=other_digest),))

`tests/integration/federation/test_dishonest_region.py` lists what it tries.
"""

import asyncio
import hashlib
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import msgspec

from intertie.api.federation.v1 import session_pb2, session_service_pb2
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.api.federation.v1 import task_service_pb2_grpc as pb_grpc
from intertie.base.clock import SystemClock, SystemIds
from intertie.base.values import changed
from intertie.identity.authority import region_trust_pem
from intertie.model.failure import Attestation, Diagnosis, EvidenceSource, Failure
from intertie.model.gateway import REPORT, Gateway
from intertie.model.manifest import Manifest, encode_manifest
from intertie.model.run_conditions import ConditionKind, ProgressStep, RunCondition, StagingProgress
from intertie.model.run_update import RunUpdate
from intertie.model.spec import FileRef
from intertie.model.states import FailureClass, Outcome, RunState, WaitReason
from intertie.model.task import CheckpointRef, OutputTree, StoredFile, Wait
from intertie.model.task_logs import SPAN
from serverlib.model.federation_session import ByteChunk, ReadBytes
from serverlib.rpc.call import Context
from serverlib.rpc.server import Server
from serverlib.telemetry.registry import Metrics
from tests.support.fakes.peer import byte_range
from tests.support.fakes.region_client import FakeRegion
from tests.support.pki import FederationPki
from tests.support.stored_trees import bundled_tree

HOSTILE = "=1+1 \x1b]52;c;eA==\x07\x1b[2J\u202e<script>x()</script>\r\nFORGED [/bold] {{7*7}} %s"
"""A formula, terminal sequences, a change of direction, HTML, a forged line and markup."""
CHUNK = 64 << 10


def digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def failed_with(text: str, failures: int = 1) -> dict[str, Any]:
    """Return the fields of an update that has `text` wherever a text can be."""
    short = text[:990]
    diagnosis = Diagnosis(
        failure_class=FailureClass.IO,
        confidence=1,
        source=EvidenceSource.LOG,
        summary=short,
        evidence=short,
        action=short,
        device=short,
    )
    failure = Failure(
        node=text,
        outcome=Outcome.FAILED,
        failure_class=FailureClass.IO,
        signature=text,
        message=text,
        diagnosis=diagnosis,
    )
    return {
        **dict.fromkeys(("node", "message"), text),
        "conditions": (RunCondition(kind=ConditionKind.HOME_INCOMPLETE, detail=text),),
        "progress": StagingProgress(ProgressStep.DOWNLOADING, short, detail=short),
        **dict.fromkeys(("nodes", "excluded", "placement_reasons"), (text,)),
        "failure_class": FailureClass.IO,
        "failures": (failure,) * failures,
        "logs": (StoredFile(path=text, sha256=text, size=1),),
        "attestation": Attestation(by=text, at_ms=1, reason=text),
        "wait": Wait(reason=WaitReason.QUEUED_IN_REGION, detail=text, next=text),
    }


@dataclass
class DishonestRegion(FakeRegion):
    """A fake region whose reports need not match what it serves.

    Attributes:
        served: What a read returns, by digest or log stream.
        endless: Those of them whose content is repeated for ever.
    """

    served: dict[str, bytes] = field(default_factory=dict)
    endless: set[str] = field(default_factory=set)
    _server: Server | None = None

    async def open_gateway(self, pki: FederationPki) -> None:
        """Serve reads on a port of its own, without a check of capabilities. Call it first."""
        identity = pki.identity(f"{self.region}:scheduler")
        server = self._server = Server(
            identity, pki.check(), clock=SystemClock(), ids=SystemIds(), metrics=Metrics()
        )
        pb_grpc.add_TaskServiceServicer_to_server(_Reads(self), server)
        port = server.listen("127.0.0.1:0", client_roots=lambda: region_trust_pem(pki.root))
        await server.start()
        trust_pem = identity.current.region_trust_pem.decode()
        self.gateway = Gateway(address=f"127.0.0.1:{port}", trust_pem=trust_pem)

    async def close(self) -> None:
        await self.detach()
        if self._server is not None:
            await self._server.stop(0)

    def output(self, path: str, data: bytes, **lies: Any) -> OutputTree:
        """Serve a tree of one file, in whose entry `lies` replace the truth."""
        entry = changed(FileRef(path=path, sha256=digest(data), size=len(data)), **lies)
        manifest = encode_manifest(Manifest(files=(entry,)))
        self.served |= {entry.sha256: data, digest(manifest): manifest}
        return OutputTree(sha256=digest(manifest), size=1)

    def bundle(self, entries: Sequence[FileRef], content: bytes = b"") -> OutputTree:
        """Serve a tree of one bundle with the right digests, whatever its entries claim."""
        tree, blobs = bundled_tree(entries, content)
        self.served |= blobs
        return tree

    async def snapshot(self, task: str, entries: Sequence[FileRef]) -> CheckpointRef:
        """Serve a manifest, and return a checkpoint that claims to be small."""
        data = encode_manifest(Manifest(files=tuple(entries)))
        self.served[digest(data)] = data
        token = (await self.run_of(task)).token
        return CheckpointRef(step=1, manifest=digest(data), size=1, token=token, committed_ms=1)

    async def claim(self, task: str, n: int = 0, **fields: Any) -> None:
        """Send an update of run `n` with any fields. It is also the run's report."""
        run = await self.run_of(task, n)
        self._revision += 1
        update = RunUpdate(task=task, token=run.token, revision=self._revision, state=run.state)
        update = changed(update, **fields)
        self.runs[task] = replace(run, state=update.state, outcome=update.outcome)
        self.served[REPORT] = msgspec.json.encode(update)
        await self.send(update)

    async def finish(
        self, task: str, outcome: Outcome = Outcome.SUCCEEDED, n: int = 0, **fields: Any
    ) -> None:
        await self.claim(task, n, state=RunState.ENDED, outcome=outcome, **fields)

    async def send_raw(self, *envelopes: session_pb2.RegionMessage) -> None:
        """Send one request with messages that the model could not express."""
        assert self._call is not None, "not attached"
        async with self._writing:
            await self._call.write(session_service_pb2.AttachRequest(messages=envelopes))

    def read(self, name: str, offset: int) -> tuple[int, bytes, bool]:
        """Return the position and the data of a chunk, and whether it is the last."""
        data = self.served.get(name, b"")
        if name in self.endless:
            return max(offset, 0), (data * CHUNK)[:CHUNK], False
        start, chunk = byte_range(data, offset, CHUNK)
        return start, chunk, start + len(chunk) >= len(data)

    def _chunk(self, request: ReadBytes) -> ByteChunk:
        name = request.checkpoint_blob or request.result_blob or request.stream
        start, data, final = self.read(name, request.offset)
        return ByteChunk(
            id=request.id,
            data=data,
            index=SPAN.pack(0, len(data), 0) if data and name == request.stream else b"",
            offset=start,
            next_offset=start + len(data),
            final=final,
        )


class _Reads(pb_grpc.TaskServiceServicer):
    def __init__(self, region: DishonestRegion) -> None:
        self._region = region

    async def _stream(self, response: Any, name: str, offset: int) -> AsyncIterator[Any]:
        final = False
        while not final:
            offset, data, final = self._region.read(name, offset)
            yield response(data=data, offset=offset)
            offset += len(data)
            await asyncio.sleep(0)

    async def ReadTaskLogs(
        self, request: pb.ReadTaskLogsRequest, context: Context
    ) -> AsyncIterator[pb.ReadTaskLogsResponse]:
        async for each in self._stream(pb.ReadTaskLogsResponse, request.stream, request.offset):
            yield each

    async def ReadTaskOutput(
        self, request: pb.ReadTaskOutputRequest, context: Context
    ) -> AsyncIterator[pb.ReadTaskOutputResponse]:
        async for each in self._stream(pb.ReadTaskOutputResponse, request.sha256, request.offset):
            yield each

    async def ReadTaskCheckpoint(
        self, request: pb.ReadTaskCheckpointRequest, context: Context
    ) -> AsyncIterator[pb.ReadTaskCheckpointResponse]:
        response = pb.ReadTaskCheckpointResponse
        async for each in self._stream(response, request.sha256, request.offset):
            yield each
