"""Move a run from the queue of one region to a region, or a variant, that can start it sooner.

A run that has waited in a region's queue for a while joins its class queue again as a movable run,
so offer rounds continue for it. When a round finds free resources elsewhere, the first region is
asked to give the run back. It does so only if the run has not started, so no work is lost.
"""

from collections import OrderedDict
from itertools import islice

from federation.domain.effects import EffectBuffer
from federation.domain.regions.fleet import Fleet
from federation.domain.routing.ranking import REROUTE_MS
from federation.domain.routing.router import Router
from federation.domain.tasks.lifecycle import follows_move, is_fetching_checkpoint, spec_of
from federation.domain.tasks.queue import ClassQueue, TaskQueue
from federation.domain.tasks.store import TaskStore
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.model.decision import OfferPart
from intertie.model.federation_session import CancelRun
from intertie.model.queueing import UNKNOWN_WAIT_MS
from intertie.model.states import Outcome, RunState, TaskState, WaitReason
from intertie.model.task import Run, Task

MOVE_PAUSE_MS = 1_000
"""How long resources are left free for runs that were withdrawn from another region."""
_TRUST_ESTIMATE_MS = 60_000
"""A run that has waited this long moves to free resources, whatever start its region promises."""


class Moves:
    """Tracks the runs that are queued in regions, and withdraws them."""

    def __init__(
        self,
        effects: EffectBuffer,
        fleet: Fleet,
        router: Router,
        tasks: TaskStore,
        queue: TaskQueue,
    ) -> None:
        self._effects = effects
        self._fleet = fleet
        self._router = router
        self._tasks = tasks
        self._queue = queue
        self._due_ns: OrderedDict[str, int] = OrderedDict()
        """When each queued run becomes movable, by task ID. The earliest comes first."""
        self._promised_ns: dict[str, int] = {}
        """Until when the free resources of a region are meant for runs that were withdrawn."""

    @property
    def deadline(self) -> int | None:
        """When the next run becomes movable (boot_ns)."""
        return next(iter(self._due_ns.values()), None)

    def on_task_change(self, before: Task | None, task: Task) -> None:
        """Start the timer of a run that waits in a region, and stop it when the wait ends."""
        if before is not None and before.update != task.update:
            self._queue.remove_movable(task.id)  # Its scheduling class may have changed.
        if not _waits_in_region(task):
            self._due_ns.pop(task.id, None)
            self._queue.remove_movable(task.id)
        elif task.id not in self._due_ns and not self._queue.is_movable(task.id):
            self._start_timer(task.id)

    def tick(self) -> None:
        """Make the runs movable that have waited long enough."""
        now_ns = self._effects.now.boot_ns
        while (due_ns := self.deadline) is not None and due_ns <= now_ns:
            task_id = next(iter(self._due_ns))
            if len(self._fleet.members) > 1 or spec_of(self._tasks.live[task_id]).run.variants:
                self.make_movable(task_id)
            else:
                del self._due_ns[task_id]

    def make_movable(self, task_id: str) -> None:
        """Look for another region for a task that waits in a region's queue."""
        if self._due_ns.pop(task_id, None) is not None:
            task = self._tasks.live[task_id]
            # A withdrawn run uses no attempt, so this is the class that the task would return to.
            returned = changed(task, attempts=task.attempts - 1)
            with self._router.errors.contain():
                scheduling_class = self._router.classes.of_task(returned)
                self._queue.add_movable(task_id, scheduling_class, self._effects.now.boot_ns)

    def waited_ms(self, queue: ClassQueue) -> int:
        """Return the time since the first task of a class entered a region's queue, or 0.

        The time still counts after a withdrawal. Otherwise the task could reject the region for
        which it was withdrawn as too risky.
        """
        now_ms = since_ms = self._effects.now.utc_ms
        for task_id in (*islice(queue.tasks, 1), *islice(queue.movable, 1)):
            run = self._tasks.live[task_id].run
            if run is None or run.started_ms:
                continue
            if task_id in queue.movable or run.outcome is Outcome.EVICTED:
                since_ms = min(since_ms, run.assigned_ms)
        return now_ms - since_ms

    def withdraw(self, queue: ClassQueue, part: OfferPart) -> int:
        """Withdraw the runs of a class that an offer starts much sooner. Return how many."""
        to = part.region
        now_ns = self._effects.now.boot_ns
        if now_ns < self._promised_ns.get(to, 0):
            return 0  # Otherwise every class would give up its place for the same resources.
        withdrawn = []
        first = self._tasks.live[next(iter(queue.tasks))] if queue.tasks else None
        assert queue.round is not None, "the offer belongs to a round"
        requests = queue.scheduling_class.requests
        offered = requests[max(queue.round.offers[to].variant, 0)]
        for task_id in queue.movable:
            task = self._tasks.live[task_id]
            run = task.run
            assert run is not None, "a movable task has a run"
            if first is not None and (first.created_ms, first.id) < (task.created_ms, task.id):
                continue  # The offer is for the older task, which may have just been withdrawn.
            is_same_place = run.region == to and requests[max(run.variant, 0)] == offered
            if is_same_place or _keeps_fetching(task, part):
                continue
            if not self._gains(queue, part, run):
                continue
            by = "another variant" if run.region == to else to
            reason = f"moved out of the queue of {run.region}, because {by} can start it sooner"
            if run.failures:
                last = run.failures[-1]
                what = "was lost" if last.outcome is Outcome.LOST else "failed"
                reason = f"it {what} on {last.node}, and {by} can restart it sooner"
            elif run.started_ms:
                reason = f"it had to leave its node, and {by} can restart it sooner"
            request = CancelRun(
                task=str(task.name),
                epoch=run.token.epoch,
                reason=reason,
                evict=True,
                if_queued=True,
            )
            self._effects.send(run.region, request)
            withdrawn.append(task_id)
            if len(withdrawn) == part.units:
                break
        for task_id in withdrawn:  # The timer repeats the request if the region does not answer.
            self._queue.remove_movable(task_id)
            self._start_timer(task_id)
        if withdrawn:
            self._promised_ns[to] = now_ns + MOVE_PAUSE_MS * NS_PER_MS
        return len(withdrawn)

    def _gains(self, queue: ClassQueue, part: OfferPart, run: Run) -> bool:
        """Return whether a queued run should leave for an offer. A long wait is best at home."""
        assert queue.round is not None, "the offer belongs to a round"
        now = self._effects.now
        home = queue.round.sample.home
        waited_ms = now.utc_ms - run.assigned_ms
        wait_ms = _expected_wait_ms(run, now.utc_ms)
        if run.region == home != part.region:
            limit_ms = self._router.max_home_wait_ms(queue.scheduling_class, home, part.region, now)
            if max(wait_ms, waited_ms) <= limit_ms:
                return False
        elif part.region == home != run.region and not queue.round.preferred:
            is_queued = run.wait is not None and run.wait.reason is not WaitReason.CHECKPOINT
            if is_queued and min(wait_ms, waited_ms) > _TRUST_ESTIMATE_MS:
                return True
        return _starts_sooner(part, run, now.utc_ms)

    def _start_timer(self, task_id: str) -> None:
        self._due_ns[task_id] = self._effects.now.boot_ns + REROUTE_MS * NS_PER_MS


def _keeps_fetching(task: Task, part: OfferPart) -> bool:
    """Return whether a run is fetching a checkpoint that the offer's region would have to fetch.

    It does not turn back for a place in a queue either, or if it is moving for a saving.
    """
    origin = task.checkpoint_origin
    if follows_move(task) or part.wait_ms:
        return is_fetching_checkpoint(task)
    return is_fetching_checkpoint(task) and origin is not None and origin.region != part.region


def _expected_wait_ms(run: Run, now_ms: int) -> int:
    """Return the time until a queued run's estimated start. It is negative without an estimate."""
    if run.wait is not None and run.wait.position and not run.wait.next_ms:
        return UNKNOWN_WAIT_MS
    return (run.wait.next_ms if run.wait is not None else 0) - now_ms


def _starts_sooner(part: OfferPart, run: Run, now_ms: int) -> bool:
    """Return whether an offer is worth the move of a queued run."""
    wait_ms = _expected_wait_ms(run, now_ms)
    if part.wait_ms and not part.preempts:
        # The offer is only an estimate, such as the start of a pilot, so it must be far better.
        return part.wait_ms <= REROUTE_MS and wait_ms > part.wait_ms + _TRUST_ESTIMATE_MS
    starts_soon = -REROUTE_MS <= wait_ms <= part.wait_ms + REROUTE_MS
    is_trusted = part.preempts or now_ms - run.assigned_ms < _TRUST_ESTIMATE_MS
    return not (starts_soon and is_trusted)


def _waits_in_region(task: Task) -> bool:
    run = task.run
    return (
        task.state is TaskState.ASSIGNED
        and run is not None
        and run.state in (RunState.ASSIGNED, RunState.QUEUED)
    )
