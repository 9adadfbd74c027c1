"""Give each schedule, and each step that follows it, a member at the schedule's times.

A time starts only when the run before it has ended in all steps. Of the times that have passed by
then, only the last one runs. The schedule's row has its next time, and changes in the commit that
adds the members, so no time runs twice (docs/internals/guarantees.md, I15).
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from itertools import islice

from federation.domain.effects import EffectBuffer
from federation.domain.restore.generation import Generations
from federation.domain.restore.resync_tracker import ResyncTracker
from federation.domain.routing.router import Router
from federation.domain.task_state.lifecycle import spec_of
from federation.domain.task_state.store import TaskStore
from federation.domain.tasks.arrays import MAX_HELD, Arrays, is_open
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import changed
from intertie.base.wall_times import format_wall_time
from intertie.model.arrays import array_id_of, index_of, new_member
from intertie.model.schedules import times_from
from intertie.model.spec import ScheduleSpec
from intertie.model.states import FailureClass, TaskState, WaitReason
from intertie.model.task import Task, Wait

_RECHECK_MS = 1_000
_MAX_SLEEP_MS = 60_000
"""Timers use the boot clock, so this bounds the delay after the wall clock was set forward."""
_TIMES_PER_TICK = 2_000


@dataclass(slots=True)
class _Pipeline:
    """A live schedule.

    Attributes:
        steps: The IDs of its live arrays, including its own.
        times: Its times from the stored next one on, as far as they were needed.
    """

    steps: dict[str, None] = field(default_factory=dict)
    times: list[int] = field(default_factory=list)


@dataclass(eq=False)
class Schedules:
    """The timers of all schedules. `is_clock_confirmed` is as for `Deadlines`."""

    effects: EffectBuffer
    tasks: TaskStore
    arrays: Arrays
    router: Router
    generations: Generations
    resync: ResyncTracker
    is_clock_confirmed: Callable[[], bool]

    def __post_init__(self) -> None:
        self._pipelines: dict[str, _Pipeline] = {}
        self._due_ns: dict[str, int] = {}
        self._changed: dict[str, Task | None] = {}
        """The schedules that have a new step or have ended, and the final task of the latter."""
        self.deadline: int | None = None

    def on_task_change(self, before: Task | None, after: Task) -> None:
        """Track the steps of each schedule."""
        if after.members is None or not (schedule_id := after.members.schedule):
            return
        if after.is_final:
            steps = self._pipelines[schedule_id].steps
            del steps[after.id]
            if after.id == schedule_id:
                self._changed[schedule_id] = after
                self._due_ns.pop(schedule_id, None)
            if not steps:
                del self._pipelines[schedule_id]
        elif before is None:
            self._pipelines.setdefault(schedule_id, _Pipeline()).steps[after.id] = None
            self._changed.setdefault(schedule_id, None)
            self.deadline = self.effects.now.boot_ns

    def reconcile(self) -> bool:
        """Let new steps join the run in progress, and close the steps of an ended schedule.

        Return whether there were any.
        """
        has_work = bool(self._changed)
        while self._changed:
            schedule_id, ended = self._changed.popitem()
            if (schedule := self.tasks.live.get(schedule_id)) is not None:
                self._due_ns[schedule_id] = 0
                self._complete_live_runs(schedule)
                continue
            has_failed = ended is not None and ended.state is TaskState.FAILED
            for step in self._open_steps(schedule_id):
                if has_failed:
                    self.arrays.fail(step, FailureClass.UPSTREAM, "its schedule could not start")
                else:
                    self.arrays.cancel(step, "its schedule has ended")
        return has_work

    def _complete_live_runs(self, schedule: Task) -> None:
        for member in self.arrays.live_members(schedule):
            new_steps = [
                step
                for step in self._open_steps(schedule.id)
                if step.id != schedule.id and self.arrays.status_of(step).next_index <= member.index
            ]
            self._add_members(new_steps, member.index, member.scheduled_ms)

    def tick(self) -> None:
        """Start the runs that are due."""
        now = self.effects.now
        if self.deadline is None or self.deadline > now.boot_ns:
            return
        self.reconcile()
        for schedule_id, due_ns in self._due_ns.items():
            if due_ns <= now.boot_ns:
                sleep_ms = min(self._advance(self.tasks.live[schedule_id]), _MAX_SLEEP_MS)
                self._due_ns[schedule_id] = now.boot_ns + sleep_ms * NS_PER_MS
        self.deadline = min(self._due_ns.values(), default=None)

    def _advance(self, schedule: Task) -> int:
        """Start or skip the last time that has passed. Return how long to sleep, in ms."""
        now_ms = self.effects.now.utc_ms
        if not is_open(schedule) or self._restore_wait(schedule) or not self.is_clock_confirmed():
            return _RECHECK_MS
        if recovered := self.arrays.status_of(schedule).recovered:
            self._move_past(schedule, max(recovered))
        self._undo_clock_jump(schedule)
        status = self.arrays.status_of(schedule)
        if now_ms < status.next_ms:
            return status.next_ms - now_ms
        is_paused = bool(self._pause_reason(schedule))
        if not is_paused and self._delay_reason(schedule):
            return _RECHECK_MS
        index, last = status.next_index, status.next_index + _TIMES_PER_TICK
        while index < last and self._time_of(schedule, index + 1) <= now_ms:
            index += 1
        if not is_paused and self._time_of(schedule, index + 1) > now_ms:
            at_ms = self._time_of(schedule, index)
            # A time from before a restore may have had a run that no region remembers.
            is_old = at_ms < self.generations.current.since_ms
            self._add_members(self._open_steps(schedule.id), index, at_ms, may_have_run=is_old)
        self._move_past(schedule, index)
        return max(1, self.arrays.status_of(schedule).next_ms - now_ms)

    def _undo_clock_jump(self, schedule: Task) -> None:
        """Continue from now if a wrong clock has passed several times that are yet to come.

        A clock that is set back by a little passes only one, which must not run again.
        """
        begin_ms = max(self.effects.now.utc_ms + 1, schedule.scheduled_ms)
        first_ms, second_ms = islice(times_from(_section_of(schedule), begin_ms), 2)
        if second_ms < self.arrays.status_of(schedule).next_ms:
            self._pipelines[schedule.id].times.clear()
            self.arrays.change_status(schedule, next_ms=first_ms)

    def recover_member(self, task_id: str) -> None:
        """Add the members of a time that has run since the restored backup was taken."""
        step = self.tasks.live.get(array_id_of(task_id))
        if step is None or step.members is None or step.members.schedule not in self.tasks.live:
            return
        schedule, index = self.tasks.live[step.members.schedule], index_of(task_id)
        status = self.arrays.status_of(schedule)
        # Regions report in any order, so the next time stays until all of them have answered.
        if index >= status.next_index and index not in status.recovered:
            at_ms = self._time_of(schedule, index)
            self._add_members(self._open_steps(schedule.id), index, at_ms, may_have_run=True)
            self.arrays.change_status(schedule, recovered=(*status.recovered, index))
            self._due_ns[schedule.id] = 0
            self.deadline = self.effects.now.boot_ns

    def _time_of(self, schedule: Task, index: int) -> int:
        """Return the time of a member that is yet to come."""
        status, times = self.arrays.status_of(schedule), self._pipelines[schedule.id].times
        if (missing := index - status.next_index + 1 - len(times)) > 0:
            first_ms = times[-1] + 1 if times else status.next_ms
            later = times_from(_section_of(schedule), first_ms)
            times += islice(later, max(missing, len(times)))
        return times[index - status.next_index]

    def _move_past(self, schedule: Task, index: int) -> None:
        next_ms = self._time_of(schedule, index + 1)
        self._pipelines[schedule.id].times.clear()
        self.arrays.change_status(schedule, next_index=index + 1, next_ms=next_ms, recovered=())

    def _add_members(
        self, steps: Iterable[Task], index: int, at_ms: int, *, may_have_run: bool = False
    ) -> None:
        """With `may_have_run`, they count as tasks from before the last restore."""
        now_ms = self.effects.now.utc_ms
        for step in steps:
            member = changed(
                new_member(step, index),
                epoch=step.epoch if may_have_run else self.generations.first_epoch,
                price_epoch=self.router.prices.epoch,
                created_ms=now_ms,
                updated_ms=now_ms,
                queued_ms=now_ms,
                scheduled_ms=at_ms,
            )
            self.arrays.append(step, member)
            if (status := self.arrays.status_of(step)).schedule != step.id:
                self.arrays.change_status(step, next_index=max(status.next_index, index + 1))

    def _open_steps(self, schedule_id: str) -> list[Task]:
        return [step for step in self._steps(schedule_id) if is_open(step)]

    def _steps(self, schedule_id: str) -> list[Task]:
        pipeline = self._pipelines.get(schedule_id)
        return [self.tasks.live[id_] for id_ in pipeline.steps] if pipeline else []

    # --- why it waits ----------------------------------------------------------------------------

    def wait_of(self, step: Task) -> Wait | None:
        """Return why a schedule or one of its steps has no run now."""
        schedule = self.tasks.live.get(step.members.schedule) if step.members else None
        if schedule is None:
            return None
        if wait := self._restore_wait(schedule):
            return wait
        wait = Wait(reason=WaitReason.START_TIME, since_ms=step.updated_ms)
        if reason := self._pause_reason(schedule):
            return changed(wait, detail=reason[0], next=reason[1])
        next_ms = self.arrays.status_of(schedule).next_ms
        time = format_wall_time(next_ms, _section_of(schedule).time_zone)
        if next_ms <= self.effects.now.utc_ms and (delay := self._delay_reason(schedule)):
            return changed(wait, detail=f"was due on {time}, but {delay}", next="then runs once")
        return changed(wait, detail=f"next run on {time}", next="starts a run", next_ms=next_ms)

    def _restore_wait(self, schedule: Task) -> Wait | None:
        if self.resync.pause_wait is None and self.resync.blocks(schedule):
            return self.resync.resync_wait()
        return self.resync.pause_wait

    def _pause_reason(self, schedule: Task) -> tuple[str, str] | None:
        """Return why its times are skipped, and how to end that."""
        if problem := self.router.approval_error(schedule):
            return problem.message, problem.remedy
        if _section_of(schedule).paused:
            command = f"intertie task update {schedule.id} --set schedule.paused=false"
            return "the schedule is paused", f"continues after: {command}"
        return None

    def _delay_reason(self, schedule: Task) -> str:
        """Return why a time that is due cannot start yet, or ""."""
        if schedule.waits_for:
            return "its upstream tasks have not ended"
        for step in self._steps(schedule.id):
            members = self.arrays.live_members(step)
            for member in members:
                if member.state is not TaskState.HELD and not member.waits_for:
                    return f"{member.display_name or member.id} has not ended"
            if len(members) >= MAX_HELD:
                return f"{len(members)} runs of {spec_of(step).name or step.id} are held or wait"
        return ""


def _section_of(schedule: Task) -> ScheduleSpec:
    section = spec_of(schedule).schedule
    assert section is not None, "the task is a schedule"
    return section
