"""Simulated region server: the production core, its federation session and its agent sessions.

Replaces the production server and adapters, and contains no decision logic. It connects, renews the
lease, numbers sessions and decodes assignments. Pending usage records are never appended to a
metering log: they stay in the store, where the checkers read them.
"""

import json
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Protocol

from intertie.metering.grant import SignedGrant
from intertie.model.agent_session import AgentHello, FromRegionToAgent
from intertie.model.circuit_breaker import CircuitBreakerChanged
from intertie.model.federation_session import (
    RESTORES,
    FederationHello,
    FromRegion,
    LeaseGrant,
    LeaseRenew,
    RegionHello,
    ResyncPage,
    ResyncRequest,
    ResyncRun,
)
from intertie.model.pool import Summary
from intertie.ports import Now
from intertie.runtime.runtime import Core, LoadedRow
from intertie.twin.engine.history import Guarded, Sent
from intertie.twin.engine.host import Host
from intertie.twin.engine.network import End, Network, Stream
from intertie.twin.engine.recorder import Recorder
from intertie.twin.services.federation import FederationPart
from intertie.twin.services.messages import Handed
from regional.domain.admission.lending import LENDING, POOL, RECLAIM
from regional.domain.admission.residency import POLICY
from regional.domain.core import DONE, GRANT, PENDING, RUN, SHARD, RegionCore
from regional.domain.events import (
    Alarm,
    Assigned,
    CloseFederationSession,
    FederationConnected,
    FederationDisconnected,
    FederationMessage,
    LogReplayed,
    NodeConnected,
    NodeDisconnected,
    NodeMessage,
    ReconnectNodes,
    RenewalSent,
    ToFederation,
    ToNode,
    UsagePending,
)
from regional.domain.failures.owner import LEADER
from regional.domain.nodes.fencing import UNFENCED
from regional.domain.nodes.leases import LEASED
from regional.domain.nodes.pool import METERED
from regional.domain.nodes.quarantine import QUARANTINED
from regional.domain.nodes.removal import REMOVED
from regional.domain.restore.in_doubt import AWAITED
from regional.domain.restore.reconciler import RESTORED
from regional.domain.restore.replay import LogReplay
from regional.domain.runs.gangs import build_update
from regional.domain.runs.run import RegionRun, key_of
from regional.domain.session import HIGH_WATER
from regional.domain.settings import Site, Timing

FIRST_DIAL_MS, MOST_DIAL_MS = 200, 1_000
RENEWALS = 6
SILENT_HEARTBEATS = 3
RECALLED_RUNS = 3
"""Runs per resync page. It is small so that many events happen between pages."""


class Replica(Protocol):
    """A federation server that a region can connect to."""

    host: Host

    def accept(self, stream: Stream, hello: RegionHello) -> None:
        """Handle a new session."""
        ...

    def heard(self, stream: Stream, message: object) -> None:
        """Handle a message from the region."""
        ...

    def closed(self, stream: Stream) -> None:
        """Handle the end of the session."""
        ...


@dataclass(slots=True)
class _NodeLink:
    number: int
    hello: AgentHello
    stream: Stream
    heard_ns: int


class RegionPart:
    """The server of one region."""

    kinds: Sequence[str] = (
        RUN,
        UNFENCED,
        REMOVED,
        QUARANTINED,
        LENDING,
        RECLAIM,
        POOL,
        POLICY,
        HIGH_WATER,
        LEADER,
        METERED,
        LEASED,
        RESTORED,
        AWAITED,
    )
    shards: Sequence[int] = (SHARD,)
    unseen = frozenset({DONE, PENDING, GRANT})

    def __init__(
        self,
        host: Host,
        jurisdiction: str,
        timing: Timing,
        network: Network,
        replicas: Sequence[FederationPart],
        recorder: Recorder,
    ) -> None:
        self.host = host
        self.region = host.name
        """Region ID."""
        self.jurisdiction = jurisdiction
        self.timing = timing
        self._network = network
        self._replicas: Sequence[Replica] = replicas
        self._dialled = 0
        self._recorder = recorder
        self._stream: Stream | None = None
        self._number = 0
        self._numbers = 0
        self._seq = 0
        self._renew_ms = 1_000.0
        self._renewing = 0
        self._dial_ms = FIRST_DIAL_MS
        self._nodes: dict[str, _NodeLink] = {}
        self._node_numbers = 0
        self._read_for: RegionCore | None = None
        self.mirrored = 0
        """Number of metering records in the mirror: those written before the last lease grant."""
        self.fetched: Sequence[bytes] = ()
        """Metering records that are in the mirror but not in the restored backup."""

    @property
    def incarnation(self) -> str:
        """ID of the current process incarnation."""
        return f"{self.region}-{self.host.starts}"

    # --- Process lifecycle ---

    def make_core(self, loaded: Iterable[LoadedRow], now: Now) -> Core:
        """Create the core, and close all sessions so that they are opened again."""
        self._hang_up()
        self._recorder.add(Guarded(self._recorder.now_ms, self.region, is_frozen=False))
        site = Site(
            region=self.region, jurisdiction=self.jurisdiction, incarnation=self.incarnation
        )
        return RegionCore(loaded, now, site=site, timing=self.timing)

    def started(self) -> None:
        """Start connecting to the federation."""
        self._numbers = self._node_numbers = self._seq = self._renewing = 0
        self._dial_ms = FIRST_DIAL_MS
        self.host.later(50 * self.host.rng.random(), self._dial)

    def ended(self) -> None:
        """Close all sessions."""
        self._hang_up()

    def _hang_up(self) -> None:
        if self._stream is not None:
            self._stream.close(0)
        self._close_nodes()

    def _close_nodes(self) -> None:
        for link in list(self._nodes.values()):
            link.stream.close(1)

    # --- Session with the federation ---

    def reach(self, replicas: Sequence[Replica]) -> Sequence[Replica]:
        """Reconnect to a different list of replicas. Return the previous list."""
        before, self._replicas = self._replicas, replicas
        if self._stream is not None:
            self._stream.close(0)
        return before

    @property
    def _federation(self) -> Replica:
        """The current replica. The region moves to the next one after each connection failure."""
        return self._replicas[self._dialled % len(self._replicas)]

    def _dial(self) -> None:
        host, federation = self.host, self._federation
        if self._stream is not None:
            return
        is_open = self._network.connects(host.name, federation.host.name)
        is_there = federation.host.is_up and not federation.host.is_frozen
        core = host.drive.core
        if not isinstance(core, RegionCore) or not is_open or not is_there:
            self._dial_again()
            return
        stream = Stream(
            self._network,
            End(host, self._heard, self._closed, 10_000),
            End(
                federation.host,
                lambda m: federation.heard(stream, m),
                lambda: federation.closed(stream),
                6_000,
            ),
        )
        self._stream, self._number = stream, 0
        hello = RegionHello(
            region=self.region,
            incarnation=self.incarnation,
            jurisdiction=self.jurisdiction,
            software="1",
            protocol_min=1,
            protocol_max=1,
            features=(RESTORES,),
            high_water=core.session.high_water,
        )
        self._network.loop.after(
            self._network.delay_ms, federation.host.do, federation.accept, stream, hello
        )

    def _dial_again(self) -> None:
        self._dialled += 1
        self.host.later(self._dial_ms * (0.5 + self.host.rng.random() / 2), self._dial)
        self._dial_ms = min(self._dial_ms * 2, MOST_DIAL_MS)

    def _closed(self) -> None:
        number, self._stream, self._number = self._number, None, 0
        if not self.host.is_up:
            return
        if number:
            self._dial_ms = FIRST_DIAL_MS
            self.host.push(FederationDisconnected(session_id=number))
        self._dial_again()

    def _heard(self, message: object) -> None:
        host = self.host
        match message:
            case FederationHello():
                self._numbers += 1
                self._number = self._numbers
                host.push(
                    FederationConnected(
                        session_id=self._number,
                        replica=message.replica,
                        generation=message.generation,
                        shard_epoch=message.shard_epoch,
                        supports_resync=True,
                    )
                )
            case _ if not self._number:
                return
            case Handed():
                host.push(
                    Assigned(
                        session_id=self._number,
                        assignment=message.assignment,
                        spec=message.spec,
                        budget_ms=message.budget_ms,
                        grant_sha256=message.grant_sha256,
                        signed=SignedGrant(message.grant, 0, (), b""),
                    )
                )
            case ResyncRequest():
                self._send_up(self._recalled(message.page))
            case _:
                if isinstance(message, LeaseGrant) and message.lease_ms > 0:
                    self._renew_ms = max(100.0, message.lease_ms / RENEWALS)
                    self._meet_the_mirror()
                host.push(
                    FederationMessage(session_id=self._number, message=message)  # type: ignore[arg-type] # the federation sends only those
                )

    def _meet_the_mirror(self) -> None:
        """Push the metering log to the mirror. After a restore, replay the mirror's records."""
        self.mirrored = len(self.host.disk.rows.get(PENDING, ()))
        core = self.host.drive.core
        if (
            not isinstance(core, RegionCore)
            or not core.restore.in_progress
            or core.restore.is_replayed
        ):
            return
        if self._read_for is core:
            return
        self._read_for, found = core, LogReplay(core.runs.values())
        for body in self.fetched:
            found.add(json.loads(body))
        self.host.push(
            LogReplayed(
                correlation_id=0, known_runs=found.known_runs(), unknown_runs=found.unknown_runs()
            )
        )

    def _recalled(self, page: str) -> ResyncPage:
        """Return a page of open and closed guest runs. `page` is the last key of the previous page."""
        disk = self.host.disk
        kept = {r.key: r.value for r in disk.load((DONE, RUN)) if isinstance(r.value, RegionRun)}
        grants = [row for row in disk.load((GRANT,)) if row.key > page][:RECALLED_RUNS]
        runs = []
        for row in grants:
            assert isinstance(row.value, SignedGrant), "unexpected row type"
            head = kept[row.key]
            ranks = [
                kept[key_of(head.task, head.token.epoch, n)] for n in range(head.resources.nodes)
            ]
            runs.append(
                ResyncRun(update=build_update(ranks), variant=head.variant, grant=row.value.grant)
            )
        return ResyncPage(page=page, runs=tuple(runs), next=grants[-1].key if grants else "")

    def _renew(self, number: int) -> None:
        if number != self._number or self._stream is None:
            return
        self._seq += 1
        self.host.push(RenewalSent(seq=self._seq, sent_ns=self.host.clock.boot_ns))
        self._send_up(LeaseRenew(seq=self._seq))
        self.host.later(self._renew_ms, self._renew, number)

    def _send_up(self, message: FromRegion) -> None:
        if self._stream is not None:
            recorder = self._recorder
            recorder.add(Sent(recorder.now_ms, self.region, self._federation.host.name, message))
            self._stream.send(0, message)

    # --- Sessions with agents ---

    def accept(self, stream: Stream, hello: AgentHello) -> None:
        """Accept an agent's session, unless another incarnation of it is still sending heartbeats."""
        before = self._nodes.get(hello.node)
        now_ns = self._network.loop.now_ns
        if before is not None:
            lives = now_ns - before.stream.ends[1].heard_ns < (
                SILENT_HEARTBEATS * self.timing.heartbeat_ms * 1_000_000
            )
            if before.hello.incarnation != hello.incarnation and lives:
                stream.close(1)
                return
            before.stream.close(1)
        self._node_numbers += 1
        self._nodes[hello.node] = _NodeLink(self._node_numbers, hello, stream, now_ns)
        self.host.push(NodeConnected(session_id=self._node_numbers, hello=hello))

    def node_closed(self, stream: Stream) -> None:
        """Notify the core that an agent's session has closed."""
        for node, link in list(self._nodes.items()):
            if link.stream is stream:
                del self._nodes[node]
                self.host.push(NodeDisconnected(session_id=link.number, node=node))

    def node_heard(self, stream: Stream, message: object) -> None:
        """Pass an agent's message to the core."""
        for node, link in self._nodes.items():
            if link.stream is stream:
                self.host.push(
                    NodeMessage(session_id=link.number, node=node, message=message)  # type: ignore[arg-type] # agents send only those
                )
                return

    # --- Effects ---

    def release(self, effect: object) -> None:
        """Execute an effect of the core."""
        match effect:
            case ToFederation(session_id=number, message=message):
                if number == self._number:
                    self._send_up(message)
                    if isinstance(message, Summary) and number != self._renewing:
                        self._renewing = number  # All runs are reported before the summary.
                        self._renew(number)
            case ToNode(node=node, session_id=number, message=to_node):
                self._send_down(node, number, to_node)
            case CloseFederationSession(session_id=number):
                if number == self._number and self._stream is not None:
                    self._stream.close(0)
            case ReconnectNodes():
                self._close_nodes()
            case UsagePending() | Alarm():
                pass
            case CircuitBreakerChanged(frozen=frozen):
                entry = Guarded(self._recorder.now_ms, self.region, is_frozen=frozen)
                self._recorder.add(entry)
            case _:
                raise AssertionError(f"unknown effect {type(effect).__name__}")

    def _send_down(self, node: str, number: int, message: FromRegionToAgent) -> None:
        link = self._nodes.get(node)
        if link is not None and link.number == number:
            self._recorder.add(Sent(self._recorder.now_ms, self.region, node, message))
            link.stream.send(1, message)
