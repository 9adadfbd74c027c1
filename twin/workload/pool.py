"""The nodes of a simulated region, with what production code needs to offer and lend them."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import reduce

from intertie.model.lending import Lending, Quantity
from intertie.model.pool import NodeClass, ResourceRequest
from intertie.rules.scheduling.settings import SchedulerSettings
from intertie.rules.scheduling.snapshot import NodeGroup
from regional.domain.derived_tags import LONG_RUN_HOURS, NodeHistory, derive_tags
from regional.domain.jobs.job import Job
from regional.domain.placement.placer import Placer
from regional.domain.placement.resources import Hardware, NodeResources
from regional.domain.pool.classes import NodeClasses
from regional.domain.scheduler.backfill import BackfillScheduler
from regional.domain.scheduler.interface import ClusterState, PlaceRun, SchedulingPlan
from regional.domain.scheduler.lent_shares import with_lent_share
from regional.domain.settings import Timing
from regional.domain.terms.lending_rules import (
    Quota,
    in_thousandths,
    is_unrestricted,
    lent_quantity,
    total_quantity,
)
from twin.workload.cluster import SimulatedCluster, Timeline


class SimulatedPool(SimulatedCluster):
    """A cluster with a lending `policy`. It implements the protocols of `scheduler.offers`."""

    timing = Timing()
    reservations = ()
    """Snapshots do not have the operator's reservations."""
    saturated: tuple[str, ...] = ()
    """The readings that saturate the nodes that are added from now on."""

    def __init__(self, settings: SchedulerSettings, policy: Lending, timeline: Timeline) -> None:
        super().__init__(settings)
        self.size = Quantity()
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
        if not is_unrestricted(policy):
            limit = in_thousandths(lent_quantity(policy, self.size, (), self._timeline.now_ms))
            used = reduce(Quantity.plus, self._guest_usage.values(), Quantity())
            self._quota = Quota(policy, limit, used, dict(self._guest_usage))

    def charge(self, job: Job, sign: int) -> None:
        """Count the resources of a job that was placed (1) or has ended (-1), if it is a guest."""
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

    def schedule(self) -> SchedulingPlan:
        """Run a scheduling pass."""
        scheduler = BackfillScheduler(self.settings.queue)
        self.plan = scheduler.schedule(self.cluster_state()) if self.queue else SchedulingPlan()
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
