"""The agent's session with its region: connect, exchange messages and heartbeats, reconnect.

Heartbeats bypass the core's commit loop, so that a slow disk cannot cost the node its lease.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Any

import grpc.aio

from edge_agent.adapters.health import DeviceHealth
from edge_agent.adapters.region.logs import LogReads
from edge_agent.domain.command_paths import unsafe_path_error
from edge_agent.domain.events import (
    EventSink,
    HeartbeatSent,
    RegionDown,
    RegionMessage,
    RegionUp,
    RunKey,
    StartFailed,
)
from edge_agent.domain.lease import LeaseMargin
from edge_agent.run_files.inputs.preparer import Preparer
from intertie.api.agent.v1 import session_pb2
from intertie.api.agent.v1 import session_service_pb2 as pb
from intertie.api.agent.v1.session_service_pb2_grpc import AgentSessionServiceStub
from intertie.api.federation.v1.states_pb2 import OUTCOME_EVICTED
from intertie.base.background import cancel_and_wait
from intertie.base.backoff import Backoff
from intertie.base.interfaces import NS_PER_MS, Clock
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.errors import IntertieError, PeerError, Reason, error
from intertie.model.debug import DialBack
from intertie.model.health import CheckDevices
from intertie.model.site_network import SiteNetwork
from intertie.model.task import KeepSnapshots
from intertie.model.telemetry import NodeTelemetry
from intertie.model.unix_accounts import RegionVolume
from intertie.transport.client import clock_metadata
from intertie.transport.rpc_errors import error_of_call, preserve_status
from intertie.transport.versions import negotiate
from serverlib.model.agent_session import (
    AgentHello,
    AgentRead,
    AgentWelcome,
    CancelPreparation,
    FromAgent,
    FromRegionToAgent,
    Heartbeat,
    PreparationUpdate,
    PrepareRun,
    PurgeCache,
    StartRun,
    StopRun,
)
from serverlib.rpc.outbox import Outbox
from serverlib.rpc.tunnels import DialBacks
from serverlib.wire.agent import FROM_SCHEDULER, agent_message_to_pb, scheduler_message_from_pb

HELLO_TIMEOUT_S = 60.0
"""After a restart, all agents queue for the region. Leaving early would waste its work on the call.
Keepalive detects a dead region sooner.
"""
TAKEN_DELAY_S = 10.0
"""Delay after SESSION_TAKEN. Another agent uses this node's ID, which can last a long time."""
MAX_MISSED_HEARTBEATS = 5
"""Reconnect after this many heartbeats in a row without a message from the region."""
_INVALID_MESSAGE = (Reason.INVALID_FIELD, Reason.TOO_LARGE)

_log = logger(__name__)

Stream = Any
"""A grpc.aio.StreamStreamCall. Its type stubs lack `write`."""

Responses = AsyncIterator[pb.AttachResponse]


class SessionToRegion:
    """Keeps one session with the region open. Not thread-safe.

    Args:
        stub: Returns the service stub on the current channel.
        to_error: Converts a failed call to an error.
        hello: Builds the hello, with the node's current runs, for each attempt.
        post: Receives the events for the core.
        cached: Returns the bytes in the node's caches by cache key.
        margin: The node's configured lease margin.
        clock: Source of heartbeat send times.
        backoff: Reconnect delays.
    """

    def __init__(
        self,
        stub: Callable[[], AgentSessionServiceStub],
        to_error: Callable[[grpc.aio.AioRpcError], IntertieError],
        hello: Callable[[], AgentHello],
        post: EventSink,
        *,
        cached: Callable[[], dict[str, int]] = dict,
        margin: LeaseMargin,
        clock: Clock,
        backoff: Backoff,
    ) -> None:
        self._stub = stub
        self._to_error = to_error
        self._hello = hello
        self._post = post
        self._cached = cached
        self._margin = margin
        self._clock = clock
        self._backoff = backoff
        self._was_up = False
        self._number = 0
        self._seq = 0
        self._unanswered = 0
        self._received_ns = clock.now().boot_ns
        self._outbox: Outbox[session_pb2.AgentMessage] | None = None
        self._reads: LogReads | None = None
        self._dial_backs: DialBacks | None = None
        self.on_keep_snapshots: Callable[[KeepSnapshots], None] = lambda _: None
        self.on_purge: Callable[[PurgeCache], None] = lambda _: None
        self.is_final: Callable[[IntertieError], bool] = lambda _: False
        """Receives why a session ended. If it returns true, the caller reports that and exits."""
        self._announcement: FromAgent | None = None
        self.telemetry: Callable[[], NodeTelemetry | None] = lambda: None
        self.is_stalled: Callable[[], bool] = lambda: False
        """A node that cannot record its runs stays away, so that the region can move them."""
        self.preparer: Preparer | None = None
        self.on_network: Callable[[SiteNetwork], Awaitable[None]] | None = None
        self.on_volumes: Callable[[tuple[RegionVolume, ...]], Awaitable[None]] | None = None
        self._is_hello_outdated = False
        self.health: DeviceHealth | None = None
        self._task: asyncio.Task[None] | None = None
        self.is_up = asyncio.Event()
        self.last_error: IntertieError | None = None
        """Why the last session ended or could not be opened."""

    @property
    def unanswered_ms(self) -> int:
        """The time since the region's last message, or since the agent's start."""
        return (self._clock.now().boot_ns - self._received_ns) // NS_PER_MS

    def serve_logs(self, reads: LogReads) -> None:
        """Set the handler of live log reads. Call this before `start`."""
        self._reads = reads

    def serve_debug(self, dial_backs: DialBacks) -> None:
        """Set the handler of debug sessions. Call this before `start`."""
        self._dial_backs = dial_backs

    def start(self) -> None:
        """Start connecting in the background."""
        self._task = asyncio.create_task(self._run(), name="region session")

    async def stop(self) -> None:
        """Close the session and stop reconnecting."""
        await cancel_and_wait(self._task)
        if self._dial_backs is not None:
            await self._dial_backs.stop()

    def reconnect(self) -> None:
        """Close the current session and open a new one, which starts with a new hello."""
        self._is_hello_outdated = True
        if self._outbox is not None:
            self._outbox.close(error(Reason.SHUTTING_DOWN, "The agent is reloading its state."))

    def send(self, session: int, message: FromAgent) -> None:
        """Queue a message in the given session, or drop it if that session has closed."""
        if session == self._number and self._outbox is not None:
            self._outbox.put(agent_message_to_pb(message))

    def reply(self, message: FromAgent) -> None:
        """Queue a message in the current session, if there is one."""
        self.send(self._number, message)

    def announce(self, message: FromAgent) -> None:
        """Send a message now, and again at the start of each later session."""
        self._announcement = message
        self.reply(message)

    async def _run(self) -> None:
        while True:
            try:
                await self._attach()
            except grpc.aio.AioRpcError as failure:
                self.last_error = self._to_error(failure)
            except IntertieError as exc:
                self.last_error = exc
            except TimeoutError:
                self.last_error = error(
                    Reason.DEADLINE_EXCEEDED, "The region did not answer in time."
                )
            if self.last_error is not None and self.is_final(self.last_error):
                await asyncio.Event().wait()
            if self._was_up:
                self._backoff.reset()
            await asyncio.sleep(self._next_delay_s())
            while self.is_stalled():  # noqa: ASYNC110 - the disk is polled too
                await asyncio.sleep(self._backoff.next_delay_s())

    def _next_delay_s(self) -> float:
        taken = self.last_error is not None and self.last_error.reason is Reason.SESSION_TAKEN
        if taken:
            _log.error("ALARM: another agent has this node's ID", error=str(self.last_error))
        elif self.last_error is not None and self.last_error.reason is Reason.CONFIG_INVALID:
            _log.error(
                "ALARM: the configuration is incompatible with the region",
                error=str(self.last_error),
            )
        elif self.last_error is not None and self.last_error.reason is Reason.CERTIFICATE_EXPIRED:
            _log.error("ALARM: the certificate has expired", error=str(self.last_error))
        elif self.last_error is not None and self.last_error.reason is Reason.VERSION_UNSUPPORTED:
            _log.error("the region has another version", error=str(self.last_error))
        elif self.last_error is not None and self.last_error.reason in _INVALID_MESSAGE:
            _log.error("ALARM: the region refuses this node", error=str(self.last_error))
        elif self.last_error is not None:
            _log.info(
                "region unreachable",
                reason=self.last_error.reason.value,
                error=self.last_error.message,
            )
        return self._backoff.next_delay_s() + (TAKEN_DELAY_S if taken else 0)

    async def _attach(self) -> None:
        """Run one session, from the hello until it closes."""
        self._was_up = False
        self.last_error = None
        self._is_hello_outdated = False
        stream: Stream = preserve_status(self._stub().Attach(metadata=clock_metadata(self._clock)))
        try:
            hello = agent_message_to_pb(changed(self._hello(), telemetry=self.telemetry()))
            async with asyncio.timeout(HELLO_TIMEOUT_S):
                await stream.write(pb.AttachRequest(messages=[hello]))
            responses: Responses = aiter(stream)
            async with asyncio.timeout(HELLO_TIMEOUT_S):
                first = await _next(responses)
            welcome = scheduler_message_from_pb(first.messages[0]) if first.messages else None
            if not isinstance(welcome, AgentWelcome):
                raise PeerError(
                    Reason.INVALID_FIELD, "The region's first message is not a welcome."
                )
            negotiate("The region", welcome.protocol, welcome.protocol)
            margin = self._margin.negotiate(welcome.kill_ms, welcome.delta_ms)
            if self.on_network is not None and welcome.network is not None:
                await self.on_network(welcome.network)
            if self.on_volumes is not None:
                await self.on_volumes(welcome.volumes)
            if self._is_hello_outdated:
                return
            await self._serve(stream, responses, welcome, margin, first)
        except asyncio.InvalidStateError:  # The stream was closed before a write.
            if (cause := await error_of_call(stream)) is not None:
                raise cause from None
        finally:
            stream.cancel()

    async def _serve(
        self,
        stream: Stream,
        responses: Responses,
        welcome: AgentWelcome,
        margin: LeaseMargin,
        first: pb.AttachResponse,
    ) -> None:
        self._number += 1
        self._unanswered = 0
        outbox: Outbox[session_pb2.AgentMessage] = Outbox()
        self._outbox = outbox
        self._was_up = True
        if self._announcement is not None:
            self.reply(self._announcement)
        if self.health is not None:
            self.health.report()
        jurisdiction = welcome.jurisdiction
        self._post(
            RegionUp(
                session=self._number,
                jurisdiction=jurisdiction,
                margin=margin,
                heartbeat_ms=welcome.heartbeat_ms,
            )
        )
        self._handle(first, start=1)
        self.is_up.set()
        _log.info("attached", region=welcome.region, incarnation=welcome.incarnation)
        parts = [
            asyncio.create_task(self._receive(responses), name="region reader"),
            asyncio.create_task(self._send_all(stream, outbox), name="region writer"),
            asyncio.create_task(
                self._heartbeat(outbox, welcome.heartbeat_ms / 1000), name="heartbeats"
            ),
        ]
        try:
            done, _ = await asyncio.wait(parts, return_when=asyncio.FIRST_COMPLETED)
            for part in done:
                part.result()
        finally:
            self.is_up.clear()
            self._outbox = None
            if self.preparer is not None:
                self.preparer.cancel()
            await cancel_and_wait(*parts)
            self._post(RegionDown(session=self._number))
            if self._reads is not None:
                self._reads.stop()

    async def _receive(self, responses: Responses) -> None:
        while True:
            self._handle(await _next(responses), start=0)

    def _handle(self, response: pb.AttachResponse, *, start: int) -> None:
        self._received_ns = self._clock.now().boot_ns
        self._unanswered = 0
        for envelope in response.messages[start:]:
            message = self._admit(envelope)
            if message is None:
                continue
            if isinstance(message, AgentRead):
                if self._reads is not None:
                    self._reads.read(message)
            elif isinstance(message, DialBack):
                if self._dial_backs is not None:
                    self._dial_backs.dial(message)
            elif isinstance(message, CheckDevices) and self.health is not None:
                self.health.check(message)
            elif isinstance(message, PrepareRun | CancelPreparation) and self.preparer is not None:
                self.preparer.handle(message, partial(self.send, self._number))
            elif isinstance(message, PurgeCache):
                self.on_purge(message)
            elif isinstance(message, KeepSnapshots):
                self.on_keep_snapshots(message)
            elif isinstance(message, AgentWelcome):
                raise PeerError(Reason.INVALID_FIELD, "The region sent a second welcome.")
            else:
                self._post(RegionMessage(session=self._number, message=message))

    def _admit(self, envelope: session_pb2.SchedulerMessage) -> FromRegionToAgent | None:
        """Return a message of the region, or None if it is skipped or has been refused."""
        message = FROM_SCHEDULER.receive(envelope, self._on_refused)
        command = message.command if isinstance(message, PrepareRun) else message
        if isinstance(command, StartRun) and (problem := unsafe_path_error(command)):
            _log.error("ALARM: the region has sent an unsafe command", error=problem)
            self._on_refused(envelope, error(Reason.INVALID_FIELD, problem))
            return None
        return message

    def _on_refused(self, envelope: session_pb2.SchedulerMessage, exc: IntertieError) -> None:
        """Answer a command that has an unknown part or an unsafe path."""
        if envelope.HasField("stop_run"):
            # The region records its own outcome. An eviction stops the run and loses no work.
            envelope.stop_run.outcome = OUTCOME_EVICTED
        match FROM_SCHEDULER.known_part(envelope):
            case StopRun() as stop:
                self._post(RegionMessage(session=self._number, message=stop))
            case StartRun(task=task, token=token):
                self._post(StartFailed(RunKey(task, token), refusal=str(exc)))
            case PrepareRun(command=StartRun(task=task, token=token)):
                self.reply(PreparationUpdate(task=task, token=token, is_done=True, has_failed=True))

    async def _send_all(self, stream: Stream, outbox: Outbox[session_pb2.AgentMessage]) -> None:
        async for batch in outbox.batches():
            await stream.write(pb.AttachRequest(messages=batch))
        if outbox.error is not None:
            raise outbox.error

    async def _heartbeat(self, outbox: Outbox[session_pb2.AgentMessage], every_s: float) -> None:
        reported = reported_load = None
        while True:
            if self._unanswered >= MAX_MISSED_HEARTBEATS:
                raise error(Reason.REGION_UNREACHABLE, "The region is not answering heartbeats.")
            self._seq += 1
            self._unanswered += 1
            self._post(HeartbeatSent(seq=self._seq, sent_ns=self._clock.now().boot_ns))
            heartbeat = Heartbeat(seq=self._seq)
            if (cached := self._cached()) != reported:
                heartbeat, reported = changed(heartbeat, cached=cached, has_cached=True), cached
            if (load := self.telemetry()) != reported_load:
                heartbeat, reported_load = changed(heartbeat, telemetry=load), load
            outbox.put(agent_message_to_pb(heartbeat))
            await asyncio.sleep(every_s)
            if self.is_stalled() and load is not None and load.disk_problem:
                raise error(Reason.STORE_UNAVAILABLE, "The agent cannot write its journal.")


async def _next(responses: Responses) -> pb.AttachResponse:
    """Return the next batch of messages, or raise the error that ended the stream."""
    try:
        return await anext(responses)
    except StopAsyncIteration:
        raise error(Reason.UNREACHABLE, "The region closed the session.") from None
