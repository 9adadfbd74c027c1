"""The nodes of a simulated region, with what production code needs to offer and lend them."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import cache, reduce

from federation.domain.routing.scheduling_class import SchedulingClass
from intertie.base.values import changed
from intertie.model.lending import Lending, Quantity
from intertie.model.pool import NodeClass, ResourceRequest
from intertie.model.queueing import QueueInfo
from intertie.rules.capability.derive import LONG_RUN_HOURS, NodeHistory, derive_tags
from intertie.rules.scheduling.order import PRIORITY_NUMBERS, OrderMode
from intertie.rules.scheduling.settings import SchedulerSettings
from intertie.rules.scheduling.snapshot import NodeGroup
from regional.domain.admission.lending_rules import (
    Quota,
    in_thousandths,
    is_unrestricted,
    lent_quantity,
    total_quantity,
)
from regional.domain.nodes.classes import NodeClasses
from regional.domain.scheduler.backfill import BackfillScheduler
from regional.domain.scheduler.cursor import is_first_of_project
from regional.domain.scheduler.fair_share import ProjectShares
from regional.domain.scheduler.interface import ClusterState, PlaceRun, SchedulingPlan
from regional.domain.scheduler.jobs import OPPORTUNISTIC, Job
from regional.domain.scheduler.lent_shares import with_lent_share
from regional.domain.scheduler.placement import Placer
from regional.domain.scheduler.preemption import Preemption
from regional.domain.scheduler.resources import Hardware, NodeResources
from regional.domain.settings import Timing
from twin.workload.cluster import SimulatedCluster, Timeline

_ANY = ResourceRequest(cpu=1, memory=1, disk=1)


class SimulatedPool(SimulatedCluster):
    """A cluster with a lending `policy`. It implements the protocols of `scheduler.offers`."""

    timing = Timing()
    saturated: tuple[str, ...] = ()
    """The readings that saturate the nodes that are added from now on."""

    def __init__(self, settings: SchedulerSettings, policy: Lending, timeline: Timeline) -> None:
        super().__init__(settings)
        self.size, self._preemptible = Quantity(), 0
        self._timeline = timeline
        self._guest_usage: dict[str, Quantity] = {}
        self._quota: Quota | None = None
        self._classes = NodeClasses()
        self._counted: dict[str, NodeResources] = {}
        self._changed: dict[str, NodeResources] = {}
        self.lend(policy)
        self.schedule()

    def add_nodes(self, group: NodeGroup, count: int) -> None:
        """Add `count` nodes like those of a group."""
        node = group.capability
        tags = group.tags or derive_tags(node, NodeHistory(connected_hours=LONG_RUN_HOURS))
        size = Quantity(cpu=node.cpu, memory=node.memory, devices=len(node.devices))
        for _ in range(count):
            hardware = Hardware.of(f"node-{len(self.nodes.nodes):05}", node, tags)
            self.add_node(replace(hardware, saturated=self.saturated))
            self.size = self.size.plus(size)
        self.lend(self.policy)

    def _put_node(self, node: NodeResources) -> None:
        super()._put_node(node)
        self._changed[node.id] = node

    def model_of(self, placement: PlaceRun) -> str:
        """Return the device model of a run's first rank, or "" if it has no devices."""
        rank = placement.ranks[0]
        devices = self.nodes.nodes[rank.node].hardware.capability.devices
        return next((device.model for device in devices if device.index in rank.devices), "")

    def classes(self) -> tuple[NodeClass, ...]:
        """Return the node classes for the region's summary."""
        for node_id, node in self._changed.items():
            if node_id in self._counted:
                self._classes.count(self._counted[node_id], -1)
            self._classes.count(node, 1)
        self._counted.update(self._changed)
        self._changed.clear()
        return self._classes.summary()

    def lend(self, policy: Lending) -> None:
        """Apply a lending policy. Call this again whenever its lending hours start or end."""
        self.policy = policy
        self._quota = None
        self.has_new_terms = True
        if not is_unrestricted(policy):
            limit = in_thousandths(lent_quantity(policy, self.size, (), self._timeline.now_ms))
            used = reduce(Quantity.plus, self._guest_usage.values(), Quantity())
            self._quota = Quota(policy, limit, used, dict(self._guest_usage))

    def charge(self, job: Job, sign: int) -> None:
        """Count the resources of a job that was placed (1) or has ended (-1), if it is a guest."""
        self._preemptible += sign * job.is_preemptible
        if job.is_guest:
            used = self._guest_usage.get(job.project, Quantity())
            apply = used.plus if sign > 0 else used.minus
            self._guest_usage[job.project] = apply(total_quantity(job.resources))
            self._quota = self._quota and self._quota.charge(job.project, job.resources, sign)

    def quota(self) -> Quota | None:
        """Return the limits and the usage of guests, or None if lending is unrestricted."""
        return self._quota

    def lent_again_ms(self, _project: str, _request: ResourceRequest) -> int:
        """Return 0: in a simulation, a reclaim is a part of the policy and does not end."""
        return 0

    def counted(self, request: ResourceRequest, project: str) -> ResourceRequest:
        """Return a guest's request with the share of a device that the lending limits count."""
        return with_lent_share(request, project, self._quota, self.empty_nodes, self.nodes)

    def may_start(self, tasks: SchedulingClass) -> bool:
        """Return False if such a guest could certainly not start now. This needs no pass."""
        quota = self._quota
        project = tasks.project
        priority = PRIORITY_NUMBERS[tasks.priority]
        if self._preemptible and any(self._may_preempt(tasks, each) for each in tasks.requests):
            return True
        may_backfill = tasks.timeout_ms or tasks.interruptible or priority == OPPORTUNISTIC
        reserved = frozenset() if may_backfill else self._reserved(priority, project)
        return any(
            (not quota or quota.units(project, self.counted(request, project), 1))
            and self._fits(request, project if request.sharing else "", reserved)
            for request in tasks.requests
        )

    def _may_preempt(self, tasks: SchedulingClass, request: ResourceRequest) -> bool:
        """Return False if stopping all possible victims would not free enough devices."""
        priority, now_ms = PRIORITY_NUMBERS[tasks.priority], self._timeline.now_ms
        freeable = self._freeable(priority, tasks.project, tasks.level, now_ms)
        if self._quota is not None:
            return bool(freeable)  # A victim on any node frees lending quota.
        reserved = self._reserved(priority, tasks.project)
        nodes = sum(n >= request.devices and node not in reserved for node, n in freeable.items())
        if 0 < nodes < request.nodes:  # A gang can also use nodes that are free already.
            nodes += self.nodes.count(changed(request, nodes=1), request.nodes)
        return nodes >= request.nodes

    def _find_freeable(self, priority: int, project: str, level: int, at_ms: int) -> dict[str, int]:
        """Return the nodes with possible victims, and how many devices each could then give."""
        attained_ms = (0, *self.settings.queue.order.level_limits_ms)[: level + 1][-1]
        info = QueueInfo(attained_ms=attained_ms, weight=self.queue.weights.get(project, 1))
        job = Job(
            key="",
            project=project,
            priority=priority,
            resources=_ANY,
            info=info,
            queued_ms=at_ms,
            interruptible=True,  # Such a job has the most possible victims.
        )
        preemption = Preemption.of(self.settings.queue, self.cluster_state())
        tiers = []
        if any(name != project for name in self.running.preemptible_projects(priority)):
            with self.queue.including([job]):
                shares = ProjectShares(self.cluster_state())
                tiers = preemption.share_tiers(job, shares.donors(job), shares)
        devices: dict[str, int] = {}
        for run in preemption.unordered_candidates(job, tiers):
            for node_id, claim in run.ranks:
                if node_id not in devices:
                    free = self.nodes.nodes[node_id].devices.values()
                    devices[node_id] = sum(len(each.whole) + len(each.shared) for each in free)
                devices[node_id] += len(claim.devices)
        return devices

    def _find_reserved(self, priority: int, project: str) -> frozenset[str]:
        """Return the nodes that are reserved for jobs ahead of a new one."""
        held = [each for each in self.plan.reservations if each.job.key in self.queue.jobs]
        if self.settings.queue.order.mode is OrderMode.SHORT_FIRST:
            # A new job can be ahead of any job of its class.
            held = [each for each in held if each.job.priority < priority]
        own = priority, self._share(project)
        ahead = [r for r in held if (r.job.priority, self._share(r.job.project)) <= own]
        if (
            held
            and held[0].job.priority <= priority
            and is_first_of_project(self.cluster_state(), held[0].job)
        ):
            ahead.append(held[0])
        return frozenset(node for each in ahead for node in each.nodes)

    def schedule(self) -> SchedulingPlan:
        """Run a scheduling pass. This follows every change, so it also resets the caches."""
        queue = self.queue
        shares = self.running.shares
        now_ms = self._timeline.now_ms
        scheduler = BackfillScheduler(self.settings.queue)
        self.plan = scheduler.schedule(self.cluster_state()) if queue else SchedulingPlan()
        self._reserved = cache(self._find_reserved)
        self._freeable = cache(self._find_freeable)
        self._share = cache(lambda name: shares.key(name, queue.weights.get(name, 1), now_ms))
        self._fits = cache(lambda request, name, off: self.nodes.fits(request, name, excluded=off))
        return self.plan

    def available(self) -> Placer:
        """Return the free resources of the nodes."""
        return self.nodes

    def capacity(self) -> Placer:
        """Return the nodes as if they were empty."""
        return self.empty_nodes

    def is_blocked_by_owner(self, _request: ResourceRequest) -> bool:
        """Return False: in a simulation, all of the owner's work consists of tasks."""
        return False

    def cluster_state(self) -> ClusterState:
        """Return the current state."""
        return self.state(self._timeline.now_ms, self._quota)

    @contextmanager
    def what_if(self, jobs: Sequence[Job]) -> Iterator[tuple[ClusterState, SchedulingPlan]]:
        """Add jobs to the queue for the block, and return the plan that a pass would make."""
        with self.queue.including(jobs):
            state = self.cluster_state()
            yield state, BackfillScheduler(self.settings.queue).schedule(state)
