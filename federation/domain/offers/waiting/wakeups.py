"""Wake a waiting class when something has changed that could help it (ADR 73).

After a round that assigned nothing, a class waits here for one of these events:

    event                                          who is woken
    a region's load changes, or a run ends there   a search in queue order (`search.py`)
    a region's hardware, terms or state change     the same, and the classes that match no region
    a quota or money becomes free                  the project's first classes that it had blocked
    prices, the policy or routing weights change   all classes
    time alone may change its choice               that class, by a timer

The sweep (`sweep.py`) covers the events that are lost or that no summary shows.
"""

import heapq
from collections.abc import Iterable, Mapping
from itertools import count, islice

from federation.domain.billing.projects import Projects
from federation.domain.billing.quotas import min_device_millis
from federation.domain.effects import EffectBuffer
from federation.domain.membership.fleet import Fleet, FleetMember
from federation.domain.offers.waiting.budget import OfferBudget
from federation.domain.offers.waiting.changes import has_other_load, has_other_terms
from federation.domain.offers.waiting.order import OrderedClasses
from federation.domain.offers.waiting.search import (
    FIRST_BATCH,
    OfferLevel,
    RegionSearch,
    WaitingClass,
    demand_of,
    level_of,
)
from federation.domain.offers.waiting.sweep import ClassSweep
from federation.domain.routing.router import Router
from federation.domain.task_state.queue import ClassQueue, OfferRound, TaskQueue
from federation.domain.timing import Timing
from intertie.base.interfaces import NS_PER_MS
from intertie.model.states import WaitReason
from intertie.model.task import Task
from serverlib.runtime.timers import earliest

SEARCH_INTERVAL_NS = 100 * NS_PER_MS
"""However often a region reports changes, its search restarts only once in this time."""
_SUMMARY_DELAY_NS = 300 * NS_PER_MS
"""A region sends a summary within this time after a run has ended. It shows what is free."""
_URGENT_NS = 500 * NS_PER_MS
"""For this long after a restart, a search neither waits for its turn nor restarts again."""
_TURN_NS, _TURN_NS_PER_CLASS = 20 * NS_PER_MS, 100_000
"""The time between two turns. It grows with the queue, because each step walks the queue."""
_SWEEP_YIELD_NS = 1_000 * NS_PER_MS
_CLASSES_AHEAD = 4
"""This many classes ask for what has just become free, before a newer class can take it."""
_MAX_BATCH = 64
_MAX_COUNTED_CLASSES = 5_000
_MAX_FILTERED = 64
"""One step of a search finds at most this many classes that fail the region's filters."""


class Wakeups:
    """Holds the classes that wait, and passes them to `TaskQueue.wake`."""

    def __init__(
        self,
        effects: EffectBuffer,
        timing: Timing,
        fleet: Fleet,
        router: Router,
        queue: TaskQueue,
        projects: Projects,
    ) -> None:
        self.budget = OfferBudget()
        self._effects = effects
        self._timing = timing
        self._fleet = fleet
        self._router = router
        self._queue = queue
        self._order_key = projects.order_key
        self._waiting: dict[ClassQueue, WaitingClass] = {}
        self._for_capacity = OrderedClasses(projects.order_key)
        self._unmatched: dict[ClassQueue, None] = {}
        self._match_ns: int | None = None
        """When the unmatched classes are woken next."""
        self._matched_ns = 0
        self._blocked: dict[str, OrderedClasses] = {}
        self._unblocked: dict[str, None] = {}
        """The projects whose blocked classes are checked at the next tick."""
        self._sweep = ClassSweep(timing.sweep_interval_ms)
        self._timers: list[tuple[int, int, ClassQueue]] = []
        self._timer_ns: dict[ClassQueue, int] = {}
        self._timer_numbers = count()
        self._searches: dict[str, RegionSearch] = {}
        self._search_due_ns: dict[str, int] = {}
        self._next_search_ns: int | None = None
        self._turn_ns = 0
        self._woken_by: dict[ClassQueue, RegionSearch] = {}
        self._ended: dict[str, None] = {}
        """The regions in which a run has ended since their last search began."""
        self._prices_revision = router.prices.revision

    @property
    def deadline(self) -> int | None:
        """When a class may have to be woken (boot_ns)."""
        if self._unblocked:
            return self._effects.now.boot_ns
        timer_ns = self._timers[0][0] if self._timer_ns else None
        return earliest(timer_ns, self._match_ns, self._next_search_ns, self._sweep.deadline)

    @property
    def has_waiting_classes(self) -> bool:
        """Whether any class waits for capacity."""
        return bool(self._for_capacity)

    def is_swept(self, region: str) -> bool:
        """Return whether only the sweep has noticed the last change of a region."""
        return self._search(region).is_swept

    # --- classes that begin or cease to wait ---

    def wait_for_capacity(self, queue: ClassQueue, round_: OfferRound) -> None:
        """Keep a class whose round has assigned nothing."""
        declined = {region: level_of(offer) for region, offer in round_.offers.items()}
        state = self._keep(queue, declined, has_choice=round_.sample.feasible > 1)
        for region, revision in round_.revisions.items():
            search = self._search(region)
            if revision == search.revision:
                search.record(queue, state.demand, round_.offers.get(region))
            else:
                self._resume(search)
        woken_by = self._woken_by.get(queue)
        if woken_by is not None and woken_by.region not in round_.revisions:
            woken_by.record(queue, state.demand, None)
        if queue.blocked is None:  # The round may have sampled only some of the regions.
            free = self._router.free_regions(queue.scheduling_class, self._effects.now)
            for region in islice((each for each in free if each not in round_.revisions), 2):
                self._resume(self._search(region), is_urgent=True)
        self._end_turn(queue)

    def wait_unasked(self, queue: ClassQueue, regions: Iterable[str], *, has_choice: bool) -> None:
        """Keep a class that fits no free resources. Searches decide whether it asks `regions`."""
        self._keep(queue, {}, has_choice=has_choice)
        for search in map(self._search, regions):
            search.discard_answer(queue)
            self._resume(search)
        self._end_turn(queue)

    def wait_for_match(self, queue: ClassQueue) -> None:
        """Keep a class for which no region passes the filters."""
        self._unmatched[queue] = None
        self._sweep.add(queue, self._effects.now.boot_ns)
        self._end_turn(queue)

    def _keep(
        self, queue: ClassQueue, declined: Mapping[str, OfferLevel], *, has_choice: bool
    ) -> WaitingClass:
        own = queue.scheduling_class
        takes_place = bool(queue.tasks) and not (queue.movable and has_choice)
        state = self._waiting[queue] = WaitingClass(demand_of(queue), takes_place, declined)
        group = state.demand.kind, state.demand.scale, takes_place, own.placement.only
        if queue.blocked is not None:
            blocked = self._blocked.setdefault(own.project, OrderedClasses(self._order_key))
            blocked.add(queue, min(map(min_device_millis, own.requests)))
        if queue.blocked is None or len(own.variants) > 1:  # Another variant may be allowed.
            self._for_capacity.add(queue, group)
        self._sweep.add(queue, self._effects.now.boot_ns)
        return state

    def wake_at(self, queue: ClassQueue, due_ns: int) -> None:
        """Wake a class at a time (boot_ns), unless something wakes it earlier."""
        if queue in self._timer_ns and self._timer_ns[queue] <= due_ns:
            return
        self._timer_ns[queue] = due_ns
        if len(self._timers) > 2 * len(self._timer_ns):
            self._timers = [each for each in self._timers if self._timer_ns.get(each[2]) == each[0]]
            heapq.heapify(self._timers)
        heapq.heappush(self._timers, (due_ns, next(self._timer_numbers), queue))

    def remove(self, queue: ClassQueue) -> None:
        """Stop keeping a class, because it was woken."""
        self._waiting.pop(queue, None)
        self._for_capacity.discard(queue)
        self._unmatched.pop(queue, None)
        self._timer_ns.pop(queue, None)
        self._sweep.discard(queue)
        project = queue.scheduling_class.project
        if project in self._blocked:
            self._blocked[project].discard(queue)
            if not self._blocked[project]:
                del self._blocked[project]

    def on_drop(self, queue: ClassQueue) -> None:
        """Release a class that has no tasks any more."""
        self.remove(queue)
        self._end_turn(queue)

    def on_progress(self, queue: ClassQueue) -> None:
        """Note that a class has assigned or moved tasks. More may be left for those behind it."""
        self._end_turn(queue, has_progressed=True)

    def _end_turn(self, queue: ClassQueue, *, has_progressed: bool = False) -> None:
        search = self._woken_by.pop(queue, None)
        if search is not None:
            search.asking.discard(queue)
            # Small batches waste fewer rounds, but large ones need fewer round trips.
            is_slow = self._effects.now.boot_ns > search.started_ns + SEARCH_INTERVAL_NS
            search.has_missed |= not has_progressed
            is_growing = search.has_fitting and (has_progressed or is_slow)
            search.batch = min(search.batch + 1, _MAX_BATCH) if is_growing else FIRST_BATCH
            self._resume(search, is_urgent=search.has_fitting)

    def region_of(self, queue: ClassQueue) -> str:
        """Return the region whose change has woken a class, or ""."""
        search = self._woken_by.get(queue)
        return search.region if search is not None else ""

    def revision_of(self, region: str) -> int:
        """Return a number that changes when a region's earlier answers become out of date."""
        return self._search(region).revision

    # --- events ---

    def on_summary(self, before: FleetMember, after: FleetMember) -> None:
        """Compare a region's new summary with the previous one."""
        assert after.summary is not None, "the summary was applied"
        region = after.hello.region
        age_ms = (after.summary_ns - before.summary_ns) / NS_PER_MS
        was_stale = age_ms > self._timing.summary_max_age_ms
        if before.summary is None or was_stale or has_other_terms(before.summary, after.summary):
            self.on_terms_change(region)
        elif region in self._ended or has_other_load(before.summary, after.summary):
            self.on_load_change(region)
        if self._prices_revision != self._router.prices.revision:
            self._prices_revision = self._router.prices.revision
            self.wake_all()

    def on_load_change(self, region: str, delay_ns: int = 0) -> None:
        """Search for the classes that a region may now have resources for."""
        search = self._search(region)
        search.is_swept = False
        now_ns = self._effects.now.boot_ns
        if not self._for_capacity and not search.asking:
            self._ended.pop(region, None)
            search.restart(search.started_ns)
            search.is_finished = True
            return
        due_ns = max(now_ns + delay_ns, search.started_ns + SEARCH_INTERVAL_NS)
        search.restart_ns = earliest(search.restart_ns, due_ns)
        self._schedule(search, due_ns)

    def on_terms_change(self, region: str) -> None:
        """React to a change that can alter which classes pass a region's filters."""
        self._search(region).terms_revision += 1
        self._queue.expire_reasons()
        if self._unmatched:
            self._match_ns = max(self._effects.now.boot_ns, self._matched_ns + SEARCH_INTERVAL_NS)
        self.on_load_change(region)

    def on_task_change(self, before: Task | None, after: Task) -> None:
        """Notice the end of a run. Its region's summary follows, unless that is lost."""
        if before is None or not before.region:
            return
        if after.is_final or after.region != before.region:
            self._ended[before.region] = None
            self.on_load_change(before.region, _SUMMARY_DELAY_NS)
            self.on_limit_change(after.project)

    def on_sweep_find(self, queue: ClassQueue, regions: Iterable[str], *, has_choice: bool) -> None:
        """Offer what the sweep has found in queue order. Its class takes what is then left."""
        self._keep(queue, {}, has_choice=has_choice)
        self.wake_at(queue, self._effects.now.boot_ns + _SWEEP_YIELD_NS)
        for region in regions:
            search = self._search(region)
            is_missed = search.restart_ns is None and search.is_finished and not search.asking
            self.on_load_change(region)
            search.is_swept = is_missed

    def on_promise(self, region: str, until_ns: int) -> None:
        """Note that runs were withdrawn for a region, so that no others may be for a while."""
        self._search(region).promised_ns = until_ns

    def on_hold_released(
        self, region: str, level: OfferLevel, misled: Iterable[ClassQueue]
    ) -> None:
        """Give another turn to the classes that asked while a region held resources in vain."""
        search = self._search(region)
        is_free = level >= OfferLevel.START_SOON
        for queue in misled:
            search.discard_answer(queue)
            self._resume(search, is_urgent=is_free)

    def on_limit_change(self, project: str) -> None:
        """React to quota or money that has become free for a project."""
        if project in self._blocked:
            self._unblocked[project] = None

    def on_funds_change(self) -> None:
        """React to a change of balances or reservations, which any project may depend on."""
        for project in self._blocked:
            self.on_limit_change(project)

    def wake_all(self, project: str = "") -> None:
        """Wake all classes, or those of one project, because the rules for them have changed."""
        for queue in self._queue.classes():
            if project in ("", queue.scheduling_class.project):
                self._queue.wake(queue)

    # --- waking ---

    def tick(self, *, is_class_ready: bool) -> None:
        """Wake the classes that are due. `is_class_ready` if another is about to start a round."""
        now_ns = self._effects.now.boot_ns
        while self._timers and self._timers[0][0] <= now_ns:
            due_ns, _, queue = heapq.heappop(self._timers)
            if self._timer_ns.get(queue) == due_ns:
                self._queue.wake(queue)
                is_class_ready = True
        if self._match_ns is not None and self._match_ns <= now_ns:
            self._match_ns = None
            self._matched_ns = now_ns
            for queue in list(self._unmatched):
                self._queue.wake(queue)
        for project in self._unblocked:
            self._wake_blocked(project)
        self._unblocked.clear()
        # That class must not take what a run has just left before those ahead of it have asked.
        for region in list(self._ended) if is_class_ready else ():
            self._search(region).first_batch = _CLASSES_AHEAD
            self.on_load_change(region)
        if self._next_search_ns is not None and self._next_search_ns <= now_ns:
            for region in [r for r, due_ns in self._search_due_ns.items() if due_ns <= now_ns]:
                del self._search_due_ns[region]
                self._step(self._searches[region])
            self._next_search_ns = min(self._search_due_ns.values(), default=None)
        if (swept := self._sweep.take_due(now_ns)) is not None:
            self._queue.wake(swept)
            swept.is_swept = True

    def _wake_blocked(self, project: str) -> None:
        def lacks_quota(queue: ClassQueue, _: object) -> bool:
            if queue.blocked is None or queue.blocked[0] is not WaitReason.QUOTA:
                return False
            own = queue.scheduling_class
            limit, used = self._router.device_quota(project, own.submitter.limited_user)
            return limit is not None and used + min(map(min_device_millis, own.requests)) > limit

        if project in self._blocked:
            for queue, _ in islice(self._blocked[project].walk(lacks_quota), _CLASSES_AHEAD):
                self._queue.wake(queue)

    def _search(self, region: str) -> RegionSearch:
        if region not in self._searches:
            self._searches[region] = RegionSearch(region)
        return self._searches[region]

    def _resume(self, search: RegionSearch, *, is_urgent: bool = False) -> None:
        """Continue a search. Unless free resources may be waiting, it takes turns with others."""
        now_ns = self._effects.now.boot_ns
        search.is_finished = not self._for_capacity
        if search.asking or (search.is_finished and search.restart_ns is None):
            return
        is_new = search.restart_ns is not None or now_ns <= search.started_ns + _URGENT_NS
        if is_urgent or is_new:
            self._schedule(search, now_ns)
        elif search.region not in self._search_due_ns:
            self._turn_ns = self._next_turn_ns()
            self._schedule(search, self._turn_ns)

    def _schedule(self, search: RegionSearch, due_ns: int) -> None:
        self._search_due_ns[search.region] = min(
            due_ns, self._search_due_ns.get(search.region, due_ns)
        )
        self._next_search_ns = earliest(self._next_search_ns, due_ns)

    def _step(self, search: RegionSearch) -> None:
        """Wake the next classes of a search.

        A change restarts it when it has nobody left to wake, or after a short time. If it restarted
        at once, a region that changes all the time would never get past the first classes.
        """
        now_ns = self._effects.now.boot_ns
        if search.asking:
            return  # The end of their rounds resumes it.
        is_overdue = search.restart_ns is not None and now_ns > search.started_ns + _URGENT_NS
        if not search.is_finished and not is_overdue:
            self._wake_batch(search)
        if search.asking or search.restart_ns is None:
            return
        if now_ns < search.restart_ns:
            self._schedule(search, search.restart_ns)
            return
        self._ended.pop(search.region, None)
        search.restart(now_ns)
        self._wake_batch(search)

    def _wake_batch(self, search: RegionSearch) -> None:
        now = self._effects.now
        member = self._fleet.members.get(search.region)
        search.is_finished = True
        search.has_fitting = False
        if member is None or not member.session:
            return
        over_budget: set[str] = set()
        retry_ns: int | None = None
        filtered = 0
        for queue, fits in search.candidates(
            member, self._for_capacity, self._waiting, self._order_key, over_budget
        ):
            own = queue.scheduling_class
            if not queue.may_ask(search.region, now.boot_ns):
                continue
            if (later_ns := self._postponed_ns(search, queue, fits=fits)) is not None:
                retry_ns = earliest(retry_ns, later_ns)
                if search.has_missed and self.budget.available_ns(own.project) > now.boot_ns:
                    over_budget.add(own.project)
            elif self._router.is_feasible(own, search.region, now):
                self._queue.wake(queue)
                self._woken_by[queue] = search
                search.asking.add(queue)
                search.has_fitting |= fits
            else:
                self._waiting[queue].infeasible[search.region] = search.terms_revision
                filtered += 1
            if filtered == _MAX_FILTERED:
                retry_ns = earliest(retry_ns, self._next_turn_ns())
            if len(search.asking) >= search.batch or filtered == _MAX_FILTERED:
                break
        if search.asking:
            return
        search.batch = FIRST_BATCH
        if retry_ns is not None:
            if retry_ns == self._next_turn_ns():
                self._turn_ns = retry_ns
            search.is_finished = False
            self._schedule(search, retry_ns)

    def _postponed_ns(self, search: RegionSearch, queue: ClassQueue, *, fits: bool) -> int | None:
        """Return when a search looks at a class again, or None if the class may ask now."""
        now_ns = self._effects.now.boot_ns
        if not queue.tasks and now_ns < search.promised_ns:
            return search.promised_ns
        if self.budget.available_ns(queue.scheduling_class.project) <= now_ns:
            return None
        if not fits:
            return self._next_turn_ns()
        # Free resources must not stand idle for the budget, so the first attempt needs none.
        return min(self._next_turn_ns(), now_ns + SEARCH_INTERVAL_NS) if search.has_missed else None

    def _next_turn_ns(self) -> int:
        walked = min(len(self._for_capacity), _MAX_COUNTED_CLASSES)
        pause_ns = _TURN_NS + walked * _TURN_NS_PER_CLASS
        return max(self._turn_ns, self._effects.now.boot_ns) + pause_ns
