"""Read the tariff files that operators write (docs/billing/tariffs.md)."""

import re
from bisect import bisect_left
from collections.abc import Mapping
from datetime import datetime, timedelta
from enum import StrEnum
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from intertie.base.values import Value
from intertie.billing.pricing.prices import DEFAULT_CREDIT_PERCENT, PriceList, PriceRule
from intertie.billing.pricing.schedule import WEEK_MINUTES, Schedule
from intertie.errors import invalid
from intertie.formats.converter import as_text, convert, describe, fields_of, located_errors
from intertie.formats.strictyaml import YamlNode, parse, to_python
from intertie.model import meters
from intertie.model.money import minor_digits, parse_price
from intertie.model.spec import Priority

METER_NAMES = {
    "device": meters.DEVICE_METER,
    "compute-unit": meters.CU_METER,
    "cpu": "cpu.held_core_ms",
    "memory": "mem.held_mib_ms",
    "storage": meters.STORAGE_METER,
    "egress": meters.EGRESS_METER,
}
DAYS = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")

_DAY, _TIME = "|".join(DAYS), r"([01]\d|2[0-3]|24(?=:00)):([0-5]\d)"
_HOURS = re.compile(rf"(?:({_DAY})(?:-({_DAY}))?(?: |$))?(?:{_TIME}-{_TIME})?", re.ASCII)
_ZONE_DAYS = range(1_577_836_800, 2_840_140_800, 86_400)
"""Unix times of the days from 2020 to 2060, for which a tariff contains its zone's offsets."""

MAX_PERIODS = 24


class _DeviceUse(StrEnum):
    WHOLE = "whole"
    FRACTION = "fraction"


class _Rate(Value, frozen=True):
    meter: str
    price: YamlNode  # one number, or one for each period
    model: str = ""
    priority: Priority | None = None
    device: _DeviceUse | None = None


class _Credits(Value, frozen=True):
    reclaim_percent: int = DEFAULT_CREDIT_PERCENT
    hardware_percent: int = DEFAULT_CREDIT_PERCENT


class _File(Value, frozen=True):
    version: str
    currency: str
    rates: tuple[_Rate, ...]
    minor_digits: int | None = None
    time_zone: str = ""
    periods: Mapping[str, YamlNode] = {}  # one text with hours, or several
    credits: _Credits = _Credits()
    max_egress_gib_per_hour: int = 0
    grid_g_per_kwh: YamlNode | None = None


def parse_tariff(data: bytes, source: str) -> PriceList:
    """Parse a tariff file in YAML or JSON, or a price list in its signed form.

    Raises:
        IntertieError: INVALID_FIELD, naming `source`, the line and the field.
    """
    root = parse(data, source)
    if "type" in fields_of(root):
        return PriceList.from_fields(to_python(root, lambda node: node.value))
    with located_errors(root, source):
        return _price_list(convert(_File, root))


def _price_list(file: _File) -> PriceList:
    for name in ("reclaim_percent", "hardware_percent"):
        if not 0 <= getattr(file.credits, name) <= 100:
            raise invalid(f"credits.{name}", "is not between 0 and 100")
    schedule, rules = _schedule(file), []
    for index, rate in enumerate(file.rates):
        if rate.meter not in METER_NAMES:
            raise invalid(f"rates[{index}].meter", f"expected one of {', '.join(METER_NAMES)}")
        nanos = _by_period(rate.price, f"rates[{index}].price", schedule, file.currency, 9)
        priority = rate.priority.value if rate.priority else ""
        device = rate.device.value if rate.device else ""
        rules.append(PriceRule(METER_NAMES[rate.meter], nanos, rate.model, priority, device))
    if any(rate.meter == "egress" for rate in file.rates) != bool(file.max_egress_gib_per_hour):
        raise invalid("max_egress_gib_per_hour", "set both this cap and an egress rate, or neither")
    grid = file.grid_g_per_kwh
    return PriceList(
        file.version,
        file.currency,
        minor_digits(file.currency) if file.minor_digits is None else file.minor_digits,
        {},
        tuple(rules),
        schedule,
        file.credits.reclaim_percent,
        file.credits.hardware_percent,
        file.max_egress_gib_per_hour,
        () if grid is None else _by_period(grid, "grid_g_per_kwh", schedule, "g", 3),
    )


def _by_period(
    node: YamlNode, field: str, schedule: Schedule, unit: str, places: int
) -> tuple[int, ...]:
    """Convert one number, or one for each period, to integers in units of 10^-places."""
    nodes = [node]
    if isinstance(node.value, dict):
        for name in sorted(node.value.keys() - set(schedule.names)):
            raise invalid(field, f"{name!r} is not defined in periods")
        for name in sorted(set(schedule.names) - node.value.keys()):
            raise invalid(field, f"gap: there is no value for period {name!r}")
        nodes = [node.value[name] for name in schedule.names]
    return tuple(parse_price(describe(as_text(each)), field, unit, places) for each in nodes)


def _schedule(file: _File) -> Schedule:
    if bool(file.periods) != bool(file.time_zone):
        raise invalid("time_zone", "set both periods and a zone such as Europe/Berlin, or neither")
    if not file.periods:
        return Schedule()
    if len(file.periods) > MAX_PERIODS:
        raise invalid("periods", f"a tariff has at most {MAX_PERIODS} periods")
    names, week = tuple(sorted(file.periods)), _week(file.periods)
    starts = [at for at in range(WEEK_MINUTES) if at == 0 or week[at] != week[at - 1]]
    changes_ms, offsets = _offsets(file.time_zone)
    return Schedule(
        time_zone=file.time_zone,
        names=names,
        starts=tuple(starts),
        periods=tuple(names.index(week[at]) for at in starts),
        changes_ms=changes_ms,
        offsets=offsets,
    )


def _week(periods: Mapping[str, YamlNode]) -> list[str]:
    """Return the period of each minute of the week."""
    week, rest = [""] * WEEK_MINUTES, ""
    for name, hours in periods.items():
        field = f"periods.{name}"
        if hours.value == "otherwise" and not rest:
            rest = name
            continue
        for each in hours.value if isinstance(hours.value, list) else [hours]:
            for minute in _minutes(describe(each), field):
                if week[minute]:
                    raise invalid(field, f"overlap: {week_time(minute)} is also in {week[minute]}")
                week[minute] = name
    week = [name or rest for name in week]
    if "" in week:
        first = week.index("")
        end = next((at for at in range(first, WEEK_MINUTES) if week[at]), 0)
        gap = f"gap: {week_time(first)} to {week_time(end)} is in no period"
        raise invalid("periods", f"{gap}. Add these hours, or set one period to `otherwise`")
    for name in sorted(periods.keys() - set(week)):
        raise invalid(f"periods.{name}", "has no hours")
    return week


def _minutes(text: str, field: str) -> list[int]:
    """Return the minutes of the week in `Mon-Fri 08:00-20:00`. The hours may pass midnight."""
    found = _HOURS.fullmatch(text)
    if found is None or not text:
        expected = "hours such as `Mon-Fri 08:00-20:00`, `Sun` or `22:00-06:00`"
        raise invalid(field, f"{text[:40]!r}: expected {expected}, or one `otherwise`")
    first, last = DAYS.index(found[1] or "Mon"), DAYS.index(found[2] or found[1] or "Sun")
    start, end = (int(found[at] or 0) * 60 + int(found[at + 1] or 0) for at in (3, 5))
    days = range(first, first + (last - first) % 7 + 1)
    minutes = range(start, end if end > start else end + 1440)
    return [(day * 1440 + minute) % WEEK_MINUTES for day in days for minute in minutes]


def week_time(minute: int) -> str:
    """Format a minute of the week, such as `Mon 08:00`."""
    return f"{DAYS[minute // 1440 % 7]} {minute // 60 % 24:02}:{minute % 60:02}"


def _offsets(name: str) -> tuple[tuple[int, ...], tuple[int, ...]]:
    """Return `Schedule.changes_ms` and `Schedule.offsets` of an IANA time zone."""
    try:
        zone = ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        raise invalid("time_zone", f"{name[:80]!r} is not a zone such as Europe/Berlin") from None

    def offset(at_s: int) -> int:
        return (datetime.fromtimestamp(at_s, zone).utcoffset() or timedelta()) // timedelta(
            minutes=1
        )

    changes_ms, offsets = [], [offset(_ZONE_DAYS[0])]
    for day_s in _ZONE_DAYS:
        if offset(day_s) != offsets[-1]:
            seconds = range(day_s - 86_400, day_s + 1)
            at = bisect_left(seconds, True, key=lambda at_s: offset(at_s) != offsets[-1])
            changes_ms.append(seconds[at] * 1000)
            offsets.append(offset(day_s))
    return tuple(changes_ms), tuple(offsets)
