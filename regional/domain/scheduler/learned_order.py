"""Apply a learned score to the queue, and observe its effect (docs/operate/learned-policies.md)."""

from dataclasses import dataclass, replace

from intertie.model.states import RunState
from intertie.rules.scheduling.learned import QueueScore, scored_delay_ms
from intertie.rules.scheduling.order import MAX_DELAY_MS, service_rate
from regional.domain.runs.run import RegionRun
from regional.domain.scheduler.interface import ClusterState, PlaceRun, Scheduler, SchedulingPlan
from regional.domain.scheduler.queue import JobClass, QueueEntry
from serverlib.scheduling.promotion import Outcomes

_SHADOW_INTERVAL_MS = 1_000


def scored_entry(state: ClusterState, group: JobClass, entry: QueueEntry) -> QueueEntry:
    """Return the entry of a class's next job, with the due time that `state.score` gives it.

    Two rules keep the bound on starvation. No score moves a due time before the job's submission.
    A class is no longer scored once any of its jobs has waited for `MAX_DELAY_MS`: that job may be
    behind a newer one.
    """
    if state.score is None:
        return entry
    due_ms, key = entry
    queue = state.queue
    job = queue.jobs[key]
    if job.info.interactive or state.now_ms - queue.waiting_since_ms(group) >= MAX_DELAY_MS:
        return entry
    since_ms = job.waiting_since_ms
    slack_ms = job.info.slack_ms
    if slack_ms is not None:
        slack_ms -= state.now_ms - job.queued_ms
    allocated = state.running.allocated(job.priority)
    held = allocated.get(job.project, 0.0)
    score = state.score.of(
        devices=service_rate(job.resources),
        run_ms=queue.expected_ms(job),
        waited_ms=state.now_ms - since_ms,
        slack_ms=slack_ms,
        share=held / sum(allocated.values()) / queue.weights[job.project] if held > 0 else 0.0,
    )
    scored_ms = since_ms + scored_delay_ms(due_ms - since_ms, score)
    return max(scored_ms, min(due_ms, since_ms)), key


@dataclass
class ShadowComparison:
    """Counts the sampled `passes` with a choice, and those in which `score` starts other jobs."""

    score: QueueScore | None = None
    passes: int = 0
    different: int = 0
    _sampled_ms: int = 0

    def sample(self, scheduler: Scheduler, state: ClusterState, plan: SchedulingPlan) -> None:
        """Repeat a pass with the score, at most once a second. Call this before applying `plan`."""
        if self.score is None or abs(state.now_ms - self._sampled_ms) < _SHADOW_INTERVAL_MS:
            return
        started = _started(plan)
        if 0 < len(started) < len(state.queue):
            self._sampled_ms = state.now_ms
            other = scheduler.schedule(replace(state, score=self.score))
            self.passes += 1
            self.different += _started(other) != started


def _started(plan: SchedulingPlan) -> set[str]:
    return {each.run_key for each in plan.decisions if isinstance(each, PlaceRun)}


def count_run(outcomes: Outcomes, run: RegionRun) -> None:
    """Count a run that has just been placed, or stopped at its deadline."""
    if run.rank:
        return
    if run.state is RunState.STAGING and run.attempts.count == 1:
        outcomes.add_start(run.placement.created_ms - run.request.queued_ms)
    elif run.state is RunState.ENDED:
        outcomes.misses += 0 < run.request.deadline_ms <= run.result.ended_ms
