"""Parse feeds of grid intensity: Electricity Maps, the UK Carbon Intensity API and our own form.

docs/tasks/savings.md shows the formats.
"""

import json
from collections.abc import Iterator, Sequence
from datetime import datetime
from itertools import pairwise
from typing import Any

from intertie.base.values import changed
from intertie.model.grid import GridData, GridPoint
from intertie.model.units import DAY_MS

_MAX_PAST_POINTS = 1_440


def parse_feed(content: bytes, *, written_ms: int, max_age_ms: int, pue: float) -> list[GridPoint]:
    """Return the points of a feed in order of time. Each lasts until the next, or until it expires.

    Args:
        content: A JSON document.
        written_ms: The UTC time of a value that states none.
        max_age_ms: How long a value is valid, unless it states a later end.
        pue: The PUE of a value that states none.

    Raises:
        ValueError: The document has another format, no value, or an implausible one.
    """
    points = []
    try:
        for entry in _entries(json.loads(content), pue):
            if (intensity := _intensity(entry)) is None:
                continue  # Both services send null for a period without data.
            since_ms = _time_ms(entry.get("from") or entry.get("datetime")) or written_ms
            until_ms = max(_time_ms(entry.get("to")), since_ms + max_age_ms)
            points.append(GridPoint(since_ms, until_ms, intensity, _number(entry["pue"])))
    except json.JSONDecodeError, TypeError, OverflowError, RecursionError:
        raise ValueError("it is not JSON in a supported format") from None
    if not points:
        raise ValueError("it has no value for g_per_kwh, carbonIntensity or intensity")
    if problem := next((point.problem for point in points if point.problem), ""):
        raise ValueError(problem)
    points = sorted(set(points), key=lambda point: point.since_ms)
    if any(a.since_ms == b.since_ms for a, b in pairwise(points)):
        raise ValueError("it has several values for one time; request a single zone")
    return [*(_ended(a, b.since_ms) for a, b in pairwise(points)), points[-1]]


def with_history(old: GridData, points: Sequence[GridPoint], now_ms: int) -> tuple[GridPoint, ...]:
    """Replace the present and the future. Keep a day of the past, for usage that arrives late."""
    start_ms = min(points[0].since_ms, now_ms) if points else now_ms
    past = [_ended(point, start_ms) for point in old.points if point.since_ms < start_ms]
    return tuple(p for p in (*past[-_MAX_PAST_POINTS:], *points) if p.until_ms > now_ms - DAY_MS)


def _ended(point: GridPoint, at_ms: int) -> GridPoint:
    return changed(point, until_ms=min(point.until_ms, at_ms))


def _entries(document: object, pue: object) -> Iterator[dict[str, Any]]:
    """Yield every object that can hold a value, with the PUE that applies to it."""
    if isinstance(document, list):
        for item in document:
            yield from _entries(item, pue)
    elif isinstance(document, dict):
        entry = {"pue": pue, **document}
        yield entry
        for name in ("data", "history", "forecast", "regions"):
            yield from _entries(entry.get(name), entry["pue"])


def _intensity(entry: dict[str, Any]) -> float | None:
    if isinstance(british := entry.get("intensity"), dict):
        values = (british.get("actual"), british.get("forecast"))
        return next((_number(value) for value in values if value is not None), None)
    value = entry.get("g_per_kwh", entry.get("carbonIntensity"))
    # Only direct emissions, which the UK reports, can be 0. Otherwise a broken exporter wrote it.
    if value == 0 and entry.get("emissionFactorType") != "direct":
        raise ValueError("0 g CO2e/kWh looks like a missing value; give life-cycle emissions")
    return None if value is None else _number(value)


def _number(value: object) -> float:
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise ValueError("an intensity or a PUE is not a number")
    return float(value)


def _time_ms(text: str | None) -> int:
    if text is None:
        return 0
    time = datetime.fromisoformat(text)
    if time.tzinfo is None:
        raise ValueError(f"the time {text} has no zone; add Z for UTC")
    return round(time.timestamp() * 1000)
