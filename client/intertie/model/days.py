"""UTC dates as sortable strings. Pure packages must not import `datetime`."""

import re
from functools import lru_cache

from intertie.errors import invalid
from intertie.model.units import DAY_MS


def day_of(utc_ms: int) -> str:
    """Return the UTC date of a Unix timestamp as `YYYY-MM-DD`."""
    return _date(utc_ms // DAY_MS)


def month_after(month: str) -> str:
    """Return the month after one that is given as `YYYY-MM`."""
    year, index = map(int, month.split("-"))
    return f"{year + index // 12:04}-{index % 12 + 1:02}"


@lru_cache(maxsize=64)
def _date(day: int) -> str:
    """Convert days since 1970 to a date, using H. Hinnant's `civil_from_days` algorithm."""
    era, of_era = divmod(day + 719_468, 146_097)
    year_of_era = (of_era - of_era // 1_460 + of_era // 36_524 - of_era // 146_096) // 365
    of_year = of_era - (365 * year_of_era + year_of_era // 4 - year_of_era // 100)
    shifted = (5 * of_year + 2) // 153
    day = of_year - (153 * shifted + 2) // 5 + 1
    month = shifted + 3 if shifted < 10 else shifted - 9
    year = year_of_era + era * 400 + (1 if month <= 2 else 0)
    return f"{year:04}-{month:02}-{day:02}"


def format_utc(utc_ms: int) -> str:
    """Format a Unix time in milliseconds as in RFC 3339, such as `2027-01-08T09:00:00Z`."""
    minutes, seconds = divmod(utc_ms // 1000, 60)
    return f"{day_of(utc_ms)}T{minutes // 60 % 24:02d}:{minutes % 60:02d}:{seconds:02d}Z"


def check_month(month: str) -> None:
    """Raise INVALID_FIELD unless the text is a month, as `YYYY-MM`."""
    if not re.fullmatch(r"2[0-9]{3}-(0[1-9]|1[0-2])", month):
        raise invalid("month", f"{month[:20]!r} is not a month", remedy="Write it as 2026-11.")
