"""A simulated region. It answers the federation's messages and runs tasks in virtual time.

The production code makes offers, schedules, and chooses the guests to stop. This module replaces
the nodes and the life cycle of runs. Times are UTC milliseconds, except in `SimulatedRunResult`.
"""

import random
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from federation.domain.effects import SendAssignment
from federation.domain.routing.prices import NO_PRICES
from federation.domain.routing.quote import quote
from federation.domain.routing.scheduling_class import may_move
from intertie.base.interfaces import Now
from intertie.base.values import changed
from intertie.billing.pricing.prices import PriceList
from intertie.model.grid import GridData, GridPoint
from intertie.model.lending import Lending
from intertie.model.partners import OWN_FEDERATION
from intertie.model.pool import WHOLE, NodeClass, ResourceRequest, Summary
from intertie.model.queueing import QueueInfo
from intertie.model.run_update import RunUpdate
from intertie.model.states import Outcome, Party, RunState, WaitReason
from intertie.model.task import CheckpointRef, Run, Wait
from intertie.model.token import Token
from intertie.model.units import GIB, HOUR_MS, MINUTE_MS
from intertie.model.validate import resource_requests
from intertie.model.variants import declared_speed, with_variant
from intertie.rules.residency import OnDeny, Policy
from intertie.rules.scheduling.settings import SchedulerSettings
from intertie.rules.scheduling.snapshot import RegionSnapshot
from regional.domain.effects import EffectBuffer
from regional.domain.jobs.job import Job
from regional.domain.lending.residency import ResidencyPolicy
from regional.domain.runs.commands import grace_ms
from regional.domain.scheduler.interface import Outlook, PlaceRun
from regional.domain.scheduler.offers import Offers
from regional.domain.scheduler.start_estimates import StartEstimator
from regional.domain.settings import Site
from regional.domain.terms import lending_rules as rules
from serverlib.model.federation_session import AssignAck, CancelRun, FromRegion, Offer, OfferRequest
from serverlib.model.preparations import MAX_PREPARATION_MS
from serverlib.rules.queue_order import OWNER, priority_number, with_spec
from twin.workload.cluster import Timeline
from twin.workload.conditions import TrueConditions
from twin.workload.pool import SimulatedPool
from twin.workload.results import SimulatedRunResult
from twin.workload.tasks import SimulatedTask
from twin.workload.transfers import SimulatedDownload, SimulatedTransfers

INCARNATION = "twin"
_NO_PILOTS = Outlook()
_RESTORED_BYTES_PER_MS = 1_000_000
_PROGRESS_AFTER_MS = (15_000, *range(5 * MINUTE_MS, HOUR_MS, 5 * MINUTE_MS))
"""When a run reports its copy. A real one does so more often, and also after the first hour."""
_COMMIT_MS = 20_000
"""The time from a save to its commit. A task that moves without a last save repeats this work."""


@dataclass(slots=True, eq=False)
class SimulatedRun:
    """A run in the region. `name` and `token` identify a guest's run to the federation.

    `base_ms` is the work that was done when its processes started.
    """

    task: SimulatedTask
    job: Job
    name: str = ""
    token: Token | None = None
    base_ms: int = 0
    placed_ms: int = 0
    started_ms: int = 0
    is_stopping: bool = False
    stopped_by: Party = Party.FEDERATION
    speed: float = 1.0
    model: str = ""
    downloads: Sequence[SimulatedDownload] = ()


@dataclass(frozen=True)
class _FetchingRun:
    update: RunUpdate
    request: ResourceRequest
    at_home: bool


def _checkpoint_bytes(task: SimulatedTask) -> int:
    return task.spec.checkpoint.size if task.spec.checkpoint else 0


@dataclass(frozen=True, kw_only=True)
class RegionContext:
    """What all regions share. `epoch_ms` is the UTC time of the snapshot's time 0.

    `send` delivers a region's message to the federation. `on_change` receives a region whose
    resources or queue have changed, and `on_progress` a task that has saved or finished its work.
    """

    timeline: Timeline
    epoch_ms: int
    seed: int
    conditions: TrueConditions
    places: Mapping[str, str]
    send: Callable[[str, FromRegion], None]
    on_change: Callable[[SimulatedRegion], None]
    on_progress: Callable[[SimulatedTask], None]


class SimulatedRegion:
    """One region. `runs` has its queued and placed runs by task ID, which is also the job's key."""

    def __init__(self, snapshot: RegionSnapshot, prices: PriceList, context: RegionContext) -> None:
        self.name, self.snapshot = snapshot.name, snapshot
        self.runs: dict[str, SimulatedRun] = {}
        self.is_lost = False
        self._fetching: dict[str, _FetchingRun] = {}
        """The runs that wait for their checkpoints, by task name."""
        self._grid_g_per_kwh = snapshot.grid_g_per_kwh
        self.pool = pool = SimulatedPool(snapshot.scheduler, snapshot.lending, context.timeline)
        if self.name in context.conditions.saturated:
            pool.saturated = ("memory bandwidth",)
        for group in snapshot.nodes:
            pool.add_nodes(group, group.count)
        self._transfers = SimulatedTransfers(snapshot, context.conditions)
        self._prices = prices
        self._context = context
        self._timeline = context.timeline
        self._needs_pass = False
        self._next_pass_ms = 0
        self._revision = 0
        self._priced_classes: tuple[NodeClass, ...] = pool.classes()
        site = Site(region=self.name, jurisdiction=snapshot.jurisdiction, incarnation=INCARNATION)
        self.effects = EffectBuffer(site, Now(0, INCARNATION, context.timeline.now_ms))
        self.residency = ResidencyPolicy(site, self.effects)
        self._estimator = StartEstimator(snapshot.scheduler.queue)
        self.offers = Offers(
            site=site,
            effects=self.effects,
            pool=pool,
            loop=pool,
            estimator=self._estimator,
            lender=pool,
            residency=self.residency,
            storage_refusal=lambda _: "",
            outlook=lambda *_: _NO_PILOTS,
            arriving=lambda: ((each.request, each.at_home) for each in self._fetching.values()),
        )

    # --- messages --------------------------------------------------------------------------------

    def summary(self) -> Summary:
        """Return the region's current summary."""
        factor = self._grid_g_per_kwh
        quota = self.pool.quota()
        self._revision += 1
        return Summary(
            region=self.name,
            incarnation=INCARNATION,
            revision=self._revision,
            jurisdiction=self.snapshot.jurisdiction,
            classes=self.pool.classes(),
            queued=len(self.pool.queue),
            running=len(self.pool.running.by_key),
            lending=quota.terms(self.pool.size, self._timeline.now_ms) if quota else None,
            grid=None if factor is None else GridData((GridPoint(0, 1 << 62, factor),)),
            cached=self._transfers.cached(),
            checkpoint_rates=self._transfers.checkpoint_rates(),
        )

    def make_offer(self, request: OfferRequest, now: Now) -> Offer:
        """Answer a request for capacity."""
        self.effects.now = now
        self.schedule()
        if request.at_home:
            self._record_snapshots()
        return self.offers.make_offer(request)

    def assign(self, task: SimulatedTask, assignment: SendAssignment) -> None:
        """Queue or reject a guest's run."""
        self.offers.consume(OWN_FEDERATION, assignment.offer)
        name, run = str(assignment.task.name), assignment.task.run
        assert run is not None, "an assigned task has a run"
        spec = with_variant(task.spec, run.variant)
        if reason := rules.admission_refusal(
            self.pool.policy, spec, task.project, at_home=run.at_home, reclaimable=run.reclaimable
        ):
            epoch = run.token.epoch
            ack = AssignAck(
                task=name, epoch=epoch, accepted=False, reason="NOT_LENT", message=reason
            )
            self._context.send(self.name, ack)
            return
        if assignment.task.checkpoint is None:
            task.saved_ms = 0
        request = resource_requests(task.spec, task.project)[max(run.variant, 0)]
        request = changed(request, max_share=assignment.max_share)
        enqueue = partial(self.enqueue, task, request, assignment.queue, name, run, run.variant)
        origin = assignment.task.checkpoint_origin
        if origin is None or origin.region == self.name or not _checkpoint_bytes(task):
            enqueue()
            return
        self._revision += 1
        update = RunUpdate(
            task=name, token=run.token, revision=self._revision, state=RunState.QUEUED
        )
        self._context.send(self.name, changed(update, wait=Wait(reason=WaitReason.CHECKPOINT)))
        fetching = self._fetching[name] = _FetchingRun(update, request, run.at_home)

        def on_fetched() -> None:
            if self._fetching.get(name) is fetching:
                del self._fetching[name]
                self._transfers.record_transfer(origin.region, _checkpoint_bytes(task))
                enqueue()
                self._report(self.runs[task.id], RunState.QUEUED)

        fetch_ms = self._transfers.duration_ms(origin.region, _checkpoint_bytes(task))
        self._timeline.at(self._timeline.now_ms + fetch_ms, on_fetched)

    def _staging_ms(self, run: SimulatedRun) -> int:
        """Return the time to start a placed run, restore its checkpoint and fetch its inputs.

        A run holds its devices during this time. As in a real region, only a preparation downloads
        without them, while the run is queued.
        """
        task = run.task
        duration_ms = self._transfers.duration_ms
        fetch_ms = sum(duration_ms(each.source, each.item.size) for each in run.downloads)
        prepared_ms = min(run.placed_ms - run.job.queued_ms, MAX_PREPARATION_MS, fetch_ms)
        restore_ms = _checkpoint_bytes(task) // _RESTORED_BYTES_PER_MS if task.saved_ms else 0
        return self.snapshot.start_delay_ms + restore_ms + fetch_ms - prepared_ms

    def cancel(self, cancel: CancelRun) -> None:
        """Evict a run at the federation's request."""
        if (fetching := self._fetching.pop(cancel.task, None)) is not None:
            self._revision += 1
            ended = changed(fetching.update, revision=self._revision, state=RunState.ENDED)
            self._context.send(
                self.name, changed(ended, outcome=Outcome.EVICTED, cause=Party.FEDERATION)
            )
            self._on_change()
        run = self.runs.get(cancel.task.rpartition("/")[2])
        if run is not None and cancel.max_unsaved_ms:
            run.stopped_by = Party.SUBMITTER
            self._report(run, RunState.STOPPING)
            checkpoint = run.task.spec.checkpoint
            self._stop(run, Outcome.EVICTED, None if checkpoint and checkpoint.write_time else 0)
        elif (run is not None and cancel.or_fetching and not run.started_ms) or (
            run is not None and not (cancel.if_queued and run.placed_ms)
        ):
            self._stop(run, Outcome.EVICTED)

    def report_waits(self, keys: Iterable[str]) -> None:
        """Send the start estimates of some queued runs, which decide whether they are moved."""
        left = {key for key in keys if key in self.pool.queue.jobs}
        for each in self._estimator.estimates(self.pool.cluster_state(), self.pool.plan):
            if not left:
                return
            if each.job.key in left:
                left.remove(each.job.key)
                start_ms = max(each.start_ms, self._timeline.now_ms)
                wait = Wait(reason=WaitReason.QUEUED_IN_REGION, next_ms=start_ms)
                self._report(self.runs[each.job.key], RunState.QUEUED, wait=wait)

    def _report(self, run: SimulatedRun, state: RunState, **fields: object) -> None:
        if run.token is not None and not self.is_lost:
            self._revision += 1
            update = RunUpdate(
                task=run.name,
                token=run.token,
                revision=self._revision,
                state=state,
                device_model=run.model,
                fetch_rates=self._transfers.fetch_rates(run.downloads if run.started_ms else ()),
            )
            self._context.send(self.name, changed(update, started_ms=run.started_ms, **fields))

    # --- changes ---------------------------------------------------------------------------------

    def set_scheduler(self, settings: SchedulerSettings) -> None:
        """Change the scheduler's settings."""
        self.pool.configure(settings, self._timeline.now_ms)
        self._estimator.policy = settings.queue
        self._on_change()

    def set_grid(self, g_per_kwh: float) -> None:
        """Publish a new grid intensity, which includes the PUE."""
        self._grid_g_per_kwh = g_per_kwh
        self._on_change()

    def lend(self, policy: Lending) -> None:
        """Put a lending policy in force, and stop the guests that exceed it now or later."""
        pool, now_ms = self.pool, self._timeline.now_ms
        pool.lend(policy)
        if (quota := pool.quota()) is not None:
            guests = [
                rules.Guest(
                    key,
                    run.job.project,
                    rules.total_quantity(run.job.resources),
                    now_ms - run.saved_ms,
                    run.job.interruptible,
                )
                for key, run in pool.running.by_key.items()
                if run.job.is_guest
            ]
            for key in rules.select_victims(guests, quota.limit):
                self._stop(self.runs[key], Outcome.RECLAIMED, policy.notice)
        if (change_ms := rules.next_change_ms(policy.hours, now_ms)) is not None:
            self._timeline.at(change_ms, partial(self.lend, policy))
        self._on_change()

    def enforce(self, policy: Policy) -> None:
        """Put a new residency policy in force, as `admission.residency.enforce_policy` does."""
        self.residency.policy, site = policy, self.snapshot.jurisdiction
        places = {**self._context.places, self.name: site}
        for run in [run for run in self.runs.values() if not run.job.is_native]:
            if self.residency.check(run.task.spec, site, places).allowed:
                continue
            if not run.placed_ms:
                self._stop(run, Outcome.REJECTED)
            elif policy.on_deny is not OnDeny.KEEP:
                self._stop(run, Outcome.EVICTED, None if policy.on_deny is OnDeny.MOVE else 0)

    def lose(self) -> None:
        """Fail permanently. All runs end, and the region does not report that."""
        self.is_lost = True
        for run in list(self.runs.values()):
            self._end(run, Outcome.LOST)

    # --- scheduling ------------------------------------------------------------------------------

    def enqueue(
        self,
        task: SimulatedTask,
        request: ResourceRequest,
        info: QueueInfo,
        name: str = "",
        assigned: Run | None = None,
        variant: int = -1,
    ) -> None:
        """Queue a run. If the federation has not `assigned` it, it belongs to the owner."""
        spec, now_ms = with_variant(task.spec, variant), self._timeline.now_ms
        checkpoint = spec.checkpoint
        priority = OWNER
        if assigned is not None:
            priority = priority_number(info.priority, at_home=assigned.at_home)
            if assigned.at_home:
                self._record_snapshots()
            else:
                request = self.pool.counted(request, task.project)
        if request.sharing and not (request.fraction or request.max_share):
            shares = self.pool.capacity().occupied_shares(request)
            request = changed(request, max_share=max(shares, default=0))
        default_ms = 0
        if assigned is not None and not spec.run.timeout:
            limits = rules.run_limits_of(self.pool.policy, spec, at_home=assigned.at_home)
            default_ms = limits.default_ms
        job = Job(
            key=task.id,
            project=task.project,
            priority=priority,
            resources=request,
            queued_ms=now_ms,
            info=with_spec(info, spec),
            interruptible=spec.tolerance.interruptible,
            reclaimable=assigned is not None and assigned.reclaimable,
            timeout_ms=spec.run.timeout or default_ms,
            is_timeout_default=default_ms > 0,
            grace_ms=grace_ms(
                checkpoint.write_time if checkpoint else 0, SimulatedPool.timing.notice_ms
            ),
            estimate_ms=spec.estimate.duration if spec.estimate else 0,
            checkpoint_ms=checkpoint.interval if checkpoint else 0,
            has_checkpoint=task.saved_ms > 0,
        )
        token = assigned.token if assigned else None
        run = self.runs[task.id] = SimulatedRun(task, job, name, token, task.saved_ms)
        run.speed = declared_speed(task.spec, variant) or 1.0
        self.pool.enqueue(job)
        if spec.tolerance.deadline:
            due_ms = self._context.epoch_ms + task.arrival.submit_ms + spec.tolerance.deadline
            self._timeline.at(max(now_ms, due_ms + 1), partial(self._end, run, Outcome.TIMED_OUT))
        self._on_change()

    def _record_snapshots(self) -> None:
        """Give the scheduler the last periodic snapshot of each guest that it may have to stop."""
        running, now_ms = self.pool.running, self._timeline.now_ms
        for run in [running.by_key[key] for _, key in running.reclaimable()]:
            if run.job.checkpoint_ms and not run.is_staging:
                unsaved_ms = (now_ms - run.started_ms) % run.job.checkpoint_ms
                running.put(changed(run, saved_ms=now_ms - unsaved_ms), now_ms)

    def resume(self, key: str) -> None:
        """Place a run that was running at the start. If it does not fit, it stays in the queue."""
        run = self.runs[key]
        if ranks := self.pool.nodes.find(run.job.resources, run.job.project):
            self._place(PlaceRun(key, ranks))
            self._report(run, RunState.RUNNING)
            self._start(run, run.task.arrival.ran_ms)
        else:
            run.base_ms = run.task.arrival.ran_ms

    def schedule(self) -> None:
        """Run scheduling passes until nothing changes."""
        pool = self.pool
        while self._needs_pass:
            self._needs_pass = False
            plan = pool.schedule()
            self._request_pass(plan.next_pass_ms)
            for decision in plan.decisions:
                run = self.runs[decision.run_key]
                if not isinstance(decision, PlaceRun):
                    is_for_home = decision.by.at_home and run.job.is_guest
                    has_notice = is_for_home or (decision.by.is_native and pool.policy.revision)
                    is_owner = is_for_home or decision.by.is_native
                    run.stopped_by = Party.OWNER if is_owner else Party.REGION
                    self._stop(run, Outcome.PREEMPTED, pool.policy.notice if has_notice else None)
                    continue
                self._place(decision)
                self._stage(run)

    def _stage(self, run: SimulatedRun) -> None:
        run.downloads = self._transfers.downloads(run.task)
        started_ms = run.placed_ms + self._staging_ms(run)
        self._timeline.at(started_ms, partial(self._start, run))
        self._report(run, RunState.STAGING if run.downloads else RunState.RUNNING)
        for after_ms in _PROGRESS_AFTER_MS if run.downloads else ():
            if run.placed_ms + after_ms < started_ms:
                report = partial(self._report_progress, run, started_ms)
                self._timeline.at(run.placed_ms + after_ms, report)

    def _report_progress(self, run: SimulatedRun, started_ms: int) -> None:
        if self.runs.get(run.task.id) is run and not run.is_stopping:
            now_ms = self._timeline.now_ms
            progress = self._transfers.progress(run.downloads, started_ms - now_ms)
            staged_ms = now_ms - run.placed_ms
            self._report(run, RunState.STAGING, progress=progress, billed_staging_ms=staged_ms)

    def _request_pass(self, at_ms: int | None) -> None:
        now_ms = self._timeline.now_ms
        if at_ms is not None and not now_ms < self._next_pass_ms <= at_ms:
            self._next_pass_ms = max(at_ms, now_ms + 1)
            self._timeline.at(self._next_pass_ms, partial(self._on_timer, self._next_pass_ms))

    def _on_timer(self, at_ms: int) -> None:
        if at_ms == self._next_pass_ms and self.pool.queue:
            self._on_change()

    def _on_change(self) -> None:
        self._needs_pass = True
        self._context.on_change(self)

    # --- runs ------------------------------------------------------------------------------------

    def _place(self, placement: PlaceRun) -> None:
        run = self.runs[placement.run_key]
        run.placed_ms = self._timeline.now_ms
        self.pool.place(placement, run.placed_ms)
        run.model = self.pool.model_of(placement)
        run.speed *= self._context.conditions.speed(run.task.arrival.name, run.model, self.name)
        self.pool.charge(run.job, 1)

    def _start(self, run: SimulatedRun, ran_ms: int = 0) -> None:
        """Start a run's processes, and set the timer of its end."""
        task, now_ms = run.task, self._timeline.now_ms
        if self.runs.get(task.id) is not run or run.is_stopping:
            return
        run.started_ms = now_ms - ran_ms
        for download in run.downloads:
            self._transfers.record_download(download)
            self._context.on_change(self)
        if run.downloads:
            self._report(run, RunState.RUNNING)
        self._request_pass(self.pool.start(task.id, now_ms, ran_ms))
        left_ms = round((task.work_ms - run.base_ms) / run.speed)
        end_ms, outcome = run.started_ms + left_ms, Outcome.SUCCEEDED
        if 0 < run.job.timeout_ms < end_ms - run.started_ms:
            end_ms, outcome = max(now_ms, run.started_ms + run.job.timeout_ms), Outcome.TIMED_OUT
        may_fail = task.arrival.name not in self._context.conditions.never_fail
        if (rate := self.snapshot.failures_per_hour) and may_fail and not run.job.is_native:
            rng = random.Random(
                f"failure/{self._context.seed}/{task.arrival.name}/{len(task.runs)}"
            )
            fails_ms = now_ms + round(rng.expovariate(rate) * HOUR_MS)
            if fails_ms < end_ms:
                end_ms, outcome = fails_ms, Outcome.LOST
        self._timeline.at(end_ms, partial(self._end, run, outcome))
        if (interval_ms := run.job.checkpoint_ms) and may_move(task.spec):
            saves_ms = now_ms + interval_ms - ran_ms % interval_ms
            self._timeline.at(saves_ms + _COMMIT_MS, partial(self._commit_snapshot, run))

    def _commit_snapshot(self, run: SimulatedRun) -> None:
        """Report a periodic snapshot. The federation needs them only to move tasks."""
        if self.runs.get(run.task.id) is not run or run.is_stopping or run.token is None:
            return
        now_ms = self._timeline.now_ms
        step = run.base_ms + round((now_ms - _COMMIT_MS - run.started_ms) * run.speed)
        ref = CheckpointRef(step=step, manifest="", size=0, token=run.token, committed_ms=now_ms)
        self._report(run, RunState.RUNNING, checkpoint=ref)
        self._timeline.at(now_ms + run.job.checkpoint_ms, partial(self._commit_snapshot, run))

    def _stop(self, run: SimulatedRun, outcome: Outcome, notice_ms: int | None = None) -> None:
        """Send SIGTERM. A task with checkpoints writes one, and any other exits at once."""
        if run.is_stopping:
            return
        run.is_stopping = True
        now_ms = self._timeline.now_ms
        if not run.placed_ms:
            self._end(run, outcome)
            return
        notice_ms = run.job.grace_ms if notice_ms is None else notice_ms
        running, checkpoint = self.pool.running, run.task.spec.checkpoint
        running.put(changed(running.by_key[run.job.key], stop_by_ms=now_ms + notice_ms), now_ms)
        exit_ms = saved_ms = 0
        if checkpoint is not None and run.started_ms:
            exit_ms = min(checkpoint.write_time, notice_ms)
            if notice_ms and checkpoint.write_time <= notice_ms:
                saved_ms = now_ms - run.started_ms
        self._timeline.at(now_ms + exit_ms, partial(self._end, run, outcome, saved_ms))

    def _end(self, run: SimulatedRun, outcome: Outcome, saved_ms: int = 0) -> None:
        """End a run. `saved_ms` is the part of its run time that a final checkpoint has kept."""
        task, now_ms = run.task, self._timeline.now_ms
        if self.runs.get(task.id) is not run:
            return
        del self.runs[task.id]
        if run.placed_ms:
            self.pool.release(task.id, now_ms)
            self.pool.charge(run.job, -1)
            task.runs.append(self.result_of(run, outcome))
        else:
            self.pool.queue.remove(task.id)
        ran_ms = now_ms - run.started_ms if run.started_ms else 0
        checkpoint = None
        if outcome is Outcome.SUCCEEDED:
            saved_ms = ran_ms
            self._estimator.record_run_time(ran_ms)
        elif interval_ms := run.job.checkpoint_ms:
            saved_ms = max(saved_ms, ran_ms // interval_ms * interval_ms)
        if saved_ms and outcome is not Outcome.SUCCEEDED and run.token is not None:
            step = task.saved_ms = run.base_ms + round(saved_ms * run.speed)
            checkpoint = CheckpointRef(
                step=step,
                manifest="",
                size=_checkpoint_bytes(task),
                token=run.token,
                committed_ms=now_ms,
            )
        if run.job.is_native:
            task.left_ms = now_ms - self._context.epoch_ms
        if saved_ms or run.job.is_native:
            self._context.on_progress(task)
        times = {"ended_ms": now_ms, "useful_ms": saved_ms, "lost_ms": ran_ms - saved_ms}
        # Without the cause, a run that is withdrawn from the queue would lower the region's rating.
        cause = run.stopped_by if outcome in (Outcome.EVICTED, Outcome.PREEMPTED) else None
        if outcome is Outcome.RECLAIMED:
            cause = Party.OWNER
        self._report(
            run, RunState.ENDED, outcome=outcome, cause=cause, checkpoint=checkpoint, **times
        )
        self._on_change()

    def result_of(self, run: SimulatedRun, outcome: str = "") -> SimulatedRunResult:
        """Return the time for which a placed run has held resources until now, and its cost."""
        request = run.job.resources
        now_ms = self._timeline.now_ms
        cost = None
        if self._prices is not NO_PRICES and not run.job.is_native:
            held_ms, priority = now_ms - run.placed_ms, run.task.spec.priority
            classes = self._priced_classes
            if request.sharing and not request.fraction:
                request = changed(request, fraction=request.max_share)
            cost = quote(request, self._prices, held_ms, classes, priority, run.placed_ms).total
        return SimulatedRunResult(
            region=self.name,
            start_ms=run.placed_ms - self._context.epoch_ms,
            end_ms=now_ms - self._context.epoch_ms,
            outcome=str(outcome),
            devices=request.nodes * request.device_millis / WHOLE,
            cpu=request.nodes * request.cpu / 1000,
            memory_gib=request.nodes * request.memory / GIB,
            cost=cost,
        )
