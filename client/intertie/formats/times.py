"""Parse a point in time, as options, forms and traces have it."""

from datetime import UTC, datetime

from intertie.errors import IntertieError, invalid
from intertie.model.lookalikes import lookalike_hint
from intertie.model.units import parse_delay


def parse_time(text: str, field: str, now_ms: int, *, is_future: bool = False) -> int:
    """Parse a time such as `2026-11-01T08:00`, or a duration before `now_ms`, such as `7d`.

    With `is_future`, a duration counts forward, and may have a plus sign. The result is then
    above 0, which means "not set".
    """
    at_ms = iso_time_ms(text.strip())
    if at_ms is None:
        try:
            delay_ms = parse_delay(text.removeprefix("+") if is_future else text, field)
        except IntertieError:
            remedy = "Write a time in UTC, such as 2026-11-01T08:00, or a duration, such as 7d."
            problem = f"{text[:40]!r} is not a date{lookalike_hint(text)}"
            raise invalid(field, problem, remedy=remedy) from None
        at_ms = now_ms + delay_ms if is_future else now_ms - delay_ms
    return max(int(is_future), at_ms)


def iso_time_ms(text: str) -> int | None:
    """Parse ISO 8601, in UTC unless it has an offset. Return None if it is invalid."""
    try:
        at = datetime.fromisoformat(text)
    except ValueError:
        return None
    return round(at.replace(tzinfo=at.tzinfo or UTC).timestamp() * 1000)
