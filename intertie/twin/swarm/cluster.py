"""Builds and connects all hosts of a plan."""

import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from edge_agent.domain.lease import LeaseMargin
from federation.domain.regions.fleet import Timing as FederationTiming
from intertie.model.pool import Device, NodeCapability
from intertie.model.token import Token
from intertie.twin.engine.clock import HostClock
from intertie.twin.engine.disk import Disk
from intertie.twin.engine.history import Broke, Entry, Joined
from intertie.twin.engine.host import Answered, Host, Make, Named
from intertie.twin.engine.loop import Loop
from intertie.twin.engine.network import Network
from intertie.twin.engine.recorder import Recorder
from intertie.twin.replicas.replica_set import Shared
from intertie.twin.services.agent import AgentPart
from intertie.twin.services.federation import FEDERATION, FederationPart
from intertie.twin.services.region import RegionPart
from intertie.twin.services.supervisor import Supervisor
from intertie.twin.services.workload import Behaviour, behaviour
from intertie.twin.swarm.plan import NodePlan, Plan, RegionPlan, number_of
from regional.domain.settings import Timing as RegionTiming

KILL_MS, DELTA_MS, AGENT_LEASE_MS = 2_000, 1_000, 6_000
FEDERATION_TIMING = FederationTiming(
    lease_ms=20_000, unknown_after_ms=3_000, inventory_interval_ms=5_000, summary_max_age_ms=10_000
)
REGION_TIMING = RegionTiming(
    agent_lease_ms=AGENT_LEASE_MS, kill_ms=KILL_MS, delta_ms=DELTA_MS, unknown_after_ms=3_000
)
FOR_EVER_MS = 3_600_000
GIB = 1 << 30

Behave = Callable[[str, Token], Behaviour]


@dataclass(slots=True)
class Machine:
    """A worker node: an agent and a supervisor on the same host."""

    plan: NodePlan
    region: str
    host: Host
    part: AgentPart
    supervisor: Supervisor
    suspended_ns: int = 0
    is_off: bool = False


class Cluster:
    """A running simulated federation.

    Args:
        plan: The cluster layout and the seed.
        observe: Receives each history entry.
        behaviour_of: Returns the behaviour of a run. By default it is sampled from the plan's
            workload.
    """

    def __init__(
        self, plan: Plan, see: Callable[[Entry], None], behave: Behave | None = None
    ) -> None:
        self.plan = plan
        self._behave = behave or self._as_drawn
        self._services = {ask.n for ask in plan.asks if ask.kind == "end"}
        self.loop = Loop()
        self.recorder = Recorder(self.loop, see)
        self.network = Network(self.loop, self._rng("network"), delay_ms=plan.delay_ms)
        self.hosts: dict[str, Host] = {}
        self.machines: dict[str, Machine] = {}
        self.shared: Shared | None = None
        """The replicas and their shared services, or None for a single federation server."""
        self._federations = self._add_federation()
        self.regions: dict[str, RegionPart] = {}
        for region in plan.regions:
            self._add_region(region)
        for each in self.hosts.values():
            each.start()

    def _rng(self, what: str) -> random.Random:
        return random.Random(f"{self.plan.seed}/{what}")

    def _host(self, name: str, ppm: int, offset_ms: int, disk: Disk | None = None) -> Host:
        clock = HostClock(self.loop, name, ppm=ppm, offset_ms=offset_ms)
        disk = disk or Disk(self.recorder.disk(name))
        host = Host(
            name,
            self.loop,
            clock,
            disk,
            self._rng(name),
            broke=self._broke,
        )
        self.hosts[name] = host
        return host

    @property
    def events(self) -> int:
        """Total number of events that the cores have handled."""
        return sum(host.events for host in self.hosts.values())

    def _broke(self, host: str, fault: str) -> None:
        self.recorder.add(Broke(self.loop.now_ms, host, fault))

    def _add_federation(self) -> Sequence[FederationPart]:
        plan, disk = self.plan, Disk(self.recorder.disk(FEDERATION))
        hosts = [self._host(name, plan.federation_ppm, 0, disk) for name in plan.federations]
        if len(hosts) == 1:
            host = hosts[0]
            host.part = part = FederationPart(host, FEDERATION_TIMING, self.recorder)
            return (part,)
        self.shared = Shared(self.loop, self.network, disk, self._rng("shared"), self.recorder)
        return self.shared.replicas(hosts, FEDERATION_TIMING)

    def ask(self, name: str, number: int, make: Make, answered: Answered, named: Named) -> bool:
        """Send a request to a service. Return whether it was delivered.

        For a replicated federation, `attempt` selects the replica.
        """
        host = self.hosts[name]
        if self.shared is not None and name == FEDERATION:
            return self.shared.ask(number, make, answered, named)
        if not host.is_up or host.is_frozen or host.drive.core is None:
            return False
        host.ask(make, answered, named)
        return True

    def _add_region(self, plan: RegionPlan) -> None:
        host = self._host(plan.id, plan.ppm, plan.offset_ms)
        part = RegionPart(
            host, plan.jurisdiction, REGION_TIMING, self.network, self._federations, self.recorder
        )
        host.part = part
        self.regions[plan.id] = part
        for node in plan.nodes:
            self._add_node(part, node)

    def _add_node(self, region: RegionPart, plan: NodePlan) -> None:
        host = self._host(plan.id, plan.ppm, plan.offset_ms)
        supervisor = Supervisor(host, region.region, self._behave, self.recorder, kill_ms=KILL_MS)
        capability = _capability(plan)
        part = AgentPart(
            host,
            region,
            supervisor,
            self.network,
            capability,
            self.recorder,
            site=region.jurisdiction,
            reserve=LeaseMargin(KILL_MS, DELTA_MS),
        )
        host.part = part
        self.machines[plan.id] = Machine(plan, region.region, host, part, supervisor)
        site = region.jurisdiction
        self.recorder.add(Joined(0, region.region, plan.id, site, capability))

    def _as_drawn(self, task: str, token: Token) -> Behaviour:
        drawn = behaviour(self.plan.seed, self.plan.habits, task, token)
        is_service = number_of(task) in self._services and not drawn.exit_code
        return replace(drawn, lasts_ms=FOR_EVER_MS) if is_service else drawn


def _capability(plan: NodePlan) -> NodeCapability:
    devices = tuple(
        Device(index=i, uuid=f"{plan.id}/{i}", vendor="nvidia", model="h200", memory=80 * GIB)
        for i in range(plan.devices)
    )
    return NodeCapability(
        cpu=plan.cpu,
        memory=8 * GIB,
        disk=100 * GIB,
        architecture="x86_64",
        devices=devices,
    )
