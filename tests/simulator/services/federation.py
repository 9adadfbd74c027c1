"""Simulated federation server: the production core and its sessions with the regions.

Replaces the production server and adapters, and contains no decision logic. It accepts and numbers
sessions, sends assignments and reads grants from the store.
"""

import random
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from federation.domain.core import FederationCore
from federation.domain.effects import (
    CloseSession,
    FederationAlarm,
    PublishMark,
    ReadCatalog,
    ReadGrant,
    Send,
    SendAssignment,
)
from federation.domain.events import (
    GrantRead,
    MessageReceived,
    SessionClosed,
    SessionOpened,
)
from federation.domain.routing.prices import Prices
from federation.domain.rows import DONE, GRANT, LIVE, SPEC
from federation.domain.timing import Timing
from federation.server.rows import DECODERS, UNCACHED_KINDS
from intertie.base.interfaces import Now
from intertie.base.values import changed
from intertie.billing.metering.grant import parse_grant
from intertie.errors import IntertieError
from intertie.model.circuit_breaker import CircuitBreakerChanged
from intertie.model.names import SHARDS
from intertie.model.spec import Priority, TaskSpec
from intertie.model.task import Task
from intertie.wire.canonical import spec_sha256
from serverlib.model.federation_session import (
    FederationHello,
    FromFederation,
    RegionHello,
)
from serverlib.runtime.runtime import Core, LoadedRow
from tests.simulator.engine.disk import Disk
from tests.simulator.engine.history import BreakerEvent, MessageSent, TasksListed
from tests.simulator.engine.host import Host
from tests.simulator.engine.network import Stream
from tests.simulator.engine.recorder import Recorder
from tests.simulator.services.messages import VerifiedAssignment
from tests.support.catalog import final_task, read_catalog

FEDERATION = "federation"
"""Name of the federation's store and circuit breaker in the history, for all replicas."""
MARK_KEY = b"a key that survives its process!"


@dataclass(slots=True)
class _Session:
    session_id: int
    hello: RegionHello
    stream: Stream
    is_welcomed: bool = False


def read_task(disk: Disk, task_id: str) -> Task | None:
    """Return a committed task, as a server reads it for a request."""
    task = disk.get(LIVE, task_id)
    if not isinstance(task, Task):
        return final_task(disk.get, task_id)
    return changed(task, spec=task.spec or disk.get(SPEC, task.spec_ref))


class FederationService:
    """One federation server. `is_shared` is true if another replica can take its shards."""

    kinds: Sequence[str] = tuple(DECODERS)
    shards: Sequence[int] = range(SHARDS)
    hidden_kinds = UNCACHED_KINDS

    def __init__(
        self, host: Host, timing: Timing, recorder: Recorder, *, is_shared: bool = False
    ) -> None:
        self.host = host
        self.timing = timing
        self.prices = Prices()
        self._recorder = recorder
        self._is_shared = is_shared
        self._sessions: dict[str, _Session] = {}
        self._last_session_id = 0
        self._is_breaker_open = False
        self._digests: dict[int, tuple[TaskSpec, str]] = {}

    # --- Process lifecycle -----------------------------------------------------------------------

    def make_core(self, loaded: Iterable[LoadedRow], now: Now) -> Core:
        """Create the core, and close all sessions so that the regions reconnect."""
        self.on_stop()
        self._record_breaker(is_breaker_open=False)
        return FederationCore(
            loaded,
            now,
            rng=random.Random(self.host.rng.random()),
            timing=self.timing,
            price_version="prices-1",
            prices=self.prices,
            spec_digest=self._digest,
            default_max_priority=Priority.GUARANTEED,
            replica=self.host.name,
            shard_epochs={head.shard: head.epoch for head in self.host.heads},
            mark_key=MARK_KEY,
            is_shared=self._is_shared,
        )

    def on_start(self) -> None:
        """Do nothing, because the regions open the connections."""

    def on_stop(self) -> None:
        """Close all sessions, and record that this server's circuit breaker no longer applies."""
        for session in list(self._sessions.values()):
            session.stream.close(1)
        self._sessions.clear()
        if self._is_breaker_open:
            self._record_breaker(is_breaker_open=False)

    def _record_breaker(self, *, is_breaker_open: bool) -> None:
        self._is_breaker_open = is_breaker_open
        self._recorder.add(BreakerEvent(self._recorder.now_ms, FEDERATION, is_open=is_breaker_open))

    def _digest(self, spec: TaskSpec) -> str:
        cached = self._digests.get(id(spec))
        if cached is None or cached[0] is not spec:
            cached = self._digests[id(spec)] = (spec, spec_sha256(spec))
        return cached[1]

    # --- Sessions --------------------------------------------------------------------------------

    def accept(self, stream: Stream, hello: RegionHello) -> None:
        """Accept a region's session, unless another incarnation of the region is connected."""
        before = self._sessions.get(hello.region)
        if before is not None and before.hello.incarnation != hello.incarnation:
            stream.close(1)
            return
        if before is not None:
            before.stream.close(1)
        self._last_session_id += 1
        session = self._sessions[hello.region] = _Session(self._last_session_id, hello, stream)
        welcome = FederationHello(replica=self.host.name, software="1", protocol=1, generation=1)

        def on_response(response: object) -> None:
            if isinstance(response, IntertieError):
                stream.close(1)

        self.host.request(
            lambda correlation_id: SessionOpened(
                correlation_id=correlation_id,
                session=session.session_id,
                hello=hello,
                welcome=welcome,
            ),
            on_response,
        )

    def on_close(self, stream: Stream) -> None:
        """Notify the core that a session has closed."""
        for region, session in list(self._sessions.items()):
            if session.stream is stream:
                del self._sessions[region]
                self.host.push(SessionClosed(session=session.session_id, region=region))

    def on_message(self, stream: Stream, message: object) -> None:
        """Pass a region's message to the core."""
        for region, session in self._sessions.items():
            if session.stream is stream:
                self.host.push(
                    MessageReceived(session=session.session_id, region=region, message=message)  # type: ignore[arg-type] # regions send only those
                )

    # --- Reads -----------------------------------------------------------------------------------

    def list_tasks(self) -> None:
        """Record all tasks and departures as the API shows them, if this server is the leader."""
        core, disk = self.host.runtime.core, self.host.disk
        if not self.host.is_up or not isinstance(core, FederationCore):
            return
        stored = filter(None, (read_task(disk, row.key) for row in disk.load((LIVE, DONE))))
        tasks = [core.copies.view.describe(task) for task in stored]
        handovers = {
            region: core.copies.departures.progress(region).problem
            for region in core.registry.records
            if core.drains.departure_of(region) and not core.tasks.at_region.get(region)
        }
        connected = frozenset(region for region, s in self._sessions.items() if s.is_welcomed)
        self._recorder.add(TasksListed(self._recorder.now_ms, tasks, handovers, connected))

    # --- Effects ---------------------------------------------------------------------------------

    def dispatch(self, effect: object) -> None:
        """Execute an effect of the core."""
        match effect:
            case Send():
                self._send(effect.region, effect.session, effect.message)
            case SendAssignment():
                self._send_assignment(effect)
            case ReadGrant():
                self.host.call_later(1, self._read_grant, effect)
            case ReadCatalog():
                self.host.call_later(5, self._read_catalog, effect)
            case CloseSession(region=region):
                session = self._sessions.get(region)
                if session is not None:
                    session.stream.close(1)
            case CircuitBreakerChanged(is_open=frozen):
                self._record_breaker(is_breaker_open=frozen)
            case FederationAlarm(cause=Exception() as cause):
                raise cause  # The core has contained it, but it is still a bug.
            case FederationAlarm() | PublishMark():
                pass
            case _:
                raise AssertionError(f"unknown effect {type(effect).__name__}")

    def _send(
        self, region: str, session_id: int, message: FromFederation | VerifiedAssignment
    ) -> None:
        session = self._sessions.get(region)
        if session is None or session.session_id != session_id:
            return
        session.is_welcomed = session.is_welcomed or isinstance(message, FederationHello)
        if session.is_welcomed:
            self._recorder.add(MessageSent(self._recorder.now_ms, self.host.name, region, message))
            session.stream.send(1, message)

    def _send_assignment(self, effect: SendAssignment) -> None:
        task, run = effect.task, effect.task.run
        assert run is not None, "an assigned task has a run"
        assert task.spec is not None, "an active task has a spec"
        assignment = effect.to_assignment(b"")
        verified = VerifiedAssignment(assignment, task.spec, 0, "", b"")
        if not effect.preparation:
            grant = parse_grant(effect.grant)
            verified = VerifiedAssignment(
                assignment, task.spec, grant.budget_ms, grant.sha256, effect.grant
            )
        self._send(run.region, effect.session, verified)

    def _read_grant(self, effect: ReadGrant) -> None:
        grant = self.host.disk.get(GRANT, effect.sha256)
        if isinstance(grant, bytes):
            self.host.push(GrantRead(task=effect.task, epoch=effect.epoch, grant=grant))

    def _read_catalog(self, read: ReadCatalog) -> None:
        """The page arrives later, so the tasks in it can have changed."""
        disk = self.host.disk
        self.host.call_later(50, self.host.push, read_catalog(read, disk.get, disk.listing))
