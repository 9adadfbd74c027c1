"""Compute how many pilots the queue needs, by placing it on the nodes that exist or could.

The queued jobs are placed in the scheduler's order, on the free resources of the connected nodes
and on the pilots that are starting. A job that fits nowhere gets new pilots from the first provider
that has enough. A gang gets all of its pilots or none.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import islice

from intertie.base.interfaces import Now
from intertie.base.values import changed
from regional.domain.jobs.job import Job
from regional.domain.jobs.node_reservations import closed_nodes
from regional.domain.jobs.pilots import admits, pilot_time_ms
from regional.domain.placement.placer import RankPlacement
from regional.domain.provisioning.provider import ProviderState
from regional.domain.scheduler.cursor import QueueCursor
from regional.domain.scheduler.interface import ClusterState
from serverlib.model.pilots import PilotRecord

MAX_JOBS = 2_000
"""Only this many jobs from the head of the queue create demand."""


@dataclass(slots=True)
class Demand:
    """What the queue needs.

    Attributes:
        new: The number of additional pilots, by provider.
        needed: The nodes and starting pilots on which a queued job was placed.
        in_the_way: Pilots that a job cannot use, and that keep it from getting a new one.
    """

    new: Counter[str] = field(default_factory=Counter)
    needed: set[str] = field(default_factory=set)
    in_the_way: set[str] = field(default_factory=set)


def lasts_for(provider: ProviderState, job: Job) -> bool:
    """Return whether the wall time of a new pilot is long enough for a job."""
    return bool(job.checkpoint_ms) or pilot_time_ms(job) < provider.policy.usable_ms


@dataclass(eq=False)
class DemandPlanner:
    """Computes one `Demand`."""

    state: ClusterState
    providers: Sequence[ProviderState]
    now: Now

    def __post_init__(self) -> None:
        self._demand = Demand()
        self._pilots = dict(self.state.pilots)
        """The pilots that have joined, and stand-ins for the others."""

    def plan(self) -> Demand:
        """Place the queue. This leaves the cluster state unchanged."""
        state, quota = self.state, self.state.quota
        cursor = QueueCursor(state)
        with state.nodes.what_if():
            for provider in self.providers:
                for pilot in provider.starting():
                    self._add_stand_in(provider, pilot.job.name)
            for group, job in islice(cursor, MAX_JOBS):
                is_lent = (
                    not job.is_guest or quota is None or quota.units(job.project, job.resources, 1)
                )
                ranks = (
                    (self._find(job) or self._grow(job)) if is_lent and state.may_start(job) else ()
                )
                if not ranks:
                    cursor.skip(group)
                    continue
                self._allocate(job, ranks)
                cursor.charge(job)
                if quota is not None and job.is_guest:
                    quota = quota.charge(job.project, job.resources)
        return self._demand

    def _add_stand_in(self, provider: ProviderState, node_id: str) -> None:
        self.state.nodes.put(node_id, provider.empty_node(node_id))
        self._pilots[node_id] = PilotRecord(
            node=node_id,
            incarnation="",
            joined_ms=self.state.now_ms,
            end_ms=self.state.now_ms + provider.policy.usable_ms,
            is_sandboxed=provider.template.hardware.tags.get("task_isolation") == "sandbox",
            project=provider.policy.project,
        )

    def _closed_to(self, job: Job) -> set[str]:
        return {name for name, p in self._pilots.items() if not admits(p, job, self.state.now_ms)}

    def _find(self, job: Job) -> Sequence[RankPlacement]:
        state = self.state
        reserved = closed_nodes(state.node_reservations, job, state.now_ms, state.nodes.nodes)
        excluded = self._closed_to(job).union(job.excluded, reserved)
        return self.state.nodes.find(job.resources, job.project, excluded=excluded)

    def _grow(self, job: Job) -> Sequence[RankPlacement]:
        """Add the fewest new pilots on which a job fits, and return its placement."""
        new, request = self._demand.new, job.resources
        for provider in (each for each in self.providers if each.policy.serves(job.project)):
            if not (provider.slots(request, provider.limit) and lasts_for(provider, job)):
                continue
            name, available = provider.policy.name, provider.available(self.now)
            ranks: Sequence[RankPlacement] = ()
            numbers = range(new[name], min(available, new[name] + request.nodes))
            for number in numbers:
                self._add_stand_in(provider, f"~{name}-{number}")
                if ranks := self._find(job):
                    new[name] = number + 1
                    break
            if provider.is_usable(self.now) and not (ranks and provider.capacity.free):
                self._demand.in_the_way.update(provider.pilots.keys() & self._closed_to(job))
            if ranks:
                return ranks
            for number in numbers:
                self.state.nodes.put(f"~{name}-{number}", None)
        return ()

    def _allocate(self, job: Job, ranks: Sequence[RankPlacement]) -> None:
        self.state.nodes.allocate(job.resources, job.project, ranks)
        for rank in ranks:
            self._demand.needed.add(rank.node)
            if (pilot := self._pilots.get(rank.node)) is not None and not pilot.is_sandboxed:
                self._pilots[rank.node] = changed(pilot, project=job.project)
