"""Agents and regions that are light enough to run thousands in one process.

Each has its own certificate and connection, and uses the production session client with its default
heartbeats, timeouts and backoff. Only the work is simulated: a task whose command is `LONG` runs
until it is stopped, and any other task ends after a second.
"""

import asyncio
import math
import random
from collections.abc import Coroutine
from dataclasses import dataclass, field
from typing import Any

from edge_agent.adapters.region.connection import RegionConnection
from edge_agent.adapters.region.session import SessionToRegion
from edge_agent.domain.events import HeartbeatSent, RegionDown, RegionMessage, RegionUp
from edge_agent.domain.lease import Lease, LeaseMargin
from intertie.base.backoff import Backoff
from intertie.base.clock import SystemClock, SystemIds
from intertie.base.values import changed
from intertie.billing.metering.intervals import INTERVAL_MS
from intertie.billing.metering.log.note import NoteKey, Signer
from intertie.identity.spiffe import federation_dns_name
from intertie.model.agent_session import AgentLease, StartRun, StopRun
from intertie.model.federation_session import (
    Assign,
    Beacons,
    CancelRun,
    FromRegion,
    LeaseGrant,
    RegionHello,
    RoundTrip,
    RttReport,
)
from intertie.model.pool import Device, NodeCapability
from intertie.model.shards import METERING_LOG_SHARD
from intertie.model.telemetry import DeviceTelemetry, NodeTelemetry
from intertie.transport.channels import Channels
from regional.adapters.federation_client import ClientDeps, FederationClient
from regional.adapters.stubs import FederationStubs
from regional.domain.events import FederationConnected, FederationDisconnected, FederationMessage
from regional.metering.publisher import Publisher
from regional.metering.sequencer import Sequencer
from regional.metering.signing import DurableSigner
from regional.metering.store import LogStore
from regional.metering.witness import WitnessClient
from serverlib.store.open import open_store
from tests.support.fakes.agent import FakeAgent
from tests.support.fakes.peer import cancel
from tests.support.fakes.region_client import FakeRegion
from tests.support.pki import FederationPki

LONG = ("long",)
SHORT_S = 1.0
SUMMARY_S, PROBE_S, LOG_HEARTBEAT_MS = 2.0, 5.0, 60_000
"""The defaults of `timing.summary_interval`, `beacon.interval` and `log.heartbeat`."""
GPUS = 8
PLACES = ("DE/DE-HE", "FR/FR-IDF", "CN/CN-GZ", "US/US-VA", "GB/GB-LND")

_clock = SystemClock()
_rng = random.Random(0)
_LOADS = [
    NodeTelemetry(
        devices=tuple(
            DeviceTelemetry(
                index=index, utilization=step / 100, memory=0.5, temperature=60, clock=1980
            )
            for index in range(GPUS)
        ),
        cpu_pressure=0.1,
    )
    for step in range(100)
]
"""Readings differ from one heartbeat to the next, as on a busy node."""


@dataclass
class Observed:
    """What all peers have seen of their server."""

    leased: set[str] = field(default_factory=set)
    """The peers that got a lease in their current session."""
    dropped: int = 0
    """The number of sessions that have ended."""
    sessions: list[SessionToRegion] = field(default_factory=list)
    """The sessions of all agents, kept to report their last connection errors."""
    lease_left_s: float = math.inf
    """The least time for which an agent could have kept its `move` runs when it got a renewal."""
    long_runs: set[object] = field(default_factory=set)
    stopped_runs: set[object] = field(default_factory=set)
    background: set[asyncio.Task[None]] = field(default_factory=set)

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Run `work` in the background."""
        task = asyncio.create_task(work)
        self.background.add(task)
        task.add_done_callback(self.background.discard)


class LightAgent(FakeAgent):
    """A node with eight GPUs. It reports their load in each heartbeat, and usage each minute."""

    def __init__(self, pki: FederationPki, address: str, node: str, seen: Observed) -> None:
        (region,) = pki.regions
        channels = Channels(pki.identity(f"{region}:node/{node}"), _clock)
        super().__init__(node, lambda: address, "", channels, _clock, capability=_node(node))
        link = RegionConnection(
            channels, scheduler=address, region=region, trust_domain=pki.trust_domain
        )
        self._seen, margin = seen, LeaseMargin(10_000, 1_000)
        self._lease = Lease(margin)
        self._session = SessionToRegion(
            link.session_stub,
            link.to_error,
            self._hello,
            self._on_event,
            margin=margin,
            clock=_clock,
            backoff=Backoff(rng=_rng),
        )
        seen.sessions.append(self._session)
        self._session.telemetry = lambda: _rng.choice(_LOADS)

    async def open(self) -> None:
        self._session.start()

    async def close(self) -> None:
        await self._session.stop()
        await cancel(self._task)
        await self._channels.close()

    def _on_event(self, event: object) -> None:
        match event:
            case HeartbeatSent():
                self._lease.on_heartbeat_sent(event.seq, event.sent_ns)
            case RegionMessage(message=AgentLease() as lease):
                self._on_lease(lease)
            case RegionMessage(message=StartRun() as start):
                is_new = (start.task, start.token) not in self.runs
                self._start(start)
                if is_new:
                    self._seen.spawn(self._work(start))
            case RegionMessage(message=StopRun() as stop):
                self._seen.stopped_runs.add((stop.task, stop.token))
                self._stop(stop)
            case RegionMessage():
                self._handle(event.message)
            case RegionUp():
                self._resend()
                self._task = asyncio.create_task(self._forward())
            case RegionDown() if self._task is not None:
                self._task.cancel()
                self._seen.leased.discard(self.node)
                self._seen.dropped += 1

    def _on_lease(self, lease: AgentLease) -> None:
        seen, stop_at_ns = self._seen, self._lease.stop_at_ns
        if not self._lease.on_heartbeat_ack(lease.seq, lease.lease_ms):
            return
        seen.leased.add(self.node)
        if stop_at_ns:
            left_s = (stop_at_ns - _clock.now().boot_ns) / 1e9
            seen.lease_left_s = min(seen.lease_left_s, left_s)
            if left_s <= 0:  # A supervisor would have stopped them.
                seen.stopped_runs |= seen.long_runs & self.runs.keys()

    async def _forward(self) -> None:
        while True:
            self._session.reply(await self._out.get())

    async def _work(self, start: StartRun) -> None:
        key, sampled_ms = (start.task, start.token), _clock.now().utc_ms
        if start.execution.command != LONG:
            await asyncio.sleep(SHORT_S)
            self.end(start.task, ran_ms=1)  # A longer sample could span two minutes.
            return
        self._seen.long_runs.add(key)
        while key in self.runs:
            end_ms = (sampled_ms // INTERVAL_MS + 1) * INTERVAL_MS
            await asyncio.sleep((end_ms - _clock.now().utc_ms) / 1000)
            if key in self.runs:
                self.sample(start.task, end_ms - sampled_ms, end_ms=end_ms)
            sampled_ms = end_ms


def _node(name: str) -> NodeCapability:
    devices = tuple(
        Device(index=index, uuid=f"{name}-{index}", vendor="nvidia", model="H100", memory=80 << 30)
        for index in range(GPUS)
    )
    return NodeCapability(
        cpu=64_000, memory=512 << 30, disk=1 << 40, architecture="x86_64", devices=devices
    )


class LightRegion(FakeRegion):
    """A region that sends summaries and round-trip times, and has its idle log cosigned."""

    def __init__(
        self, pki: FederationPki, address: str, name: str, witness: NoteKey, seen: Observed
    ) -> None:
        self._channels = Channels(pki.identity(f"{name}:scheduler"), _clock)
        server_name = federation_dns_name(pki.trust_domain)
        place = f"{_rng.choice(PLACES)}/{name}"
        super().__init__(self._channels.get(address, server_name), name, place)
        self._seen, self._witness = seen, witness
        self._stubs = FederationStubs(self._channels, [address], server_name)
        self._origin = f"{pki.trust_domain}/region/{name}/metering"
        self._signer = Signer.from_seed(self._origin, _rng.randbytes(32))
        self.log_vkey = self._signer.key.vkey
        self._beacons = Beacons(beacons=())
        unused: Any = None
        this: Any = self
        deps = ClientDeps(
            core=self,
            store=unused,
            reader=unused,
            assignments=this,
            payloads=unused,
            hello=self._hello,
            channels=self._channels,
            clock=_clock,
            rng=_rng,
            on_beacons=lambda beacons: setattr(self, "_beacons", beacons),
            on_bans=lambda _: None,
            on_dial_back=unused,
            delete=unused,
            on_regions_trust=lambda _: None,
            on_routes=lambda *_: None,
        )
        self._client = FederationClient(address, server_name, deps, hello_timeout_s=10)

    async def open(self) -> None:
        self._client.start()
        self._seen.spawn(self._summarise_forever())
        self._seen.spawn(self._probe_forever())
        await self._start_log()

    async def close(self) -> None:
        for part in (self._client, self._publisher, self._sequencer):
            await part.stop()
        await self._channels.close()

    async def _start_log(self) -> None:
        store = open_store("memory:")
        heads = {METERING_LOG_SHARD: await store.acquire(METERING_LOG_SHARD, 0)}
        log = LogStore(store, lambda: heads, self._origin, self.region)

        async def start_sequencer(*_: int) -> None:
            self._sequencer.start()

        self._publisher = Publisher(
            log,
            WitnessClient(
                self._stubs.metering,
                _clock,
                self._origin,
                lambda: [self._signer.key],
                [self._witness],
            ),
            DurableSigner(log, lambda: self._signer),
            _clock,
            _rng,
            on_behind=start_sequencer,
            on_ready=start_sequencer,
            on_cosigned=lambda _: None,
            on_fork=lambda: None,
        )
        self._sequencer = Sequencer(
            log,
            _clock,
            SystemIds(),
            batch_delay_ms=200,
            heartbeat_ms=LOG_HEARTBEAT_MS,
            on_append=self._publisher.on_append,
            alarm=print,
        )
        self._publisher.start()

    @property
    def is_cosigned(self) -> bool:
        """Whether the federation has cosigned a record of the region's log."""
        return self._publisher.cosigned_size > 0

    async def prepare(self, _assign: Assign) -> None:
        """Do nothing, because `read` does not validate the spec."""

    def read(self, number: int, assign: Assign, _now_ms: int) -> FederationMessage:
        """Pass an assignment on without verifying its grant."""
        return FederationMessage(session_id=number, message=assign)

    async def wait_for_backlog(self, _limit: int, /) -> None:
        """Return at once, because events are not queued."""

    def post(self, event: object) -> None:
        """Handle an event from the session client."""
        match event:
            case FederationMessage(message=LeaseGrant()):
                self._seen.leased.add(self.region)
            case FederationMessage():
                self._seen.spawn(self._respond(event))
            case FederationConnected():
                self._seen.spawn(self._resend())
            case FederationDisconnected():
                self._seen.leased.discard(self.region)
                self._seen.dropped += 1

    async def _respond(self, event: FederationMessage) -> None:
        message = event.message
        if isinstance(message, CancelRun):
            self._seen.stopped_runs.add((message.task, message.epoch))
        await self._on(message)
        self.received.clear()
        if isinstance(message, Assign) and (run := self.runs.get(message.assignment.task)):
            if run.spec.run.command == LONG:
                self._seen.long_runs.add((run.task, run.token.epoch))
                return
            await asyncio.sleep(SHORT_S)
            if run.task in self.runs:
                await self.end(run.task)

    async def _resend(self) -> None:
        for run in list(self.runs.values()):
            await self._send_update(run)
        await self.summarise()

    async def _summarise_forever(self) -> None:
        while True:
            await asyncio.sleep(SUMMARY_S * _rng.uniform(0.75, 1))
            await self.summarise()

    async def _probe_forever(self) -> None:
        while True:
            await asyncio.sleep(PROBE_S * _rng.uniform(0.75, 1.25))
            p95_us = _rng.randrange(20_000, 22_000)
            trips = tuple(
                RoundTrip(region=beacon.region, p50_us=19_000, p95_us=p95_us, samples=60)
                for beacon in self._beacons.beacons
            )
            await self.send(RttReport(round_trips=trips))

    def _hello(self) -> RegionHello:
        return changed(super()._hello(), beacon=f"{self.region}.example:7172")

    async def _write(self, message: FromRegion) -> None:
        self._client.send(self._client.number, message)
