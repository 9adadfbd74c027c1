"""Exact parsing and formatting of sizes, durations, fractions and counts.

    512MiB  1.5Gi  64G  2GB  1048576    bytes; below 1 MiB, only 0 may omit the unit
    90s  5m  1h30m  250ms  1-12:00:00   milliseconds; only 0 may omit the unit
    1  0.5  1500m                       thousandths of a core or device

Values are never rounded: a value that is not a whole number of the base unit is rejected. Exponents
and signs are not allowed. The parsers raise INVALID_FIELD for the given `field`.
"""

import difflib
import re
from collections.abc import Iterable, Mapping

from intertie.errors import IntertieError, invalid
from intertie.model.lookalikes import lookalike_hint

MAX_VALUE = 2**63 - 1

MIB = 1 << 20
GIB = 1 << 30
SECOND_MS = 1_000
MINUTE_MS = 60 * SECOND_MS
HOUR_MS = 60 * MINUTE_MS
DAY_MS = 24 * HOUR_MS
WEEK_MS = 7 * DAY_MS

SIZES: Mapping[str, int] = {
    "B": 1,
    "KiB": 1 << 10,
    "MiB": MIB,
    "GiB": GIB,
    "TiB": 1 << 40,
    "PiB": 1 << 50,
    "kB": 10**3,
    "MB": 10**6,
    "GB": 10**9,
    "TB": 10**12,
    "PB": 10**15,
    **{
        unit: 1024**power
        for power, letter in enumerate("KMGTP", start=1)
        for unit in (f"{letter}i", letter, letter.lower())
    },
}
"""Bytes per size unit.

A single letter is binary, as in Slurm and Docker. Kubernetes reads it as decimal, which is less, so
no task gets less memory than its author meant.
"""

TIMES: Mapping[str, int] = {"d": DAY_MS, "h": HOUR_MS, "m": MINUTE_MS, "s": SECOND_MS, "ms": 1}
"""Milliseconds per time unit, longest unit first."""

SLURM_TIME = re.compile(r"(?:([0-9]{1,3})-)?([0-9]{1,6})(?::([0-9]{1,2}))?(?::([0-9]{1,2}))?")
"""Days, hours, minutes and seconds, as in `sbatch --time`."""

_NUMBER = r"[0-9]{1,19}(?:\.[0-9]{1,19})?"
_ONE = re.compile(rf"({_NUMBER})\s*([A-Za-z]*)")
_PART = re.compile(rf"({_NUMBER})([A-Za-z]+)")
_MAX_TEXT = 64


def parse_bytes(text: str | float, field: str = "size") -> int:
    """Parse a size such as `512MiB` into bytes. In other systems, `500` means MiB or GB."""
    size = parse_byte_count(text, field)
    written = str(text).strip()
    if 0 < size < MIB and written[-1].isdigit():
        raise invalid(field, f"{written} has no unit: write {written}MiB or {written}GiB")
    return size


def parse_byte_count(text: str | float, field: str = "size") -> int:
    """Parse a size that can be a few bytes, such as that of a file. A plain number is bytes."""
    number, unit = _number_and_unit(text, field, "a size such as 512MiB")
    if unit and unit not in SIZES:
        raise _unknown_unit(field, unit, SIZES)
    return _exact(number, SIZES[unit or "B"], field, "bytes")


def parse_delay(text: str | float, field: str = "duration") -> int:
    """Parse a duration such as `1h30m` into milliseconds, where `18:00:00` could be a time."""
    written = _text(text, field, "a duration such as 90s")
    if written == "0":
        return 0
    parts = _PART.findall(written)
    if not parts or "".join(number + unit for number, unit in parts) != written:
        _number_and_unit(text, field, "a duration such as 90s")
        raise invalid(
            field, f"{written!r} is not a duration", remedy="Use a value such as 90s, 5m or 1h30m."
        )
    units = [unit for _, unit in parts]
    for unit in units:
        if unit not in TIMES:
            raise _unknown_unit(field, unit, TIMES)
    if units != [unit for unit in TIMES if unit in units]:
        raise invalid(
            field,
            f"{written!r}: units must be ordered from longest to shortest and must not repeat",
        )
    total = sum(_exact(number, TIMES[unit], field, "milliseconds") for number, unit in parts)
    return _bounded(total, field)


def parse_millis(text: str | float, field: str = "duration") -> int:
    """Parse a duration as `parse_delay` does, or Slurm's `HH:MM:SS` and `DAYS-HH[:MM[:SS]]`."""
    match = SLURM_TIME.fullmatch(str(text).strip())
    if match is None or match[0].isdigit():
        return parse_delay(text, field)
    if not (match[1] or match[4]):
        first, second = int(match[2]), int(match[3])
        remedy = f"Write {first}h{second}m or {first}m{second}s."
        raise invalid(field, f"{text!r} can mean hours or minutes", remedy=remedy)
    days, hours, minutes, seconds = map(int, match.groups("0"))
    return days * DAY_MS + hours * HOUR_MS + minutes * MINUTE_MS + seconds * SECOND_MS


def parse_milli(text: str | float, field: str = "share") -> int:
    """Parse a value such as `0.5`, `2` or `1500m` into thousandths."""
    number, unit = _number_and_unit(text, field, "a number such as 0.5 or 1500m")
    if unit not in ("", "m"):
        raise _unknown_unit(field, unit, ("m",))
    return _exact(number, 1 if unit else 1000, field, "thousandths")


def parse_count(text: str, field: str) -> int:
    """Parse a whole number."""
    written = _text(text, field, "a whole number")
    if not (written.isascii() and written.isdigit() and len(written) < 16):
        raise invalid(field, f"{written[:40]!r} is not a whole number{number_hint(written)}")
    return int(written)


def number_hint(text: str) -> str:
    """Return the end of an error message about a number that may be in a local spelling."""
    if re.search(r"[0-9],[0-9]", text):
        return "; write decimals after a point, and thousands without a separator"
    return lookalike_hint(text)


def format_bytes(size: int) -> str:
    """Format a size exactly, in the largest binary unit that divides it."""
    assert size >= 0, size
    for unit in ("PiB", "TiB", "GiB", "MiB", "KiB"):
        if size and size % SIZES[unit] == 0:
            return f"{size // SIZES[unit]}{unit}"
    return f"{size}B"


def format_size(n_bytes: int) -> str:
    """Format a size in its largest binary unit, with one decimal."""
    for unit in ("PiB", "TiB", "GiB", "MiB", "KiB"):
        if n_bytes >= SIZES[unit]:
            return f"{n_bytes / SIZES[unit]:.1f}{unit}"
    return f"{n_bytes}B"


def format_millis(ms: int) -> str:
    """Format a duration exactly, for example as `1h30m`."""
    assert ms >= 0, ms
    parts = []
    rest = ms
    for unit, length in TIMES.items():
        count, rest = divmod(rest, length)
        if count:
            parts.append(f"{count}{unit}")
    return "".join(parts) or "0s"


def format_estimate(ms: float) -> str:
    """Format an expected duration with two digits or more: `40 s`, `12 min`, `2.5 h` or `44 h`."""
    if ms < 90_000:
        return f"{ms / 1000:.0f} s"
    if ms < 90 * MINUTE_MS:
        return f"{ms / MINUTE_MS:.0f} min"
    hours = ms / HOUR_MS
    return f"{hours:.1f}".removesuffix(".0") + " h" if hours < 20 else f"{hours:.0f} h"


def format_milli(milli: int) -> str:
    """Format thousandths exactly, for example as `0.5`."""
    assert milli >= 0, milli
    whole, rest = divmod(milli, 1000)
    return f"{whole}.{rest:03d}".rstrip("0") if rest else str(whole)


def _text(value: str | float, field: str, expected: str) -> str:
    if isinstance(value, bool):
        raise invalid(field, f"{str(value).lower()} is not {expected}")
    text = str(value).strip()
    if len(text) > _MAX_TEXT:
        raise invalid(field, f"{text[:20]!r}... is too long for {expected}")
    return text


def _number_and_unit(value: str | float, field: str, expected: str) -> tuple[str, str]:
    text = _text(value, field, expected)
    if text.startswith("-"):
        raise invalid(field, f"{text!r} is negative", remedy=f"Use {expected}.")
    match = _ONE.fullmatch(text)
    if match is None:
        raise invalid(field, f"{text!r} is not {expected}{number_hint(text)}")
    return match[1], match[2]


def _exact(number: str, factor: int, field: str, base: str) -> int:
    whole, _, decimals = number.partition(".")
    scaled, rest = divmod(int(whole + decimals) * factor, 10 ** len(decimals))
    if rest:
        raise invalid(
            field,
            f"{number} is not a whole number of {base}",
            remedy="Round it, or use a smaller unit.",
        )
    return _bounded(scaled, field)


def _bounded(value: int, field: str) -> int:
    if value > MAX_VALUE:
        raise invalid(field, "is out of range")
    return value


def _unknown_unit(field: str, unit: str, units: Iterable[str]) -> IntertieError:
    known = list(units)
    same = [name for name in known if name.lower() == unit.lower()]
    near = same or difflib.get_close_matches(unit, known, n=1, cutoff=0.4)
    hint = f"did you mean {near[0]}?" if near else f"valid units are {', '.join(known)}"
    return invalid(field, f"unknown unit {unit[:20]!r}; {hint}")
