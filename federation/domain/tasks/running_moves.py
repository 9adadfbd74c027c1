"""Move running, interruptible tasks to faster, cheaper or greener regions (ADR 32).

1. A task is reviewed when it commits a snapshot. Prices and grids fluctuate, so a timer also
   reviews a task that seeks savings, and a saving must last for `Timing.savings_delay_ms`.
2. If a move gains, the other region is asked what is free.
3. If that covers this task and all that are on their way, the region prepares and is asked again.
   Then the run is evicted. Its region ignores the request unless the work is saved.
4. The task is routed as usual, and prefers the new region.
"""

import math
from collections import Counter, OrderedDict
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from federation.domain.billing.projects import Projects
from federation.domain.effects import EffectBuffer
from federation.domain.membership.fleet import Fleet
from federation.domain.offers.rounds import MAX_UNITS, offer_request
from federation.domain.routing.leaving import MIN_GAIN, SAVINGS, max_share
from federation.domain.routing.quote import quote_class
from federation.domain.routing.router import Router
from federation.domain.routing.scheduling_class import SchedulingClass, may_move
from federation.domain.routing.score import Scorer
from federation.domain.task_state import lifecycle
from federation.domain.task_state.lifecycle import spec_of
from federation.domain.task_state.store import TaskStore
from federation.domain.tasks.links import TaskLinks
from federation.domain.tasks.move_gain import MAX_UNSAVED_MS, GainEstimator, MoveGain
from federation.domain.tasks.preparations import TaskPreparations
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.model.codes import EventReason
from intertie.model.pool import ResourceRequest
from intertie.model.spec import Objective
from intertie.model.states import RunState, TaskState
from intertie.model.task import Task
from intertie.model.units import HOUR_MS, format_millis
from intertie.model.variants import with_variant
from serverlib.model.federation_session import CancelRun, Offer
from serverlib.model.preparations import has_slow_staging

_OFFER_PREFIX = "m"
_STAY_DELAYS = 6
"""After a move, a task stays for this multiple of `Timing.savings_delay_ms`."""
_MAX_COMPARED = 8
_MAX_REVIEWS_PER_TICK = 16
_ANSWER_NS = 30_000 * NS_PER_MS
"""A region that has not stopped a run this long after the request has declined."""


@dataclass(slots=True)
class _Review:
    """The state of one task. Times are boot_ns. `since_ns` is the start of its `gain`."""

    due_ns: int = 0
    status: str = "other regions have not been compared yet"
    gain: MoveGain | None = None
    since_ns: int = 0
    asked_ns: int = 0


@dataclass(eq=False)
class RunningMoves:
    """Decides the moves. `shortfall` is `Assigner.move_shortfall`."""

    effects: EffectBuffer
    delay_ms: int
    fleet: Fleet
    router: Router
    tasks: TaskStore
    links: TaskLinks
    projects: Projects
    shortfall: Callable[[Task, str, int, int], str]
    preparations: TaskPreparations

    def __post_init__(self) -> None:
        self._reviews: dict[str, _Review] = {}
        self._timed: OrderedDict[str, _Review] = OrderedDict()
        """The reviews that a timer repeats. The one that is due first comes first."""
        self._on_the_way: dict[str, tuple[str, ResourceRequest]] = {}
        """The destination and the size of each moving task that holds no resources there yet."""
        self._shortlists: dict[tuple[SchedulingClass, str], list[str]] = {}
        self._shortlists_until_ns = 0

    @property
    def deadline(self) -> int | None:
        """When the next review is due (boot_ns)."""
        return next(iter(self._timed.values())).due_ns if self._timed else None

    def explain(self, task: Task) -> tuple[str, ...]:
        """Say why a task has moved, and why it stays if it is one that could move."""
        moved = (run for run in task.runs if run.moved_to)
        lines = [f"run {run.n} left {run.region}, because {run.move_reason}" for run in moved]
        if task.state is TaskState.RUNNING and (review := self._reviews.get(task.id)):
            lines.append(f"stays for now: {review.status}")
        return tuple(lines)

    def on_task_change(self, before: Task | None, task: Task) -> None:
        """Track a task, and ask for an offer if it should move and has just saved its work."""
        run = task.run
        if run is None or not self.delay_ms or not may_move(spec_of(task)):
            return
        if not (destination := _destination_of(task)):
            self._on_the_way.pop(task.id, None)
        elif task.id not in self._on_the_way:  # An earlier leader started the move.
            request = self.router.classes.of_task(task).requests[max(run.variant, 0)]
            self._on_the_way[task.id] = destination, request
        if task.state is not TaskState.RUNNING or run.state is not RunState.RUNNING:
            self._reviews.pop(task.id, None)
            self._timed.pop(task.id, None)
            return
        review = self._reviews.setdefault(task.id, _Review())
        now_ns = self.effects.now.boot_ns
        has_saved = before is not None and before.checkpoint != task.checkpoint
        if spec_of(task).objective in SAVINGS or destination:
            if task.id not in self._timed:
                self._start_timer(task.id, review)
        elif has_saved and now_ns >= review.due_ns and task.id not in self._timed:
            review.due_ns = self._next_review_ns()
            self._review(task, review)
        if review.gain is not None and has_saved and self._has_lasted(task, review, now_ns):
            self._ask(task, review, review.gain)

    def tick(self) -> None:
        """Review some of the tasks that are due."""
        now_ns = self.effects.now.boot_ns
        for _ in range(_MAX_REVIEWS_PER_TICK):
            if (due_ns := self.deadline) is None or due_ns > now_ns:
                return
            task_id, review = self._timed.popitem(last=False)
            if task_id in self._on_the_way and now_ns > review.asked_ns + _ANSWER_NS:
                self._store_move(self.tasks.live[task_id], "", "")
            task = self.tasks.live[task_id]
            if spec_of(task).objective in SAVINGS or task_id in self._on_the_way:
                self._start_timer(task_id, review)
                self._review(task, review)

    def _start_timer(self, task_id: str, review: _Review) -> None:
        review.due_ns = self._next_review_ns()
        self._timed[task_id] = review

    def _has_lasted(self, task: Task, review: _Review, at_ns: int) -> bool:
        delay_ms = self.delay_ms if spec_of(task).objective in SAVINGS else 0
        return at_ns >= review.since_ns + delay_ms * NS_PER_MS

    def _next_review_ns(self) -> int:
        return self.effects.now.boot_ns + self.delay_ms * NS_PER_MS // 2

    def _review(self, task: Task, review: _Review) -> None:
        found: MoveGain | str = "an internal error hides the reason"
        with self.router.errors.contain():
            found = self._reason_to_stay(task) or self._best_gain(task)
        if isinstance(found, str):
            review.gain = None
            review.status = found
            return
        if review.gain is None or review.gain.region != found.region:
            review.since_ns = self.effects.now.boot_ns
        review.gain = found
        review.status = f"{found.text}. It moves "
        if spec_of(task).objective in SAVINGS:
            review.status += f"when that has lasted {format_millis(self.delay_ms)}, "
        review.status += (
            f"after a snapshot that is at most {format_millis(_max_unsaved_ms(task))} old"
        )
        if not self.router.classes.of_task(task).checkpoint.write_time:
            review.status += ". If it saves on SIGTERM, set checkpoint.write_time"

    def _reason_to_stay(self, task: Task) -> str:
        run = task.runs[-1]
        if task.checkpoint is None or task.checkpoint.token != run.token:
            return "this run has not saved a checkpoint yet"
        if self.router.approval_error(task):
            return "its user was removed, so its next run needs a manager's consent"
        if run.wait or not self.fleet.session_of(run.region):
            return "its node or region is unreachable"
        if len(task.runs) >= lifecycle.MAX_RUNS:
            return f"its progress is unknown after {lifecycle.MAX_RUNS} runs"
        stay_ms = _STAY_DELAYS * self.delay_ms
        has_moved = any(each.moved_to for each in task.runs)
        if has_moved and self.effects.now.utc_ms < run.started_ms + stay_ms:
            return f"after a move, it runs for at least {format_millis(stay_ms)}"
        return ""

    def _best_gain(self, task: Task) -> MoveGain | str:
        """Return the best move, or why there is none."""
        scheduling_class = self.router.classes.of_task(task)
        facts = self.router.facts(self.effects.now)
        members, objective = self.fleet.members, scheduling_class.objective
        scorer_of = partial(Scorer, members=members, facts=facts, weights=self.router.weights)
        estimator = GainEstimator(task, scheduling_class, members, facts, scorer_of)
        if estimator.left_ms <= 0:
            return "it is expected to end soon"
        if objective is Objective.CARBON:
            here = quote_class(scheduling_class, 0, members[task.region], facts, HOUR_MS)
            if here.grid_g_per_kwh is None:
                return f"the grid intensity of {task.region} is unknown"
        self._add_sources(task, estimator)
        obstacles = []
        for gain in self._gains(task, scheduling_class, estimator):
            obstacle = gain.obstacle or self.shortfall(
                task, gain.region, gain.variant, gain.needed_ms
            )
            if not obstacle:
                return gain
            obstacles.append(f"{gain.text}, but {obstacle}")
        reach = ", and that its linked tasks may reach," if task.id in self.links.sources else ""
        enough = f"ends it {1 - max_share(task):.0%} sooner"
        if objective in SAVINGS:
            enough = f"saves {MIN_GAIN:.0%}"
        return next(iter(obstacles), f"no region that it may use{reach} {enough}")

    def _add_sources(self, task: Task, estimator: GainEstimator) -> None:
        counts = Counter[tuple[str, str, int]]()
        for source_id in self.links.sources.get(task.id, ()):
            source = self.tasks.live[source_id]
            if source.run is not None and source.region in self.fleet.members:
                counts[source.group or source.id, source.region, source.run.variant] += 1
        for (source_id, region, variant), count in counts.items():
            source_class = self.router.classes.of_task(self.tasks.live[source_id])
            estimator.add_waiting(source_class, region, variant, count)

    def _gains(
        self, task: Task, scheduling_class: SchedulingClass, estimator: GainEstimator
    ) -> list[MoveGain]:
        """Compare the regions that pass all routing filters, and return the best first."""
        router = self.router
        now = self.effects.now
        rows = router.candidate_set(scheduling_class, now).rows
        regions = {router.regions[row] for row in rows.tolist()}
        regions -= router.refusals.avoided(scheduling_class, now.boot_ns).keys()
        if preferred := spec_of(task).placement.prefer:
            regions &= set(preferred)
        regions = {region for region in regions if self.links.keeps_sources(task, region)}
        if now.boot_ns >= self._shortlists_until_ns:
            self._shortlists = {}
            self._shortlists_until_ns = self._next_review_ns()
        key = scheduling_class, task.region
        # In a large federation, only the first task of a class compares all regions.
        if len(regions) > _MAX_COMPARED and key in self._shortlists:
            regions &= set(self._shortlists[key])
        found = filter(None, map(estimator.gain_at, regions - {task.region}))
        gains = sorted(found, key=lambda each: (bool(each.obstacle), -each.net, each.region))
        self._shortlists.setdefault(key, [each.region for each in gains[:_MAX_COMPARED]])
        return gains

    def _ask(self, task: Task, review: _Review, gain: MoveGain) -> None:
        own = self.router.classes.of_task(task)
        info = self.projects.queue_info(task, own.work.ms)
        request = offer_request(f"{_OFFER_PREFIX}{task.id}", own, info, gain.region, [gain.variant])
        self.effects.send(gain.region, changed(request, count=MAX_UNITS))
        review.asked_ns = self.effects.now.boot_ns

    def on_offer(self, region: str, offer: Offer) -> bool:
        """Start a move if an offer has space for it. Return False if it is not for a move."""
        if not offer.id.startswith(_OFFER_PREFIX):
            return False
        task_id = offer.id.removeprefix(_OFFER_PREFIX)
        review = self._reviews.get(task_id)
        if review is None or review.gain is None or review.gain.region != region:
            return True
        if self.effects.now.boot_ns <= review.asked_ns + _ANSWER_NS:
            self._review(self.tasks.live[task_id], review)
            if review.gain is not None and review.gain.region == region:
                self._move(self.tasks.live[task_id], review, offer)
        return True

    def _move(self, task: Task, review: _Review, offer: Offer) -> None:
        gain = review.gain
        if gain is None or not self._has_lasted(task, review, review.asked_ns):
            return  # The gain has ended or changed since the request.
        request = self.router.classes.of_task(task).requests[gain.variant]
        taken = sum(
            _units_taken(other, request)
            for task_id, (region, other) in self._on_the_way.items()
            if region == gain.region and task_id != task.id
        )
        if (offer.saturated and not gain.is_saturated) or min(
            offer.units_now, offer.units, MAX_UNITS
        ) <= taken:
            review.status = f"{gain.text}, but it cannot start there now"
            return
        spec = with_variant(spec_of(task), gain.variant)
        is_slow = spec.payload is not None or has_slow_staging(spec, task.checkpoint)
        if is_slow and self.preparations.prepare_in(
            task, gain.region, gain.variant, self._on_prepared
        ):
            review.status = f"{gain.text}. It moves when {gain.region} is prepared"
            return
        self._on_the_way[task.id] = gain.region, request
        self._store_move(task, gain.region, gain.text)
        cancel = CancelRun(
            task=str(task.name),
            epoch=task.runs[-1].token.epoch,
            reason=f"moved, because {gain.text}",
            evict=True,
            for_task=True,
            max_unsaved_ms=_max_unsaved_ms(task),
        )
        self.effects.send(task.region, cancel)

    def _on_prepared(self, task_id: str) -> None:
        review = self._reviews.get(task_id)
        if review is not None and review.gain is not None:
            self._ask(self.tasks.live[task_id], review, review.gain)

    def _store_move(self, task: Task, region: str, reason: str) -> None:
        runs = (*task.runs[:-1], changed(task.runs[-1], move_to=region, move_reason=reason))
        after = lifecycle.transition(task, task.state, self.effects.now.utc_ms, runs=runs)
        self.tasks.update(task, after, EventReason.MOVING)


def _destination_of(task: Task) -> str:
    """Return the region that a task is moving to, until it is placed on a node."""
    run = task.runs[-1]
    if task.state is TaskState.RUNNING:
        return run.move_to
    if task.state is TaskState.PENDING:
        return run.moved_to
    is_waiting = run.state in (RunState.ASSIGNED, RunState.QUEUED)
    return run.region if is_waiting and lifecycle.follows_move(task) else ""


def _max_unsaved_ms(task: Task) -> int:
    """`checkpoint.write_time` promises a save on SIGTERM. Trust that until a move disproves it."""
    checkpoint = spec_of(task).checkpoint
    if checkpoint is None or not checkpoint.write_time:
        return MAX_UNSAVED_MS
    limit_ms = checkpoint.write_time + MAX_UNSAVED_MS
    if any(run.moved_to and run.lost_ms > limit_ms for run in task.runs):
        return MAX_UNSAVED_MS
    return checkpoint.interval + limit_ms


def _units_taken(other: ResourceRequest, request: ResourceRequest) -> int:
    """Return the most units of `request` that a run of `other` can displace."""
    names = ("cpu", "memory", "disk", "device_millis")
    ratio: float = max(
        getattr(other, n) / getattr(request, n) for n in names if getattr(request, n)
    )
    return math.ceil(math.ceil(ratio) * other.nodes / request.nodes)
