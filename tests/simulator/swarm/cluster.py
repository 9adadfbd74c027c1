"""Builds and connects all hosts of a plan."""

import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from edge_agent.domain.lease import LeaseMargin
from federation.domain.routing.prices import NO_PRICES, Prices
from federation.domain.timing import Timing as FederationTiming
from intertie.billing.pricing.prices import PriceList
from intertie.billing.pricing.schedule import WEEK_MINUTES, Schedule
from intertie.model.features import declared_features
from intertie.model.money import Money
from intertie.model.partners import OWN_FEDERATION, federation_of_task, unqualified_task
from intertie.model.pool import Device, NodeCapability
from intertie.model.token import Token
from regional.domain.settings import Timing as RegionTiming
from tests.simulator.engine.clock import HostClock
from tests.simulator.engine.disk import Disk, Rows
from tests.simulator.engine.history import Entry, InternalError, NodeJoined
from tests.simulator.engine.host import EventFactory, Host, IdempotencyKey, OnResponse
from tests.simulator.engine.loop import Loop
from tests.simulator.engine.network import Network
from tests.simulator.engine.recorder import Recorder
from tests.simulator.engine.views import rows_of
from tests.simulator.replicas.replica_set import ReplicaSet
from tests.simulator.services.agent import OLD_CUDA, AgentService
from tests.simulator.services.edge import SimulatedEdge
from tests.simulator.services.federation import FEDERATION, FederationService
from tests.simulator.services.membership import SimulatedMembership
from tests.simulator.services.processes import Kernel
from tests.simulator.services.region import RegionService
from tests.simulator.services.supervisor import Supervisor
from tests.simulator.services.workload import Behaviour, sample_behaviour
from tests.simulator.swarm.plan import (
    DEVICE_MODELS,
    PARTNER,
    NodePlan,
    Plan,
    RegionPlan,
    request_number,
)

KILL_MS, DELTA_MS, AGENT_LEASE_MS = 2_000, 1_000, 6_000
FEDERATION_TIMING = FederationTiming(
    lease_ms=20_000,
    unknown_after_ms=3_000,
    inventory_interval_ms=5_000,
    summary_max_age_ms=10_000,
    savings_delay_ms=2_000,
)
REGION_TIMING = RegionTiming(
    agent_lease_ms=AGENT_LEASE_MS,
    long_lease_ms=14_000,
    planned_stop_lease_ms=40_000,
    kill_ms=KILL_MS,
    delta_ms=DELTA_MS,
    unknown_after_ms=3_000,
    forecast_step_ms=10_000,
    import_stall_ms=20_000,
    partner_wait_ms=15_000,
)
LONG_RUNNING_MS = 3_600_000
GIB = 1 << 30
_PEAK_HOURS = Schedule(
    names=("low", "peak"), starts=tuple(range(0, WEEK_MINUTES, 360)), periods=(0, 1) * 14
)

BehaviourOf = Callable[[str, Token], Behaviour]


@dataclass(slots=True)
class Machine:
    """A worker node: an agent and a supervisor on the same host."""

    plan: NodePlan
    region: str
    host: Host
    agent: AgentService
    supervisor: Supervisor
    is_off: bool = False


class Cluster:
    """A running simulated federation.

    Args:
        plan: The cluster layout and the seed.
        observe: Receives each history entry.
        behaviour_of: Returns the behaviour of a run. By default it is sampled from the plan's
            workload.
        loop: The time line, if another federation shares it.
    """

    def __init__(
        self,
        plan: Plan,
        observe: Callable[[Entry], None],
        behaviour_of: BehaviourOf | None = None,
        loop: Loop | None = None,
    ) -> None:
        self.plan = plan
        self._behaviours = {OWN_FEDERATION: behaviour_of or self._sample_behaviour}
        self._long_running = {request.n for request in plan.requests if request.kind == "end"}
        self._durations = {n: r.ms for n, r in enumerate(plan.requests) if r.kind == "submit"}
        self.loop = loop or Loop()
        self.recorder = Recorder(self.loop, observe)
        self.network = Network(self.loop, self._rng("network"), delay_ms=plan.delay_ms)
        self.hosts: dict[str, Host] = {}
        self.machines: dict[str, Machine] = {}
        self.replica_set: ReplicaSet | None = None
        """The replicas and their shared services, or None for a single federation server."""
        self._federations = self._add_federation()
        tariffs = {region.id: tariff(region.price) for region in plan.regions if region.price}
        if plan.faulty is not None:
            tariffs = {name: replace(t, schedule=_PEAK_HOURS) for name, t in tariffs.items()}
        # Without a default of the same magnitude, tasks would refuse these prices as unusual.
        default = next(iter(tariffs.values()), NO_PRICES)
        for federation in self._federations:
            federation.prices = Prices(default, tariffs)
        self.regions: dict[str, RegionService] = {}
        """The regions that belong to this federation."""
        self.memberships: dict[str, SimulatedMembership] = {}
        """Those regions, and the one that it borrows."""
        for region in plan.regions:
            if region.id != plan.borrowed:
                self._add_region(region)
        for host in self.hosts.values():
            host.start()

    def borrow(self, lender: "Cluster") -> None:
        """Prepare another federation's first region to attach, once its operator adds a partner."""
        region = lender.regions[lender.plan.regions[0].id]
        self.hosts[self.plan.borrowed] = region.host
        self._add_membership(region, self.plan.borrowed, PARTNER).start()
        lender._behaviours[PARTNER] = self._behaviours[OWN_FEDERATION]
        for federation, membership in region.memberships.items():
            membership.edge = SimulatedEdge(federation, region.host)

    def _rng(self, stream: str) -> random.Random:
        return random.Random(f"{self.plan.seed}/{stream}")

    def _host(self, name: str, ppm: int, offset_ms: int, disk: Disk | None = None) -> Host:
        clock = HostClock(self.loop, name, ppm=ppm, offset_ms=offset_ms)
        disk = disk or Disk(self.recorder.commit_observer(name))
        host = Host(
            name,
            self.loop,
            clock,
            disk,
            self._rng(name),
            on_internal_error=self._on_internal_error,
        )
        self.hosts[name] = host
        return host

    @property
    def events(self) -> int:
        """Total number of events that the cores have handled."""
        return sum(host.events for name, host in self.hosts.items() if name != self.plan.borrowed)

    def _on_internal_error(self, host: str, error: str) -> None:
        self.recorder.add(InternalError(self.loop.now_ms, host, error))

    def _add_federation(self) -> Sequence[FederationService]:
        plan, disk = self.plan, Disk(self.recorder.commit_observer(FEDERATION))
        hosts = [self._host(name, plan.federation_ppm, 0, disk) for name in plan.federations]
        if len(hosts) == 1:
            host = hosts[0]
            host.service = federation = FederationService(host, FEDERATION_TIMING, self.recorder)
            return (federation,)
        self.replica_set = ReplicaSet(
            self.loop, self.network, disk, self._rng("shared"), self.recorder
        )
        return self.replica_set.add_replicas(hosts, FEDERATION_TIMING)

    def request(
        self,
        name: str,
        attempt: int,
        make_event: EventFactory,
        on_response: OnResponse,
        idempotency_key: IdempotencyKey,
    ) -> bool:
        """Send a request to a service. Return whether it was delivered.

        For a replicated federation, `attempt` selects the replica.
        """
        host = self.hosts[name]
        if self.replica_set is not None and name == FEDERATION:
            return self.replica_set.request(attempt, make_event, on_response, idempotency_key)
        if not host.is_up or host.is_frozen or host.runtime.core is None:
            return False
        host.request(make_event, on_response, idempotency_key)
        return True

    def list_tasks(self) -> None:
        """Add the leader's view of all tasks to the history."""
        for federation in self._federations:
            federation.list_tasks()

    def _add_region(self, plan: RegionPlan) -> None:
        record_commit = self.recorder.commit_observer(plan.id)

        def on_commit(rows: Rows, events: Sequence[object]) -> None:
            record_commit(rows, events)
            if self.plan.has_copies:
                for federation, membership in region.memberships.items():
                    membership.files.on_commit(rows_of(federation, rows))

        host = self._host(plan.id, plan.ppm, plan.offset_ms, Disk(on_commit))
        region = RegionService(host, plan.jurisdiction, REGION_TIMING, self.network, self.recorder)
        host.service = region
        self._add_membership(region, plan.id, OWN_FEDERATION)
        self.regions[plan.id] = region
        for node in plan.nodes:
            self.add_node(region, node)

    def _add_membership(
        self, region: RegionService, region_id: str, federation: str
    ) -> SimulatedMembership:
        membership = SimulatedMembership(
            region, region_id, self.network, self._federations, self.recorder, federation
        )
        membership.peers = self.memberships
        membership.has_copies = self.plan.has_copies
        region.memberships[federation] = self.memberships[region_id] = membership
        return membership

    def add_node(self, region: RegionService, plan: NodePlan) -> None:
        """Add a machine to a region. The caller starts its host."""
        host = self._host(plan.id, plan.ppm, plan.offset_ms)
        kernel = Kernel(host, region.region, self._behaviour_of, self.recorder)
        supervisor = Supervisor(host, kernel, kill_ms=KILL_MS)
        capability = _capability(plan)
        agent = AgentService(
            host,
            region,
            supervisor,
            self.network,
            capability,
            self.recorder,
            site=region.jurisdiction,
            reserve=LeaseMargin(KILL_MS, DELTA_MS),
        )
        host.service = agent
        self.machines[plan.id] = Machine(plan, region.region, host, agent, supervisor)
        site = region.jurisdiction
        self.recorder.add(NodeJoined(0, region.region, plan.id, site, capability))

    def _behaviour_of(self, task: str, token: Token) -> Behaviour:
        return self._behaviours[federation_of_task(task)](unqualified_task(task), token)

    def _sample_behaviour(self, task: str, token: Token) -> Behaviour:
        sampled = sample_behaviour(self.plan.seed, self.plan.workload, task, token)
        if duration_ms := self._durations.get(request_number(task)):
            # Later runs resume, and have less left to do.
            return replace(sampled, duration_ms=duration_ms // token.epoch.n, step_ms=700)
        is_long_running = request_number(task) in self._long_running and not sampled.exit_code
        return replace(sampled, duration_ms=LONG_RUNNING_MS) if is_long_running else sampled


def tariff(price: int) -> PriceList:
    """Return the price list in which a core-hour costs `price` euros."""
    return PriceList(f"prices-{price}", "EUR", 2, {"cpu.held_core_ms": Money("EUR", price)})


def _capability(plan: NodePlan) -> NodeCapability:
    devices = tuple(
        Device(
            index=i,
            uuid=f"{plan.id}/{i}",
            vendor=plan.vendor,
            model=DEVICE_MODELS[plan.vendor],
            memory=80 * GIB,
        )
        for i in range(plan.devices)
    )
    cuda = random.Random(plan.id).choice((OLD_CUDA, "13.0"))
    return NodeCapability(
        cpu=plan.cpu,
        memory=8 * GIB,
        disk=100 * GIB,
        architecture="x86_64",
        isolation="sandbox",
        devices=devices,
        software={"cuda": cuda} if devices and plan.vendor == "nvidia" else {},
        features=declared_features(),
    )
