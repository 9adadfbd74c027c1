"""A discrete-event simulation of jobs on nodes. Every decision comes from a real `Scheduler`.

There are no messages, stores or leases here; `tests.simulator.swarm` simulates those. A preempted
job returns to the queue at once, with the age and the service that the federation would give it.
All times are milliseconds from the start of the workload.
"""

import zlib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Protocol

from intertie.base.values import Value, changed
from intertie.model.pool import NodeCapability, ResourceRequest
from intertie.model.queueing import QueueInfo
from intertie.model.spec import Priority
from intertie.rules.scheduling.order import service_rate
from intertie.rules.scheduling.settings import PlacementPolicy, QueuePolicy, SchedulerSettings
from regional.domain.jobs.job import Job, RunningJob
from regional.domain.placement.resources import Hardware
from regional.domain.scheduler.backfill import BackfillScheduler
from regional.domain.scheduler.interface import ClusterState, PlaceRun, Scheduler, SchedulingPlan
from serverlib.rules.queue_order import OWNER, PRIORITY_NUMBERS
from twin.workload.cluster import SimulatedCluster, Timeline


class JobSpec(Value, frozen=True, kw_only=True):
    """One job of a workload. The scheduler sees only what a task file would declare.

    Attributes:
        name: Unique within the workload. `task_name` is the name in the task file.
        work_ms: The true run time without interruptions.
        priority: None for the work of the pool's owner.
        deadline_ms: The time by which it should end, or 0.
        checkpoint_ms: The checkpoint interval that it declares, or 0.
        grace_ms: The time between SIGTERM and SIGKILL.
        exit_ms: The time that it takes to exit after SIGTERM.
        saves_on_exit: Whether it then writes a checkpoint. Otherwise it loses the run's work.
        staging_ms: The time between each placement and the start of its processes.
        restart_ms: The run time that each run after the first spends without progress.
    """

    name: str
    submit_ms: int
    work_ms: int
    resources: ResourceRequest
    project: str = "default"
    task_name: str = ""
    weight: int = 1
    priority: Priority | None = Priority.NORMAL
    interruptible: bool = False
    timeout_ms: int = 0
    deadline_ms: int = 0
    checkpoint_ms: int = 0
    grace_ms: int = 10_000
    exit_ms: int = 0
    saves_on_exit: bool = True
    staging_ms: int = 0
    restart_ms: int = 0


@dataclass(slots=True)
class JobResult:
    """What happened to a job. `ended_ms` stays None if it never fitted.

    `held_ms` is the time for which it held resources, and `saved_ms` the work that it has kept.
    """

    spec: JobSpec
    ended_ms: int | None = None
    held_ms: int = 0
    saved_ms: int = 0
    runs: int = 0

    @property
    def completion_ms(self) -> int:
        """The time from submission to the end."""
        assert self.ended_ms is not None, "the job has not ended"
        return self.ended_ms - self.spec.submit_ms

    @property
    def waited_ms(self) -> int:
        """The total time in the queue."""
        return self.completion_ms - self.held_ms


class Observer(Protocol):
    """Checks or measures a simulation."""

    def observe(self, state: ClusterState, plan: SchedulingPlan, until_ms: int, /) -> None:
        """Receive the state after `plan` was applied. Nothing else changes before `until_ms`."""
        ...


class Simulation(Timeline):
    """Simulates one region. `scheduler` replaces the default one, for example with a baseline."""

    def __init__(
        self,
        nodes: Mapping[str, NodeCapability],
        jobs: Iterable[JobSpec],
        policy: QueuePolicy,
        *,
        placement: PlacementPolicy | None = None,
        scheduler: Scheduler | None = None,
    ) -> None:
        super().__init__()
        self.results = [JobResult(spec) for spec in jobs]
        self._scheduler = scheduler or BackfillScheduler(policy)
        settings = SchedulerSettings(placement=placement or PlacementPolicy(), queue=policy)
        self._cluster = SimulatedCluster(settings)
        for node_id, capability in nodes.items():
            self._cluster.add_node(Hardware.of(node_id, capability, {}))
        self._running = self._cluster.running
        self._next_pass_ms: int | None = None
        self._by_key: dict[str, JobResult] = {}
        self._placed_ms: dict[str, int] = {}
        for result in self.results:
            self.at(result.spec.submit_ms, partial(self._enqueue, result))

    def run(self, observers: Sequence[Observer] = ()) -> list[JobResult]:
        """Run until no job is running or still to come, and return the results in input order."""
        while self.next_ms is not None:
            self.advance(self._next_step_ms())
            state = self._cluster.state(self.now_ms)
            self._schedule(state)
            for observer in observers:
                observer.observe(state, self._cluster.plan, self._next_step_ms())
        return self.results

    def _next_step_ms(self) -> int:
        event_ms = self.now_ms if self.next_ms is None else self.next_ms
        return min(event_ms, self._next_pass_ms or event_ms)

    def _schedule(self, state: ClusterState) -> None:
        self._cluster.plan = plan = (
            self._scheduler.schedule(state) if state.queue else SchedulingPlan()
        )
        self._next_pass_ms = plan.next_pass_ms
        for decision in plan.decisions:
            if isinstance(decision, PlaceRun):
                self._place(decision)
            else:
                self._stop(decision.run_key, is_preempted=True)

    def _enqueue(self, result: JobResult) -> None:
        spec, rate = result.spec, service_rate(result.spec.resources)
        key = f"{spec.name}@{result.runs + 1}"
        info = QueueInfo(
            project=spec.project,
            weight=spec.weight,
            attained_ms=round(result.held_ms * rate),
            waited_ms=self.now_ms - spec.submit_ms - result.held_ms,
            slack_ms=spec.deadline_ms - self.now_ms if spec.deadline_ms else None,
            name_hash=zlib.crc32(spec.task_name.encode()),
            preemptions=result.runs,
        )
        job = Job(
            key=key,
            project=spec.project,
            priority=OWNER if spec.priority is None else PRIORITY_NUMBERS[spec.priority],
            resources=spec.resources,
            queued_ms=self.now_ms,
            info=info,
            interruptible=spec.interruptible,
            timeout_ms=spec.timeout_ms,
            grace_ms=spec.grace_ms,
            checkpoint_ms=spec.checkpoint_ms,
            has_checkpoint=result.saved_ms > 0,
        )
        self._by_key[key] = result
        self._cluster.enqueue(job)

    def _place(self, placement: PlaceRun) -> None:
        key, now_ms = placement.run_key, self.now_ms
        run, result = self._cluster.place(placement, now_ms), self._by_key[key]
        result.runs += 1
        self._placed_ms[key] = now_ms
        if result.spec.staging_ms:
            self.at(now_ms + result.spec.staging_ms, partial(self._end_staging, run))
        else:
            self._start(run)

    def _end_staging(self, run: RunningJob) -> None:
        if self._running.by_key.get(run.job.key) is run:
            self._start(run)

    def _start(self, run: RunningJob) -> None:
        key, now_ms = run.job.key, self.now_ms
        result = self._by_key[key]
        if (served_ms := self._cluster.start(key, now_ms)) is not None:
            self._next_pass_ms = min(served_ms, self._next_pass_ms or served_ms)
        left_ms = _restart_ms(result) + result.spec.work_ms - result.saved_ms
        if 0 < result.spec.timeout_ms < left_ms:
            self.at(now_ms + result.spec.timeout_ms, partial(self._stop, key, is_preempted=False))
        else:
            self.at(now_ms + left_ms, partial(self._end, key, is_final=True))

    def _stop(self, key: str, *, is_preempted: bool) -> None:
        """Send SIGTERM, because of a preemption or a timeout."""
        run = self._running.by_key.get(key)
        if run is None or run.stop_by_ms:
            return
        result, now_ms = self._by_key[key], self.now_ms
        spec = result.spec
        self._running.put(changed(run, stop_by_ms=now_ms + spec.grace_ms), now_ms)
        if spec.saves_on_exit and spec.exit_ms <= spec.grace_ms and not run.is_staging:
            result.saved_ms += max(0, now_ms - run.started_ms - _restart_ms(result))
        exit_ms = now_ms + min(spec.exit_ms, spec.grace_ms)
        self.at(exit_ms, partial(self._end, key, is_final=not is_preempted))

    def _end(self, key: str, *, is_final: bool) -> None:
        if key not in self._running.by_key:
            return
        self._cluster.release(key, self.now_ms)
        result = self._by_key.pop(key)
        result.held_ms += self.now_ms - self._placed_ms.pop(key)
        if is_final:
            result.ended_ms = self.now_ms
        else:
            self._enqueue(result)


def _restart_ms(result: JobResult) -> int:
    return result.spec.restart_ms if result.runs > 1 else 0
