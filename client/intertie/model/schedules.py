"""Start times and schedules (docs/tasks/schedules.md).

A schedule is an array that gets a member at each of its times. The member's index counts those
times from 0, so a time has the same task ID after a failover or a restore. A later step of its
pipeline is an array too, and gets a member with the same index at the same moment.
"""

from collections.abc import Iterator
from itertools import islice

from intertie.base.wall_times import cron_times, format_wall_time, wall_time_ms
from intertie.model.arrays import is_array
from intertie.model.dependencies import counterpart_arrays
from intertie.model.spec import ScheduleSpec, TaskSpec
from intertie.model.task import Task
from intertie.model.units import parse_delay

_TIMES_SHOWN = 3


def start_time_ms(text: str, submitted_ms: int) -> int:
    """Return the time (UTC ms) that a `start_at` means. It can be before the submission.

    Raises:
        ValueError: It is no time. The message is for the user.
        CallerError: It has a plus sign, but no duration.
    """
    if text.startswith("+"):
        return submitted_ms + parse_delay(text[1:], "start_at")
    return max(1, wall_time_ms(text, submitted_ms))


def times_from(schedule: ScheduleSpec, first_ms: int) -> Iterator[int]:
    """Return a schedule's times from `first_ms` on, which is included."""
    return cron_times(schedule.cron, schedule.time_zone, first_ms - 1)


def is_repeated(spec: TaskSpec) -> bool:
    """Return whether a submitted spec is a schedule, or a step that follows each run of one."""
    return spec.schedule is not None or (bool(counterpart_arrays(spec)) and not is_array(spec))


def next_times(task: Task, now_ms: int) -> list[str]:
    """Return the next times of a live schedule, in its own time zone. A paused one has none."""
    schedule = task.spec.schedule if task.spec else None
    if schedule is None or schedule.paused or task.members is None or task.is_final:
        return []
    times = islice(times_from(schedule, max(now_ms, task.members.next_ms)), _TIMES_SHOWN)
    return [format_wall_time(at_ms, schedule.time_zone) for at_ms in times]


def describe_start(task: Task) -> str:
    """Say when a new task will start, so that a wrong zone is noticed. Empty if it has no time."""
    if times := next_times(task, task.created_ms):
        return f"runs on {', '.join(times)}, ..."
    if not task.scheduled_ms:
        return ""
    if task.scheduled_ms <= task.created_ms:
        return "starts at once, because its start_at has passed"
    return f"starts on {format_wall_time(task.scheduled_ms)}"
