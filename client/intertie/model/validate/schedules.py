"""Validation of `start_at` and `schedule`."""

from itertools import islice

from intertie.base.wall_times import zone_of
from intertie.errors import CallerError
from intertie.model.arrays import is_array
from intertie.model.dependencies import counterpart_arrays
from intertie.model.schedules import start_time_ms, times_from
from intertie.model.spec import Kind, RunIf, ScheduleSpec, TaskSpec
from intertie.model.validate.violations import Violations

_MAX_CHARS = 200
_ANY_TIME_MS = 1_800_000_000_000
_LAST_TIME_MS = 4_102_444_800_000
"""The year 2100."""
_START_REMEDY = "Write 22:00, 22:00 Europe/Berlin, 2027-03-01T08:00 or +2h. The default is UTC."
_CRON_REMEDY = 'Write it as for crontab, in quotes: "0 2 * * *" is every day at 02:00.'


def check_times(spec: TaskSpec, violations: Violations) -> None:
    """Check when a task starts, and that a task of its kind can wait for that."""
    if spec.start_at:
        _check_start(spec.start_at, violations)
    if spec.schedule is not None:
        _check_schedule(spec.schedule, violations)
        others = {"array": is_array(spec), "connect": spec.connect}
        for field in (field for field, is_set in others.items() if is_set):
            violations.contradiction(field, "cannot be combined with schedule")
        if counterpart_arrays(spec):
            remedy = "Set it only in the first step. The others then follow each of its runs."
            violations.contradiction("schedule", "cannot be combined with NAME[i]", remedy=remedy)
    if spec.kind in (Kind.SERVICE, Kind.WORKSPACE):
        only_for_tasks = {
            "start_at": spec.start_at,
            "schedule": spec.schedule,
            "run_if": spec.run_if is not RunIf.SUCCESS,
        }
        for field in (field for field, is_set in only_for_tasks.items() if is_set):
            violations.contradiction(field, f"does not apply to a {spec.kind}")
        if counterpart_arrays(spec):
            violations.contradiction("kind", f"a {spec.kind} cannot wait for NAME[i]")


def _check_start(text: str, violations: Violations) -> None:
    if len(text) > _MAX_CHARS:
        violations.too_large("start_at", f"is longer than {_MAX_CHARS} characters")
        return
    try:
        if start_time_ms(text, _ANY_TIME_MS) > _LAST_TIME_MS:
            violations.add("start_at", f"{text!r} is after the year 2099", remedy=_START_REMEDY)
    except CallerError as exc:
        violations.add("start_at", exc.fields[0].description, remedy=_START_REMEDY)
    except (ValueError, OverflowError) as exc:
        violations.add("start_at", str(exc), remedy=_START_REMEDY)


def _check_schedule(schedule: ScheduleSpec, violations: Violations) -> None:
    try:
        zone_of(schedule.time_zone[:_MAX_CHARS])
    except ValueError as exc:
        violations.add("schedule.time_zone", str(exc))
        return
    if len(schedule.cron) > _MAX_CHARS:
        violations.too_large("schedule.cron", f"is longer than {_MAX_CHARS} characters")
        return
    try:
        if not list(islice(times_from(schedule, _ANY_TIME_MS), 1)):
            violations.add("schedule.cron", "names no day that exists", remedy=_CRON_REMEDY)
    except ValueError as exc:
        violations.add("schedule.cron", str(exc), remedy=_CRON_REMEDY)
