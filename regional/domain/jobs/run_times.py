"""Predict how long a job runs from the earlier runs of its project (docs/reference/scheduling.md).

The prediction is a recent mean, as in QSSF (Hu et al., SC 2021). A median would hide the few long
runs that use most of the device time. No project can influence the predictions of another.
"""

from collections.abc import Iterable
from typing import NamedTuple

from intertie.base.values import Value
from intertie.model.pool import WHOLE
from intertie.rules.scheduling.order import service_rate
from regional.domain.jobs.job import Job

DEFAULT_RUN_MS = 600_000
"""The prediction for a project of which no run has ended."""
MAX_MEANS = 256
"""How many means are kept for one project. The least recently updated one is dropped first."""
_RECENT_RUNS = 50
_ANY = -1


class JobKind(NamedTuple):
    """Jobs of one kind get the same prediction. `size` is in thousandths of a device."""

    project: str
    size: int
    name_hash: int

    @classmethod
    def of(cls, job: Job) -> JobKind:
        """Return the kind of a job."""
        return cls(job.project, round(WHOLE * service_rate(job.resources)), job.info.name_hash)


class MeanRunTime(Value, frozen=True):
    """The moving average of a project's runs. A `size` or `name_hash` of -1 stands for all."""

    size: int
    name_hash: int
    runs: int = 0
    mean_ms: int = 0


class RunTimes:
    """The mean run times of each project: by size and name, by size, and of all its runs."""

    def __init__(self) -> None:
        self._means: dict[str, dict[tuple[int, int], MeanRunTime]] = {}

    def record(self, kind: JobKind, run_ms: int) -> None:
        """Add a run that has ended, with any outcome."""
        means = self._means.setdefault(kind.project, {})
        for key in _keys(kind):
            before = means.pop(key, None) or MeanRunTime(*key)
            runs = min(before.runs + 1, _RECENT_RUNS)
            mean_ms = round(before.mean_ms + (run_ms - before.mean_ms) / runs)
            means[key] = MeanRunTime(*key, runs, mean_ms)
        while len(means) > MAX_MEANS:
            del means[next(iter(means))]

    def predict_ms(self, kind: JobKind) -> int:
        """Return the most specific mean that is known."""
        means = self._means.get(kind.project, {})
        return next((means[key].mean_ms for key in _keys(kind) if key in means), DEFAULT_RUN_MS)

    def has_runs(self, project: str) -> bool:
        """Return whether the predictions for a project rest on any run."""
        return project in self._means

    def of_project(self, project: str) -> tuple[MeanRunTime, ...]:
        """Return the means of a project, to store them."""
        return tuple(self._means.get(project, {}).values())

    def restore(self, project: str, means: Iterable[MeanRunTime]) -> None:
        """Load the result of `of_project`."""
        self._means[project] = {(each.size, each.name_hash): each for each in means}


def _keys(kind: JobKind) -> tuple[tuple[int, int], ...]:
    return (kind.size, kind.name_hash), (kind.size, _ANY), (_ANY, _ANY)
