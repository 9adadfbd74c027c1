"""The reservations of one pass, and what they leave to the jobs behind them.

This is EASY backfill (Lifka, JSSPP 1995) with enforced limits instead of estimates. A job may use
a reserved node, or reserved lending quota, in three cases:

- It uses only what the waiter, the job with the reservation, will not need.
- Its timeout ends before the reservation starts.
- It is preemptible, so the waiter can stop it in time, and it has not been preempted often.
"""

from collections import Counter
from collections.abc import Collection, Iterable
from functools import partial

from intertie.base.values import changed
from intertie.model.pool import ResourceRequest
from intertie.rules.scheduling.settings import PreemptionRule, QueuePolicy
from regional.domain.jobs.job import Job, RunningJob
from regional.domain.jobs.node_reservations import closed_nodes
from regional.domain.jobs.pilots import admits
from regional.domain.placement.placer import RankPlacement
from regional.domain.placement.resources import Claim, NodeResources
from regional.domain.scheduler.interface import ClusterState, PlaceRun, Reservation
from regional.domain.scheduler.replicas import crowded_nodes
from regional.domain.terms.lending_rules import Quota


class Reservations:
    """Tracks the reservations and the lending quota while a pass goes through the queue."""

    def __init__(self, state: ClusterState, policy: QueuePolicy) -> None:
        self.all: list[Reservation] = []
        self.by_node: dict[str, list[Reservation]] = {}
        self.quota = state.quota
        self._state = state
        self._policy = policy
        self._backfilled: dict[str, list[RunningJob]] = {}
        self._shadows: dict[str, NodeResources | None] = {}
        self._pilots = dict(state.pilots)
        self._replicas: dict[str, Counter[str]] = {}

    def excluded(self, job: Job) -> set[str]:
        """Return the nodes that a job must not use."""
        now_ms = self._state.now_ms
        nodes = {*job.excluded, *(n for n, p in self._pilots.items() if not admits(p, job, now_ms))}
        nodes |= self.closed(job)
        failing = self._state.failing_nodes(job.project)
        # A job that no other node could run gains nothing by waiting.
        if failing and self._state.capacity.fits(job.resources, excluded=nodes.union(failing)):
            nodes.update(failing)
        return nodes

    def closed(self, job: Job) -> set[str]:
        """Return the nodes that the operator's reservations close to a job."""
        state = self._state
        return closed_nodes(state.node_reservations, job, state.now_ms, state.nodes.nodes)

    def add(self, reservation: Reservation) -> None:
        """Make later jobs respect a reservation."""
        self.all.append(reservation)
        for node_id in reservation.nodes:
            self.by_node.setdefault(node_id, []).append(reservation)
            self._shadows.pop(node_id, None)

    def remove(self, reservation: Reservation) -> None:
        """Drop the reservation of a job that has started on other nodes."""
        self.all.remove(reservation)
        for node_id in reservation.nodes:
            self.by_node[node_id].remove(reservation)
            self._shadows.pop(node_id, None)
            if not self.by_node[node_id]:
                del self.by_node[node_id]

    def leaving(self, reservations: Iterable[Reservation]) -> dict[str, RunningJob]:
        """Return the jobs that will have ended when these reservations start, by key."""
        running, found = self._state.running, dict[str, RunningJob]()
        for reservation in reservations:
            waiter, keys = reservation.job.key, list(reservation.blockers)
            if not reservation.is_preempting:  # Otherwise the backfill that is not a victim stays.
                keys += (key for _, key in running.backfill(waiter))
                found |= {run.job.key: run for run in self._backfilled.get(waiter, ())}
            found |= {key: running.by_key[key] for key in keys if key in running.by_key}
        return found

    def shadow(self, node_id: str) -> NodeResources | None:
        """Return what a reserved node has left once its waiters have started."""
        if node_id not in self._shadows:
            self._shadows[node_id] = self.after(node_id, self.by_node[node_id])
        return self._shadows[node_id]

    def after(
        self, node_id: str, reservations: Collection[Reservation], *more: Claim
    ) -> NodeResources | None:
        """Return a node with `more` claims once these reservations start, or None if one cannot."""
        nodes = self._state.nodes
        runs = self.leaving(reservations).values()
        claims = (claim for run in runs for at, claim in run.ranks if at == node_id)
        node = nodes.nodes[node_id].minus(*claims)
        node = node.plus(*more) if more else node
        for reservation in reservations:
            with nodes.for_reservation():
                claim = nodes.claim_on(node, reservation.request, reservation.job.project)
            if claim is None:
                return None
            node = node.plus(claim)
        return node

    def quota_after(self, leaving: Iterable[RunningJob], waiters: Iterable[Reservation]) -> Quota:
        """Return the lending quota once these jobs have ended and these waiters have started."""
        quota = self.quota
        assert quota is not None, "lending is unrestricted"
        changes = [(run.job, -1) for run in leaving] + [(each.job, 1) for each in waiters]
        for job, runs in changes:
            if job.is_guest:
                quota = quota.charge(job.project, job.resources, runs)
        return quota

    def find(
        self, job: Job, request: ResourceRequest, excluded: Collection[str]
    ) -> PlaceRun | None:
        """Return the best placement that delays no reservation. Reserved nodes are used last."""
        nodes, waiters = self._state.nodes, self._quota_waiters(job)
        if waiters is None or not all(self._may_backfill(job, each) for each in waiters):
            return None
        if self.by_node and not nodes.fits(request, job.project):
            return None
        locality, avoided = self._state.preferences(job)
        find = partial(
            nodes.find, request, job.project, locality=locality, sensitivity=job.sensitivity
        )
        unwanted = {*excluded, *avoided, *self.by_node}
        ranks: tuple[RankPlacement, ...] = ()
        for crowded in crowded_nodes(self._replicas_by_node(job)) if job.revision else ():
            if ranks := find(excluded={*unwanted, *crowded, *nodes.saturated}):
                break
        ranks = ranks or find(excluded=unwanted)
        if not ranks and len(avoided) > 1:
            ranks = find(excluded={*excluded, avoided[-1], *self.by_node})
        if not ranks and avoided:
            ranks = find(excluded={*excluded, *self.by_node})
        if not ranks and self.by_node:
            closed = (node for node in self.by_node if not self._admits(job, request, node))
            ranks = find(excluded={*excluded, *closed})
            for rank in ranks:
                held = self.by_node.get(rank.node, [])
                claim = Claim(request, job.project, rank.devices, rank.share)
                # An earlier waiter must not depend on the victims of a later one.
                if not all(self.after(rank.node, held[: n + 1], claim) for n in range(len(held))):
                    waiters += held
            # Rarely, a node has spare devices but the placer has chosen others.
            if not all(self._may_backfill(job, each) for each in waiters):
                return None
        if not ranks:
            return None
        return PlaceRun(job.key, ranks, tuple(sorted({each.job.key for each in waiters})))

    def allocate(self, job: Job, request: ResourceRequest, placement: PlaceRun) -> None:
        """Subtract a placement that `find` has returned."""
        state = self._state
        state.nodes.allocate(request, job.project, placement.ranks)
        if self.quota is not None and job.is_guest:
            self.quota = self.quota.charge(job.project, request)
        for rank in placement.ranks:
            if job.revision:
                self._replicas_by_node(job)[rank.node] += 1
            self._shadows.pop(rank.node, None)
            if (pilot := self._pilots.get(rank.node)) is not None and not pilot.is_sandboxed:
                self._pilots[rank.node] = changed(pilot, project=job.project)
        for waiter in placement.backfill_for:
            ranks = tuple(
                (rank.node, Claim(request, job.project, rank.devices, rank.share))
                for rank in placement.ranks
            )
            run = RunningJob(job=job, ranks=ranks, started_ms=state.now_ms, saved_ms=state.now_ms)
            self._backfilled.setdefault(waiter, []).append(run)

    def _replicas_by_node(self, job: Job) -> Counter[str]:
        """Count the replicas of a job's revision, including those that this pass has placed."""
        if job.revision not in self._replicas:
            self._replicas[job.revision] = Counter(self._state.running.replica_nodes(job.revision))
        return self._replicas[job.revision]

    def _quota_waiters(self, job: Job) -> list[Reservation] | None:
        """Return the reservations whose quota a job would use, or None if no quota is left."""
        if self.quota is None or not job.is_guest:
            return []
        if not self.quota.units(job.project, job.resources, 1):
            return None
        guests = [each for each in self.all if each.job.is_guest]
        # An earlier waiter must not depend on the quota that the blockers of a later one free.
        for count in range(1, len(guests) + 1):
            waiters = guests[:count]
            later = self.quota_after(self.leaving(waiters).values(), waiters)
            if not later.units(job.project, job.resources, 1):
                return guests
        return []

    def _admits(self, job: Job, request: ResourceRequest, node_id: str) -> bool:
        nodes = self._state.nodes
        if all(self._may_backfill(job, each) for each in self.by_node[node_id]):
            return True
        claim = nodes.claim_on(nodes.nodes[node_id], request, job.project)
        if claim is None:
            return False
        shadow = self.shadow(node_id)
        if shadow is not None and nodes.has_space(shadow, request, job.project):
            return True
        # A node keeps CPU and memory for its free devices, so it matters who starts first. The
        # waiter may use what this job may not, and less is kept once this job has its devices.
        return self.after(node_id, self.by_node[node_id], claim) is not None

    def _may_backfill(self, job: Job, reservation: Reservation) -> bool:
        if reservation.is_preempting or not self._policy.backfill:
            return False
        start_by_ms, stop_ms = reservation.start_by_ms, self._state.now_ms + job.grace_ms
        if job.may_use_reservations and PreemptionRule.BACKFILL in self._policy.preemption:
            return not start_by_ms or stop_ms < start_by_ms
        return job.timeout_ms > 0 and stop_ms + job.timeout_ms <= start_by_ms
