"""Short periods of a region's workload, replayed without a federation.

Every task enters the region's queue when it arrives, and again after it was interrupted.
"""

from collections.abc import Iterator
from functools import partial
from random import Random
from typing import NamedTuple

from federation.domain.routing.prices import NO_PRICES
from intertie.base.values import Value, changed
from intertie.model.federation_session import FromRegion, RunUpdate
from intertie.model.queueing import QueueInfo
from intertie.model.states import Outcome, RunState
from intertie.model.token import Epoch, Token
from intertie.model.validate import resource_requests
from intertie.rules.scheduling.learned import QueueScore
from intertie.rules.scheduling.order import MAX_DELAY_MS, service_rate, with_spec
from intertie.rules.scheduling.snapshot import Arrival, TwinSnapshot
from regional.domain.scheduler.jobs import Job
from regional.domain.scheduler.run_times import JobKind
from twin.rehearsal.sampling import with_jitter
from twin.workload.cluster import Timeline
from twin.workload.federation import epoch_of
from twin.workload.region import RegionContext, SimulatedRegion
from twin.workload.tasks import SimulatedTask, tasks_of

_HISTORY_TASKS = 2_000
_TOKEN = Token(Epoch(1, 1), 1)


class Episode(Value, frozen=True):
    """A period of one region. Run times are predicted from `history`, which ended before it."""

    snapshot: TwinSnapshot
    history: tuple[Arrival, ...] = ()


class TaskWait(NamedTuple):
    """What happened to a task that was not running at the start of its episode."""

    devices: float
    waited_ms: int
    has_missed_deadline: bool


def cut_episode(snapshot: TwinSnapshot, start_ms: int, length_ms: int) -> Episode:
    """Return a period. It starts with the tasks that would be running if none had waited."""
    arrivals, ended = [], []
    for task in snapshot.arrivals:
        ran_ms = start_ms - max(0, task.submit_ms)
        moved = changed(task, submit_ms=task.submit_ms - start_ms)
        if -length_ms < ran_ms <= 0:
            arrivals.append(moved)
        elif ran_ms >= task.work_ms:
            ended.append(task)
        elif ran_ms > 0:
            moved = changed(moved, work_ms=task.work_ms - ran_ms, ran_ms=task.ran_ms + ran_ms)
            arrivals.append(changed(moved, is_running=True, region=snapshot.regions[0].name))
    ended.sort(key=lambda task: max(0, task.submit_ms) + task.work_ms)
    period = changed(snapshot, start_ms=snapshot.start_ms + start_ms, duration_ms=length_ms)
    return Episode(changed(period, arrivals=tuple(arrivals)), tuple(ended[-_HISTORY_TASKS:]))


class EpisodeSimulation:
    """Runs an episode in the production scheduler. The same seed gives the same arrivals."""

    def __init__(self, episode: Episode, score: QueueScore | None, seed: int) -> None:
        snapshot = with_jitter(episode.snapshot, Random(seed))
        self._epoch_ms = epoch_of(snapshot)
        self._end_ms = self._epoch_ms + snapshot.duration_ms + MAX_DELAY_MS
        self._timeline = Timeline(self._epoch_ms)
        self._weights = {project.id: project.weight for project in snapshot.projects}
        context = RegionContext(
            timeline=self._timeline,
            epoch_ms=self._epoch_ms,
            seed=seed,
            places={},
            send=self._receive,
            on_change=lambda _: None,
            on_progress=lambda _: None,
        )
        self.region = SimulatedRegion(snapshot.regions[0], NO_PRICES, context)
        pool = self.region.pool
        pool.score = score
        self._requests = {
            number: request
            for number, spec in enumerate(snapshot.specs)
            for request in reversed(resource_requests(spec))
            if pool.capacity().fits(request)
        }
        self._tasks = {task.id: task for task in self._tasks_that_fit(snapshot)}
        history = tuple(changed(task, submit_ms=0) for task in episode.history)  # Keeps its order.
        for task in self._tasks_that_fit(changed(snapshot, arrivals=history)):
            request, info = self._requests[task.arrival.spec], with_spec(QueueInfo(), task.spec)
            job = Job(key="", project=task.project, priority=0, resources=request, info=info)
            if not task.spec.tolerance.interruptible:
                pool.queue.run_times.record(JobKind.of(job), task.work_ms)

    def run(self) -> list[TaskWait]:
        """Run until all tasks have ended, or for `MAX_DELAY_MS` after the period."""
        timeline = self._timeline
        running = [task for task in self._tasks.values() if task.arrival.is_running]
        arriving = [task for task in self._tasks.values() if not task.arrival.is_running]
        for task in sorted(running, key=self._devices, reverse=True):
            self._enqueue(task)
            self.region.resume(task.id)
        for task in arriving:
            at_ms = self._epoch_ms + max(0, task.arrival.submit_ms)
            timeline.at(at_ms, partial(self._enqueue, task))
        self.region.lend(self.region.snapshot.lending)
        while timeline.now_ms < self._end_ms:
            timeline.advance(min(self._end_ms, timeline.next_ms or self._end_ms))
            self.region.schedule()
        for run in self.region.runs.values():
            if run.placed_ms:
                run.task.runs.append(self.region.result_of(run))
        return [self._result(task) for task in arriving]

    def _tasks_that_fit(self, snapshot: TwinSnapshot) -> Iterator[SimulatedTask]:
        return (task for task in tasks_of(snapshot, 1, 0) if task.arrival.spec in self._requests)

    def _devices(self, task: SimulatedTask) -> float:
        return service_rate(self._requests[task.arrival.spec])

    def _age_ms(self, task: SimulatedTask) -> int:
        until_ms = self._timeline.now_ms - self._epoch_ms if task.left_ms is None else task.left_ms
        return until_ms - task.arrival.submit_ms

    def _enqueue(self, task: SimulatedTask) -> None:
        spec, age_ms = task.spec, self._age_ms(task)
        request = self._requests[task.arrival.spec]
        info = QueueInfo(project=task.project, waited_ms=age_ms - _held_ms(task))
        if task.arrival.is_native:
            self.region.enqueue(task, changed(request, native=True), info)
            return
        if spec.tolerance.deadline:
            left_ms = max(0, spec.estimate.duration - task.saved_ms) if spec.estimate else 0
            info = changed(info, slack_ms=spec.tolerance.deadline - age_ms - left_ms)
        info = changed(
            info,
            weight=self._weights.get(task.project, 1),
            priority=spec.priority,
            attained_ms=round(_held_ms(task) * self._devices(task)),
            preemptions=len(task.runs),
        )
        self.region.enqueue(task, request, info, task.id, _TOKEN)

    def _receive(self, _region: str, message: FromRegion) -> None:
        if isinstance(message, RunUpdate) and message.state is RunState.ENDED:
            task = self._tasks[message.task]
            if message.outcome in (Outcome.SUCCEEDED, Outcome.TIMED_OUT):
                task.left_ms = self._timeline.now_ms - self._epoch_ms
            else:
                self._enqueue(task)

    def _result(self, task: SimulatedTask) -> TaskWait:
        age_ms = self._age_ms(task)
        has_missed = 0 < task.spec.tolerance.deadline < age_ms
        return TaskWait(self._devices(task), age_ms - _held_ms(task), has_missed)


def _held_ms(task: SimulatedTask) -> int:
    return sum(run.end_ms - run.start_ms for run in task.runs)
