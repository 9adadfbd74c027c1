"""Times on a wall clock in a time zone: start times and cron expressions. All results are UTC ms.

Pure code may use this module: it never reads a clock, and only loads the rules of a zone once.
Each function raises ValueError with a message for the user.
"""

import re
from collections.abc import Iterator
from datetime import UTC, datetime, time, timedelta, tzinfo

_MACROS = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
_CRON_FIELDS = 5
_WITH_ZONE = re.compile(r"(.+?)(?:\s+([A-Za-z][A-Za-z0-9_+/-]*))?", re.DOTALL)
_TIME_OF_DAY = re.compile(r"([0-9]{1,2}):([0-9]{2})")
_DATE = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}")


def zone_of(name: str) -> tzinfo:
    """Return an IANA time zone, or UTC for an empty name."""
    if name in ("", "UTC"):
        return UTC
    from zoneinfo import ZoneInfo, ZoneInfoNotFoundError  # slow to import

    problem = ValueError(f"{name[:80]!r} is not a time zone such as Europe/Berlin or UTC")
    # An abbreviation such as EST has no summer time, and `localtime` differs between hosts.
    if "/" not in name:
        raise problem
    try:
        return ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        raise problem from None


def wall_time_ms(text: str, now_ms: int) -> int:
    """Parse `22:00` (its next occurrence) or an ISO 8601 time. Either may end with a zone."""
    problem = ValueError(f"{text[:80]!r} is not a time")
    if (parts := _WITH_ZONE.fullmatch(text.strip())) is None:
        raise problem
    clock, zone_name = parts[1], parts[2] or ""
    time_of_day = _TIME_OF_DAY.fullmatch(clock)
    if not (time_of_day or _DATE.match(clock)):
        raise problem
    zone = zone_of(zone_name)
    try:
        if time_of_day:
            return _next_time_of_day(time(int(time_of_day[1]), int(time_of_day[2])), zone, now_ms)
        at = datetime.fromisoformat(clock)
    except ValueError:
        raise problem from None
    if at.tzinfo is not None and zone_name:
        raise ValueError(f"{text[:80]!r} has both an offset and a time zone")
    return _ms(at.replace(tzinfo=at.tzinfo or zone))


def _next_time_of_day(at: time, zone: tzinfo, now_ms: int) -> int:
    today = datetime.combine(_local(now_ms, zone).date(), at, zone)
    return _ms(today) if _ms(today) >= now_ms else _ms(today + timedelta(days=1))


def cron_times(expression: str, zone_name: str, after_ms: int) -> Iterator[int]:
    """Return the times of a cron expression that are later than `after_ms`, in order.

    As in Debian's cron, a fixed time occurs once on the days when summer time begins or ends.
    """
    from cronsim import CronSim, CronSimError  # slow to import

    fields = _MACROS.get(expression.strip(), expression)
    if (count := len(fields.split())) != _CRON_FIELDS:
        raise ValueError(f"has {count} fields, but needs minute, hour, day, month and weekday")
    try:
        times = CronSim(fields, _local(after_ms, zone_of(zone_name)))
    except CronSimError as exc:
        raise ValueError(f"{str(exc).lower()} in {expression[:80]!r}") from None
    # In the repeated hour of autumn, the library begins with that hour's first occurrence.
    return (at_ms for at_ms in map(_ms, times) if at_ms > after_ms)


def format_wall_time(at_ms: int, zone_name: str = "") -> str:
    """Format a time as in `Tue 2027-01-05 22:00 CET`."""
    return _local(at_ms, zone_of(zone_name)).strftime("%a %Y-%m-%d %H:%M %Z")


def format_iso_time(at_ms: int) -> str:
    """Format a time as in `2027-01-05T21:00:00Z`."""
    return _local(at_ms, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def _local(at_ms: int, zone: tzinfo) -> datetime:
    return datetime.fromtimestamp(at_ms // 1000, zone)


def _ms(at: datetime) -> int:
    return round(at.timestamp() * 1000)
