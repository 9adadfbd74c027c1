"""A federation in virtual time: the production `FederationCore` with simulated regions.

Messages arrive at once and nothing is stored. docs/operate/twin.md lists what else is simplified.
"""

import json
import random
import sys
from collections import deque
from functools import partial

from federation.domain import events
from federation.domain.core import FederationCore
from federation.domain.effects import Send, SendAssignment
from federation.domain.routing.latency import KnownLatencies, Measured
from federation.domain.routing.prices import Prices
from federation.domain.routing.ranking import REROUTE_MS
from federation.domain.routing.reclaims import is_reclaimable
from federation.domain.task_state import lifecycle
from federation.domain.timing import Timing
from intertie.base.interfaces import NS_PER_MS, Now
from intertie.base.values import changed
from intertie.billing.pricing.prices import PriceList
from intertie.errors import invalid
from intertie.model.codes import EventReason
from intertie.model.features import declared_features
from intertie.model.partners import OWN_FEDERATION
from intertie.model.queueing import QueueInfo
from intertie.model.run_update import RunUpdate
from intertie.model.spec import Priority, TaskSpec
from intertie.model.states import Outcome, RegionState, TaskState
from intertie.model.task import Task
from intertie.model.units import WEEK_MS
from intertie.model.validate import resource_requests
from intertie.rules.residency.parser import decode_policy
from intertie.rules.scheduling.rehearsal import Change
from intertie.rules.scheduling.snapshot import Arrival, TwinSnapshot
from serverlib.model import federation_session as protocol
from serverlib.runtime.effects import Fail, Tick
from twin.workload.cluster import Timeline
from twin.workload.conditions import AS_DECLARED, TrueConditions
from twin.workload.projects import with_project_ids
from twin.workload.region import INCARNATION, RegionContext, SimulatedRegion
from twin.workload.results import TaskResult
from twin.workload.stranded import why_stranded
from twin.workload.tasks import SimulatedTask, new_task, tasks_of

_MIN_EPOCH_MS = 1_000 * WEEK_MS
"""Production code treats a UTC time of 0 as unset. Earlier snapshots move by whole weeks."""
_TIMING = Timing(summary_max_age_ms=10**12, inventory_interval_ms=10**12, sweep_interval_ms=10**12)
"""Regions send a summary only after a change, and no message is lost."""
_MIN_SWEEP_MS = 10_000
_ACTOR = "twin"
_NO_CHANGE = Change()


class FederationSimulation:
    """Simulates a snapshot with a change. The same inputs always give the same results.

    Times are milliseconds after the snapshot's start. An invalid policy, tariff or region name
    raises an `IntertieError`.
    """

    def __init__(
        self,
        snapshot: TwinSnapshot,
        change: Change = _NO_CHANGE,
        *,
        seed: int,
        conditions: TrueConditions = AS_DECLARED,
    ) -> None:
        _check_regions(snapshot, change)
        snapshot, change = with_project_ids(snapshot, change)
        self._epoch_ms = _epoch_of(snapshot)
        self._timeline = Timeline(self._epoch_ms)
        self._tasks = {task.id: task for task in tasks_of(snapshot, change.surge, seed)}
        self._inbox: deque[events.Event] = deque()
        self._changed: dict[str, None] = {}
        self._core = core = _new_core(snapshot, change, self._now(), seed)
        self.router = core.router
        self.running_moves = core.running_moves
        context = RegionContext(
            timeline=self._timeline,
            epoch_ms=self._epoch_ms,
            seed=seed,
            conditions=conditions,
            places=core.router.places,
            send=self._receive,
            on_change=lambda region: self._changed.setdefault(region.name),
            on_progress=self._on_progress,
        )
        self.regions = {
            each.name: SimulatedRegion(each, core.router.prices.of(each.name), context)
            for each in snapshot.regions
        }
        self._stale: dict[str, None] = {}
        """The regions that have changed since their last summary."""
        self._unfinished = set(self._tasks)
        self._progress_ms = max([0, *(task.arrival.submit_ms for task in self._tasks.values())])
        self._conditions = conditions
        self._timeout_ms = max([WEEK_MS, *map(self._timeout_for, self._tasks.values())])
        core.tasks.watch(self._on_task_change)
        for region in self.regions.values():
            self._connect(region)
        self._load_tasks()
        self._apply(change)
        self._settle()

    @property
    def now_ms(self) -> int:
        """The virtual time."""
        return self._timeline.now_ms - self._epoch_ms

    @property
    def is_done(self) -> bool:
        """Whether all tasks have ended, or none has made progress for over a week."""
        return not self._unfinished or self.now_ms >= self._progress_ms + self._timeout_ms

    def add_task(self, arrival: Arrival, spec: TaskSpec) -> None:
        """Add a task that the snapshot lacks. It must be the last to arrive, and not be past."""
        task = new_task(len(self._tasks), arrival, spec)
        self._tasks[task.id] = task
        self._unfinished.add(task.id)
        self._progress_ms = max(self._progress_ms, arrival.submit_ms)
        self._timeout_ms = max(self._timeout_ms, self._timeout_for(task))
        self._timeline.at(self._epoch_ms + arrival.submit_ms, partial(self._submit, task))

    def _timeout_for(self, task: SimulatedTask) -> int:
        """Return how long a task may show no progress. On a slow device, its run is longer."""
        speeds = self._conditions.speeds.get(task.arrival.name, {}).values()
        slowdown = max([1.0, *self._conditions.saturated.values()])
        return WEEK_MS + round(task.work_ms * slowdown / min([1.0, *speeds]))

    def run_until(self, until_ms: int = sys.maxsize) -> None:
        """Advance to a time, or until `is_done`."""
        while not self.is_done and self.now_ms < until_ms:
            next_ms = self._epoch_ms + min(until_ms, self._progress_ms + self._timeout_ms)
            next_ms = min(next_ms, self._timeline.next_ms or next_ms)
            if (due_ns := self._core.deadline) is not None:
                next_ms = min(next_ms, self._epoch_ms + -(-due_ns // NS_PER_MS) - WEEK_MS)
            self._timeline.advance(max(next_ms, self._timeline.now_ms))
            self._settle()

    def results(self) -> list[TaskResult]:
        """Return what has happened to the tasks that have arrived, in the order of submission."""
        running = {
            key: region.result_of(run)
            for region in self.regions.values()
            for key, run in region.runs.items()
            if run.placed_ms
        }
        results, reasons = [], dict[object, str]()
        for task in self._tasks.values():
            arrival, deadline_ms = task.arrival, task.spec.tolerance.deadline
            if arrival.submit_ms > self.now_ms:
                break
            runs = (*task.runs, running[task.id]) if task.id in running else tuple(task.runs)
            outcome, stranded = runs[-1].outcome if runs else None, ""
            if outcome not in ("", Outcome.SUCCEEDED, Outcome.TIMED_OUT):
                key = arrival.spec, task.project, arrival.is_native and arrival.region
                if key not in reasons:
                    reasons[key] = why_stranded(task, self._core, self.regions)
                stranded = reasons[key]
            since_ms = 0 if arrival.is_running else arrival.submit_ms
            until_ms = self.now_ms if task.left_ms is None else task.left_ms
            result = TaskResult(
                name=arrival.name,
                project=arrival.project,
                is_native=arrival.is_native,
                submit_ms=arrival.submit_ms,
                waited_ms=until_ms - since_ms - sum(run.end_ms - run.start_ms for run in runs),
                ended_ms=runs[-1].end_ms if outcome == Outcome.SUCCEEDED else None,
                deadline_ms=arrival.submit_ms + deadline_ms if deadline_ms else None,
                runs=runs,
                stranded=stranded,
            )
            results.append(result)
        return results

    # --- setup -----------------------------------------------------------------------------------

    def _connect(self, region: SimulatedRegion) -> None:
        hello = protocol.RegionHello(
            region=region.name,
            incarnation=INCARNATION,
            jurisdiction=region.snapshot.jurisdiction,
            software="",
            protocol_min=1,
            protocol_max=1,
            features=declared_features(),
        )
        welcome = protocol.FederationHello(replica=_ACTOR, software="", protocol=1, generation=1)
        region.residency.policy = self.router.policy
        self._handle(
            events.SessionOpened(correlation_id=0, session=1, hello=hello, welcome=welcome)
        )

    def _load_tasks(self) -> None:
        tasks = self._tasks.values()
        running = (task for task in tasks if task.arrival.is_running)
        # Their nodes are not known. Placing large ones first makes it most likely that all fit.
        for task in sorted(running, key=_size, reverse=True):
            self._submit(task)
        for task in tasks:
            if not task.arrival.is_running:
                at_ms = self._epoch_ms + max(0, task.arrival.submit_ms)
                self._timeline.at(at_ms, partial(self._submit, task))
        self._deliver()

    def _apply(self, change: Change) -> None:
        for name, region in self.regions.items():
            if name in change.added_nodes and region.snapshot.nodes:
                group = max(region.snapshot.nodes, key=lambda group: group.count)
                region.pool.add_nodes(group, change.added_nodes[name])
            region.set_scheduler(change.scheduler.get(name, region.snapshot.scheduler))
            lending = change.lending.get(name)
            region.lend(changed(lending, revision=1) if lending else region.snapshot.lending)
            if name in change.lost:
                region.lose()
                self._handle(events.SessionClosed(session=1, region=name))
                lease_ms = _TIMING.lease_wait_ms(_TIMING.lease_ms)
                self._timeline.at(self._epoch_ms + lease_ms, partial(self._fence, name))
            elif name in change.drains:
                self._drain(name, change.drains[name])
            elif not region.snapshot.is_active:
                self._core.region_states.transition(name, RegionState.CORDONED, "", _ACTOR)
        if change.policy is not None:
            self._handle(events.PolicyChanged(policy=decode_policy(change.policy.encode())))
            for region in self.regions.values():
                region.enforce(self.router.policy)
        self._timeline.advance(self._epoch_ms)

    def _drain(self, region: str, wait_ms: int) -> None:
        drains = self._core.drains
        self._handle(
            events.CreateDrain(
                correlation_id=0, region=region, id="1", reason="", actor=_ACTOR, wait_ms=wait_ms
            )
        )
        # No eviction is lost here, so a drain needs no polling before its deadline.
        drains.deadline = None
        if wait_ms:
            self._timeline.at(self._epoch_ms + wait_ms, partial(setattr, drains, "deadline", 0))

    def _fence(self, region: str) -> None:
        """Act as the administrator who confirms that the runs of a lost region are dead."""
        store = self._core.tasks
        for task in [store.live[id_] for id_ in store.ids_at(region)]:
            if task.region == region:
                self._begin()
                store.update(
                    task, lifecycle.lose_run(task, self._timeline.now_ms, ""), EventReason.FENCED
                )

    # --- events ----------------------------------------------------------------------------------

    def _submit(self, simulated: SimulatedTask) -> None:
        """Add a task. It bypasses admission, which the real task has already passed."""
        arrival = simulated.arrival
        spec = simulated.spec
        core = self._core
        has_region = arrival.is_running or arrival.is_native
        region = self.regions.get(arrival.region) if has_region else None
        created_ms = self._epoch_ms + arrival.submit_ms
        task = Task(project=simulated.project, id=simulated.id, spec=spec, created_ms=created_ms)
        self._begin()
        if region is None:
            core.tasks.load(task)
            return
        requests = resource_requests(spec, task.project)
        variant = next((n for n, r in enumerate(requests) if region.pool.capacity().fits(r)), 0)
        if not arrival.is_native:
            jurisdiction = region.snapshot.jurisdiction
            variant = variant if spec.run.variants else -1
            task = lifecycle.assign(task, region.name, jurisdiction, variant, created_ms)
            policy = region.pool.policy
            is_named = core.projects.home(task.project) == region.name
            at_home = is_named and task.project in policy.home_projects
            reclaimable = policy.reclaims_for_home and is_reclaimable(spec) and not at_home
            run = changed(task.runs[0], at_home=at_home, reclaimable=reclaimable)
            task = changed(task, runs=(run,))
            core.tasks.load(task)
            info = core.projects.queue_info(task, 0)
            region.enqueue(simulated, requests[variant], info, str(task.name), run, variant)
        elif not region.is_lost:
            info = QueueInfo(project=task.project, waited_ms=self.now_ms - arrival.submit_ms)
            region.enqueue(
                simulated, changed(requests[variant], native=True), info, variant=variant
            )
        if arrival.is_running:
            region.resume(task.id)

    def _on_task_change(self, _before: Task | None, task: Task) -> None:
        if task.is_final or task.state is TaskState.HELD:
            self._tasks[task.id].left_ms = self.now_ms
            self._on_progress(self._tasks[task.id])

    def _on_progress(self, task: SimulatedTask) -> None:
        self._progress_ms = max(self._progress_ms, self.now_ms)
        if task.left_ms is not None and task.id in self._unfinished:
            self._unfinished.remove(task.id)

    def _settle(self) -> None:
        """Process everything that is due now."""
        core = self._core
        while True:
            self._deliver()
            if (due_ns := core.deadline) is None or due_ns > self._now().boot_ns:
                return
            self._tick()

    def _deliver(self) -> None:
        """Let the regions that have changed schedule, and pass their messages to the core."""
        while self._inbox or self._changed:
            regions = list(self._changed)
            for name in regions:
                self.regions[name].schedule()
            self._changed.clear()
            self._read_inbox()
            self._stale.update(dict.fromkeys(regions))
        if self._stale and self._core.queue.classes():
            self._send_summaries()

    def _send_summaries(self) -> None:
        """Summaries take time to build, so they are sent only while the federation needs them."""
        for name, region in self.regions.items():
            if not region.is_lost and (name in self._stale or region.pool.policy.hours):
                message = region.summary()
                self._handle(events.MessageReceived(session=1, region=name, message=message))
        self._stale.clear()

    def _read_inbox(self) -> None:
        while self._inbox:
            event = self._inbox.popleft()
            message = event.message if isinstance(event, events.MessageReceived) else None
            if isinstance(message, RunUpdate) and message.checkpoint and not message.outcome:
                self._send_summaries()  # A snapshot makes the federation compare the regions.
            self._handle(event)

    def _tick(self) -> None:
        """Run the core's timers, and complete the offer rounds that this starts."""
        core = self._core
        self._send_summaries()
        self._handle(Tick())
        core.drains.deadline = None
        rounds = core.offers.open_rounds()
        for queue, round_ in rounds:
            if queue.movable:
                self._report_waits(round_.id, list(queue.movable))
        self._read_inbox()
        for queue, _ in rounds:
            if queue.empty_rounds and (queue.tasks or queue.movable) and queue.wait is not None:
                # The real sweep would take nearly all the time of a simulation. This one is slower.
                delay_ms = max(_MIN_SWEEP_MS, (self._timeline.now_ms - queue.wait.since_ms) // 4)
                core.wakeups.wake_at(queue, self._now().boot_ns + delay_ms * NS_PER_MS)

    def _report_waits(self, round_id: str, movable: list[str]) -> None:
        """Update the start estimates of queued runs, but only if an offer could move them."""
        messages = (e.message for e in self._inbox if isinstance(e, events.MessageReceived))
        offers = (m for m in messages if isinstance(m, protocol.Offer) and m.id == round_id)
        if any(
            o.units_now or (o.units and o.expected_wait_ms <= REROUTE_MS) or o.preempts
            for o in offers
        ):
            offered, self._inbox = self._inbox, deque()
            for name in sorted({self._core.tasks.live[id_].region for id_ in movable}):
                self.regions[name].report_waits(movable)
            self._inbox.extend(offered)

    def _receive(self, region: str, message: protocol.FromRegion) -> None:
        self._inbox.append(events.MessageReceived(session=1, region=region, message=message))

    def _handle(self, event: events.Event | Tick) -> None:
        now = self._now()
        for effect in self._core.handle(event, now):
            if isinstance(effect, SendAssignment):
                self.regions[effect.task.region].assign(self._tasks[effect.task.id], effect)
            elif isinstance(effect, Send) and effect.session:
                region, message = self.regions[effect.region], effect.message
                if isinstance(message, protocol.OfferRequest):
                    self._receive(region.name, region.make_offer(message, now))
                elif isinstance(message, protocol.OfferRelease):
                    region.offers.release(OWN_FEDERATION, message.id)
                elif isinstance(message, protocol.CancelRun):
                    region.cancel(message)
            elif isinstance(effect, Fail):
                raise effect.error

    def _begin(self) -> None:
        self._core.effects.begin(self._now())

    def _now(self) -> Now:
        return Now((self.now_ms + WEEK_MS) * NS_PER_MS, _ACTOR, self._timeline.now_ms)


def _epoch_of(snapshot: TwinSnapshot) -> int:
    """Return the simulated UTC time of a snapshot's start."""
    return snapshot.start_ms + (_MIN_EPOCH_MS if snapshot.start_ms < _MIN_EPOCH_MS else 0)


def _new_core(snapshot: TwinSnapshot, change: Change, now: Now, seed: int) -> FederationCore:
    regions = snapshot.regions
    tariffs = {region.name: region.tariff for region in regions} | dict(change.tariffs)
    rtts = {(origin, r.name): Measured(ms) for r in regions for origin, ms in r.rtt_ms.items()}
    core = FederationCore(
        (),
        now,
        rng=random.Random(seed),
        timing=_TIMING,
        price_version="unpriced",
        spec_digest=lambda _: "0" * 64,
        replica=_ACTOR,
        shard_epochs={},
        prices=Prices(by_region={name: _prices(text) for name, text in tariffs.items() if text}),
        latencies=KnownLatencies(rtts, {r.name: r.bandwidth for r in regions if r.bandwidth}),
        policy=decode_policy(snapshot.policy.encode()),
        default_max_priority=Priority.GUARANTEED,
    )
    core.router.weights = change.router or snapshot.router
    for project in snapshot.projects:
        core.projects.load(changed(project, payer="", monthly_budget=None, updated_ms=now.utc_ms))
    return core


def _prices(text: str) -> PriceList:
    try:
        return PriceList.from_fields(json.loads(text))
    except ValueError as exc:
        raise invalid("tariff", f"is not JSON: {exc}") from None


def check_region(snapshot: TwinSnapshot, name: str) -> None:
    """Raise INVALID_FIELD if the snapshot has no such region."""
    known = [region.name for region in snapshot.regions]
    if name not in known:
        remedy = f"The snapshot has these regions: {', '.join(known)}."
        raise invalid("region", f"{name!r} is unknown", remedy=remedy)


def _check_regions(snapshot: TwinSnapshot, change: Change) -> None:
    names = {each.region for each in snapshot.arrivals if each.is_native or each.is_running}
    names.update(change.lending, change.scheduler, change.tariffs, change.drains, change.lost)
    for name in sorted(names.union(change.added_nodes)):
        check_region(snapshot, name)


def _size(task: SimulatedTask) -> tuple[int, int, int]:
    request = resource_requests(task.spec)[0]
    return request.device_millis, request.nodes, request.cpu
