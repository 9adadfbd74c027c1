"""The only place that reads clocks and makes random identifiers.

Ruff bans the functions used here everywhere else, so that simulated time and seeds reach all code.
"""

import os
import secrets
import time
from collections import deque
from functools import cached_property
from pathlib import Path

from intertie.ports import Now

_VARIANTS = {digit: "89ab"[int(digit, 16) & 3] for digit in "0123456789abcdef"}
_DRAWN_AT_ONCE = 256
"""Tails of ids drawn in one call of the system: each call costs more than all else of an id."""
_DIGITS = 20
_drawn: deque[str] = deque()
os.register_at_fork(after_in_child=_drawn.clear)  # or parent and child would make the same ids


class SystemClock:
    """CLOCK_BOOTTIME and UTC of this machine. `offset_ms` shifts UTC only (clock-skew tests)."""

    def __init__(self, offset_ms: int = 0) -> None:
        self._offset_ms = offset_ms

    @cached_property
    def _boot_id(self) -> str:
        return Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()

    def now(self) -> Now:
        """Read both clocks."""
        return Now(
            boot_ns=time.clock_gettime_ns(time.CLOCK_BOOTTIME),
            boot_id=self._boot_id,
            utc_ms=time.time_ns() // 1_000_000 + self._offset_ms,
        )


class SystemIds:
    """Identifiers from the operating system's generator."""

    def uuid7(self) -> str:
        """A UUIDv7 (RFC 9562 section 5.7) with 62 random bits.

        It has 12 bits for fractions of a millisecond (section 6.2, method 3), so that the tasks of
        a batch are listed in the order of their creation.
        """
        try:
            drawn = _drawn.pop()  # one step, so two threads never get the same
        except IndexError:
            drawn = _draw()
        when, variant = f"{(time.time_ns() << 12) // 1_000_000:015x}", _VARIANTS[drawn[0]]
        return f"{when[:8]}-{when[8:12]}-7{when[12:]}-{variant}{drawn[4:7]}-{drawn[7:19]}"

    def token_hex(self, n_bytes: int) -> str:
        """Unpredictable bytes as hex."""
        return secrets.token_hex(n_bytes)


def _draw() -> str:
    digits = secrets.token_hex(_DRAWN_AT_ONCE * _DIGITS // 2)
    tails = [digits[i : i + _DIGITS] for i in range(0, len(digits), _DIGITS)]
    _drawn.extend(tails[1:])
    return tails[0]
