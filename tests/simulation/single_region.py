"""Test harness with the production federation core and one region core, in virtual time.

Messages are delivered immediately unless the test disconnects a session. Nodes are scripted. For
random faults and real agent cores, use `tests.simulator.swarm` instead.
"""

import json
import random
from collections.abc import Callable, Iterable

from federation.domain.core import FederationCore
from federation.domain.effects import ReadGrant, Send, SendAssignment
from federation.domain.events import GrantRead, MessageReceived, SessionClosed, SessionOpened
from federation.domain.routing.prices import NO_PRICES, Prices
from federation.domain.timing import Timing as FederationTiming
from intertie.base.interfaces import Now
from intertie.billing.metering.grant import parse_grant
from intertie.billing.pricing.prices import PriceList
from intertie.model.features import declared_features
from intertie.model.states import RunState
from intertie.model.task import Run, Task, Wait
from intertie.wire.canonical import spec_sha256
from regional.domain.core import RegionCore
from regional.domain.effects import ToFederation, ToNode
from regional.domain.events import (
    Assigned,
    FederationConnected,
    FederationDisconnected,
    FederationMessage,
    NodeConnected,
    NodeDisconnected,
    NodeMessage,
    RenewalSent,
)
from regional.domain.settings import Site
from regional.domain.settings import Timing as RegionTiming
from serverlib.model.agent_session import (
    AckRun,
    AgentRunUpdate,
    CheckpointOffer,
    FromAgent,
    Heartbeat,
    StartRun,
    StopRun,
    UsageSample,
)
from serverlib.model.evidence import Evidence
from serverlib.model.federation_session import (
    Assignment,
    FederationHello,
    LeaseGrant,
    LeaseRenew,
    RegionHello,
    ResyncPage,
    ResyncRequest,
)
from serverlib.model.store import Delete, Put, ShardHead
from serverlib.runtime.effects import Fail, Reply, Request, Tick
from serverlib.runtime.runtime import LoadedRow, Runtime
from tests.simulation.scripted_node import ScriptedNode
from tests.simulator.engine.loop import MS

START_MS = 1_800_000_000_000


class SingleRegion:
    """A federation with the region "suzhou" and its nodes "n1" and "n2", all connected."""

    def __init__(self, prices: PriceList = NO_PRICES) -> None:
        self.prices = prices
        self.now_ns = 10**12
        self.federation_timing = FederationTiming(lease_ms=20_000, unknown_after_ms=3_000)
        self.region_timing = RegionTiming(agent_lease_ms=6_000, kill_ms=2_000)
        self.values: list[object] = []
        self.federation_rows: dict[tuple[str, str], object] = {}
        self.region_rows: dict[tuple[str, str], object] = {}
        self.nodes = {name: ScriptedNode(name) for name in ("n1", "n2")}
        self.last_session = 0
        self.federation_session = 0
        self.is_connected = False
        self.responses: dict[int, object] = {}
        self.correlation_ids = 0
        self.renewals = 0
        self.region_incarnation = 0
        self.federation = self._start_federation()
        self.region = self._start_region()
        self.connect()
        for node in self.nodes.values():
            self.attach(node)

    # --- Time ------------------------------------------------------------------------------------

    @property
    def now(self) -> Now:
        """The current time, which is the same for all components."""
        elapsed = (self.now_ns - 10**12) // MS
        return Now(self.now_ns, "boot", START_MS + elapsed)

    def run(self, ms: int) -> None:
        """Advance the time in steps of 100 ms, with heartbeats and lease renewals every second."""
        end = self.now_ns + ms * MS
        while self.now_ns < end:
            self.now_ns += 100 * MS
            if (self.now_ns // MS) % 1_000 < 100:
                self._heartbeat()
            for runtime in (self.federation, self.region):
                if runtime.deadline is not None and runtime.deadline <= self.now_ns:
                    runtime.push(Tick())
            self._end_checkpointed()
            self.settle()
            # An offer round that follows another at once must not wait for the next step.
            while self.federation.deadline is not None and self.federation.deadline <= self.now_ns:
                self.federation.push(Tick())
                self.settle()

    def _heartbeat(self) -> None:
        if self.is_connected:
            self.renewals += 1
            self.region.push(RenewalSent(seq=self.renewals, sent_ns=self.now_ns))
            self.send_to_federation(LeaseRenew(seq=self.renewals))
        for node in self.nodes.values():
            if node.is_up and node.session:
                self.region.push(
                    NodeMessage(session_id=node.session, node=node.id, message=Heartbeat(seq=1))
                )

    def _encode(self, value: object) -> bytes:
        """Replace the codec: encode a value as its index in `values`."""
        self.values.append(value)
        return str(len(self.values) - 1).encode()

    # --- Processes -------------------------------------------------------------------------------

    def _start_federation(self) -> Runtime:
        def make_event(rows: Iterable[LoadedRow], now: Now) -> FederationCore:
            return FederationCore(
                rows,
                now,
                rng=random.Random(1),
                timing=self.federation_timing,
                price_version="prices-1",
                prices=Prices(self.prices),
                spec_digest=spec_sha256,
                replica="fed-1",
                shard_epochs={},
            )

        runtime = Runtime(make_event, self._encode, hidden_kinds=frozenset({"done"}))
        rows = [LoadedRow(kind, key, v) for (kind, key), v in self.federation_rows.items()]
        heads = [ShardHead(n, 1, 0) for n in range(64)]
        runtime.load(heads, rows, self.now)
        return runtime

    def _start_region(self) -> Runtime:
        self.region_incarnation += 1
        site = Site(
            region="suzhou", jurisdiction="CN/CN-JS/park", incarnation=f"r{self.region_incarnation}"
        )

        def make_event(rows: Iterable[LoadedRow], now: Now) -> RegionCore:
            return RegionCore(rows, now, site=site, timing=self.region_timing)

        runtime = Runtime(make_event, self._encode)
        rows = [LoadedRow(kind, key, v) for (kind, key), v in self.region_rows.items()]
        runtime.load([ShardHead(0, 1, 0)], rows, self.now)
        return runtime

    def restart_region(self, *, connect: bool = True) -> None:
        """Crash and restart the region. Uncommitted state is lost and all sessions close."""
        self.disconnect()
        for node in self.nodes.values():
            node.session = 0
        self.region = self._start_region()
        if connect:
            self.connect()
        for node in self.nodes.values():
            if node.is_up:
                self.attach(node)
        self.settle()

    def restart_federation(self, *, connect: bool = True) -> None:
        """Crash and restart the federation."""
        self.disconnect()
        self.federation = self._start_federation()
        if connect:
            self.connect()

    def connect(self) -> None:
        """Connect the region to the federation."""
        self.last_session += 1
        self.is_connected, self.federation_session = True, self.last_session
        hello = RegionHello(
            region="suzhou",
            incarnation=f"r{self.region_incarnation}",
            jurisdiction="CN/CN-JS/park",
            software="1",
            protocol_min=1,
            protocol_max=1,
            features=declared_features(),
        )
        welcome = FederationHello(replica="fed-1", software="1", protocol=1, generation=1)
        self.correlation_ids += 1
        self.federation.push(
            SessionOpened(
                correlation_id=self.correlation_ids,
                session=self.last_session,
                hello=hello,
                welcome=welcome,
            )
        )
        self.region.push(FederationConnected(session_id=self.last_session, replica="fed-1"))
        self.settle()
        self._heartbeat()
        self.settle()

    def disconnect(self) -> None:
        """Disconnect the region from the federation."""
        self.is_connected = False
        self.federation.push(SessionClosed(session=self.federation_session, region="suzhou"))
        self.region.push(FederationDisconnected(session_id=self.federation_session))
        self.settle()

    def attach(self, node: ScriptedNode, *, lists_runs: bool = True) -> None:
        """Connect a node to the region."""
        self.last_session += 1
        node.is_up, node.session = True, self.last_session
        self.region.push(
            NodeConnected(session_id=node.session, hello=node.hello(lists_runs=lists_runs))
        )
        self.settle()

    def disconnect_node(self, name: str) -> None:
        """Disconnect a node. Its runs continue."""
        node = self.nodes[name]
        self.region.push(NodeDisconnected(session_id=node.session, node=name))
        node.session = 0
        self.settle()

    def kill(self, name: str) -> None:
        """Kill all processes of a node, including its tasks."""
        node = self.nodes[name]
        self.region.push(NodeDisconnected(session_id=node.session, node=name))
        node.is_up, node.session = False, 0
        node.runs.clear()
        node.supervisor += 1
        self.settle()

    # --- Messages --------------------------------------------------------------------------------

    def settle(self) -> None:
        """Deliver messages until both cores are idle."""
        while self._process_batch(self.federation, self.federation_rows, self._from_federation) or (
            self._process_batch(self.region, self.region_rows, self._from_region)
        ):
            pass

    def _process_batch(
        self,
        runtime: Runtime,
        rows: dict[tuple[str, str], object],
        dispatch: Callable[[object], None],
    ) -> bool:
        if runtime.begin_batch() is None:
            return False
        commits = runtime.decide({}, self.now)
        for change in (change for commit in commits for change in commit.changes):
            match change:
                case Put(kind=kind, key=key, body=body):
                    rows[(kind, key)] = self.values[int(body)]
                case Delete(kind=kind, key=key):
                    rows.pop((kind, key), None)
        released = runtime.on_committed()
        for effect in released.effects:
            dispatch(effect)
        return True

    def _from_federation(self, effect: object) -> None:
        match effect:
            case Reply(correlation_id, value):
                self.responses[correlation_id] = value
            case Fail(correlation_id, error):
                self.responses[correlation_id] = error
            case ReadGrant():
                grant = self.federation_rows["grant", effect.sha256]
                assert isinstance(grant, bytes)
                self.federation.push(GrantRead(task=effect.task, epoch=effect.epoch, grant=grant))
            case SendAssignment() if self.is_connected:
                self._assign(effect)
            case Send(message=ResyncRequest()) if self.is_connected:
                self.send_to_federation(ResyncPage())  # A region of the same backup knows no more.
            case Send() if self.is_connected and not isinstance(effect.message, FederationHello):
                if isinstance(effect.message, LeaseGrant):
                    assert effect.message.lease_ms
                self.region.push(
                    FederationMessage(session_id=self.federation_session, message=effect.message)
                )

    @property
    def region_session(self) -> int:
        """ID of the region core's current federation session."""
        core = self.region.core
        assert isinstance(core, RegionCore)
        return core.sessions.own.id

    def _assign(self, effect: SendAssignment) -> None:
        run, spec = effect.task.run, effect.task.spec
        assert run is not None
        assert spec is not None
        assignment = Assignment(
            task=str(effect.task.name),
            epoch=run.token.epoch,
            shard=0,
            shard_epoch=1,
            offer=effect.offer,
            variant=run.variant,
            local_retries=effect.local_retries,
            index=effect.task.index,
            spec=b"",
            principal="p",
            payer=effect.task.project,
            checkpoint=effect.task.checkpoint,
            last_seen=effect.last_seen,
        )
        grant = parse_grant(effect.grant)
        self.region.push(
            Assigned(
                session_id=self.region_session,
                assignment=assignment,
                spec=spec,
                budget_ms=grant.budget_ms,
                compute_units=grant.compute_units,
                grant_sha256=grant.sha256,
            )
        )

    def send_to_federation(self, message: object) -> None:
        core = self.federation.core
        assert isinstance(core, FederationCore)
        member = core.fleet.members.get("suzhou")
        connect = member.session if member else 0
        self.federation.push(MessageReceived(session=connect, region="suzhou", message=message))  # type: ignore[arg-type] # a FromRegion

    def _from_region(self, effect: object) -> None:
        match effect:
            case ToFederation(message=message) if self.is_connected:
                self.send_to_federation(message)
            case Reply(correlation_id, value):
                self.responses[correlation_id] = value
            case Fail(correlation_id, error):
                self.responses[correlation_id] = error
            case ToNode(node=name, message=message):
                node = self.nodes[name]
                if node.is_up and node.session:
                    self._deliver_to_node(node, message)

    def _deliver_to_node(self, node: ScriptedNode, message: object) -> None:
        node.received.append(message)
        match message:
            case StartRun():
                if node.start(message, self.now_ns):
                    self._report_state(node, message, RunState.STARTING)
                self._report_state(node, message, RunState.RUNNING)
            case StopRun() if message.task in node.runs:
                self._stop(node, message)
            case StopRun() if node.reports_unknown_runs:
                self._report_state(node, message, RunState.ENDED, {Evidence.LOST: "1"})
            case AckRun(task=task, token=token) if task in node.runs:
                if node.runs[task].token == token:
                    del node.runs[task]

    def _stop(self, node: ScriptedNode, command: StopRun) -> None:
        if node.cannot_kill:
            left = {Evidence.UNKILLABLE: "1", Evidence.LOST: "1"}
            self._report_state(node, node.runs[command.task], RunState.ENDED, left)
        elif node.stop_takes_ms:
            takes_ms = min(node.stop_takes_ms, command.notice_ms)
            node.stopping.setdefault(command.task, self.now_ns + takes_ms * MS)
        else:
            self.end(node.id, command.task, signal=15, evidence={Evidence.STOPPED: "1"})

    def _end_checkpointed(self) -> None:
        """End the stopping runs that have finished their checkpoint."""
        for node in self.nodes.values():
            for task, due_ns in list(node.stopping.items()):
                if due_ns <= self.now_ns:
                    del node.stopping[task]
                    ran_ms = (self.now_ns - node.started_ns[task]) // MS
                    self.end(
                        node.id, task, signal=15, evidence={Evidence.STOPPED: "1"}, ran_ms=ran_ms
                    )

    def _report_state(
        self,
        node: ScriptedNode,
        command: StartRun | StopRun,
        state: RunState,
        evidence: dict[Evidence, str] | None = None,
    ) -> None:
        update = AgentRunUpdate(
            task=command.task,
            token=command.token,
            state=state,
            started_ms=self.now.utc_ms,
            evidence=evidence or {},
        )
        self._from_node(node, update)

    def _from_node(self, node: ScriptedNode, message: FromAgent) -> None:
        if not node.is_mute:
            self.region.push(NodeMessage(session_id=node.session, node=node.id, message=message))

    def end(
        self,
        name: str,
        task: str,
        *,
        exit_code: int | None = None,
        signal: int = 0,
        evidence: dict[Evidence, str] | None = None,
        ran_ms: int = 1_000,
    ) -> None:
        """End a run on a node and report its final usage sample."""
        node = self.nodes[name]
        command = node.runs[task]
        sample = UsageSample(
            task=task,
            token=command.token,
            interval=1,
            start_ms=self.now.utc_ms - ran_ms,
            end_ms=self.now.utc_ms,
            boot_ms=ran_ms,
            cpu_used_ms=ran_ms // 2,
            memory_peak=1 << 20,
            final=True,
        )
        update = AgentRunUpdate(
            task=task,
            token=command.token,
            state=RunState.ENDED,
            ended_ms=self.now.utc_ms,
            boot_ms=ran_ms,
            exit_code=exit_code,
            signal=signal,
            evidence=evidence or {},
        )
        for message in (sample, update):
            self._from_node(node, message)
        self.settle()

    def checkpoint(self, name: str, task: str, step: int, written_ms: int) -> None:
        """Report that a run has written a checkpoint."""
        node = self.nodes[name]
        offer = CheckpointOffer(
            task=task,
            token=node.runs[task].token,
            step=step,
            manifest="ab" * 32,
            size=10,
            written_boot_ms=written_ms,
        )
        self._from_node(node, offer)
        self.settle()

    # --- Requests and queries --------------------------------------------------------------------

    def request(
        self, make_event: Callable[[int], object], request: Request | None = None
    ) -> object:
        """Send a request to the federation and return the response."""
        self.correlation_ids += 1
        self.federation.push(make_event(self.correlation_ids), request)
        self.settle()
        return self.responses.get(self.correlation_ids)

    def region_request(
        self, make_event: Callable[[int], object], request: Request | None = None
    ) -> object:
        """Send a request to the region and return the response."""
        self.correlation_ids += 1
        self.region.push(make_event(self.correlation_ids), request)
        self.settle()
        return self.responses.get(self.correlation_ids)

    def task(self, id_: str) -> Task:
        """Return the last committed state of an active or finished task."""
        rows = self.federation_rows
        value = rows.get(("task", id_)) or rows.get(("done", id_))
        assert isinstance(value, Task)
        return value

    def newest_run(self, id_: str) -> Run:
        """Return the newest run of an assigned task."""
        run = self.task(id_).run
        assert run is not None, "the task was never assigned"
        return run

    def wait_of(self, id_: str) -> Wait | None:
        """Return the reason why an active task is waiting, as the API would report it."""
        core = self.federation.core
        assert isinstance(core, FederationCore)
        return core.explainer.wait_of(self.task(id_), self.now)

    def records(self, kind: str) -> list[dict[str, object]]:
        """Return the region's pending metering records of one kind."""
        bodies = [v for (k, _), v in self.region_rows.items() if k == "pending"]
        parsed = [json.loads(body) for body in bodies if isinstance(body, bytes)]
        return [body for body in parsed if body["kind"] == kind]

    def nodes_running(self, task: str) -> list[str]:
        """Return the nodes on which a task has a running process."""
        return [node.id for node in self.nodes.values() if task in node.runs]
