"""Read the tariff files that operators write (docs/billing/tariffs.md)."""

import re
from bisect import bisect_left
from collections.abc import Mapping
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Annotated, Any, Literal
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import msgspec

from intertie.billing.pricing.prices import DEFAULT_CREDIT_PERCENT, PriceList, PriceRule
from intertie.billing.pricing.schedule import WEEK_MINUTES, Schedule
from intertie.errors import invalid
from intertie.formats import strictyaml
from intertie.model import meters
from intertie.model.money import minor_digits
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

_Percent = Annotated[int, msgspec.Meta(ge=0, le=100)]


class _Rate(msgspec.Struct, forbid_unknown_fields=True):
    meter: str
    price: Any
    model: str = ""
    priority: Priority | None = None
    device: Literal["", "whole", "fraction"] = ""


class _Credits(msgspec.Struct, forbid_unknown_fields=True, frozen=True):
    reclaim_percent: _Percent = DEFAULT_CREDIT_PERCENT
    hardware_percent: _Percent = DEFAULT_CREDIT_PERCENT


class _File(msgspec.Struct, forbid_unknown_fields=True):
    version: str
    currency: str
    rates: list[_Rate]
    minor_digits: int | None = None
    time_zone: str = ""
    periods: Annotated[dict[str, list[str] | str], msgspec.Meta(max_length=24)] = {}
    credits: _Credits = _Credits()
    max_egress_gib_per_hour: int = 0
    grid_g_per_kwh: Any = None


def parse_tariff(data: bytes, source: str) -> PriceList:
    """Parse a tariff file in YAML or JSON, or a price list in its signed form.

    Raises:
        IntertieError: INVALID_FIELD, naming the field. `source` names the file in syntax errors.
    """
    document = _plain(strictyaml.parse(data, source))
    if isinstance(document, dict) and "type" in document:
        return PriceList.from_fields(document)
    try:
        file = msgspec.convert(document, _File)
    except msgspec.ValidationError as exc:
        problem, _, path = str(exc).partition(" - at `$.")
        raise invalid(
            path.rstrip("`") or "tariff", f"{problem}. See docs/billing/tariffs.md"
        ) from None
    schedule, rules = _schedule(file), []
    for index, rate in enumerate(file.rates):
        if rate.meter not in METER_NAMES:
            raise invalid(f"rates[{index}].meter", f"expected one of {', '.join(METER_NAMES)}")
        nanos = _by_period(rate.price, f"rates[{index}].price", schedule, file.currency, 9)
        priority = rate.priority.value if rate.priority else ""
        rules.append(PriceRule(METER_NAMES[rate.meter], nanos, rate.model, priority, rate.device))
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


def _plain(node: strictyaml.YamlNode) -> object:
    if isinstance(node.value, dict):
        return {key: _plain(value) for key, value in node.value.items()}
    return [_plain(item) for item in node.value] if isinstance(node.value, list) else node.value


def _by_period(
    value: object, field: str, schedule: Schedule, unit: str, places: int
) -> tuple[int, ...]:
    """Convert one number, or one for each period, to integers in units of 10^-places."""
    if isinstance(value, dict):
        for name in sorted(value.keys() - set(schedule.names)):
            raise invalid(field, f"{name!r} is not defined in periods")
        for name in sorted(set(schedule.names) - value.keys()):
            raise invalid(field, f"gap: there is no value for period {name!r}")
    numbers = []
    for each in [value[name] for name in schedule.names] if isinstance(value, dict) else [value]:
        text = format(each, "f") if isinstance(each, Decimal) else str(each)
        found = re.fullmatch(rf"(\d{{1,9}}(?:\.\d{{1,{places}}})?) ?([A-Za-z]+)?", text, re.ASCII)
        if found is None:
            raise invalid(field, f"expected a number from 0 with up to {places} decimal places")
        if found[2] not in (None, unit):
            raise invalid(field, f"is in {found[2]}, but must be in {unit}: nothing is converted")
        numbers.append(int(Decimal(found[1]).scaleb(places)))
    return tuple(numbers)


def _schedule(file: _File) -> Schedule:
    if bool(file.periods) != bool(file.time_zone):
        raise invalid("time_zone", "set both periods and a zone such as Europe/Berlin, or neither")
    if not file.periods:
        return Schedule()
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


def _week(periods: Mapping[str, list[str] | str]) -> list[str]:
    """Return the period of each minute of the week."""
    week, rest = [""] * WEEK_MINUTES, ""
    for name, hours in periods.items():
        field = f"periods.{name}"
        if hours == "otherwise" and not rest:
            rest = name
            continue
        for text in [hours] if isinstance(hours, str) else hours:
            for minute in _minutes(text, field):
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
