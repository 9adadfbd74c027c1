"""A fake region that real agents connect to over mTLS. Prefer the real one where it can run.

    region = ScriptedRegion(pki, tmp_path / "blobs")
    await region.up()
    await region.attached("n1")
    command = start_command("projects/p/tasks/...", ["true"])
    region.send("n1", command)
    end = await region.ended(command)

It applies the rules of a real region: samples are numbered and counted once, a checkpoint only
replaces an older one, and the end of a run follows its samples. Violations are collected in
`errors`. Responses can be switched off to simulate their loss.
"""

import asyncio
import itertools
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from intertie.api.agent.v1 import session_pb2
from intertie.api.agent.v1 import session_service_pb2 as pb
from intertie.api.agent.v1 import session_service_pb2_grpc as pb_grpc
from intertie.api.agent.v1.log_service_pb2 import AppendLogRequest, AppendLogResponse, LogOffsets
from intertie.api.agent.v1.log_service_pb2_grpc import (
    LogServiceServicer,
    add_LogServiceServicer_to_server,
)
from intertie.api.federation.v1.blob_service_pb2 import BlobScope
from intertie.api.federation.v1.blob_service_pb2_grpc import add_BlobServiceServicer_to_server
from intertie.base.clock import SystemClock, SystemIds
from intertie.base.values import changed
from intertie.errors import Reason, error
from intertie.identity.load import IdentityDirectory
from intertie.identity.spiffe import Role
from intertie.model.spec import RunSpec
from intertie.model.states import Outcome, RunState
from intertie.model.task import CheckpointRef
from intertie.model.task_logs import COMBINED, LogBlock, LogPosition
from intertie.model.token import Epoch, Token
from intertie.transport.versions import PROTOCOL_MAX
from serverlib.blobs.data_server.process import DataServer
from serverlib.blobs.direct import DirectTransfers
from serverlib.blobs.service import BlobCaller, BlobServicer
from serverlib.blobs.store import BlobStore
from serverlib.model.agent_session import (
    AckRun,
    AckUsage,
    AgentByteChunk,
    AgentHello,
    AgentLease,
    AgentRead,
    AgentRunUpdate,
    AgentWelcome,
    CheckpointOffer,
    CheckpointVerdict,
    FromAgent,
    FromRegionToAgent,
    Heartbeat,
    PreparationUpdate,
    StartRun,
    StopRun,
    UsageSample,
)
from serverlib.rpc.call import Context
from serverlib.rpc.methods import METHODS
from serverlib.rpc.outbox import Outbox
from serverlib.rpc.server import Server
from serverlib.telemetry.registry import Metrics
from serverlib.wire.agent import agent_message_from_pb, scheduler_message_to_pb
from tests.support.fakes.peer import Peer, PendingReads, cancel
from tests.support.pki import FederationPki
from tests.support.waiting import WAIT_TIMEOUT_S, eventually

_BLOBS = "/intertie.api.federation.v1.BlobService/"


@dataclass(slots=True)
class RunRecord:
    """Everything that the fake region has received about one run."""

    updates: list[AgentRunUpdate] = field(default_factory=list)
    samples: list[UsageSample] = field(default_factory=list)
    offers: list[CheckpointOffer] = field(default_factory=list)
    log: list[LogBlock] = field(default_factory=list)
    checkpoint: CheckpointRef | None = None
    end: AgentRunUpdate | None = None
    ends: int = 0
    """Number of end reports, including repeats."""

    @property
    def states(self) -> list[RunState]:
        """The reported states in order, without consecutive repeats."""
        return [state for state, _ in itertools.groupby(u.state for u in self.updates)]

    def output(self, stream: str = "stdout") -> bytes:
        """Return what has arrived of one stream of the log."""
        return b"".join(getattr(block, stream) for block in self.log)

    @property
    def run_ms(self) -> int:
        """Total run time of all samples."""
        return sum(sample.boot_ms for sample in self.samples)


@dataclass(slots=True)
class _Session:
    hello: AgentHello
    outbox: Outbox[session_pb2.SchedulerMessage]
    starts: list[StartRun] = field(default_factory=list)


class _LogServicer(LogServiceServicer):
    def __init__(self, records: dict[tuple[str, Token], RunRecord]) -> None:
        self._records = records

    async def AppendLog(self, request: AppendLogRequest, context: Context) -> AppendLogResponse:
        log = self._records.setdefault((request.task, Token.parse(request.token)), RunRecord()).log
        end = log[-1].end if log else LogPosition()
        is_next = end == LogPosition(request.received.stdout, request.received.stderr)
        if is_next:
            start = LogPosition(request.start.stdout, request.start.stderr)
            log.append(LogBlock(start=start, stdout=request.stdout, stderr=request.stderr))
            end = log[-1].end
        return AppendLogResponse(
            received=LogOffsets(stdout=end.stdout, stderr=end.stderr),
            is_complete=is_next and request.is_last,
        )


class ScriptedRegion(Peer[FromAgent], pb_grpc.AgentSessionServiceServicer):
    """Sends the commands that the test requests, and validates the agents' messages.

    Args:
        pki: Issues the region's identity.
        blobs: Directory of the blob store.
        region: Region ID.
        jurisdiction: Jurisdiction path to send to agents.
        lease_ms: Duration of the lease granted for each heartbeat.
        heartbeat_ms: Heartbeat interval to request from agents.
    """

    def __init__(
        self,
        pki: FederationPki,
        blobs: Path,
        *,
        region: str = "eu",
        jurisdiction: str = "DE/DE-HE/fra1",
        lease_ms: int = 6_000,
        heartbeat_ms: int = 200,
    ) -> None:
        self.blobs = BlobStore(str(blobs))
        self.direct: DirectTransfers | None = None
        self.lease_ms = lease_ms
        self.grants_leases = True
        self.acknowledges = True
        self.commits_checkpoints = True
        self.errors: list[str] = []
        self.hellos: list[AgentHello] = []
        self.received: list[FromAgent] = []
        self.records: dict[tuple[str, Token], RunRecord] = {}
        self._pki = pki
        self._identity = pki.directory(f"{region}:scheduler")
        self._region = region
        self._jurisdiction = jurisdiction
        self._heartbeat_ms = heartbeat_ms
        self._sessions: dict[str, _Session] = {}
        self._reads = PendingReads[AgentByteChunk]()
        self._incarnations = itertools.count(1)
        self._server: Server | None = None
        self._incarnation = 0
        self.port = 0

    # --- Lifecycle -------------------------------------------------------------------------------

    @property
    def address(self) -> str:
        """The server's address. It stays the same after a restart."""
        return f"127.0.0.1:{self.port}"

    async def up(self) -> None:
        """Start serving. After `down`, the same port is reused."""
        nodes = frozenset({Role.NODE})
        self.restores: list[tuple[str, str]] = []
        server = Server(
            IdentityDirectory(self._identity, self._pki.trust_domain),
            self._pki.check(),
            clock=SystemClock(),
            ids=SystemIds(),
            metrics=Metrics(),
            methods={
                **METHODS,
                **{_BLOBS + name: nodes for name in ("UploadBlob", "StatBlobs", "ReadBlob")},
            },
            home_region=self._region,
        )
        pb_grpc.add_AgentSessionServiceServicer_to_server(self, server)
        add_BlobServiceServicer_to_server(BlobServicer(self._authorize), server)
        add_LogServiceServicer_to_server(_LogServicer(self.records), server)
        self.port = server.listen(f"127.0.0.1:{self.port}")
        await server.start()
        self._server = server
        self._incarnation = next(self._incarnations)

    def add_data_server(self) -> DirectTransfers:
        """Serve the current blob store from a real data server, until `down`."""
        server = DataServer(self.blobs, IdentityDirectory(self._identity, self._pki.trust_domain))
        server.listen(["127.0.0.1"], 0)
        self.direct = DirectTransfers(self.blobs, server, lambda _direction, _size: None)
        return self.direct

    async def _authorize(self, scope: BlobScope) -> BlobCaller:
        assert scope.task, "a real region needs the run"
        restores = self.restores

        class Caller(BlobCaller):
            async def check_restore(self, manifest: str) -> None:
                restores.append((scope.task, manifest))

        return Caller(self.blobs, self.direct)

    async def down(self) -> None:
        """Stop serving abruptly, but keep the run records."""
        if self._server is not None:
            for session in self._sessions.values():
                session.outbox.close(error(Reason.SHUTTING_DOWN, "The region is stopping."))
            await self._server.stop(0)
            self._server = None
        if self.direct is not None:
            await self.direct.server.stop()

    # --- Commands --------------------------------------------------------------------------------

    def send(self, node: str, message: FromRegionToAgent) -> None:
        """Send one message to an attached node."""
        session = self._sessions[node]
        session.outbox.put(scheduler_message_to_pb(message))
        if isinstance(message, StartRun):
            session.starts.append(message)

    def stop_run(
        self,
        node: str,
        command: StartRun,
        *,
        outcome: Outcome = Outcome.CANCELLED,
        notice_ms: int = 5_000,
    ) -> None:
        """Stop a run."""
        stop = StopRun(
            task=command.task,
            token=command.token,
            outcome=outcome,
            reason="the test says so",
            notice_ms=notice_ms,
        )
        self.send(node, stop)

    async def read(self, node: str, command: StartRun, wait_ms: int = 0) -> AgentByteChunk:
        """Make a node send the new output of a live run."""
        log = self.record(command).log
        read = AgentRead(
            id=0,
            task=command.task,
            run=command.run,
            stream=COMBINED,
            offset=log[-1].end.offset() if log else 0,
            limit=65_536,
            wait_ms=wait_ms,
        )
        return await self._reads.request(lambda id_: self.send(node, changed(read, id=id_)))

    # --- Queries ---------------------------------------------------------------------------------

    def is_attached(self, node: str) -> bool:
        """Return whether a node has an open session."""
        session = self._sessions.get(node)
        return session is not None and not session.outbox.is_closed

    async def attached(self, node: str) -> None:
        """Wait until a node has connected."""
        await eventually(lambda: self.is_attached(node), WAIT_TIMEOUT_S, what=f"{node} attaches")

    async def detached(self, node: str) -> None:
        """Wait until a node has disconnected."""
        await eventually(
            lambda: not self.is_attached(node), WAIT_TIMEOUT_S, what=f"{node} detaches"
        )

    def record(self, command: StartRun) -> RunRecord:
        """Return the record of a run."""
        return self.records.setdefault((command.task, command.token), RunRecord())

    async def reported(self, command: StartRun, state: RunState) -> AgentRunUpdate:
        """Wait until a run is reported in this state."""

        def found() -> AgentRunUpdate | None:
            updates = self.record(command).updates
            return next((update for update in updates if update.state is state), None)

        update = await eventually(
            found, WAIT_TIMEOUT_S, what=f"{command.task} is reported as {state}"
        )
        assert update is not None, "eventually returns a true value"
        return update

    async def ended(self, command: StartRun, within_s: float = WAIT_TIMEOUT_S) -> AgentRunUpdate:
        """Wait for the end of a run."""
        record = self.record(command)
        end = await eventually(lambda: record.end, within_s, what=f"{command.task} ends")
        assert end is not None, "eventually returns a true value"
        assert not self.errors, self.errors
        return end

    async def committed(self, command: StartRun, step: int) -> CheckpointRef:
        """Wait until a checkpoint of this step or a later one is committed."""
        record = self.record(command)
        await eventually(
            lambda: record.checkpoint is not None and record.checkpoint.step >= step,
            WAIT_TIMEOUT_S,
            what=f"{command.task} commits step {step}",
        )
        assert record.checkpoint is not None, "checked above"
        return record.checkpoint

    # --- Session ---------------------------------------------------------------------------------

    async def Attach(
        self, request_iterator: AsyncIterator[pb.AttachRequest], context: Context
    ) -> AsyncIterator[pb.AttachResponse]:
        """Serve an agent's session."""
        del context
        requests = aiter(request_iterator)
        first = await anext(requests)
        hello = agent_message_from_pb(first.messages[0])
        assert isinstance(hello, AgentHello), "the first message is the hello"
        session = self._open(hello)
        reader = asyncio.create_task(self._read(session, first, requests))
        try:
            async for batch in session.outbox.batches():
                yield pb.AttachResponse(messages=batch)
        finally:
            await cancel(reader)
            session.outbox.close()
        if session.outbox.error is not None:
            raise session.outbox.error

    def _open(self, hello: AgentHello) -> _Session:
        before = self._sessions.get(hello.node)
        if before is not None and not before.outbox.is_closed:
            if before.hello.incarnation != hello.incarnation:
                raise error(Reason.SESSION_TAKEN, f"{hello.node} is attached already.")
            before.outbox.close()
        session = _Session(hello, Outbox())
        self._sessions[hello.node] = session
        self.hellos.append(hello)
        welcome = AgentWelcome(
            region=self._region,
            incarnation=f"r{self._incarnation}",
            software="1",
            protocol=PROTOCOL_MAX,
            heartbeat_ms=self._heartbeat_ms,
            jurisdiction=self._jurisdiction,
        )
        session.outbox.put(scheduler_message_to_pb(welcome))
        # An agent reconnects when a test blocks the event loop. A real region repeats lost starts.
        if before is not None and before.hello.incarnation == hello.incarnation:
            for command in before.starts:
                if not self.record(command).updates:
                    self.send(hello.node, command)
        return session

    async def _read(
        self, session: _Session, first: pb.AttachRequest, requests: AsyncIterator[pb.AttachRequest]
    ) -> None:
        try:
            for envelope in first.messages[1:]:
                self._receive(session, agent_message_from_pb(envelope))
            async for request in requests:
                for envelope in request.messages:
                    self._receive(session, agent_message_from_pb(envelope))
        except AssertionError as fault:
            self.errors.append(str(fault))
        finally:
            session.outbox.close()

    def _receive(self, session: _Session, message: FromAgent) -> None:
        self.received.append(message)
        match message:
            case Heartbeat(seq=seq):
                if self.grants_leases:
                    self._send(session, AgentLease(seq=seq, lease_ms=self.lease_ms))
            case AgentRunUpdate():
                self._updated(session, message)
            case UsageSample():
                self._sampled(session, message)
            case CheckpointOffer():
                self._offered(session, message)
            case AgentByteChunk():
                self._reads.resolve(message)
            case PreparationUpdate():
                pass
            case _:
                raise AssertionError(f"unexpected {type(message).__name__}")

    def _send(self, session: _Session, message: FromRegionToAgent) -> None:
        session.outbox.put(scheduler_message_to_pb(message))

    def _updated(self, session: _Session, update: AgentRunUpdate) -> None:
        record = self.records.setdefault((update.task, update.token), RunRecord())
        record.updates.append(update)
        if update.state is not RunState.ENDED:
            assert record.end is None, f"{update.task} is {update.state} after its end"
            return
        record.ends += 1
        assert record.end in (None, update), f"{update.task} has two different ends"
        assert record.samples, f"{update.task} ended without a sample"
        assert record.samples[-1].final, f"{update.task} ended before its last sample"
        assert record.run_ms == update.boot_ms, (
            f"{update.task}: samples of {record.run_ms} ms, run time {update.boot_ms} ms"
        )
        if self.acknowledges:
            record.end = update
            self._send(session, AckRun(task=update.task, token=update.token))

    def _sampled(self, session: _Session, sample: UsageSample) -> None:
        record = self.records.setdefault((sample.task, sample.token), RunRecord())
        if sample.interval <= len(record.samples):
            assert record.samples[sample.interval - 1] == sample, f"{sample} changed"
        else:
            assert sample.interval == len(record.samples) + 1, f"a gap before {sample}"
            if not self.acknowledges:
                return
            before = record.samples[-1] if record.samples else None
            assert before is None or before.end_ms == sample.start_ms, f"{sample} does not follow"
            record.samples.append(sample)
        if self.acknowledges:
            ack = AckUsage(task=sample.task, token=sample.token, interval=sample.interval)
            self._send(session, ack)

    def _offered(self, session: _Session, offer: CheckpointOffer) -> None:
        record = self.records.setdefault((offer.task, offer.token), RunRecord())
        record.offers.append(offer)
        if not self.commits_checkpoints:
            return
        old = record.checkpoint
        if old is None or offer.step > old.step:
            record.checkpoint = CheckpointRef(
                step=offer.step,
                manifest=offer.manifest,
                size=offer.size,
                token=offer.token,
                committed_ms=SystemClock().now().utc_ms,
            )
        self._send(
            session,
            CheckpointVerdict(task=offer.task, token=offer.token, step=offer.step, committed=True),
        )


def start_command(
    task: str,
    command: list[str] | tuple[str, ...],
    *,
    n: int = 1,
    sub: int = 1,
    env: Mapping[str, str] | None = None,
    **changes: Any,
) -> StartRun:
    """Return a start command for a small task, like those that the real region builds."""
    fields: dict[str, Any] = {
        "task": task,
        "run": n,
        "token": Token(Epoch(1, n), sub),
        "index": 0,
        "rank": 0,
        "nodes": 1,
        "execution": RunSpec(
            command=tuple(command),
            shell=changes.pop("shell", False),
            env={
                **(env or {}),
                "INTERTIE_TASK": task,
                "INTERTIE_RUN": str(n),
                "INTERTIE_ARRAY_INDEX": "0",
                "INTERTIE_NODES": "1",
                "INTERTIE_NODE_RANK": "0",
            },
            files=changes.pop("files", ()),
            timeout=changes.pop("timeout_ms", 0),
        ),
        "outputs": (),
        "cpu": 500,
        "memory": 256 << 20,
        "disk": 64 << 20,
        "devices": (),
        "is_move": False,
        "lease_ms": 0,
        "checkpoint_interval_ms": 0,
        "checkpoint": None,
    }
    return StartRun(**{**fields, **changes})
