"""The weekly periods of a tariff, such as peak and off-peak hours, in local time.

A schedule contains the UTC offsets of its time zone and is signed with them. A bill therefore does
not depend on the time zone database of the machine that computes or verifies it.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterator, Mapping
from itertools import accumulate, pairwise

from intertie.base.values import Value
from intertie.errors import invalid
from intertie.model.units import DAY_MS, MINUTE_MS

WEEK_MINUTES = 7 * 24 * 60
MAX_STARTS, MAX_CHANGES = 7 * 48, 200
"""Credits step through each start and each change of offset, on the event loop."""
_EPOCH_MINUTE = 3 * 24 * 60
"""1970-01-01 was a Thursday, and the week starts on Monday."""


class Schedule(Value, frozen=True, kw_only=True):
    """Maps each instant to a period. The default has one unnamed period.

    Attributes:
        time_zone: IANA name, for display.
        names: The names of the periods. A period is identified by its index here.
        starts: Local minutes after Monday 00:00 at which a period starts, ascending from 0.
        periods: The period that starts at each of `starts`.
        changes_ms: UTC times at which the zone's offset changes, ascending.
        offsets: Minutes east of UTC before the first change, and after each change.
    """

    time_zone: str = "UTC"
    names: tuple[str, ...] = ("",)
    starts: tuple[int, ...] = (0,)
    periods: tuple[int, ...] = (0,)
    changes_ms: tuple[int, ...] = ()
    offsets: tuple[int, ...] = (0,)

    def __post_init__(self) -> None:
        if not (
            self.starts[:1] == (0,)
            and list(self.starts) == sorted(set(self.starts))
            and self.starts[-1] < WEEK_MINUTES
            and len(self.periods) == len(self.starts)
            and set(self.periods) == set(range(len(set(self.names))))
            and len(set(self.names)) == len(self.names)
        ):
            raise invalid("schedule", "each minute of the week must be in exactly one period")
        if len(self.starts) > MAX_STARTS:
            raise invalid("periods", f"the period may change at most {MAX_STARTS} times per week")
        if len(self.changes_ms) > MAX_CHANGES:
            raise invalid("time_zone", f"its offset may change at most {MAX_CHANGES} times")
        is_sorted = all(later - ms >= DAY_MS for ms, later in pairwise(self.changes_ms))
        if not is_sorted or len(self.offsets) != len(self.changes_ms) + 1:
            raise invalid(
                "schedule", "expected changes_ms a day or more apart, and one more offset"
            )

    def period_at(self, utc_ms: int) -> int:
        """Return the period that the local clock shows at an instant."""
        return self._locate(utc_ms)[0]

    def change_minutes(self) -> tuple[int, ...]:
        """Return the minutes past a UTC hour, from 1 to 59, at which the period can change."""
        minutes = {(start - offset) % 60 for offset in set(self.offsets) for start in self.starts}
        minutes |= {change_ms // MINUTE_MS % 60 for change_ms in self.changes_ms}
        return tuple(sorted(minutes - {0}))

    def split(self, start_ms: int, end_ms: int) -> Iterator[tuple[int, int, int]]:
        """Cut [start_ms, end_ms) into parts of one period. Yield (start_ms, end_ms, period)."""
        while start_ms < end_ms:
            period, until_ms = self._locate(start_ms)
            yield start_ms, min(until_ms, end_ms), period
            start_ms = until_ms

    def durations(self, start_ms: int, end_ms: int) -> Mapping[int, int]:
        """Return the milliseconds that [start_ms, end_ms) spends in each period.

        Whole weeks are multiplied, so the work does not grow with the length of the interval.
        """
        if len(self.names) == 1:
            return {0: end_ms - start_ms}
        found = Counter[int]()
        # A slot lasts from one start to the next. The interval passes the end of each slot a number
        # of times, and `steps` has the difference between that number and the previous slot's.
        steps = [0] * len(self.starts)
        changes = [ms for ms in self.changes_ms if start_ms < ms < end_ms]
        for since_ms, until_ms in pairwise((start_ms, *changes, end_ms)):
            offset = self.offsets[bisect_right(self.changes_ms, since_ms)]
            shift_ms = (offset + _EPOCH_MINUTE) * MINUTE_MS
            for utc_ms, sign in ((since_ms, -1), (until_ms, 1)):
                weeks, rest_ms = divmod(utc_ms + shift_ms, WEEK_MINUTES * MINUTE_MS)
                slot = bisect_right(self.starts, rest_ms // MINUTE_MS) - 1
                steps[0] += sign * weeks
                steps[slot] -= sign
                found[self.periods[slot]] += sign * (rest_ms - self.starts[slot] * MINUTE_MS)
        ends = (*self.starts[1:], WEEK_MINUTES)
        for slot, times in enumerate(accumulate(steps)):
            if times:
                found[self.periods[slot]] += times * (ends[slot] - self.starts[slot]) * MINUTE_MS
        return {period: ms for period, ms in found.items() if ms}

    def _locate(self, utc_ms: int) -> tuple[int, int]:
        """Return the period at an instant, and the next time at which it can change."""
        zone = bisect_right(self.changes_ms, utc_ms)
        utc_minute = utc_ms // MINUTE_MS
        minute = (utc_minute + self.offsets[zone] + _EPOCH_MINUTE) % WEEK_MINUTES
        after = bisect_right(self.starts, minute)
        end = self.starts[after] if after < len(self.starts) else WEEK_MINUTES
        until_ms = (utc_minute + end - minute) * MINUTE_MS
        return self.periods[after - 1], min((until_ms, *self.changes_ms[zone : zone + 1]))
