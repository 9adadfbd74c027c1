"""Learn from the finished runs of a named job how long it takes on each device model.

The time on a model is the median of its last runs there. Runs of one name can differ in size, so
the difference between two models is shrunk toward their data sheets, the more so the more the runs
on one model vary (docs/reference/routing.md, "Speeds").
"""

import math
from collections import Counter, defaultdict
from collections.abc import Sequence
from statistics import median
from typing import NamedTuple

from intertie.base.values import Value
from serverlib.rules.capability.performance import DeviceModel

MAX_RUNS = 32
"""A name keeps this many runs. A model that is no longer used thus returns to its data sheet."""
_RUNS_PER_REGION = 5
"""How many runs on one model count from one region."""
_MAX_SURPRISE = math.log(8)
"""A model that seems further from its data sheet has run work of another size."""
_MAX_ESTIMATE_ERROR = 20
"""A run that misses its `estimate.duration` by a larger factor has not done the stated work."""
_SHEET_ERROR = 0.6
"""The standard deviation of the logarithm of a job's speed around the data sheet."""
_PRIOR_DEVIATION = 0.15
"""How far the logarithm of a run's time is assumed to be from the median, without data."""
_MAD_TO_SIGMA = 1.48


class FinishedRun(Value, frozen=True, kw_only=True):
    """The time of a task's whole work.

    `model` is None if the work used no devices, or if its variant declares a speed. `device_millis`
    counts all ranks. `stated_ms` is its `estimate.duration`, or 0.
    """

    region: str
    ms: int
    model: DeviceModel | None = None
    device_millis: int = 0
    stated_ms: int = 0


class LearnedTimes(NamedTuple):
    """The expected times of a job in ms: `ms` on its best known `model`, and those on others."""

    ms: float
    model: DeviceModel | None
    by_model: dict[str, float]


def learn(runs: Sequence[FinishedRun], device_millis: int, stated_ms: int) -> LearnedTimes | None:
    """Return the expected times of a task, given the earlier runs of its name, oldest first.

    A task that states its duration learns from the runs that stated theirs, in proportion. Only the
    runs with the nearest number of devices count. The result is None if no run counts.
    """
    if stated_ms:
        runs = [run for run in runs if _has_met_estimate(run)]
    if not runs:
        return None
    nearest = min((run.device_millis for run in runs), key=lambda n: abs(n - device_millis))
    logs = defaultdict[DeviceModel | None, list[float]](list)
    counted = Counter[tuple[DeviceModel | None, str]]()
    for run in reversed(runs):
        if run.device_millis == nearest and counted[run.model, run.region] < _RUNS_PER_REGION:
            counted[run.model, run.region] += 1
            scale = stated_ms / run.stated_ms if stated_ms else 1.0
            logs[run.model].append(math.log(run.ms * scale))

    # Three runs outvote an outlier. Other models are compared with this one by their data sheets.
    base = max(logs, key=lambda m: (min(len(logs[m]), 3), bool(m and m.has_sheet), len(logs[m])))
    base_log = median(logs[base])
    if base is None:
        return LearnedTimes(math.exp(base_log), None, {})
    run_variance = _variance(list(logs.values()))
    by_model = {base.name: math.exp(base_log)}
    for model, values in logs.items():
        if model is None or model == base:
            continue
        expected_log = base_log + math.log(base.power / model.power)
        surprise = median(values) - expected_log
        sheet_variance = (_SHEET_ERROR * (1 if model.has_sheet and base.has_sheet else 2)) ** 2
        noise = run_variance * (1 / len(values) + 1 / len(logs[base]))
        weight = sheet_variance / (sheet_variance + noise)
        if abs(surprise) <= _MAX_SURPRISE and weight >= 0.5:  # Otherwise it is still a guess.
            by_model[model.name] = math.exp(expected_log + weight * surprise)
    return LearnedTimes(math.exp(base_log), base, by_model)


def _has_met_estimate(run: FinishedRun) -> bool:
    return run.stated_ms / _MAX_ESTIMATE_ERROR <= run.ms <= run.stated_ms * _MAX_ESTIMATE_ERROR


def _variance(groups: list[list[float]]) -> float:
    """Return the variance within the groups, from the median absolute deviation."""
    deviations = [_PRIOR_DEVIATION]
    for values in groups:
        middle = median(values)
        # The median is fitted to the values, so the smallest deviation says nothing.
        deviations += sorted(abs(value - middle) for value in values)[1:]
    return (_MAD_TO_SIGMA * median(deviations)) ** 2
