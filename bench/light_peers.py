"""Agents and regions that are light enough to run thousands in one process.

Each has its own certificate and connection, and uses the production session client with its default
heartbeats, timeouts and backoff. A region also has the production core and metering log, on a store
in memory. Only the work is simulated: a task whose command is `LONG` runs until it is stopped,
`sleep SECONDS` takes that time, and any other task ends after a second.
"""

import asyncio
import math
import random
import sys
from collections import Counter
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

from bench.processes import peer_pki
from devcluster.cluster import Cluster
from edge_agent.adapters.region.connection import RegionConnection
from edge_agent.adapters.region.session import SessionToRegion
from edge_agent.domain.events import HeartbeatSent, RegionDown, RegionMessage, RegionUp
from edge_agent.domain.lease import Lease, LeaseMargin
from intertie.base.backoff import Backoff
from intertie.base.clock import SystemClock, SystemIds
from intertie.base.codec import encode_body
from intertie.base.garbage_collection import tune_for_service
from intertie.base.interfaces import Now
from intertie.billing.metering.intervals import INTERVAL_MS
from intertie.identity.spiffe import federation_dns_name
from intertie.model.pool import Device, NodeCapability
from intertie.model.telemetry import DeviceTelemetry, NodeTelemetry
from intertie.transport.channels import Channels
from intertie.transport.versions import PROTOCOL_MAX, software
from regional.adapters.assignments import AssignmentVerifier, PayloadLoader
from regional.adapters.coalesce import coalesce_run_updates
from regional.adapters.federation_client import ClientDeps, FederationClient
from regional.adapters.hello import region_hello
from regional.adapters.keys import load_keys
from regional.adapters.rows import DECODERS, UNCACHED_KINDS
from regional.adapters.stubs import FederationStubs
from regional.app import SHARDS
from regional.config import Config
from regional.domain.core import RegionCore
from regional.domain.effects import ExternalEffect, ToFederation, ToNode, UsagePending
from regional.domain.events import (
    FederationDisconnected,
    FederationMessage,
    NodeConnected,
    NodeMessage,
)
from regional.metering.publisher import Publisher
from regional.metering.sequence import LogState
from regional.metering.sequencer import Sequencer
from regional.metering.signing import DurableSigner
from regional.metering.store import LogStore
from regional.metering.witness import WitnessClient
from serverlib.config import load
from serverlib.model.agent_session import (
    AgentLease,
    AgentWelcome,
    FromRegionToAgent,
    StartRun,
    StopRun,
)
from serverlib.model.federation_session import (
    Beacons,
    LeaseGrant,
    OfferRequest,
    RoundTrip,
    RttReport,
    RunClosed,
)
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.runtime.runtime import LoadedRow, Runtime
from serverlib.store.open import open_store
from tests.support.fakes.agent import FakeAgent, Run
from tests.support.fakes.peer import cancel
from tests.support.pki import FederationPki
from tests.support.waiting import eventually

JOINS_PER_S = 200
TIMEOUT_S = 180.0
LONG = ("long",)
SHORT_S = 1.0
PROBE_S = 5.0
"""The default of `beacon.interval`."""
GPUS = 8
PLACES = ("DE/DE-HE", "FR/FR-IDF", "CN/CN-GZ", "US/US-VA", "GB/GB-LND")

_clock = SystemClock()
_ids = SystemIds()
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
    ended_runs: int = 0
    closed_runs: int = 0
    """The runs whose end the federation has confirmed to a light region."""
    offer_requests: int = 0
    background: set[asyncio.Task[None]] = field(default_factory=set)

    def spawn(self, work: Coroutine[Any, Any, None]) -> None:
        """Run `work` in the background."""
        task = asyncio.create_task(work)
        self.background.add(task)
        task.add_done_callback(self.background.discard)


class LightNode(FakeAgent):
    """A node with eight GPUs that simulates its runs, and reports their usage each minute.

    Attributes:
        working: The runs that have started and not ended.
        has_started: Set once a run has started since `finish_all`.
    """

    def __init__(self, node: str, channels: Channels, seen: Observed) -> None:
        super().__init__(node, lambda: "", "", channels, _clock, capability=_node(node))
        self.working: set[Run] = set()
        self.has_started = asyncio.Event()
        self._seen = seen

    def finish_all(self) -> None:
        """End all runs successfully."""
        self.has_started.clear()
        for key in list(self.working):
            self._finish(key)

    def _finish(self, key: Run) -> None:
        if key in self.working:
            self.working.remove(key)
            self._seen.ended_runs += 1
            self.end(key[0], ran_ms=1)  # A longer sample could span two minutes.

    def _handle(self, message: FromRegionToAgent) -> None:
        if isinstance(message, StartRun) and (message.task, message.token) not in self.runs:
            self.working.add((message.task, message.token))
            self.has_started.set()
            self._seen.spawn(self._work(message))
        elif isinstance(message, StopRun):
            self.working.discard((message.task, message.token))
            self._seen.stopped_runs.add((message.task, message.token))
        super()._handle(message)

    async def _work(self, start: StartRun) -> None:
        key = (start.task, start.token)
        sampled_ms = _clock.now().utc_ms
        command = start.execution.command
        if command != LONG:
            await asyncio.sleep(float(command[1]) if command[0] == "sleep" else SHORT_S)
            self._finish(key)
            return
        self._seen.long_runs.add(key)
        while key in self.working:
            end_ms = (sampled_ms // INTERVAL_MS + 1) * INTERVAL_MS
            await asyncio.sleep((end_ms - _clock.now().utc_ms) / 1000)
            if key in self.working:
                self.sample(start.task, end_ms - sampled_ms, end_ms=end_ms)
            sampled_ms = end_ms


class LightAgent(LightNode):
    """A node of a real region. It reports the load of its GPUs in each heartbeat."""

    def __init__(self, pki: FederationPki, address: str, node: str, seen: Observed) -> None:
        (region,) = pki.regions
        channels = Channels(pki.identity(f"{region}:node/{node}"), _clock)
        super().__init__(node, channels, seen)
        link = RegionConnection(
            channels, scheduler=address, region=region, trust_domain=pki.trust_domain
        )
        margin = LeaseMargin(10_000, 1_000)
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


def _node(name: str) -> NodeCapability:
    devices = tuple(
        Device(index=index, uuid=f"{name}-{index}", vendor="nvidia", model="H100", memory=80 << 30)
        for index in range(GPUS)
    )
    return NodeCapability(
        cpu=64_000, memory=512 << 30, disk=1 << 40, architecture="x86_64", devices=devices
    )


class _LocalNode(LightNode):
    """A node of a light region, whose core it reaches without a connection."""

    async def serve(self, post: Callable[[object], None]) -> None:
        """Connect, and pass on all messages for the region."""
        post(NodeConnected(session_id=1, hello=self._hello(), protocol=PROTOCOL_MAX))
        while True:
            post(NodeMessage(session_id=1, node=self.node, message=await self._out.get()))

    def receive(self, message: FromRegionToAgent) -> None:
        """Handle a message of the region."""
        if isinstance(message, AgentWelcome):
            self._seen.spawn(self._heartbeat(message.heartbeat_ms / 1000))
        else:
            self._handle(message)


class LightRegion:
    """A region with one node. It has no listeners, and serves no logs, blobs or payloads.

    Attributes:
        node: Its node.
    """

    def __init__(
        self, pki: FederationPki, config: Config, seen: Observed, *, has_beacon: bool
    ) -> None:
        self._config = config
        self._seen = seen
        self._beacon = "127.0.0.1:7173" if has_beacon else ""
        self._beacons = Beacons(beacons=())
        self._incarnation = _ids.uuid7()
        self._channels = Channels(pki.identity(f"{config.region}:scheduler"), _clock)
        self._keys = load_keys(config.state_dir, config.origin, _ids, has_log=False)
        self._log_size = 0
        self.node = _LocalNode("n1", self._channels, seen)
        self._loop: CommitLoop[Any, ExternalEffect] = CommitLoop(
            Runtime(self._make_core, encode_body, hidden_kinds=UNCACHED_KINDS),
            open_store("memory:"),
            _clock,
            shards=SHARDS,
            decoders=DECODERS,
            release=self._dispatch,
        )
        server_name = federation_dns_name(pki.trust_domain)
        self._client = self._make_client(server_name)
        self._make_log(FederationStubs(self._channels, config.federation.targets, server_name))

    async def open(self) -> None:
        await self._loop.start()
        self._seen.spawn(self.node.serve(self._loop.post))
        self._client.start()
        self._publisher.start()
        if self._beacon:
            self._seen.spawn(self._probe_forever())

    async def close(self) -> None:
        for part in (self._client, self._publisher, self._sequencer, self._loop):
            await part.stop()
        await self._channels.close()

    @property
    def is_cosigned(self) -> bool:
        """Whether the federation has cosigned a record of the region's log."""
        return self._publisher.cosigned_size > 0

    async def is_metered(self) -> bool:
        """Return whether the federation has cosigned all usage so far."""
        return not await self._log.pending(1) and self._publisher.cosigned_size >= self._log_size

    async def wait_for_backlog(self, limit: int, /) -> None:
        """Wait until the core has at most `limit` events queued."""
        await self._loop.wait_for_backlog(limit)

    def post(self, event: object) -> None:
        """Observe an event from the session client, and pass it to the core."""
        match event:
            case FederationMessage(message=LeaseGrant()):
                self._seen.leased.add(self._config.region)
            case FederationMessage(message=OfferRequest()):
                self._seen.offer_requests += 1
            case FederationMessage(message=RunClosed()):
                self._seen.closed_runs += 1
            case FederationDisconnected():
                self._seen.leased.discard(self._config.region)
                self._seen.dropped += 1
        self._loop.post(event)

    def _make_core(self, loaded: Iterable[LoadedRow], now: Now) -> RegionCore:
        site = self._config.as_site(self._incarnation, software())
        return RegionCore(loaded, now, site=site, timing=self._config.as_timing())

    def _make_client(self, server_name: str) -> FederationClient:
        config = self._config
        unused: Any = None
        deps = ClientDeps(
            core=self,
            store=self._loop.store,
            reader=unused,
            assignments=AssignmentVerifier(config.region, lambda: config.statement_keys),
            payloads=PayloadLoader(config.region, unused, unused),
            hello=lambda: region_hello(
                config, self._incarnation, self._keys, self._beacon, None, self._loop
            ),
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
        (target,) = config.federation.targets
        timeout_s = config.timing.hello_timeout / 1000
        return FederationClient(target, server_name, deps, hello_timeout_s=timeout_s)

    def _make_log(self, stubs: FederationStubs) -> None:
        config = self._config
        key = self._keys.log
        log = LogStore(self._loop.store, lambda: self._loop.heads, config.origin, config.region)
        self._log = log

        async def start_sequencer(*_: int) -> None:
            self._sequencer.start()

        self._publisher = Publisher(
            log,
            WitnessClient(
                stubs.metering,
                _clock,
                config.origin,
                lambda: key.history,
                lambda: config.witness_keys,
            ),
            DurableSigner(log, lambda: key.signer),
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
            _ids,
            batch_delay_ms=config.log.batch_delay,
            heartbeat_ms=config.log.heartbeat,
            on_append=self._on_append,
            alarm=print,
        )

    def _on_append(self, state: LogState) -> None:
        self._log_size = state.size
        self._publisher.on_append(state)

    def _dispatch(self, effects: Sequence[ExternalEffect], _entries: object) -> None:
        for effect in coalesce_run_updates(effects):
            match effect:
                case ToFederation():
                    self._client.send(effect.session_id, effect.message)
                case ToNode():
                    self.node.receive(effect.message)
                case UsagePending():
                    self._sequencer.wake()

    async def _probe_forever(self) -> None:
        while True:
            await asyncio.sleep(PROBE_S * _rng.uniform(0.75, 1.25))
            p95_us = _rng.randrange(20_000, 22_000)
            trips = tuple(
                RoundTrip(region=beacon.region, p50_us=19_000, p95_us=p95_us, samples=60)
                for beacon in self._beacons.beacons
            )
            self._client.send(self._client.number, RttReport(round_trips=trips))


def light_regions(
    cluster: Cluster, count: int, seen: Observed, *, has_beacon: bool = False
) -> list[LightRegion]:
    """Return regions for the federation of `cluster`, with default settings and not yet open."""
    names = [f"region-{number:04d}" for number in range(count)]
    pki = peer_pki(cluster, names)
    keys = cluster.layout.process("federation") / "keys"
    shared = [
        f"trust_domain={pki.trust_domain}",
        f'federation.endpoints=["{cluster.description.endpoints[0]}"]',
        f'federation.grant_keys=["{(keys / "grant.pub").read_text().strip()}"]',
        f'federation.witnesses=["{(keys / "witness.vkey").read_text().strip()}"]',
    ]
    regions = []
    for name in names:
        place = f"{_rng.choice(PLACES)}/{name}"
        own = [f"region={name}", f"jurisdiction={place}", f"state_dir={pki.path / name}"]
        config = load(Config, flags=[*shared, *own], environment={})
        regions.append(LightRegion(pki, config, seen, has_beacon=has_beacon))
    return regions


def light_agents(cluster: Cluster, count: int, seen: Observed) -> list[LightAgent]:
    """Return agents for the region of `cluster`, which are not yet open."""
    pki = peer_pki(cluster)
    address = f"127.0.0.1:{cluster.description.region.grpc}"
    return [LightAgent(pki, address, f"node-{number:05d}", seen) for number in range(count)]


@asynccontextmanager
async def connected(
    peers: Sequence[LightAgent | LightRegion], seen: Observed
) -> AsyncIterator[None]:
    """Open the peers and wait until each has a lease. Close them after the block."""
    tune_for_service()  # A full collection in this process would pause all peers at once.
    try:
        for peer in peers:
            await peer.open()
            await asyncio.sleep(1 / JOINS_PER_S)
        await eventually(
            lambda: len(seen.leased) == len(peers), TIMEOUT_S, 0.05, what="a lease for each peer"
        )
        yield
    finally:
        errors = (each.last_error for each in seen.sessions)
        for message, count in Counter(exc.message for exc in errors if exc).most_common(5):
            print(f"{count} times: {message}", file=sys.stderr)
        await cancel(*seen.background)
        await asyncio.gather(*(peer.close() for peer in peers))
