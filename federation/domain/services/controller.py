"""Reconcile each service with its replicas, which are ordinary tasks.

A new revision first runs one replica beside the serving revision. When that replica is ready, the
revision takes over and `rollout.plan` replaces the old replicas. If it keeps failing or is not
ready in time, the revision fails and the old one stays. See also `in_place`.

Load, readiness and back-off are kept only in memory. Regions report them again to a new leader.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import islice

from federation.domain.effects import EffectBuffer
from federation.domain.membership.fleet import Fleet
from federation.domain.routing.refusals import START_FAILURES
from federation.domain.routing.router import Router
from federation.domain.scaling_policy import ScalingGoal
from federation.domain.services import autoscaling, in_place, rollout
from federation.domain.services.autoscaling import RegionLimits
from federation.domain.services.catalog import Catalog, with_revision
from federation.domain.services.routes import Routes, settings_of
from federation.domain.services.scaling.history import RegionDemand
from federation.domain.services.scaling.scaler import RegionScaler
from federation.domain.services.scaling.store import ScalerStore
from federation.domain.task_state.lifecycle import is_moving_soon, lose_run, spec_of
from federation.domain.task_state.queue import TaskQueue
from federation.domain.task_state.store import TaskStore
from federation.domain.tasks.arrays import Arrays
from federation.domain.timing import Timing
from intertie.base.interfaces import NS_PER_MS, Now
from intertie.base.values import changed
from intertie.model.codes import EventReason
from intertie.model.services import (
    Replica,
    ReplicaState,
    Revision,
    RevisionState,
    ScalingReason,
    ScalingRule,
    Service,
)
from intertie.model.states import FailureClass, Outcome, RegionState, TaskState, WaitReason
from intertie.model.task import Task, Wait
from intertie.model.units import format_millis
from intertie.model.validate.limits import MAX_SERVICE_REGIONS
from serverlib.model.federation_session import StartMove
from serverlib.model.service_routes import ServiceLoad, ServiceLoadReport

MAX_FAILURES = 3
"""A revision that has never been ready fails after this many failed replicas."""
_SOON_MS, _BUSY_MS, _IDLE_MS = 50, 1_000, 10_000
"""Time until the next reconciliation: after an event, while anything changes, and otherwise."""
_FULL_MS = 60_000
"""How long other regions are preferred to one that had no capacity, or refused a replica."""
_BACKOFF_MS, _MAX_BACKOFF_MS = 1_000, 300_000
_ENDED = (TaskState.SUCCEEDED, TaskState.FAILED, TaskState.HELD)
_WORKING = (RevisionState.DEPLOYING, RevisionState.SERVING)


@dataclass(slots=True)
class _Observed:
    """What the controller remembers about one service. Times are boot time in ms.

    Attributes:
        due_ms: When the next reconciliation is due.
        since_ms: When each replica entered its state, by task ID and state.
        placed_ms: When each replica that has not been ready yet got a node, by task ID.
        ended: The replicas that have ended unexpectedly since the last reconciliation.
        failures: The number of recent failures and the time of the last one, by revision number.
        full_until_ms: Until when a region counts as having no capacity, by region.
        desired: The last allocation, by revision number and region.
        update: The state of the revision that is being deployed beside a serving one.
        to_keep: How many replicas had a node when the first had to leave, or 0 while none has to.
        ranks: The place of each region, for the revision and the feasible regions in `ranked_for`.
    """

    due_ms: int = 0
    since_ms: dict[tuple[str, ReplicaState], int] = field(default_factory=dict)
    placed_ms: dict[str, int] = field(default_factory=dict)
    ended: list[Task] = field(default_factory=list)
    failures: dict[int, tuple[int, int]] = field(default_factory=dict)
    full_until_ms: dict[str, int] = field(default_factory=dict)
    scalers: dict[str, RegionScaler] = field(default_factory=dict)
    desired: dict[int, dict[str, int]] = field(default_factory=dict)
    update: in_place.InPlaceUpdate | None = None
    to_keep: int = 0
    ranks: dict[str, int] = field(default_factory=dict)
    ranked_for: tuple[int, frozenset[str]] | None = None


@dataclass(slots=True)
class ServiceController:
    """Starts and stops replicas, and advances revisions. `_cancel` takes a task ID and a reason."""

    _effects: EffectBuffer
    _catalog: Catalog
    _routes: Routes
    _tasks: TaskStore
    _arrays: Arrays
    _fleet: Fleet
    _router: Router
    _queue: TaskQueue
    _wait_of: Callable[[Task, Now], Wait | None]
    _cancel: Callable[[str, str], None]
    _scalers: ScalerStore
    _timing: Timing
    _on_revision_failed: Callable[[Service, Revision], None]
    _observed: dict[str, _Observed] = field(default_factory=dict)
    _loads: dict[str, dict[str, ServiceLoad]] = field(default_factory=dict)
    """The last report in each region's current session, by region and `Service.path`."""

    @property
    def _now_ms(self) -> int:
        return self._effects.now.boot_ns // NS_PER_MS

    @property
    def deadline(self) -> int | None:
        """When the next service must be reconciled, or routes must be sent (boot_ns)."""
        if self._catalog.modified or self._routes.is_outdated:
            return self._effects.now.boot_ns
        return min((each.due_ms * NS_PER_MS for each in self._observed.values()), default=None)

    def on_task_change(self, before: Task | None, after: Task) -> None:
        """Schedule a reconciliation if the task is a revision or a replica."""
        spec = spec_of(after)
        observed = self._reconcile_soon(f"{after.project}/{spec.name}") if spec.service else None
        if observed is not None:
            is_stopped = before is not None and before.state is TaskState.CANCELLING
            if after.group and after.state in _ENDED and not is_stopped:
                observed.ended.append(after)
                if _was_refused(after):
                    observed.full_until_ms[after.pinned_region] = self._now_ms + _FULL_MS
            if before is not None and before.approved_by != after.approved_by:
                observed.failures.clear()  # Its replicas were held until now.

    def on_load(self, region: str, report: ServiceLoadReport | None) -> None:
        """Replace a region's load. None means that its session has ended."""
        before = self._loads.pop(region, {})
        if report is not None:
            self._loads[region] = {f"{load.project}/{load.name}": load for load in report.services}
        for path in (*before, *self._loads.get(region, ())):
            self._reconcile_soon(path)

    def on_policy_change(self) -> None:
        """Reconcile all services, because other regions may be allowed now."""
        self._catalog.modified.update(dict.fromkeys(self._catalog.services))

    def _reconcile_soon(self, path: str) -> _Observed | None:
        if path not in self._catalog.services:
            return None
        observed = self._observed.setdefault(path, _Observed())
        observed.due_ms = min(observed.due_ms, self._now_ms + _SOON_MS)
        return observed

    def tick(self) -> None:
        """Reconcile the services that are due, then send the routes that have changed."""
        due = [path for path, observed in self._observed.items() if observed.due_ms <= self._now_ms]
        for path in dict.fromkeys([*self._catalog.modified, *due]):
            if service := self._catalog.services.get(path):
                self._reconcile(service, self._observed.setdefault(path, _Observed()))
            else:
                self._observed.pop(path, None)
                self._scalers.delete(path)
        self._catalog.modified.clear()
        if self._routes.is_outdated:
            self._routes.send(self._catalog.services.values())

    def _reconcile(self, service: Service, observed: _Observed) -> None:
        observed.due_ms = self._now_ms + _IDLE_MS
        working = {r.number for r in service.revisions if r.state in _WORKING}
        service = self._catalog.store(self._advance_revisions(service, observed))
        service = self._catalog.store(self._free_capacity(service, observed))
        for revision in service.revisions:
            if revision.state is RevisionState.FAILED and revision.number in working:
                self._on_revision_failed(service, revision)
        replicas = self._observe(service, observed)
        current, update = service.current, service.revision(RevisionState.DEPLOYING)
        if current is None:
            for replica in replicas:
                self._cancel(replica.task, "the service has no working revision")
            self._catalog.store(changed(service, regions=()))
            return
        self._hand_over(service, observed, current, replicas)
        if update is not None and update is not current:
            updated = [r for r in replicas if r.revision == update.number]
            self._scale(service, observed, update, updated)
            replicas = [r for r in replicas if r.revision != update.number]
        regions = self._scale(service, observed, current, replicas)
        replicas = self._observe(service, observed)
        self._give_up_lost(current, replicas)
        self._measure_starts(service, observed, replicas)
        regions = sorted({*regions, *(r.region for r in replicas if rollout.is_active(r))})
        self._store_regions(service, current, regions)
        if not (self._is_settled(service, replicas) and all(map(rollout.is_available, replicas))):
            observed.due_ms = min(observed.due_ms, self._now_ms + _BUSY_MS)

    def _store_regions(self, service: Service, current: Revision, regions: Sequence[str]) -> None:
        """Store which regions accept requests, given the `regions` that may have replicas."""
        spec = spec_of(self._tasks.live[current.task])
        related = self._catalog.of_project(service.project) if current.models else []
        entries = self._routes.entry_regions(service.project, spec, related) if related else set()
        previous = {site.region: site.peers for site in service.regions}
        sites = self._routes.with_peers(spec, regions, previous, entries)
        self._catalog.store(changed(service, regions=sites))
        if sites != service.regions:
            for other in related:
                self._reconcile_soon(other.path)

    def _observe(self, service: Service, observed: _Observed) -> list[Replica]:
        """Return the live replicas, and record which regions have no capacity for them."""
        replicas = []
        now_ms = self._now_ms
        since_ms = {}
        loads = self._load_by_region(service)
        ready = {(region, name) for region, load in loads.items() for name in load.ready}
        for revision in service.revisions:
            task, number = self._tasks.live.get(revision.task), revision.number
            for member in self._arrays.live_members(task) if task else ():
                id_, region = member.id, member.pinned_region
                is_ready = (region, str(member.name)) in ready if region in self._loads else None
                state = rollout.state_of(member, is_ready)
                if state is ReplicaState.STOPPING and not self._fleet.session_of(region):
                    state = ReplicaState.LOST
                since_ms[id_, state] = observed.since_ms.get((id_, state), now_ms)
                age_ms = now_ms - since_ms[id_, state]
                replica = Replica(
                    task=id_, revision=number, region=region, state=state, age_ms=age_ms
                )
                if observed.update and observed.update.revision == number:
                    replica = changed(replica, message=observed.update.notice)
                if state is ReplicaState.EVICTED and is_ready:
                    replica = changed(replica, message="its replacement; it still serves")
                replicas.append(replica)
                if rollout.is_stalled(replica) or state is ReplicaState.EVICTED:
                    observed.full_until_ms[region] = now_ms + _FULL_MS
        observed.since_ms = since_ms
        return replicas

    def _load_by_region(self, service: Service) -> dict[str, ServiceLoad]:
        path = service.path
        return {region: loads[path] for region, loads in self._loads.items() if path in loads}

    # --- revisions -------------------------------------------------------------------------------

    def _advance_revisions(self, service: Service, observed: _Observed) -> Service:
        """Apply the failures of replicas to their revisions, and promote one that is ready."""
        ended, observed.ended = observed.ended, []
        for task in ended:
            self._cancel(task.id, "the service replaces a held replica")
            is_fatal = task.failure_class is FailureClass.BUDGET
            message = task.message or f"it exited with code {task.exit_code}"
            service = self._record_failure(service, observed, task, message, is_fatal=is_fatal)
        for replica in self._observe(service, observed):
            task, update = self._tasks.live[replica.task], service.revision(RevisionState.DEPLOYING)
            is_new = update is not None and update.number == replica.revision
            timeout_ms = settings_of(task).readiness.timeout
            if replica.state is ReplicaState.NOT_READY and replica.age_ms >= timeout_ms:
                message = f"not ready after {format_millis(timeout_ms)} (service.readiness)"
                self._cancel(task.id, message)
                service = self._record_failure(service, observed, task, message, is_fatal=is_new)
            elif is_new and rollout.is_available(replica):
                serving = service.revision(RevisionState.SERVING)
                service = with_revision(service, serving, state=RevisionState.RETIRED)
                service = with_revision(service, update, state=RevisionState.SERVING)
                if serving is None:  # Keep a new service's replica for its first requests.
                    self._scaler(service, observed, replica.region).reactive.hold(1, self._now_ms)
        for revision in service.revisions:
            revision_task = self._tasks.live.get(revision.task)
            if revision_task is not None and revision_task.state is not TaskState.CANCELLING:
                allowed = self._routes.allowed_regions(
                    service.project, spec_of(revision_task), revision.replicas
                )
                for member in self._arrays.live_members(revision_task):
                    if member.pinned_region not in allowed:
                        self._cancel(member.id, "its region may no longer serve the service")
            elif revision.state is not RevisionState.FAILED:
                why = f"its task was cancelled or failed: intertie task show {revision.task}"
                service = with_revision(service, revision, state=RevisionState.FAILED, message=why)
        return service

    def _free_capacity(self, service: Service, observed: _Observed) -> Service:
        """Stop old replicas for an update that finds no node. Fail it if that does not help."""
        current, update = service.current, service.revision(RevisionState.DEPLOYING)
        if current is None or update is None or update is current:
            observed.update = None
            return service
        live, now = self._tasks.live, self._effects.now
        task = live[update.task]
        if observed.update is None or observed.update.revision != update.number or task.waits_for:
            held = spec_of(live[current.task]).resources
            count = in_place.replicas_to_stop(held, spec_of(task).resources)
            observed.update = in_place.InPlaceUpdate(update.number, count, self._now_ms)
        replicas = self._observe(service, observed)
        sites = self._region_limits(observed, update, task, ())
        regions = self._feasible(task, (site.region for site in sites if site.max))
        new = (r for r in replicas if r.revision == update.number and rollout.is_active(r))
        wait = next((self._wait_of(live[replica.task], now) for replica in new), None)
        region = observed.update.region
        is_contended = region in regions and self._is_contended(live[current.task], region)
        for replica in observed.update.advance(
            replicas, regions, wait, self._now_ms, is_contended=is_contended
        ):
            self._cancel(replica.task, f"revision {update.number} needs its resources")
        if not observed.update.has_failed(self._now_ms):
            return service
        why = (
            f"it got no node in {region}, even after old replicas had stopped; "
            "they start again when their resources are free"
        )
        observed.update = None
        return with_revision(service, update, state=RevisionState.FAILED, message=why)

    def _is_contended(self, revision: Task, region: str) -> bool:
        """Return whether a waiting task could take the resources of a replica in this region."""
        queues = {id_: each for each in self._queue.classes() for id_ in islice(each.tasks, 1)}
        task_ids = (*self._tasks.at_region.get(region, ()), *queues)
        for task in (self._tasks.live[id_] for id_ in task_ids):
            spec = spec_of(task)
            observed = self._observed.get(f"{task.project}/{spec.name}") if spec.service else None
            if observed and observed.update:
                continue  # An update frees what it takes, and two must not wait for each other.
            is_waiting = rollout.state_of(task, None) is ReplicaState.PENDING
            if not is_waiting or not in_place.competes(spec_of(revision).resources, spec.resources):
                continue
            queue, now = queues.get(task.id), self._effects.now
            if queue is None or self._router.is_feasible(queue.scheduling_class, region, now):
                return True
        return False

    def _record_failure(
        self, service: Service, observed: _Observed, task: Task, message: str, *, is_fatal: bool
    ) -> Service:
        revision = next((r for r in service.revisions if r.task == task.group), None)
        if revision is None or revision.state is RevisionState.FAILED:
            return service
        count, last_ms = observed.failures.get(revision.number, (0, 0))
        if count and _was_refused(task):
            age_ms = self._effects.now.utc_ms - task.runs[-1].assigned_ms
            if age_ms >= self._now_ms - last_ms:
                return service  # Replicas that are refused together count once.
        is_new = revision.state is RevisionState.DEPLOYING
        count = count + 1 if is_new or self._now_ms - last_ms < 2 * _MAX_BACKOFF_MS else 1
        observed.failures[revision.number] = count, self._now_ms
        has_failed = is_fatal or (is_new and count >= MAX_FAILURES)
        subject = f"{count} replicas failed, the last" if count > 1 else "a replica failed"
        return with_revision(
            service,
            revision,
            state=RevisionState.FAILED if has_failed else revision.state,
            message=f"{subject} in {task.pinned_region}: {message}",
            failed_task=task.id,
        )

    # --- replicas --------------------------------------------------------------------------------

    def _hand_over(
        self, service: Service, observed: _Observed, current: Revision, replicas: Sequence[Replica]
    ) -> None:
        """Let the regions stop the replicas that must leave, as their replacements become ready."""
        tasks = (self._tasks.live[r.task] for r in replicas if r.state is ReplicaState.EVICTED)
        leaving = list(filter(is_moving_soon, tasks))
        placed = [
            r for r in replicas if rollout.is_active(r) and r.state is not ReplicaState.PENDING
        ]
        if not leaving and not any(self._is_draining(replica.region) for replica in placed):
            observed.to_keep = 0
            return
        _, high = current.replicas.bounds
        observed.to_keep = min(observed.to_keep or len(placed) + len(leaving), high)
        available = Counter(r.region for r in placed if rollout.is_available(r))
        for region, count in available.items():  # A replacement has had no load of its own yet.
            self._scaler(service, observed, region).reactive.hold(count, self._now_ms)
        missing = max(0, observed.to_keep - available.total())
        for task in leaving[missing:]:
            # Unlike a cancel, this keeps the region's reason, which decides the bill.
            self._effects.send(task.region, StartMove(task=str(task.name), epoch=task.epoch))

    def _give_up_lost(self, current: Revision, replicas: Sequence[Replica]) -> None:
        """End the replicas that have been unreachable for a lease, if a limit blocks a new one.

        Their billing ends too, so the budget still holds. Without such a limit they stay, because
        they may be serving in a region that has only lost the federation.
        """
        live, now = self._tasks.live, self._effects.now
        timeout_ms = self._timing.lease_ms - self._timing.unknown_after_ms
        lost = [r.task for r in replicas if r.state is ReplicaState.LOST and r.age_ms >= timeout_ms]
        if not lost:
            return
        pending = (live[r.task] for r in replicas if r.state is ReplicaState.PENDING)
        reasons = {wait.reason for task in pending if (wait := self._wait_of(task, now))}
        is_at_limit = len(replicas) >= rollout.max_live(current.replicas.bounds[1])
        if not is_at_limit and reasons.isdisjoint({WaitReason.BUDGET, WaitReason.QUOTA}):
            return
        message = "it was unreachable for a lease, and blocked its replacement"
        for id_ in lost:
            if spec_of(live[id_]).tolerance.on_disconnect is None:
                self._cancel(id_, message)
                self._tasks.update(
                    live[id_], lose_run(live[id_], now.utc_ms, message), EventReason.LOST
                )

    def _scale(
        self, service: Service, observed: _Observed, revision: Revision, replicas: Sequence[Replica]
    ) -> list[str]:
        """Start and stop replicas for a revision. Return the regions in which it may run."""
        task, now_ms = self._tasks.live[revision.task], self._now_ms
        sites, wanted = self._region_limits(observed, revision, task, replicas), {}
        low, high = revision.replicas.bounds
        if revision.state is RevisionState.DEPLOYING:  # A new revision is tested even with min: 0.
            low, high = max(1, low), max(1, high)
        update = observed.update
        if update and update.region and update.revision == revision.number:
            sites = [site for site in sites if site.region == update.region]
        if revision is not service.current:
            low = high = 1
        else:
            wanted = self._wanted_replicas(service, observed, revision, sites)
            # The load is still where replicas must leave, so it would start none elsewhere.
            low = max(low, min(observed.to_keep, sum(site.capacity for site in sites)))
        desired = observed.desired[revision.number] = autoscaling.allocate(sites, wanted, low, high)
        if any(wanted.values()):
            observed.due_ms = min(observed.due_ms, now_ms + _BUSY_MS)

        def is_outdated(replica: Replica) -> bool:
            return replica.revision != revision.number or self._is_draining(replica.region)

        starts, stops = rollout.plan(replicas, is_outdated, desired, (low, high))
        if update and revision is service.current:
            starts = [region for region in starts if not update.blocks(region)]
        for replica in stops:
            self._cancel(replica.task, "replaced" if is_outdated(replica) else "scaled down")
        failures, failed_ms = observed.failures.get(revision.number, (0, 0))
        backoff_ms = min(_BACKOFF_MS << min(failures - 1, 16), _MAX_BACKOFF_MS) if failures else 0
        if now_ms >= failed_ms + backoff_ms and not task.waits_for:
            for region in starts:
                self._arrays.add_replica(task, region)
        return [site.region for site in sites]

    def _region_limits(
        self, observed: _Observed, revision: Revision, task: Task, replicas: Sequence[Replica]
    ) -> list[RegionLimits]:
        """Return the regions in which a revision may run, best first."""
        spec = spec_of(task)
        active = [replica for replica in replicas if rollout.is_active(replica)]
        placed = Counter(r.region for r in active if r.state is not ReplicaState.PENDING)
        previous = observed.desired.get(revision.number) or Counter(r.region for r in active)
        listed = {region.name: region.bounds for region in revision.replicas.regions}
        regions = self._routes.allowed_regions(task.project, spec, revision.replicas)
        feasible = set(self._feasible(task, filter(self._fleet.session_of, regions)))
        if not listed:
            key = revision.number, frozenset(feasible)
            if observed.ranked_for != key:  # A fixed order keeps replicas from following the load.
                observed.ranked_for = key
                observed.ranks = self._ranks(task, revision)
            ranks = observed.ranks
            regions.sort(key=lambda r: (not placed[r], r not in feasible, ranks.get(r, len(ranks))))
        sites = []
        for region in regions[:MAX_SERVICE_REGIONS]:
            low, high = listed.get(region, (0, max(1, revision.replicas.bounds[1])))
            high = 0 if self._is_draining(region) else high
            is_full = observed.full_until_ms.get(region, 0) > self._now_ms
            capacity = high if region in feasible and not is_full else min(high, placed[region])
            sites.append(RegionLimits(region, low, high, capacity, previous.get(region, 0)))
        return sites

    def _ranks(self, task: Task, revision: Revision) -> dict[str, int]:
        with self._router.errors.contain():
            scheduling_class = self._router.classes.of_task(task)
            ranked = self._routes.ranked_regions(spec_of(task), scheduling_class, revision.replicas)
            return {region: rank for rank, region in enumerate(ranked)}
        return {}

    def _feasible(self, revision: Task, regions: Iterable[str]) -> list[str]:
        """Return the regions that pass all filters, or none if routing raises an error."""
        router, now = self._router, self._effects.now
        with router.errors.contain():
            scheduling_class = router.classes.of_task(revision)
            return [
                region for region in regions if router.is_feasible(scheduling_class, region, now)
            ]
        return []

    def _wanted_replicas(
        self,
        service: Service,
        observed: _Observed,
        revision: Revision,
        sites: Sequence[RegionLimits],
    ) -> dict[str, int]:
        """Give each region's demand to its scaler, and return the replicas that it asks for."""
        settings = settings_of(self._tasks.live[revision.task])
        peers = {site.region: site.peers for site in service.regions}
        loads = {
            region: autoscaling.with_websockets(load, settings)
            for region, load in self._load_by_region(service).items()
        }
        requests = autoscaling.demand_by_region(sites, loads, peers, settings.concurrency)
        low, high = revision.replicas.bounds
        minimum = autoscaling.allocate(sites, {}, low, high)
        wanted = {}
        for site in sites:
            region = site.region
            goal = ScalingGoal(
                concurrency=settings.concurrency,
                wait_cost=settings.wait_cost,
                scale_down_after_ms=settings.scale_down_after,
                min_replicas=minimum[region],
                max_replicas=min(site.max, high),
            )
            scaler = self._scaler(service, observed, region, site.previous)
            demand = _region_demand(requests[region], loads.get(region))
            wanted[region] = min(scaler.update(demand, goal, self._now_ms), goal.max_replicas)
            self._scalers.save_if_due(service.path, region)
        wanted |= self._rely_on_peers(service, observed, wanted, minimum)
        # Spare replicas must not use up the maximum or the budget that another region needs.
        # Nor is it worth paying for spare replicas that keep failing.
        is_full = any(wanted[site.region] > site.capacity for site in sites)
        is_shared = sum(map(bool, wanted.values())) > 1
        failures, failed_ms = observed.failures.get(revision.number, (0, 0))
        is_failing = failures > 0 and self._now_ms - failed_ms < 2 * _MAX_BACKOFF_MS
        if is_failing or (is_shared and (is_full or sum(wanted.values()) > high)):
            reason = ScalingReason.REPLICAS_LIMITED
            return {name: observed.scalers[name].limit(reason, self._now_ms) for name in wanted}
        return wanted

    def _rely_on_peers(
        self,
        service: Service,
        observed: _Observed,
        wanted: Mapping[str, int],
        minimum: Mapping[str, int],
    ) -> dict[str, int]:
        """Return the replicas of idle regions whose next request can spill to a warm peer.

        A replay covers one region, so a learned rule expects that request to wait for a start.
        """
        loads = self._load_by_region(service)
        peers = {site.region: site.peers for site in service.regions}

        def stays_warm(region: str) -> bool:
            load = loads.get(region)
            if region not in wanted or load is None or not load.ready or load.queued:
                return False
            is_learned = observed.scalers[region].describe().rule is ScalingRule.LEARNED
            return minimum[region] > 0 or (is_learned and wanted[region] > 0)

        limited = {}
        for region in reversed(list(wanted)):  # The preferred region keeps its replica.
            scaler = observed.scalers[region]
            if not scaler.reactive.replicas and any(map(stays_warm, peers.get(region, ()))):
                limited[region] = scaler.limit(ScalingReason.PEER_IS_WARM, self._now_ms)
        return limited

    def _scaler(
        self, service: Service, observed: _Observed, region: str, replicas: int = 0
    ) -> RegionScaler:
        """Return a region's scaler. It starts at `replicas`, so a failover stops none."""
        if region not in observed.scalers:
            observed.scalers[region] = self._scalers.get(service.path, region)
            observed.scalers[region].reactive.hold(replicas, self._now_ms)
        return observed.scalers[region]

    def _measure_starts(
        self, service: Service, observed: _Observed, replicas: Sequence[Replica]
    ) -> None:
        placed_ms = {}
        for replica in replicas:
            since_ms = observed.placed_ms.get(replica.task)
            if replica.state is ReplicaState.PENDING:  # A wait for capacity is not part of a start.
                placed_ms[replica.task] = self._now_ms
            elif since_ms is None:
                continue
            elif replica.state is ReplicaState.READY:
                self._scalers.record_start(service.path, replica.region, self._now_ms - since_ms)
            else:
                placed_ms[replica.task] = since_ms
        observed.placed_ms = placed_ms

    def _is_draining(self, region: str) -> bool:
        member = self._fleet.members.get(region)
        return member is not None and member.state is RegionState.DRAINING

    # --- queries ---------------------------------------------------------------------------------

    def describe(self, service: Service) -> Service:
        """Return a service with its replicas, its load and the desired replicas by region."""
        observed = replace(self._observed.get(service.path, _Observed()), full_until_ms={})
        replicas, regions = self._observe(service, observed), []
        desired = observed.desired.get(service.current.number, {}) if service.current else {}
        for site in service.regions:
            site = changed(site, public=self._routes.is_public(service))
            if load := self._load_by_region(service).get(site.region):
                site = changed(
                    site,
                    in_flight=load.in_flight,
                    queued=load.queued,
                    traffic=load.traffic,
                    usage=load.usage,
                    websockets=load.websockets,
                )
            if scaler := observed.scalers.get(site.region):
                site = changed(site, scaling=scaler.describe())
            regions.append(changed(site, desired=desired.get(site.region, 0)))
        settled = self._is_settled(service, replicas)
        return changed(service, replicas=tuple(replicas), regions=tuple(regions), settled=settled)

    def _is_settled(self, service: Service, replicas: Sequence[Replica]) -> bool:
        current = service.current
        if current is None or service.revision(RevisionState.DEPLOYING):
            return False
        active = [replica for replica in replicas if rollout.is_active(replica)]
        ready = sum(replica.state is ReplicaState.READY for replica in active)
        is_updated = all(replica.revision == current.number for replica in active)
        return is_updated and ready >= current.replicas.bounds[0]


def _was_refused(replica: Task) -> bool:
    run = replica.run
    if run is None or run.started_ms or replica.failure_class is FailureClass.BUDGET:
        return False
    return run.outcome is Outcome.REJECTED or run.failure_class in START_FAILURES


def _region_demand(requests: int, load: ServiceLoad | None) -> RegionDemand | None:
    """Return a region's demand, which may include the queues of others, or None if unknown."""
    if load is None:
        return RegionDemand(requests, requests) if requests else None
    queued = requests - load.in_flight - load.spilled
    per_minute = load.traffic.requests if load.traffic else 0
    return RegionDemand(max(0, requests), max(0, queued), max(0, per_minute))
