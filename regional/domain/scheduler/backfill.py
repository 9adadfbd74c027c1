"""The default scheduler (docs/reference/scheduling.md).

A pass visits the queued jobs in order and tries three steps for each:

1. Place it, without delaying the reservations of the jobs before it.
2. Preempt other jobs for it, and reserve what they free.
3. Reserve the nodes that become free first.

A gang gets all of its nodes at once or none, so two gangs cannot deadlock.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain

from intertie.base.values import changed
from intertie.model.pool import ResourceRequest
from intertie.rules.scheduling.settings import PreemptionRule, QueuePolicy
from regional.domain.jobs.job import Job, RunningJob
from regional.domain.jobs.node_reservations import booked_nodes, closing, last_resort_nodes
from regional.domain.jobs.pilots import has_time_for
from regional.domain.jobs.queue import JobClass
from regional.domain.jobs.running import RunningJobs
from regional.domain.scheduler.cursor import QueueCursor, is_first_of_project
from regional.domain.scheduler.fair_share import Donor
from regional.domain.scheduler.interface import (
    ClusterState,
    PlaceRun,
    PreemptRun,
    Reservation,
    SchedulingPlan,
)
from regional.domain.scheduler.preemption import Candidate, Preemption
from regional.domain.scheduler.replicas import update_reservations
from regional.domain.scheduler.reservations import Reservations
from regional.domain.scheduler.search import FoundPlacement, Search
from regional.domain.terms.lending_rules import restrict_to_lent_models

MAX_BLOCKED_CLASSES = 1_000
"""A pass ends after this many classes that cannot start."""
_OVERDUE_MS = 60_000
"""A reservation is made again if its job has not started this long after `start_by_ms`."""
_MAX_HOME_PREEMPTIONS = 256
"""How many jobs at home can wait for their guests at once. Each further group costs a notice."""
_LONG_SEARCH = 1_000
_EXAMINED_PER_BACKOFF_MS = 20
"""A failed long search is repeated so rarely that it takes a few percent of the time."""
_MAX_WASTED = 8_000
"""Once a project's searches have examined this many runs in vain, the others wait `_RETRY_MS`."""
_RETRY_MS = 1_000
_LONG_BACKOFF_MS = 30_000


@dataclass(frozen=True)
class BackfillScheduler:
    """Implements `Scheduler`."""

    policy: QueuePolicy

    def schedule(self, state: ClusterState) -> SchedulingPlan:
        """Place, preempt and reserve for the queued jobs, in order."""
        if not state.nodes.nodes:
            return SchedulingPlan()
        with state.nodes.what_if():
            return _Pass(state, self.policy).run()


def _without_restarted(reservation: Reservation, running: RunningJobs) -> Reservation:
    """Return a reservation that waits only for the preempted runs that are still stopping.

    A run keeps its key when it restarts, so the reservation would otherwise still wait for it.
    """
    if not reservation.is_preempting:
        return reservation
    runs = (running.by_key[key] for key in reservation.blockers if key in running.by_key)
    return changed(reservation, blockers=tuple(run.job.key for run in runs if run.stop_by_ms))


class _Pass:
    def __init__(self, state: ClusterState, policy: QueuePolicy) -> None:
        self._state = state
        self._policy = policy
        self._now_ms = state.now_ms
        self._cursor = QueueCursor(state)
        self._reservations = Reservations(state, policy)
        self._preemption = Preemption.of(policy, state)
        jobs = state.queue.jobs
        reservations = (r for r in state.previous.reservations if r.job.key in jobs)
        self._previous = {r.job.key: _without_restarted(r, state.running) for r in reservations}
        updates = update_reservations(state, self._previous.values())
        self._previous |= {r.job.key: r for r in updates}
        self._backoffs = {k: at for k, at in state.previous.backoffs.items() if at > state.now_ms}
        self._bypassed = {key: at for key, at in state.previous.bypassed.items() if key in jobs}
        self._first_blocked: dict[tuple[int, str], str] = {}
        self._decisions: list[PlaceRun | PreemptRun] = []
        self._victims: dict[str, RunningJob] = {}
        self._used_nodes: set[str] = set()
        self._timers: list[int] = []
        self._blocked: dict[JobClass, int] = {}
        """The shortest timeout with which a job of each class could not start."""
        self._scanned: Counter[JobClass] = Counter()
        self._wasted: Counter[str] = Counter()
        """How many runs the searches of each project have examined without a usable result."""
        self._failed: dict[str, list[tuple[JobClass, bool]]] = defaultdict(list)
        self._has_deferred = False
        self._has_waiting_cpu_job = False
        self._released_nodes: set[str] = set()
        """The nodes that got a run with devices after a job without any had found no space.

        That run may need less than was kept for its devices. The rest belongs to the earlier job
        first, so the next pass gives it out.
        """

    def run(self) -> SchedulingPlan:
        pinned = deque(self._pinned())
        pinned_keys = {job.key for job in pinned}
        for group, job in self._cursor:
            while pinned and pinned[0].priority <= job.priority:
                first = pinned.popleft()
                if not self._visit_pinned(first):
                    pinned_keys.remove(first.key)
            if job.key not in pinned_keys:
                self._visit(group, job)
            else:
                self._place_elsewhere(job)
            if len(self._blocked) >= MAX_BLOCKED_CLASSES:
                break
        if self._has_deferred:
            # A pass before the last backoff ends would defer again, and so on without an end.
            self._timers.append(max(self._backoffs.values()))
        return SchedulingPlan(
            decisions=tuple(self._decisions),
            reservations=tuple(self._reservations.all),
            next_pass_ms=min((at for at in self._timers if at > self._now_ms), default=None),
            backoffs=self._backoffs,
            bypassed=self._bypassed,
        )

    def _pinned(self) -> list[Job]:
        """Return the jobs that go first in their priority class.

        1. Jobs that have preempted others, or that replace a stopping replica.
        2. Jobs that their own project has passed for too long. The later jobs use up the project's
           share, so its turn might never come.
        3. The first job with a reservation. Fair share changes all the time, so it could otherwise
           lose its nodes again and again. A preempted job of a project above its share is
           excepted: it would keep the nodes from the projects for which it had to stop.
        """
        queue, pinned = self._state.queue, []
        first: dict[int, Job] = {}
        for key, reservation in self._previous.items():
            if reservation.is_preempting:
                pinned.append(queue.jobs[key])
            else:
                first.setdefault(reservation.job.priority, queue.jobs[key])
        limit_ms = self._now_ms - self._policy.max_bypass_ms
        starved = [queue.jobs[key] for key, at_ms in self._bypassed.items() if at_ms <= limit_ms]
        pinned += starved
        for job in first.values():
            is_above_share = self._cursor.shares.is_above_share
            has_lost_its_turn = job.info.preemptions and is_above_share(job.priority, job.tenant)
            if not has_lost_its_turn and is_first_of_project(self._state, job):
                pinned.append(job)
        return sorted({job.key: job for job in pinned}.values(), key=lambda job: job.priority)

    def _visit_pinned(self, job: Job) -> bool:
        """Visit a job before its turn. Return False if it has lost what it freed, and must wait."""
        group, own = self._state.queue.class_of(job), self._previous.get(job.key)
        if own is None or not own.is_preempting:
            self._visit(group, job)
            return True
        if own.job.is_booked:
            job = changed(job, is_booked=True)
        # It must not take what others have reserved.
        others = (each for each in self._previous.values() if each.job.priority <= job.priority)
        closed = {node for each in others for node in each.nodes}.difference(own.nodes)
        if (request := self._allowed_request(job)) is None:
            return False
        if self._place(job, request, closed):
            return True
        return self._is_valid(own) and self._preempt(group, job, request)

    def _visit(self, group: JobClass, job: Job) -> None:
        job = self._with_booking(job)
        if group in self._blocked:
            self._backfill(group, job)
            return
        request = self._allowed_request(job)
        if request is None:
            self._cursor.skip(group)
        elif not self._place(job, request) and not self._preempt(group, job, request):
            self._reserve(group, job, request)
            if self._is_too_long(job, request):
                self._count_scanned(group)  # A later job of the class may be shorter.
                return
            self._blocked[group] = job.timeout_ms
            self._first_blocked.setdefault((job.priority, job.tenant), job.key)
            if not group.has_timeout or not self._state.nodes.fits(request, job.project):
                self._cursor.skip(group)

    def _with_booking(self, job: Job) -> Job:
        """Limit a holder to its reserved nodes if they have space, or if it may use no others."""
        state, quota = self._state, self._reservations.quota
        booked = booked_nodes(state.node_reservations, job, self._now_ms)
        if not booked:
            return job
        limited = changed(job, is_booked=True)
        usable = booked - self._reservations.excluded(limited)
        if job.needs_booking or state.nodes.fits(job.resources, job.project, only=usable):
            return limited
        if job.is_guest and quota is not None:
            is_lent = self._allowed_request(job) and quota.units(job.project, job.resources, 1)
            if not is_lent and state.capacity.fits(job.resources, only=usable):
                return limited
        return job

    def _is_too_long(self, job: Job, request: ResourceRequest) -> bool:
        """Return whether a node has space for a job, but ends or is reserved too soon."""
        pilots = self._state.pilots.values()
        ending = [pilot.node for pilot in pilots if not has_time_for(pilot, job, self._now_ms)]
        upcoming = [each for each in self._state.node_reservations if each.since_ms > self._now_ms]
        ending += (node for each in closing(upcoming, job, self._now_ms) for node in each.nodes)
        if not ending:
            return False
        one_rank = changed(request, nodes=1, never_nodes=job.resources.never_nodes)
        return self._state.nodes.fits(one_rank, only=ending)

    def _count_scanned(self, group: JobClass) -> None:
        self._scanned[group] += 1
        if self._scanned[group] >= self._policy.backfill_depth:
            self._cursor.skip(group)

    def _backfill(self, group: JobClass, job: Job) -> None:
        """Try a later job of a blocked class. Only a shorter timeout can make a difference."""
        self._count_scanned(group)
        if job.timeout_ms < self._blocked[group]:
            request = self._allowed_request(job)
            if request is None or not self._place(job, request):
                self._blocked[group] = job.timeout_ms

    def _allowed_request(self, job: Job) -> ResourceRequest | None:
        """Return a job's request as limited by the lending policy, or None if it must wait."""
        quota = self._reservations.quota
        if not self._state.may_start(job):
            return None
        request = self._request_of(job)
        if not job.is_guest or quota is None:
            return request
        if not quota.could_admit(job.project, job.resources):
            return None
        return restrict_to_lent_models(quota.policy, request)

    def _request_of(self, job: Job) -> ResourceRequest:
        """Return a job's request, with its excluded nodes if only those would let it fit.

        A job may use what is kept for free devices if it fits nowhere else. Nodes that it must
        not use do not count, or it would wait for them forever.
        """
        request = job.resources
        nodes = self._state.nodes
        if not nodes.must_leave_kept(request) or not (excluded := self._reservations.excluded(job)):
            return request
        narrowed = changed(request, never_nodes=tuple(sorted({*request.never_nodes, *excluded})))
        if nodes.must_leave_kept(narrowed) or not self._state.capacity.fits(narrowed):
            return request
        return narrowed

    # --- place -----------------------------------------------------------------------------------

    def _place_elsewhere(self, job: Job) -> None:
        """At its regular turn, a job that waits for its victims may use any node."""
        own = next((each for each in self._reservations.all if each.job.key == job.key), None)
        if own is not None and own.is_preempting and self._place(own.job, own.request):
            self._reservations.remove(own)

    def _place(self, job: Job, request: ResourceRequest, closed: Iterable[str] = ()) -> bool:
        """Return whether a job has found space. It starts now, or competes for it in 1 ms."""
        excluded = self._reservations.excluded(job).union(closed)
        avoided = last_resort_nodes(self._state.node_reservations, job, self._now_ms)
        released = set() if request.devices else self._released_nodes
        placement = self._reservations.find(job, request, excluded | avoided | released)
        if placement is None and not avoided | released <= excluded:
            placement = self._reservations.find(job, request, excluded)
        is_postponed = placement is not None and any(r.node in released for r in placement.ranks)
        placement = placement or self._find_reserved(job, request, excluded)
        if placement is None:
            self._has_waiting_cpu_job |= not request.devices
            return False
        nodes = [rank.node for rank in placement.ranks]
        self._reservations.allocate(job, request, placement)
        self._used_nodes.update(nodes)
        self._cursor.charge(job, nodes)
        if is_postponed:
            return True  # Its allocation keeps later jobs away until the next pass.
        self._decisions.append(placement)
        if request.devices and self._has_waiting_cpu_job:
            self._released_nodes.update(nodes)
            self._timers.append(self._now_ms + 1)
        if (passed := self._first_blocked.get((job.priority, job.tenant))) is not None:
            self._bypassed.setdefault(passed, self._now_ms)
        waiters = (r for r in self._reservations.all if r.job.key in placement.backfill_for)
        self._timers += (r.start_by_ms - job.grace_ms for r in waiters)
        return True

    def _find_reserved(
        self, job: Job, request: ResourceRequest, excluded: set[str]
    ) -> PlaceRun | None:
        """Place a job without devices on its reserved nodes, once all its blockers have ended."""
        own = self._previous.get(job.key)
        if request.devices or own is None or not own.nodes or self._reservations.leaving([own]):
            return None
        with self._state.nodes.for_reservation():
            return self._reservations.find(job, changed(request, only_nodes=own.nodes), excluded)

    # --- preempt ---------------------------------------------------------------------------------

    def _preempt(self, group: JobClass, job: Job, request: ResourceRequest) -> bool:
        """Return whether the job now waits only for jobs that are being stopped."""
        reservation = self._previous.get(job.key)
        if reservation is None or not reservation.is_preempting or not self._is_valid(reservation):
            reservation = self._find_victims(group, job, request)
        if reservation is not None:
            self._reservations.add(reservation)
            self._cursor.charge(job, reservation.nodes)
            self._timers.append(reservation.start_by_ms + _OVERDUE_MS)
        return reservation is not None

    def _find_victims(
        self, group: JobClass, job: Job, request: ResourceRequest
    ) -> Reservation | None:
        reservations, preemption = self._reservations, self._preemption
        donors = []
        if PreemptionRule.SHARE in self._policy.preemption:
            donors = self._cursor.shares.donors(job)
        count = sum(each.is_preempting for each in reservations.all)
        found = None
        max_count = self._policy.max_preemptions
        if job.at_home and self._state.running.reclaimable():
            max_count = max(max_count, _MAX_HOME_PREEMPTIONS)
        if self._state.may_preempt and count < max_count:
            found = self._search_victims(group, job, request, donors)
        if found is None:
            self._timers += preemption.next_candidates_ms(job, donors)
            return None
        self._used_nodes.update(found.nodes)
        for run in found.runs:
            rule = preemption.rule(job, run)
            if rule is None and any(run.job.tenant == each.project for each in donors):
                rule = PreemptionRule.SHARE
            self._stop(run, job, rule)
        earlier = (each for node in found.nodes for each in reservations.by_node.get(node, ()))
        blockers = {run.job.key: run for run in found.runs} | reservations.leaving(earlier)
        ends = (run.stop_by_ms or self._now_ms + run.job.grace_ms for run in blockers.values())
        return Reservation(
            job=job,
            request=request,
            nodes=found.nodes,
            blockers=tuple(blockers),
            start_by_ms=max(ends, default=self._now_ms),
            is_preempting=True,
            since_ms=self._now_ms,
        )

    def _search_victims(
        self, group: JobClass, job: Job, request: ResourceRequest, donors: Sequence[Donor]
    ) -> FoundPlacement | None:
        """Search for victims, and again without the projects that would lose too much."""
        preemption, shares = self._preemption, self._cursor.shares
        tiers = preemption.share_tiers(job, donors, shares)
        if not (tiers or self._victims or preemption.has_candidates(job)):
            return None

        def candidates() -> Iterator[Candidate]:
            stopped = ((0, run) for run in self._victims.values())
            return chain(stopped, preemption.candidates(job, tiers))

        state = self._state
        search = Search(state, self._reservations, job, request, candidates, preemption.lost_ms)
        if (found := self._search(group, search)) is None:
            return None
        taken: dict[str, list[RunningJob]] = {}
        for run in found.runs:
            is_new = not run.stop_by_ms and run.job.key not in self._victims
            if is_new and preemption.rule(job, run) is None:
                taken.setdefault(run.job.tenant, []).append(run)
        rate = shares.rate_on(job, found.nodes)
        fair = [d for d in donors if shares.may_take(job, rate, d, taken.get(d.project, ()))]
        if len(fair) < len(donors):
            found = self._search_victims(group, job, request, fair)
            if found is None:
                self._waste(group, search)
        return found

    def _stop(self, run: RunningJob, by: Job, rule: PreemptionRule | None) -> None:
        if not run.stop_by_ms and run.job.key not in self._victims:
            assert rule is not None, "no rule allows this preemption"
            self._victims[run.job.key] = run
            self._cursor.shares.stop(run)
            self._decisions.append(PreemptRun(run.job.key, by, rule))

    def _search(self, group: JobClass, search: Search) -> FoundPlacement | None:
        """Run a search, unless it has just failed or its project has wasted much of this pass."""
        key = group, search.cost is not None
        if key in self._backoffs:
            self._has_deferred = True
            return None
        if self._wasted[group.tenant] >= _MAX_WASTED:
            self._timers.append(self._now_ms + _RETRY_MS)
            return None
        if (found := search.run()) is None:
            self._waste(group, search)
        return found

    def _waste(self, group: JobClass, search: Search) -> None:
        """Count a search without a usable result. If it was costly, it is not repeated soon."""
        key, project = (group, search.cost is not None), group.tenant
        self._wasted[project] += search.examined
        self._failed[project].append(key)
        if self._wasted[project] >= _MAX_WASTED:
            # The next pass must reach the project's remaining classes.
            self._backoffs |= dict.fromkeys(self._failed[project], self._now_ms + _LONG_BACKOFF_MS)
        elif search.examined >= _LONG_SEARCH:
            examined = search.examined * (1 + len(self._backoffs))
            self._backoffs[key] = self._now_ms + examined // _EXAMINED_PER_BACKOFF_MS

    # --- reserve ---------------------------------------------------------------------------------

    def _reserve(self, group: JobClass, job: Job, request: ResourceRequest) -> None:
        waiting = [each.request for each in self._reservations.all if not each.is_preempting]
        unreserved = len(self._state.nodes.nodes) - len(self._reservations.by_node)
        if len(waiting) >= self._policy.reservations or request in waiting or not unreserved:
            return
        previous = self._previous.get(job.key)
        kept = None
        if previous is not None and not previous.is_preempting and self._is_valid(previous):
            blockers = self._reservations.leaving([previous]).values()
            kept = changed(previous, start_by_ms=previous.start_by_ms or self._end(job, blockers))
        if kept is None or kept.review_ms <= self._now_ms:
            kept = self._review(group, job, request, kept)
        if kept is not None:
            self._reservations.add(kept)
            self._timers.append(kept.review_ms)
            self._stop_late_backfill(kept)

    def _review(
        self, group: JobClass, job: Job, request: ResourceRequest, kept: Reservation | None
    ) -> Reservation | None:
        """Return the better of a job's reservation and a new one."""
        running, previous = self._state.running, self._previous.get(job.key)

        def candidates() -> Iterator[Candidate]:
            by_end = ((0, running.by_key[key]) for _, key in running.by_end())
            return chain(self._preemption.candidates(job), by_end)

        # The time between reviews doubles, so the job eventually outwaits any blocker that ends.
        since_ms = previous.since_ms if previous is not None else self._now_ms
        review_ms = self._now_ms + max(self._policy.review_ms, self._now_ms - since_ms)
        found = None
        closed = self._reservations.closed(job)
        if self._state.capacity.fits(request, excluded=closed.union(job.excluded)):
            search = Search(self._state, self._reservations, job, request, candidates)
            found = self._search(group, search)
        start_by_ms = self._end(job, found.runs) if found is not None else 0
        if found is None or (
            kept is not None
            and kept.start_by_ms
            and not (found.nodes != kept.nodes and 0 < start_by_ms < kept.start_by_ms)
        ):
            return kept and changed(kept, review_ms=review_ms)
        return Reservation(
            job=job,
            request=request,
            nodes=found.nodes,
            blockers=tuple(run.job.key for run in found.runs),
            start_by_ms=start_by_ms,
            since_ms=since_ms,
            review_ms=review_ms,
        )

    def _end(self, job: Job, blockers: Iterable[RunningJob]) -> int:
        """Return when a job has the resources of all blockers at the latest, or 0 if unknown."""
        ends = [self._preemption.free_by_ms(job, run) for run in blockers]
        return max(ends) if ends and all(ends) else 0

    def _is_valid(self, reservation: Reservation) -> bool:
        """Return whether waiting for the blockers still gives the job its nodes."""
        reservations = self._reservations
        if 0 < reservation.start_by_ms <= self._now_ms - _OVERDUE_MS:
            return False
        if not reservations.closed(reservation.job).isdisjoint(reservation.nodes):
            return False
        for node_id in reservation.nodes:
            held = [*reservations.by_node.get(node_id, ()), reservation]
            if node_id not in self._state.nodes.nodes:
                return False
            if len(held) > 1 and not all(each.is_preempting for each in held):
                return False
            if node_id in self._used_nodes and reservations.after(node_id, held) is None:
                return False
        return bool(reservations.leaving([reservation]))

    def _stop_late_backfill(self, reservation: Reservation) -> None:
        """Preempt the backfill that would delay a reservation.

        This includes a job with a timeout if slow staging has moved its end.
        """
        running, start_by_ms = self._state.running, reservation.start_by_ms
        for _, key in running.backfill(reservation.job.key) if start_by_ms else ():
            run = running.by_key[key]
            if run.job.is_native or (0 < run.end_by_ms <= start_by_ms and not run.is_staging):
                continue
            stop_ms = start_by_ms - run.job.grace_ms
            self._timers.append(stop_ms)
            if stop_ms <= self._now_ms:
                self._stop(run, reservation.job, PreemptionRule.BACKFILL)
