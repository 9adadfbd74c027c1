"""Splits run time into the intervals of samples, and into useful and lost time.

Intervals are half-open, in UTC milliseconds, and split at every UTC minute. They therefore never
cross an hour or exceed 60 s, and they do not depend on how often a run is sampled.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise

from intertie.model.days import day_of
from intertie.model.states import Outcome, Party

INTERVAL_MS = 60_000
RECORD_MINUTES = 20
"""A usage record sums at most this many samples of a minute. It divides an hour."""


def split_intervals(start_ms: int, end_ms: int) -> list[tuple[int, int]]:
    """Split [start_ms, end_ms) at UTC minutes. An empty span yields no intervals."""
    assert start_ms <= end_ms, f"a span ends at {end_ms} before it starts at {start_ms}"
    cuts = [start_ms]
    edge = (start_ms // INTERVAL_MS + 1) * INTERVAL_MS
    while edge < end_ms:
        cuts.append(edge)
        edge += INTERVAL_MS
    if start_ms < end_ms:
        cuts.append(end_ms)
    return list(pairwise(cuts))


def split_quantity(quantity: int, intervals: Sequence[tuple[int, int]]) -> list[int]:
    """Distribute a quantity over intervals in proportion to their length, preserving the sum."""
    total = sum(end - start for start, end in intervals)
    assert total > 0 or quantity == 0, "cannot distribute a quantity over zero time"
    shares = []
    elapsed = 0
    distributed = 0
    for start, end in intervals:
        elapsed += end - start
        due = quantity * elapsed // total if total else 0
        shares.append(due - distributed)
        distributed = due
    assert sum(shares) == (quantity if total else 0), "the shares must add up to the quantity"
    return shares


@dataclass(frozen=True, slots=True)
class RunTime:
    """A run's duration is useful + lost + staging. Reclaimed time is a part of the last two."""

    useful_ms: int
    lost_ms: int
    reclaimed_ms: int
    staging_ms: int = 0


_BY_OWNER_OR_OPERATOR = frozenset({Outcome.RECLAIMED, Outcome.EVICTED})


def split_run_time(
    run_ms: int, after_checkpoint_ms: int, outcome: Outcome, cause: Party
) -> RunTime:
    """Split the duration of a run into useful, lost and reclaimed time (docs/billing/run-costs.md).

    Args:
        run_ms: Duration of the run, measured with the boot clock.
        after_checkpoint_ms: Run time since the last committed checkpoint, or `run_ms` without one.
        outcome: Outcome of the run.
        cause: The party that ended it.
    """
    assert 0 <= after_checkpoint_ms <= run_ms, "the checkpoint must be within the run"
    is_useful = outcome is Outcome.SUCCEEDED or (
        outcome is Outcome.CANCELLED and cause is Party.SUBMITTER
    )
    lost = 0 if is_useful else after_checkpoint_ms
    is_taken_back = outcome in _BY_OWNER_OR_OPERATOR and cause is not Party.SUBMITTER
    reclaimed = lost if cause is Party.OWNER or is_taken_back else 0
    assert reclaimed <= lost <= run_ms, "expected reclaimed <= lost <= total"
    return RunTime(run_ms - lost, lost, reclaimed)


def month_of(utc_ms: int) -> str:
    """Return the UTC month of a timestamp as `YYYY-MM`."""
    return day_of(utc_ms)[:7]
