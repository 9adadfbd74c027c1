"""A fake region that connects to a real federation. Prefer the real one where it can run.

    region = FakeRegion(channel, "eu", "DE/DE-HE/fra1")
    await region.attach()                 # From now on it responds automatically.
    await region.run_of(task)             # Accepted and reported as RUNNING.
    await region.end(task, Outcome.SUCCEEDED)

It starts no processes. Like a real region, it keeps its runs across reconnects.
"""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace

import grpc.aio

from intertie.api.federation.v1 import session_service_pb2 as pb
from intertie.api.federation.v1.session_service_pb2_grpc import FederationSessionServiceStub
from intertie.base.clock import SystemClock
from intertie.billing.metering.dsse import StatementKey
from intertie.billing.metering.grant import SignedGrant, verify_grant
from intertie.model.features import declared_features
from intertie.model.gateway import Gateway
from intertie.model.names import TaskName
from intertie.model.pool import NodeClass, Summary
from intertie.model.run_update import RunUpdate
from intertie.model.spec import TaskSpec
from intertie.model.states import FailureClass, Outcome, RunState
from intertie.model.task import CheckpointRef, OutputTree
from intertie.model.task_logs import SPAN
from intertie.model.token import Token
from intertie.transport.client import clock_metadata
from intertie.transport.rpc_errors import preserve_status
from intertie.transport.versions import PROTOCOL_MAX, PROTOCOL_MIN, software
from intertie.wire.canonical import decode_spec
from serverlib.model.federation_session import (
    Assign,
    AssignAck,
    ByteChunk,
    CancelRun,
    FederationHello,
    FromFederation,
    FromRegion,
    HighWater,
    InventoryEntry,
    InventoryRequest,
    LeaseGrant,
    LeaseRenew,
    Offer,
    OfferRequest,
    ReadBytes,
    RegionHello,
    ResyncPage,
    ResyncRequest,
    RunClosed,
    RunInventory,
)
from serverlib.wire.federation_session import federation_message_from_pb, region_message_to_pb
from tests.support.fakes.peer import Peer, byte_range, cancel
from tests.support.stored_trees import output_tree
from tests.support.waiting import WAIT_TIMEOUT_S, eventually

HEARTBEAT_S = 0.1
LARGE_POOL = NodeClass(
    architecture="x86_64",
    nodes=100,
    max_cpu=64_000,
    max_memory=512 << 30,
    max_disk=1 << 40,
    free_cpu=6_400_000,
    free_memory=512 << 40,
    free_disk=512 << 40,
    features=declared_features(),
)
"""A hundred large, idle nodes."""


@dataclass(frozen=True, slots=True)
class FakeRun:
    """A run that the region has accepted."""

    task: str
    token: Token
    spec: TaskSpec
    index: int
    grant_sha256: str
    state: RunState = RunState.QUEUED
    outcome: Outcome | None = None
    checkpoint: CheckpointRef | None = None
    last_disk: CheckpointRef | None = None
    outputs: tuple[OutputTree, ...] = ()
    placements: int = 1
    image_digest: str = ""
    started_ms: int = 0
    message: str = ""


@dataclass(slots=True)
class FakeRegion(Peer[FromFederation]):
    """A region that responds automatically and reports what the test requests.

    Attributes:
        channel: Channel to the federation, with the identity of the region's scheduler.
        log_vkey: Verifier key of its metering log.
        gates_drains: Whether its operator's drains must be rehearsed.
        grant_keys: If set, each grant must be signed by one of these keys.
        runs_at_once: Report accepted runs as RUNNING immediately.
        refusal: If set, reject every assignment with this reason.
        ignored: Message types to drop, as if they were lost.
        logs: Data for read requests, by task and stream or output path.
        high_water: The high-water mark of the federation's store to present in the hello.
    """

    channel: grpc.aio.Channel
    region: str = "eu"
    jurisdiction: str = "DE/DE-HE/fra1"
    incarnation: str = "life-1"
    log_vkey: str = ""
    log_key_rotations: tuple[str, ...] = ()
    gates_drains: bool = False
    grant_keys: tuple[StatementKey, ...] = ()
    runs_at_once: bool = True
    refusal: str = ""
    ignored: set[type] = field(default_factory=set)
    logs: dict[tuple[str, str], bytes] = field(default_factory=dict)
    classes: tuple[NodeClass, ...] = (LARGE_POOL,)
    protocol: tuple[int, int] = (PROTOCOL_MIN, PROTOCOL_MAX)
    runs: dict[str, FakeRun] = field(default_factory=dict)
    received: list[FromFederation] = field(default_factory=list)
    closed: set[str] = field(default_factory=set)
    welcome: FederationHello | None = None
    high_water: HighWater | None = None
    gateway: Gateway | None = None
    coordinates: str = ""
    _revision: int = 0
    _writing: asyncio.Lock = field(default_factory=asyncio.Lock)
    _call: "grpc.aio.StreamStreamCall[pb.AttachRequest, pb.AttachResponse] | None" = None
    _reader: "asyncio.Task[None] | None" = None
    _heartbeat_task: "asyncio.Task[None] | None" = None

    # --- Session ---------------------------------------------------------------------------------

    async def attach(self) -> None:
        """Connect, send a summary and obtain a lease. Raises the federation's error, if any."""
        metadata = clock_metadata(SystemClock())
        call = preserve_status(FederationSessionServiceStub(self.channel).Attach(metadata=metadata))
        self._call = call
        await self._write(self._hello())
        async with asyncio.timeout(WAIT_TIMEOUT_S):
            first = await call.read()
        if not isinstance(first, pb.AttachResponse):
            await call  # Raises the gRPC status.
            raise AssertionError("the federation closed the stream without a response")
        self._reader = asyncio.create_task(self._read(call), name=f"fake region {self.region}")
        for envelope in first.messages:
            await self._on(federation_message_from_pb(envelope))
        await self.summarise()
        await self.send(LeaseRenew(seq=1))
        await eventually(self._is_settled, WAIT_TIMEOUT_S, what="the lease after the hello")
        self._heartbeat_task = asyncio.create_task(
            self._heartbeat(call), name=f"heartbeat of {self.region}"
        )

    async def detach(self) -> None:
        """Cancel the stream, if there is one."""
        await cancel(self._heartbeat_task)
        self._heartbeat_task = None
        if self._call is not None:
            self._call.cancel()
        if self._reader is not None:
            with suppress(asyncio.CancelledError, grpc.aio.AioRpcError):
                await self._reader
        self._call = self._reader = None

    async def ended(self) -> grpc.aio.AioRpcError | None:
        """Wait until the federation closes the session. Return its error, if any."""
        assert self._reader is not None, "not attached"
        try:
            async with asyncio.timeout(WAIT_TIMEOUT_S):
                await asyncio.shield(self._reader)
        except grpc.aio.AioRpcError as failure:
            return failure
        return None

    async def send(self, message: FromRegion) -> None:
        """Send any message."""
        await self._write(message)

    async def summarise(self) -> None:
        """Send a resource summary."""
        self._revision += 1
        await self.send(
            Summary(
                region=self.region,
                incarnation=self.incarnation,
                revision=self._revision,
                jurisdiction=self.jurisdiction,
                classes=self.classes,
            )
        )

    # --- Runs ------------------------------------------------------------------------------------

    async def run_of(self, task: str, n: int = 0) -> FakeRun:
        """Wait for a task's run with epoch number `n` (0 for any), and return it.

        Also wait for its automatic RUNNING update, which would otherwise overwrite later changes.
        """

        def find() -> FakeRun | None:
            run = self.runs.get(task)
            if run is None or n not in (0, run.token.epoch.n):
                return None
            begins = self.runs_at_once and run.state is RunState.QUEUED
            return None if begins else run

        found = await eventually(find, WAIT_TIMEOUT_S, what=f"a run of {task}")
        assert found is not None, "eventually returns a true value"
        return found

    async def report(self, task: str, **changes: object) -> FakeRun:
        """Change a run's fields and report its new state."""
        run = replace(self.runs[task], **changes)  # type: ignore[arg-type] # checked by replace
        self.runs[task] = run
        await self._send_update(run)
        return run

    async def end(
        self,
        task: str,
        outcome: Outcome = Outcome.SUCCEEDED,
        *,
        outputs: Mapping[str, bytes] | None = None,
        failure: FailureClass | None = None,
    ) -> None:
        """End a run. The federation closes it later."""
        trees = self.serve_outputs(task, outputs or {})
        run = replace(self.runs[task], state=RunState.ENDED, outcome=outcome, outputs=trees)
        self.runs[task] = run
        await self._send_update(run, failure)

    def serve_outputs(self, task: str, files: Mapping[str, bytes]) -> tuple[OutputTree, ...]:
        """Answer reads for the blobs of these files, and return the `outputs` to report."""
        tree, blobs = output_tree(files)
        self.logs.update({(task, sha256): data for sha256, data in blobs.items()})
        return (tree,) if files else ()

    # --- Internals -------------------------------------------------------------------------------

    def _is_settled(self) -> bool:
        """Return whether the handshake is complete and no write is in progress.

        If the server closes the stream during a write, gRPC reports a local error instead of the
        server's status.
        """
        over = self._reader is None or self._reader.done()
        answered = bool(self.received_of(LeaseGrant)) and not self._writing.locked()
        return over or answered

    def _hello(self) -> RegionHello:
        return RegionHello(
            region=self.region,
            incarnation=self.incarnation,
            jurisdiction=self.jurisdiction,
            software=software(),
            protocol_min=self.protocol[0],
            protocol_max=self.protocol[1],
            log_vkey=self.log_vkey,
            log_key_rotations=self.log_key_rotations,
            gates_drains=self.gates_drains,
            high_water=self.high_water,
            gateway=self.gateway,
            features=declared_features(),
            coordinates=self.coordinates,
        )

    async def _heartbeat(
        self, call: grpc.aio.StreamStreamCall[pb.AttachRequest, pb.AttachResponse]
    ) -> None:
        """Send summaries periodically, so that the federation considers the region reachable."""
        while not call.done() and self._call is call:
            await asyncio.sleep(HEARTBEAT_S)
            await self.summarise()

    async def _write(self, message: FromRegion) -> None:
        request = pb.AttachRequest(messages=[region_message_to_pb(message)])
        async with self._writing:  # gRPC allows one write at a time.
            if self._call is not None:
                with suppress(asyncio.InvalidStateError, grpc.aio.AioRpcError):
                    await self._call.write(request)  # The reader gets the error.

    async def _read(
        self, call: "grpc.aio.StreamStreamCall[pb.AttachRequest, pb.AttachResponse]"
    ) -> None:
        # grpc.aio does not allow `async for` after `attach` has called `read`.
        while isinstance(response := await call.read(), pb.AttachResponse):
            for envelope in response.messages:
                message = federation_message_from_pb(envelope)
                if type(message) not in self.ignored:
                    await self._on(message)

    async def _on(self, message: FromFederation) -> None:
        self.received.append(message)
        match message:
            case FederationHello():
                self.welcome = message
            case OfferRequest():
                await self._offer(message)
            case Assign():
                await self._assigned(message)
            case CancelRun():
                await self._cancel(message)
            case InventoryRequest():
                await self._send_inventory(message)
            case ResyncRequest():
                await self.send(ResyncPage(page=message.page))
            case RunClosed():
                self.closed.add(message.task)
                self.runs.pop(message.task, None)
            case ReadBytes():
                await self.send(self._chunk(message))
            case _:
                pass  # Lease grants and offer releases need no response.

    async def _offer(self, request: OfferRequest) -> None:
        await self.send(
            Offer(
                id=request.id,
                units=request.count,
                units_now=request.count,
                expected_wait_ms=0,
                hold_ms=request.hold_ms,
                incarnation=self.incarnation,
            )
        )

    async def _assigned(self, message: Assign) -> None:
        assignment = message.assignment
        existing = self.runs.get(assignment.task)
        if existing is not None and existing.token.epoch == assignment.epoch:
            await self._ack(message, "")
            await self._send_update(existing)
            return
        signed = SignedGrant(message.grant, message.grant_index, message.proof, message.envelope)
        grant = verify_grant(signed, self.grant_keys) if self.grant_keys else None
        if grant is not None:
            assert grant.task == TaskName.parse(assignment.task).id, "a grant of another task"
            assert grant.region == self.region, "a grant of another region"
        if self.refusal:
            await self._ack(message, self.refusal)
            return
        run = FakeRun(
            task=assignment.task,
            token=Token(assignment.epoch, 1),
            spec=decode_spec(assignment.spec),
            index=assignment.index,
            grant_sha256=grant.sha256 if grant is not None else "",
            checkpoint=assignment.checkpoint,
        )
        self.runs[run.task] = run
        await self._ack(message, "")
        await self._send_update(run)
        if self.runs_at_once:
            await self.report(run.task, state=RunState.RUNNING)

    async def _ack(self, message: Assign, reason: str) -> None:
        await self.send(
            AssignAck(
                task=message.assignment.task,
                epoch=message.assignment.epoch,
                accepted=not reason,
                reason=reason,
            )
        )

    async def _cancel(self, request: CancelRun) -> None:
        run = self.runs.get(request.task)
        if run is None or run.token.epoch != request.epoch:
            await self.send(
                AssignAck(
                    task=request.task, epoch=request.epoch, accepted=False, reason="CANCELLED"
                )
            )
        elif run.state is RunState.ENDED:
            await self._send_update(run)
        else:
            outcome = Outcome.EVICTED if request.evict else Outcome.CANCELLED
            outcome = Outcome.SUPERSEDED if request.superseded else outcome
            await self.end(request.task, outcome)

    async def _send_inventory(self, request: InventoryRequest) -> None:
        entries = tuple(
            InventoryEntry(task=run.task, token=run.token, state=run.state, revision=1)
            for run in self.runs.values()
        )
        await self.send(RunInventory(id=request.id, entries=entries, last=True))

    async def _send_update(self, run: FakeRun, failure: FailureClass | None = None) -> None:
        if failure is None and run.outcome is Outcome.FAILED:
            failure = FailureClass.USER  # A real region classifies every failure.
        self._revision += 1
        await self.send(
            RunUpdate(
                task=run.task,
                token=run.token,
                revision=self._revision,
                state=run.state,
                outcome=run.outcome,
                node="n1" if run.state is not RunState.QUEUED else "",
                placements=run.placements,
                failure_class=failure,
                exit_code=0 if run.outcome is Outcome.SUCCEEDED else None,
                checkpoint=run.checkpoint,
                last_disk=run.last_disk,
                outputs=run.outputs,
                image_digest=run.image_digest,
                started_ms=run.started_ms,
                message=run.message,
            )
        )

    def _chunk(self, request: ReadBytes) -> ByteChunk:
        data = self.logs.get((request.task, request.result_blob or request.stream))
        stdout = self.logs.get((request.task, "stdout"))
        is_log = request.stream in ("stdout", "stderr", "combined") and not request.result_blob
        if stdout is not None and is_log:
            stderr = self.logs.get((request.task, "stderr"), b"")
            combined = stdout + stderr if stderr else stdout  # A huge log is not copied.
            data = {"stdout": stdout, "stderr": stderr, "combined": combined}[request.stream]
        if data is None:
            return _no_bytes(request)
        start, chunk = byte_range(data, request.offset, request.limit)
        run = self.runs.get(request.task)
        over = run is None or run.state is RunState.ENDED
        # The log has no times, and its stderr follows its stdout.
        out = 0 if request.stream == "stderr" else len((stdout or b"")[start : start + len(chunk)])
        spans = [SPAN.pack(0, size, n) for n, size in enumerate((out, len(chunk) - out)) if size]
        return ByteChunk(
            id=request.id,
            data=chunk,
            index=b"" if request.result_blob else b"".join(spans),
            offset=start,
            next_offset=start + len(chunk),
            final=over and start + len(chunk) >= len(data),
        )


def _no_bytes(request: ReadBytes) -> ByteChunk:
    return ByteChunk(
        id=request.id,
        data=b"",
        offset=0,
        next_offset=0,
        final=True,
        error="NOT_FOUND",
        error_message=f"{request.task} has no {request.result_blob or request.stream}",
    )
