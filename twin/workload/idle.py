"""Skip the offer rounds that cannot assign anything.

A real federation repeats the round of a waiting scheduling class about once a second. That would
take nearly all the time of a simulation. Here, such a class sleeps until a region changes in a way
that could help it, or until its wait has grown by a quarter.

The first round of a class always takes place, and the router chooses whom it asks, because a full
region can make the best offer. Only in a large federation do the later rounds skip full regions.
"""

import random
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field

from federation.domain.core import FederationCore
from federation.domain.routing.offers import MAX_CLASSES_AHEAD
from federation.domain.routing.scheduling_class import SchedulingClass
from federation.domain.tasks.queue import ClassQueue, OfferRound
from intertie.base.interfaces import NS_PER_MS, NS_PER_S
from twin.workload.pool import SimulatedPool
from twin.workload.region import SimulatedRegion

_SHORT_WAIT_MS = 60_000
"""If a region expects waits this short, any change can make its next offer acceptable."""
_SUMMARY_NS = SimulatedPool.timing.summary_every_ms * NS_PER_MS * 7 // 8


@dataclass(slots=True)
class _Sleeper:
    """A waiting class. Times are boot_ns.

    Attributes:
        refused: The regions that have not changed since their last offer.
        poll_ns: When a real federation would start the next round.
        timer_ns: When the passing of time alone may have changed the outcome of a round.
    """

    queue: ClassQueue
    since_ns: int
    refused: set[str] = field(default_factory=set)
    poll_ns: int = 0
    timer_ns: int = 0


class IdleRounds:
    """Decides when waiting classes start rounds, and sends the summaries that rounds need."""

    def __init__(
        self, core: FederationCore, regions: Mapping[str, SimulatedRegion], seed: int
    ) -> None:
        self._core = core
        self._regions = regions
        self._rng = random.Random(seed)
        self._stale: set[str] = set()
        """The regions that have changed since their last summary."""
        self._sleepers: dict[ClassQueue, _Sleeper] = {}
        self._feasible: dict[SchedulingClass, list[str]] = {}
        self._wait_ms = dict.fromkeys(regions, 0)

    def before_round(self, queue: ClassQueue) -> bool:
        """Return whether the round of a class that is due can assign anything. If not, delay it."""
        now_ns = self._core.effects.now.boot_ns
        is_first = queue not in self._sleepers
        sleeper = self._sleepers.setdefault(queue, _Sleeper(queue, now_ns))
        if sleeper.timer_ns <= now_ns:
            sleeper.refused.clear()
            self._set_timer(sleeper)  # It can take several rounds to ask all regions.
        may_assign = any(self._worth_asking(sleeper))
        # Only an empty round starts `spill_after`.
        starts_spill = queue.scheduling_class.has_preference and not queue.preferred_empty_since_ns
        if may_assign or starts_spill or (is_first and queue.tasks):
            self.send_summaries()
            return True
        self._core.offers.update_order(queue)
        queue.empty_rounds = max(queue.empty_rounds, 1)
        self._sleep(sleeper)
        return False

    def after_round(self, queue: ClassQueue, round_: OfferRound | None) -> None:
        """Put a class to sleep if its round was empty, or if it found no region to ask."""
        offers = round_.offers if round_ is not None else {}
        queued = {r: o.expected_wait_ms for r, o in offers.items() if o.position and not o.preempts}
        self._wait_ms.update(queued)
        sleeper = self._sleepers.get(queue)
        if sleeper is None or not queue.empty_rounds:
            self._sleepers.pop(queue, None)
            return
        if (
            round_ is not None
            and round_.preferred
            and queue.has_spilled(self._core.effects.now.boot_ns)
        ):
            sleeper.refused.clear()
            return  # It asks the other regions at once.
        if round_ is not None and queue.empty_rounds == 1 and queue.tasks:
            return  # A task enters a long queue only in its second round.
        if round_ is None or round_.preferred or round_.sample.deferred:  # It may not ask them all.
            sleeper.refused.update(self._regions)
        sleeper.refused.update(offers)
        # Each summary shortens the back-off, and every region sends one at regular intervals.
        summary_ns = round(_SUMMARY_NS * (1 - self._rng.random() ** (1 / len(self._regions))))
        sleeper.poll_ns = min(queue.due_ns, queue.min_due_ns + summary_ns)
        if any(self._worth_asking(sleeper)):
            queue.due_ns = queue.min_due_ns = sleeper.poll_ns
        else:
            self._sleep(sleeper)

    def on_change(self, regions: Collection[str]) -> None:
        """Wake the classes for which these regions may now make an acceptable offer."""
        now_ns, order_key = self._core.effects.now.boot_ns, self._core.projects.order_key
        self._stale.update(regions)
        has_new_terms = any(self._regions[name].pool.has_new_terms for name in regions)
        if has_new_terms:
            self.send_summaries()
            self._feasible.clear()
        self._sleepers = {q: s for q, s in self._sleepers.items() if q.tasks or q.movable}
        woken = []
        for sleeper in self._sleepers.values():
            sleeper.refused.difference_update(self._regions if sleeper.queue.blocked else regions)
            if has_new_terms or any(self._worth_asking(sleeper, regions)):
                woken.append(sleeper.queue)
                if sleeper.poll_ns < now_ns:
                    sleeper.poll_ns = now_ns + self._rng.randrange(NS_PER_S)
                due_ns = min(sleeper.queue.due_ns, sleeper.poll_ns)
                sleeper.queue.due_ns = sleeper.queue.min_due_ns = due_ns
        if len(woken) > 1:
            # The first round lets a few classes ask before it, so the first of those goes first.
            waiting = [q for q in self._sleepers if q.tasks]
            waiting.sort(key=lambda q: order_key(*q.order))
            for queue in waiting[:MAX_CLASSES_AHEAD]:
                if queue in woken:
                    queue.due_ns = queue.min_due_ns = min(each.due_ns for each in woken) - NS_PER_MS
                    break

    def send_summaries(self) -> None:
        """Give the federation the summaries that have changed."""
        for name, region in self._regions.items():
            if not region.is_lost and (name in self._stale or region.pool.policy.hours):
                self._core.fleet.apply_summary(name, region.summary(), self._core.effects.now)
            region.pool.has_new_terms = False
        self._stale.clear()

    def _set_timer(self, sleeper: _Sleeper) -> None:
        queue, now_ns = sleeper.queue, self._core.effects.now.boot_ns
        if sleeper.timer_ns <= now_ns:
            sleeper.timer_ns = now_ns + max(10 * NS_PER_S, (now_ns - sleeper.since_ns) // 4)
        if now_ns < queue.spill_at_ns < sleeper.timer_ns:
            sleeper.timer_ns = queue.spill_at_ns

    def _sleep(self, sleeper: _Sleeper) -> None:
        queue = sleeper.queue
        self._set_timer(sleeper)
        queue.due_ns = queue.min_due_ns = max(sleeper.timer_ns, sleeper.poll_ns)
        queue.lacks_capacity = False  # It would gain nothing from asking before other classes.

    def _worth_asking(self, sleeper: _Sleeper, changed: Collection[str] = ()) -> Iterator[str]:
        """Yield the regions whose offer a class might accept. `changed` limits the search."""
        queue = sleeper.queue
        router = self._core.router
        now = self._core.effects.now
        key = queue.scheduling_class
        if (feasible := self._feasible.get(key)) is None:
            rows = router.candidate_set(key, now).rows
            feasible = self._feasible[key] = [router.regions[row] for row in rows]
        enters_queue = bool(queue.tasks) and (not queue.movable or bool(key.home))
        takes_any = len(feasible) < 2 or enters_queue
        if takes_any or queue.blocked is not None:
            changed = ()  # A run that starts or ends anywhere can be the reason.
        # A run cannot move to the queue in which it waits, except as another variant.
        queued_in = set()
        if not queue.tasks and len(key.requests) == 1:
            queued_in = {self._core.tasks.live[task_id].region for task_id in queue.movable}
        for name in changed or feasible:
            if name not in sleeper.refused and name in feasible and queued_in != {name}:
                is_short = self._wait_ms[name] < _SHORT_WAIT_MS
                if (
                    takes_any
                    or is_short
                    or name == key.home
                    or self._regions[name].pool.may_start(key)
                ):
                    yield name
