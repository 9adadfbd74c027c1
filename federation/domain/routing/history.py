"""Statistics from finished runs: the reliability of regions, run times and download rates.

Counts decay with a half-life of seven days, so a region can recover its rating. Errors in the
user's program do not count against a region. Only small aggregates are kept; `history_writer.py`
stores them. Many parties feed these numbers, so they rank regions and never exclude one.
"""

import math
from statistics import median_high
from typing import NamedTuple

from federation.domain.routing.reclaims import was_reclaimed
from federation.domain.routing.run_times import MAX_RUNS, FinishedRun, LearnedTimes, learn
from intertie.base.values import Value, changed
from intertie.model.failure import EvidenceSource
from intertie.model.spec import Kind
from intertie.model.states import FailureClass, Outcome, Party
from intertie.model.task import Run

HALF_LIFE_MS = 7 * 24 * 3_600_000
PRIOR_RATE = 2.7e-4
"""The failures per hour of a region without a history (docs/reference/routing.md)."""
_PRIOR_HOURS, _PRIOR_RUNS = 72.0, 9
"""The prior weighs as much as this many hours, or runs of the task's length if that is less."""
_RECLAIM_PRIOR_HOURS = 12.0
"""A region starts as if guests had run there for this long without a reclaim."""
CACHE_MS = 60_000
"""How long candidate sets keep a reliability. This is tiny compared with the half-life."""
MAX_RECORDS = 100_000
"""The maximum number of records. The least recently updated one is evicted first."""
MAX_SINGLE_RUNS = 1_000
"""How many names that have run only once a project keeps. Generated names never return, and would
evict all other records."""
MAX_DOWNLOADS = 5
"""How many downloads from one source into one region count."""
DOWNLOAD_TTL_MS = 30 * 24 * 3_600_000
"""A source that seems slow is no longer used. After this time it gets another chance."""

_USER_FAILURES = frozenset(
    {
        FailureClass.USER,
        FailureClass.OOM_HOST,
        FailureClass.OOM_DEVICE,
        FailureClass.TIME_LIMIT,
        FailureClass.INTERNAL,
        FailureClass.CHECKPOINT,
        FailureClass.DRIVER,
        FailureClass.UPSTREAM,
        FailureClass.BUDGET,
    }
)
_FAILED = frozenset({Outcome.FAILED, Outcome.LOST, Outcome.EVICTED, Outcome.RECLAIMED})


class HistoryRecord(Value, frozen=True, kw_only=True):
    """The aggregate for one key, as of `at_ms` (UTC). All values decay at the same rate.

    The keys are `keeps/REGION/KIND` (reliability), `lends/REGION` (reclaims of guests),
    `takes/KIND/PROJECT/NAME` (`runs`) and `fetches/PROJECT/REGION/SOURCE` (`rates`, in bytes/s).
    `good` and `bad` count runs, and `hours` is their run time. Version 0.6 has no `runs`, but sums
    the natural logarithms of `good` durations in ms in `log_sum`.
    """

    key: str
    at_ms: int
    good: float = 0.0
    bad: float = 0.0
    hours: float = 0.0
    log_sum: float = 0.0
    log_squares: float = 0.0
    runs: tuple[FinishedRun, ...] = ()
    rates: tuple[int, ...] = ()

    def remaining_share(self, now_ms: int) -> float:
        """Return the factor by which the values have decayed."""
        return float(2.0 ** (-max(0, now_ms - self.at_ms) / HALF_LIFE_MS))

    def decayed(self, now_ms: int) -> HistoryRecord:
        """Return the record with its decay applied up to `now_ms`."""
        share = self.remaining_share(now_ms)
        return changed(
            self,
            at_ms=now_ms,
            good=self.good * share,
            bad=self.bad * share,
            hours=self.hours * share,
            log_sum=self.log_sum * share,
            log_squares=self.log_squares * share,
        )


class RegionReliability(NamedTuple):
    """The recent runs of one kind of task in a region, and their run time in `hours`."""

    successes: float = 0.0
    failures: float = 0.0
    hours: float = 0.0

    @property
    def share(self) -> float:
        """The expected share of runs that succeed (Laplace's rule of succession)."""
        return (1 + self.successes) / (2 + self.successes + self.failures)

    def rate(self, run_hours: float) -> float:
        """Return the expected failures per hour for a run of a given length.

        Short runs add few hours. A fixed prior would hide a region that fails all of them.
        """
        prior_hours = min(_PRIOR_HOURS, _PRIOR_RUNS * run_hours)
        return (PRIOR_RATE * prior_hours + self.failures) / (prior_hours + self.hours)


class RunHistory:
    """Aggregates finished runs and derives estimates. `revision` increases with each update."""

    def __init__(self) -> None:
        self._records: dict[str, HistoryRecord] = {}
        self._changed: set[str] = set()
        self._times: dict[str, tuple[tuple[int, int], LearnedTimes | None]] = {}
        self._fetchers: dict[str, set[str]] = {}
        """The projects that have a `fetches/` record, by REGION/SOURCE."""
        self._single_runs: dict[str, set[str]] = {}
        """The keys of the `takes/` records that have only one run, by project."""
        self.revision = 0

    def load(self, record: HistoryRecord) -> None:
        """Load a stored record."""
        assert record.good >= 0 <= record.bad, "counts cannot be negative"
        self._records[record.key] = record
        if record.rates:
            _, project, route = record.key.split("/", 2)
            self._fetchers.setdefault(route, set()).add(project)
        if len(record.runs) == 1:
            self._single_runs.setdefault(_project_of(record.key), set()).add(record.key)

    def take_changed(self) -> dict[str, HistoryRecord | None]:
        """Return the records that have changed since the last call. An evicted one is None."""
        changed = {key: self._records.get(key) for key in sorted(self._changed)}
        self._changed.clear()
        return changed

    @property
    def has_changes(self) -> bool:
        """Whether any record has changed since the last `take_changed`."""
        return bool(self._changed)

    # --- learning --------------------------------------------------------------------------------

    def record_run(self, run: Run, *, kind: Kind, now_ms: int) -> None:
        """Record the outcome of an ended run."""
        assert run.outcome is not None, "the run has not ended"
        good = run.outcome is Outcome.SUCCEEDED
        ran_ms = run.ran_ms - run.billed_staging_ms  # Staging has its own estimate.
        if ran_ms > 0 and not run.at_home:
            self._add(f"lends/{run.region}", now_ms, not was_reclaimed(run), ran_ms / 3.6e6)
        if was_reclaimed(run) or not (good or counts_against(run)):
            return
        self._add(f"keeps/{run.region}/{kind}", now_ms, good, ran_ms / 3.6e6)

    def record_time(self, kind: Kind, name: str, run: FinishedRun, now_ms: int) -> None:
        """Record how long the work with a `work_name` took."""
        key = f"takes/{kind}/{name}"
        earlier = self._records[key].runs if key in self._records else ()
        self._put(HistoryRecord(key=key, at_ms=now_ms, runs=(*earlier, run)[-MAX_RUNS:]))
        single_runs = self._single_runs.get(_project_of(key), ())
        if len(single_runs) > MAX_SINGLE_RUNS:
            # A tenth goes at once, so that the sorting is rare.
            by_age = sorted(single_runs, key=lambda each: (self._records[each].at_ms, each))
            for old in by_age[: -MAX_SINGLE_RUNS * 9 // 10]:
                self._remove(old)

    def record_fetch(
        self, project: str, source: str, region: str, rate: int, now_ms: int, *, alone: bool = False
    ) -> None:
        """Record the bytes per second of a project's download. `alone` drops the earlier ones."""
        key = f"fetches/{project}/{region}/{source}"
        is_recent = self.fetch_rate(project, source, region, now_ms) > 0
        earlier = self._records[key].rates if is_recent and not alone else ()
        self._put(HistoryRecord(key=key, at_ms=now_ms, rates=(*earlier, rate)[-MAX_DOWNLOADS:]))

    def _add(self, key: str, now_ms: int, good: bool, hours: float) -> None:
        record = self._records.get(key, HistoryRecord(key=key, at_ms=now_ms)).decayed(now_ms)
        self._put(
            changed(
                record,
                good=record.good + good,
                bad=record.bad + (not good),
                hours=record.hours + hours,
            )
        )

    def _put(self, record: HistoryRecord) -> None:
        if record.key in self._records:
            self._remove(record.key)
        elif len(self._records) >= MAX_RECORDS:
            self._remove(next(iter(self._records)))
        self.load(record)
        self._changed.add(record.key)
        self.revision += 1

    def _remove(self, key: str) -> None:
        record = self._records.pop(key)
        self._times.pop(key, None)
        self._changed.add(key)
        if record.rates:
            _, project, route = key.split("/", 2)
            _discard(self._fetchers, route, project)
        if len(record.runs) == 1:
            _discard(self._single_runs, _project_of(key), key)

    # --- estimates ---

    def reliability(self, region: str, kind: Kind, now_ms: int) -> RegionReliability:
        """Return a region's reliability for a kind of task."""
        record = self._records.get(f"keeps/{region}/{kind}")
        if record is None:
            return RegionReliability()
        share = record.remaining_share(now_ms)
        return RegionReliability(record.good * share, record.bad * share, record.hours * share)

    def reclaims_per_hour(self, region: str, now_ms: int) -> float:
        """Return how often a region has taken its resources back, per hour of a guest's run."""
        record = self._records.get(f"lends/{region}")
        if record is None or not record.bad:
            return 0.0
        record = record.decayed(now_ms)
        # One reclaim can be chance, so the first does not count.
        return max(0.0, record.bad - 1) / (_RECLAIM_PRIOR_HOURS + record.hours)

    def has_run_times(self, kind: Kind, name: str) -> bool:
        """Return whether work with this `work_name` has finished before."""
        return f"takes/{kind}/{name}" in self._records

    def run_times(
        self, kind: Kind, name: str, device_millis: int, stated_ms: int
    ) -> LearnedTimes | None:
        """Return what `learn` makes of a name that `has_run_times`. The last result is cached."""
        record = self._records[f"takes/{kind}/{name}"]
        if record.good and not stated_ms:  # A row of 0.6, which did not know the models.
            return LearnedTimes(math.exp(record.log_sum / record.good), None, {})
        size = (device_millis, stated_ms)
        if record.key not in self._times or self._times[record.key][0] != size:
            self._times[record.key] = size, learn(record.runs, *size)
        return self._times[record.key][1]

    def fetch_rate(self, project: str, source: str, region: str, now_ms: int) -> int:
        """Return the bytes per second of a project's last downloads into a region, or 0."""
        record = self._records.get(f"fetches/{project}/{region}/{source}")
        if record is None or now_ms - record.at_ms > DOWNLOAD_TTL_MS:
            return 0
        return median_high(record.rates)

    def fetch_rates(self, source: str, region: str, now_ms: int) -> list[int]:
        """Return the `fetch_rate` of each project that has one."""
        projects = self._fetchers.get(f"{region}/{source}", ())
        rates = (self.fetch_rate(each, source, region, now_ms) for each in projects)
        return [rate for rate in rates if rate]


def _project_of(takes_key: str) -> str:
    return takes_key.split("/", 3)[2]


def _discard(sets: dict[str, set[str]], key: str, member: str) -> None:
    sets[key].remove(member)
    if not sets[key]:
        del sets[key]


def counts_against(run: Run) -> bool:
    """Return whether a run failed because of its region rather than the user's program."""
    diagnosis = run.failures[-1].diagnosis if run.failures else None
    if run.outcome is Outcome.FAILED and diagnosis and diagnosis.source is EvidenceSource.LOG:
        return False  # A task must not be able to lower a region's rating by what it prints.
    if run.outcome is Outcome.EVICTED and run.cause is Party.SUBMITTER:
        return False
    if not run.started_ms and run.cause in (Party.FEDERATION, Party.TASK):
        return False  # It was withdrawn, or its own image, packages or inputs have failed.
    return run.outcome in _FAILED and run.failure_class not in _USER_FAILURES
