"""What finished runs teach: how regions keep, how long named work takes, how fast devices are.

Counts lose half of their weight in seven days, so that a region can mend. What the user's own
program did wrong counts against nobody. Kept as small rows, not as all runs: `rows` says which have
changed, the core makes them durable.
"""

import math
from functools import lru_cache
from typing import NamedTuple

from intertie.model.spec import Kind
from intertie.model.states import FailureClass, Outcome
from intertie.model.task import Run
from intertie.values import Value, changed

HALF_LIFE_MS = 7 * 24 * 3_600_000
QUANTILE = 0.1
PRIOR_RATE, PRIOR_HOURS = 2.7e-4, 720.0
"""Failures an hour before anything is known, and how many hours that belief weighs (routing.md)."""
FRESH_MS = 60_000
"""For how long a quantile stands: a half-life is ten thousand times that."""
REMEMBERED = 100_000
"""Keys that are kept; the one that learned longest ago goes first."""

ANYWHERE = "*"
"""Stands for all regions together where a record names one."""

_USERS = frozenset({FailureClass.USER, FailureClass.OOM_HOST, FailureClass.TIME_LIMIT})
_FAILED = frozenset({Outcome.FAILED, Outcome.LOST, Outcome.EVICTED, Outcome.RECLAIMED})


class Record(Value, frozen=True, kw_only=True):
    """What one key has seen, as of `at_ms`. Keys: `keeps/REGION/KIND`, `takes/KIND/PROJECT/NAME`,
    `speed/KIND/MODEL`.

    `good` and `bad` are runs, `hours` those that they ran; `log_sum` and `log_squares` are of the
    natural logarithms of durations in ms (takes) or of ratios (speed). All decay together.
    """

    key: str
    at_ms: int
    good: float = 0.0
    bad: float = 0.0
    hours: float = 0.0
    log_sum: float = 0.0
    log_squares: float = 0.0

    def at(self, now_ms: int) -> "Record":
        """The same, with the weight that it has now."""
        share = 2.0 ** (-max(0, now_ms - self.at_ms) / HALF_LIFE_MS)
        return changed(
            self,
            at_ms=now_ms,
            good=self.good * share,
            bad=self.bad * share,
            hours=self.hours * share,
            log_sum=self.log_sum * share,
            log_squares=self.log_squares * share,
        )


class Typical(Value, frozen=True):
    """A typical value, and the share of the evidence for it: 0 none, 1 much that agrees."""

    value: float
    confidence: float


class Keeps(NamedTuple):
    """How a region keeps runs of a kind.

    `low` is S, the low estimate of the share that succeeds, and `share` the mean one. `failures`
    came in `hours`, with the prior of both. `assumed`: no such run has ended there.
    """

    low: float
    share: float
    failures: float
    hours: float
    assumed: bool

    @property
    def rate(self) -> float:
        """Failures an hour."""
        return self.failures / self.hours


class History:
    """See the module's text."""

    def __init__(self) -> None:
        self._records: dict[str, Record] = {}
        self._changed: set[str] = set()
        self._keeps: dict[str, tuple[Keeps, int]] = {}
        self.revision = 0

    def load(self, record: Record) -> None:
        """Take up a stored row."""
        assert record.good >= 0 <= record.bad, "runs are counted from nothing up"
        self._records[record.key] = record

    def rows(self) -> list[Record]:
        """The records that changed since they were last asked for."""
        changed = [self._records[key] for key in sorted(self._changed) if key in self._records]
        self._changed.clear()
        return changed

    @property
    def has_news(self) -> bool:
        """Whether `rows` would say something."""
        return bool(self._changed)

    # --- learning --------------------------------------------------------------------------------

    def ended(self, run: Run, *, kind: Kind, name: str, model: str, now_ms: int) -> None:
        """A run has ended. `model` is that of its devices, empty if there are none."""
        assert run.outcome is not None, "an end has an outcome"
        good, ran_ms = run.outcome is Outcome.SUCCEEDED, run.ran_ms
        if not (good or counts_against(run)):
            return
        for where in (run.region, ANYWHERE):
            self._add(f"keeps/{where}/{kind}", now_ms, good, ran_ms / 3.6e6)
        if good and ran_ms > 0 and name:
            before = self.duration(kind, name)
            self._add(f"takes/{kind}/{name}", now_ms, True, 0.0, math.log(ran_ms))
            if model and before is not None and before.value > 0:
                ratio = math.log(before.value / ran_ms)
                self._add(f"speed/{kind}/{model}", now_ms, True, 0.0, ratio)

    def _add(self, key: str, now_ms: int, good: bool, hours: float, log: float = 0.0) -> None:
        record = self._records.pop(key, Record(key=key, at_ms=now_ms)).at(now_ms)
        if len(self._records) >= REMEMBERED:
            oldest = next(iter(self._records))
            del self._records[oldest]
            self._keeps.pop(oldest, None)
        self._records[key] = changed(
            record,
            good=record.good + good,
            bad=record.bad + (not good),
            hours=record.hours + hours,
            log_sum=record.log_sum + log,
            log_squares=record.log_squares + log * log,
        )
        self._changed.add(key)
        self._keeps.pop(key, None)
        self.revision += 1

    # --- what follows ----------------------------------------------------------------------------

    def keeps(self, region: str, kind: Kind, now_ms: int) -> Keeps:
        """What is known of a region's runs of a kind; it stands for `FRESH_MS`.

        The share of a region is believed to be that of all together, as firmly as if two runs had
        shown it: a new region is a fair bet when it is ranked, and a cautious one when it is drawn.
        Where hardly anything ran yet, nine of ten runs are: one success sets no region apart.
        """
        assert region, "a region has a name"
        key = f"keeps/{region}/{kind}"
        known = self._keeps.get(key)
        if known is None or now_ms > known[1]:
            known = self._keeps[key] = self._judged(key, kind, now_ms), now_ms + FRESH_MS
        return known[0]

    def _judged(self, key: str, kind: Kind, now_ms: int) -> Keeps:
        nothing = Record(key="", at_ms=now_ms)
        anywhere = self._records.get(f"keeps/{ANYWHERE}/{kind}", nothing).at(now_ms)
        there = self._records.get(key, nothing).at(now_ms)
        usual = (9.0 + anywhere.good) / (10.0 + anywhere.good + anywhere.bad)
        return Keeps(
            low=beta_quantile(_coarse(1 + there.good), _coarse(1 + there.bad)),
            share=(2.0 * usual + there.good) / (2.0 + there.good + there.bad),
            failures=PRIOR_RATE * PRIOR_HOURS + there.bad,
            hours=PRIOR_HOURS + there.hours,
            assumed=key not in self._records,
        )

    def duration(self, kind: Kind, name: str) -> Typical | None:
        """How long work of this name takes, in ms; the median of a log-normal."""
        return _typical(self._records.get(f"takes/{kind}/{name}"))

    def speed(self, kind: Kind, model: str) -> Typical | None:
        """How much faster than usual this kind of work runs on a device model."""
        return _typical(self._records.get(f"speed/{kind}/{model}"))


def counts_against(run: Run) -> bool:
    """Whether a run's end was the region's failure, not that of the user's own program."""
    return run.outcome in _FAILED and run.failure_class not in _USERS


def _typical(record: Record | None) -> Typical | None:
    if record is None or record.good < 1e-3:
        return None
    mean = record.log_sum / record.good
    assert math.isfinite(mean), "a sum of logarithms of what took some time"
    spread = max(0.0, record.log_squares / record.good - mean * mean)
    return Typical(math.exp(mean), record.good / (record.good + 2.0) / (1.0 + spread))


def _coarse(count: float) -> float:
    """Counts in steps of two percent: nearly the same history has the very same quantile."""
    assert count >= 1.0, "counts begin with the prior"
    return float(1.02 ** round(math.log(count) / math.log(1.02)))


@lru_cache(maxsize=65_536)
def beta_quantile(a: float, b: float, share: float = QUANTILE) -> float:
    """The value below which Beta(a, b) has this share, by bisection to 1e-6."""
    assert a > 0 < b, "a Beta distribution"
    if b == 1.0:
        return float(share ** (1.0 / a))
    if a == 1.0:
        return float(1.0 - (1.0 - share) ** (1.0 / b))
    low, high = 0.0, 1.0
    while high - low > 1e-6:
        middle = (low + high) / 2
        low, high = (middle, high) if _beta_cdf(middle, a, b) < share else (low, middle)
    return (low + high) / 2


def _beta_cdf(x: float, a: float, b: float) -> float:
    """Regularised incomplete beta by its continued fraction (DLMF 8.17.22)."""
    assert 0.0 < x < 1.0, "inside the distribution"
    if x > (a + 1) / (a + b + 2):
        return 1.0 - _beta_cdf(1.0 - x, b, a)
    front = math.exp(
        math.lgamma(a + b) - math.lgamma(a) - math.lgamma(b) + a * math.log(x) + b * math.log1p(-x)
    )
    return front * _fraction(x, a, b) / a


def _fraction(x: float, a: float, b: float) -> float:
    """Lentz's method."""
    c, d = 1.0, 1.0 - (a + b) * x / (a + 1)
    d = 1.0 / (d or 1e-30)
    result = d
    for m in range(1, 300):
        for term in (
            m * (b - m) * x / ((a + 2 * m - 1) * (a + 2 * m)),
            -(a + m) * (a + b + m) * x / ((a + 2 * m) * (a + 2 * m + 1)),
        ):
            d = 1.0 / ((1.0 + term * d) or 1e-30)
            c = (1.0 + term / c) or 1e-30
            result *= c * d
        if abs(c * d - 1.0) < 1e-12:
            break
    return result
