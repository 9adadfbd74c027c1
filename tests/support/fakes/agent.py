"""A fake agent that connects to a real region.

It starts no processes: the test ends a run by calling `end`. Like the real agent, it resends
unacknowledged messages after each reconnect, so tests can restart the region.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field

import grpc.aio

from intertie.api.agent.v1 import session_service_pb2 as pb
from intertie.api.agent.v1.session_service_pb2_grpc import AgentSessionServiceStub
from intertie.base.interfaces import Clock
from intertie.errors import IntertieError
from intertie.model.features import declared_features
from intertie.model.pool import NodeCapability
from intertie.model.states import RunState
from intertie.model.task import OutputTree, StoredFile
from intertie.model.token import Token
from intertie.transport.channels import Channels
from intertie.transport.client import clock_metadata
from intertie.transport.rpc_errors import error_from_rpc, preserve_status
from intertie.transport.versions import PROTOCOL_MAX
from serverlib.model.agent_session import (
    AckRun,
    AckUsage,
    AgentByteChunk,
    AgentHello,
    AgentRead,
    AgentRun,
    AgentRunUpdate,
    AgentWelcome,
    CheckpointOffer,
    CheckpointVerdict,
    FromAgent,
    FromRegionToAgent,
    Heartbeat,
    StartRun,
    StopRun,
    UsageSample,
)
from serverlib.model.evidence import Evidence
from serverlib.wire.agent import agent_message_to_pb, scheduler_message_from_pb
from tests.support.fakes.peer import Peer, cancel

RETRY_S = 0.05
SMALL = NodeCapability(
    cpu=4_000, memory=8 << 30, disk=64 << 30, architecture="x86_64", features=declared_features()
)

Run = tuple[str, Token]
Call = grpc.aio.StreamStreamCall[pb.AttachRequest, pb.AttachResponse]


@dataclass(slots=True)
class FakeAgentRun:
    """A run on the fake agent. It is kept until its end is acknowledged."""

    command: StartRun
    state: RunState = RunState.STARTING
    started_ms: int = 0
    intervals: int = 0
    unacked: list[UsageSample] = field(default_factory=list)
    end: AgentRunUpdate | None = None


class FakeAgent(Peer[FromRegionToAgent]):
    """An agent that obeys commands and reports what the test requests.

    Args:
        node: Node ID, as in its certificate.
        target: Returns the region's address, which may change.
        server_name: Expected name in the region's certificate.
        channels: Channels with the node's identity.
        clock: Source of timestamps.
        capability: The node's resources.
    """

    def __init__(
        self,
        node: str,
        target: Callable[[], str],
        server_name: str,
        channels: Channels,
        clock: Clock,
        *,
        capability: NodeCapability = SMALL,
    ) -> None:
        self.node = node
        self.capability = capability
        self.incarnation = f"{node}-1"
        self.supervisor = "k1"
        self.boot_id = "boot-1"
        self.site = ""
        self.runs: dict[Run, FakeAgentRun] = {}
        self.received: list[FromRegionToAgent] = []
        self.verdicts: list[CheckpointVerdict] = []
        self.welcome: AgentWelcome | None = None
        self.problem: IntertieError | None = None
        self.starts_runs = True
        self._target = target
        self._server_name = server_name
        self._channels = channels
        self._clock = clock
        self._out: asyncio.Queue[FromAgent] = asyncio.Queue()
        self._task: asyncio.Task[None] | None = None
        self._heartbeats = 0

    @property
    def is_attached(self) -> bool:
        """Whether the region has accepted the current session."""
        return self.welcome is not None

    def start(self) -> None:
        """Connect, and reconnect whenever the stream closes."""
        self._task = asyncio.create_task(self._run(), name=f"agent {self.node}")

    async def stop(self) -> None:
        """Disconnect but keep the runs, as after a crash of the agent process."""
        await cancel(self._task)
        self._task = None
        self.welcome = None

    # --- Actions ---------------------------------------------------------------------------------

    def run_of(self, task: str) -> FakeAgentRun:
        """Return the newest run of a task on this node."""
        return max(
            (run for (name, _), run in self.runs.items() if name == task),
            key=lambda run: run.command.token,
        )

    def sample(
        self, task: str, ran_ms: int = 1_000, *, final: bool = False, end_ms: int = 0
    ) -> None:
        """Report one usage interval of a run. It ends at `end_ms`, or now."""
        run = self.run_of(task)
        run.intervals += 1
        now_ms = end_ms or self._clock.now().utc_ms
        sample = UsageSample(
            task=task,
            token=run.command.token,
            interval=run.intervals,
            start_ms=now_ms - ran_ms,
            end_ms=now_ms,
            boot_ms=ran_ms,
            cpu_used_ms=ran_ms // 2,
            memory_peak=1 << 20,
            final=final,
        )
        run.unacked.append(sample)
        self._out.put_nowait(sample)

    def end(
        self,
        task: str,
        *,
        exit_code: int | None = 0,
        signal: int = 0,
        evidence: dict[Evidence, str] | None = None,
        ran_ms: int = 1_000,
        outputs: tuple[OutputTree, ...] = (),
        logs: tuple[StoredFile, ...] = (),
    ) -> None:
        """Report a run's final sample and its end."""
        self.sample(task, ran_ms, final=True)
        run = self.run_of(task)
        run.end = AgentRunUpdate(
            task=task,
            token=run.command.token,
            state=RunState.ENDED,
            started_ms=run.started_ms,
            ended_ms=self._clock.now().utc_ms,
            boot_ms=ran_ms,
            exit_code=exit_code,
            signal=signal,
            evidence=evidence or {},
            outputs=outputs,
            logs=logs,
        )
        run.state = RunState.ENDED
        self._out.put_nowait(run.end)

    def checkpoint(self, task: str, step: int, manifest: str = "ab" * 32) -> None:
        """Report a checkpoint."""
        run = self.run_of(task)
        self._out.put_nowait(
            CheckpointOffer(
                task=task, token=run.command.token, step=step, manifest=manifest, size=10
            )
        )

    def send(self, message: FromAgent) -> None:
        """Send any message."""
        self._out.put_nowait(message)

    # --- Session ---------------------------------------------------------------------------------

    async def _run(self) -> None:
        while True:
            try:
                await self._attach()
            except grpc.aio.AioRpcError as failure:
                self.problem = error_from_rpc(failure)
            except asyncio.InvalidStateError:
                pass  # The stream closed during a write.
            self.welcome = None
            await asyncio.sleep(RETRY_S)

    async def _attach(self) -> None:
        channel = self._channels.get(self._target(), self._server_name)
        metadata = clock_metadata(self._clock)
        call: Call = preserve_status(AgentSessionServiceStub(channel).Attach(metadata=metadata))
        writer: asyncio.Task[None] | None = None
        heartbeats: asyncio.Task[None] | None = None
        try:
            await call.write(_request(self._hello()))
            async for response in call:
                for envelope in response.messages:
                    message = scheduler_message_from_pb(envelope)
                    self.received.append(message)
                    if isinstance(message, AgentWelcome):
                        self.welcome = message
                        self._resend()
                        writer = asyncio.create_task(self._write(call))
                        heartbeats = asyncio.create_task(
                            self._heartbeat(message.heartbeat_ms / 1000)
                        )
                    else:
                        self._handle(message)
        finally:
            call.cancel()
            await cancel(writer, heartbeats)

    def _hello(self) -> AgentHello:
        return AgentHello(
            node=self.node,
            incarnation=self.incarnation,
            boot_id=self.boot_id,
            site=self.site,
            software="fake",
            protocol_min=PROTOCOL_MAX,
            protocol_max=PROTOCOL_MAX,
            capability=self.capability,
            runs=tuple(
                AgentRun(task=task, token=token, state=run.state)
                for (task, token), run in self.runs.items()
            ),
            supervisor_incarnation=self.supervisor,
        )

    def _resend(self) -> None:
        """Queue all unacknowledged messages again, in order."""
        self._out = asyncio.Queue()
        for run in self.runs.values():
            for sample in run.unacked:
                self._out.put_nowait(sample)
            self._out.put_nowait(run.end or self._update(run))

    async def _write(self, call: Call) -> None:
        with suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):
            while True:
                batch = [await self._out.get()]
                while not self._out.empty():
                    batch.append(self._out.get_nowait())
                await call.write(_request(*batch))

    async def _heartbeat(self, every_s: float) -> None:
        while True:
            self._heartbeats += 1
            self._out.put_nowait(Heartbeat(seq=self._heartbeats))
            await asyncio.sleep(every_s)

    def _handle(self, message: FromRegionToAgent) -> None:
        match message:
            case StartRun():
                self._start(message)
            case StopRun():
                self._stop(message)
            case AckUsage():
                run = self.runs.get((message.task, message.token))
                if run is not None:
                    run.unacked = [s for s in run.unacked if s.interval > message.interval]
            case AckRun():
                self.runs.pop((message.task, message.token), None)
            case CheckpointVerdict():
                self.verdicts.append(message)
            case AgentRead():
                self._out.put_nowait(self._chunk(message))

    def _start(self, command: StartRun) -> None:
        run = self.runs.get((command.task, command.token))
        if run is None:
            run = self.runs[command.task, command.token] = FakeAgentRun(command)
            if self.starts_runs:
                run.state = RunState.RUNNING
                run.started_ms = self._clock.now().utc_ms
        self._out.put_nowait(run.end or self._update(run))

    def _stop(self, command: StopRun) -> None:
        run = self.runs.get((command.task, command.token))
        if run is None:
            self._out.put_nowait(
                AgentRunUpdate(
                    task=command.task,
                    token=command.token,
                    state=RunState.ENDED,
                    evidence={Evidence.LOST: "this node does not have it"},
                )
            )
        elif run.end is None:
            self.end(
                command.task, exit_code=None, signal=15, evidence={Evidence.STOPPED: command.reason}
            )

    def _update(self, run: FakeAgentRun) -> AgentRunUpdate:
        return AgentRunUpdate(
            task=run.command.task,
            token=run.command.token,
            state=run.state,
            started_ms=run.started_ms,
        )

    def _chunk(self, read: AgentRead) -> AgentByteChunk:
        """This agent's runs print nothing, so it has no output to send."""
        offset = read.offset
        return AgentByteChunk(id=read.id, data=b"", offset=offset, next_offset=offset, final=False)


def _request(*messages: FromAgent) -> pb.AttachRequest:
    return pb.AttachRequest(messages=[agent_message_to_pb(message) for message in messages])
