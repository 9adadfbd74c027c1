"""The parts that all workload simulations share: a virtual clock, and a scheduler's state."""

import heapq
import itertools
from collections.abc import Callable

from intertie.base.values import changed
from intertie.rules.scheduling.settings import SchedulerSettings
from regional.domain.jobs.job import Job, RunningJob, occupied_rate
from regional.domain.jobs.queue import RunQueue
from regional.domain.jobs.running import RunningJobs
from regional.domain.placement.fragmentation import TaskMix
from regional.domain.placement.placer import Placer
from regional.domain.placement.resources import Claim, Hardware, NodeResources
from regional.domain.scheduler.interface import ClusterState, PlaceRun, SchedulingPlan
from regional.domain.terms.lending_rules import Quota


class Timeline:
    """A virtual clock in milliseconds. Actions of the same time run in the order of `at` calls."""

    def __init__(self, now_ms: int = 0) -> None:
        self.now_ms = now_ms
        self._actions: list[tuple[int, int, Callable[[], None]]] = []
        self._numbers = itertools.count()

    @property
    def next_ms(self) -> int | None:
        """When the next action is due, or None if there is none."""
        return self._actions[0][0] if self._actions else None

    def at(self, at_ms: int, action: Callable[[], None]) -> None:
        """Call `action` at a virtual time."""
        assert at_ms >= self.now_ms, "the time has passed"
        heapq.heappush(self._actions, (at_ms, next(self._numbers), action))

    def advance(self, to_ms: int) -> None:
        """Set the clock, and run the actions that are due."""
        self.now_ms, actions = to_ms, self._actions
        while actions and actions[0][0] <= to_ms:
            heapq.heappop(actions)[2]()


class SimulatedCluster:
    """The nodes, the queue and the running jobs of a region. `plan` is that of the last pass."""

    def __init__(self, settings: SchedulerSettings) -> None:
        self.settings = settings
        self.plan = SchedulingPlan()
        self._mix = TaskMix()
        self.empty_nodes = Placer(settings.placement, self._mix)
        self.nodes = Placer(settings.placement, self._mix, self.empty_nodes)
        self.queue, self.running = RunQueue(settings.queue.order), RunningJobs(settings.queue)

    def configure(self, settings: SchedulerSettings, now_ms: int) -> None:
        """Change the settings. Jobs, reservations and fair-share usage stay."""
        self.nodes.set_policy(settings.placement)
        self.empty_nodes.set_policy(settings.placement)
        self.queue.set_order(settings.queue.order)
        self.running.set_policy(settings.queue, now_ms)
        self.settings, self.plan = settings, changed(self.plan, backoffs={})

    def state(self, now_ms: int, quota: Quota | None = None) -> ClusterState:
        """Return the input of a scheduling pass."""
        return ClusterState(
            now_ms=now_ms,
            nodes=self.nodes,
            capacity=self.empty_nodes,
            queue=self.queue,
            running=self.running,
            previous=self.plan,
            quota=quota,
        )

    def add_node(self, hardware: Hardware) -> None:
        """Add an empty node."""
        self.empty_nodes.put(hardware.id, node := NodeResources(hardware))
        self._put_node(node)

    def enqueue(self, job: Job) -> None:
        """Add a job to the queue."""
        self._mix.observe(job.resources)
        self.queue.add(job)

    def place(self, placement: PlaceRun, now_ms: int) -> RunningJob:
        """Move a job from the queue to its nodes, where it is staging."""
        job = self.queue.jobs[placement.run_key]
        self.queue.remove(job.key)
        ranks = tuple(
            (rank.node, Claim(job.resources, job.project, rank.devices, rank.share))
            for rank in placement.ranks
        )
        for node_id, claim in ranks:
            self._put_node(self.nodes.nodes[node_id].plus(claim))
        nodes = [self.nodes.nodes[node_id].hardware.capability for node_id, _ in ranks]
        run = RunningJob(
            job=job,
            ranks=ranks,
            started_ms=now_ms,
            saved_ms=now_ms,
            is_staging=True,
            backfill_for=placement.backfill_for,
            occupied=occupied_rate(job.resources, nodes, placement.ranks[0].share),
        )
        self.running.put(run, now_ms)
        return run

    def start(self, key: str, now_ms: int, ran_ms: int = 0) -> int | None:
        """End a job's staging. Return when a queued job may first preempt it, if one may."""
        started_ms = now_ms - ran_ms
        run = self.running.by_key[key]
        run = changed(run, started_ms=started_ms, saved_ms=started_ms, is_staging=False)
        self.running.put(run, now_ms)
        return self.running.first_served_ms(run) if self.queue else None

    def release(self, key: str, now_ms: int) -> None:
        """Remove a running job and free its resources."""
        run = self.running.by_key[key]
        self.running.remove(key, now_ms)
        self.queue.record_end(run, now_ms)
        for node_id, claim in run.ranks:
            self._put_node(self.nodes.nodes[node_id].minus(claim))

    def _put_node(self, node: NodeResources) -> None:
        self.nodes.put(node.id, node)
