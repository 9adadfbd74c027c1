"""Reduce the results of simulations to the figures of a report (docs/operate/twin.md)."""

import math
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from intertie.model.pool import WHOLE
from intertie.model.units import GIB
from intertie.rules.scheduling.rehearsal import Change
from intertie.rules.scheduling.snapshot import NodeGroup, TwinSnapshot
from serverlib.scheduling.figures import RESOURCES, HeldResources, mean_usage, wait_figures
from twin.traces.nodes import AMPLE_BYTES, AMPLE_CPU
from twin.workload.results import TaskResult

STEPS = 120
STORM_WINDOW_MS, STORM_MIN_RUNS, STORM_MIN_SHARE = 600_000, 10, 0.25
_PLURALS = {"device": "devices", "cpu": "cores", "memory": "memory"}
_INTERRUPTED = ("PREEMPTED", "RECLAIMED", "EVICTED", "LOST", "SUPERSEDED")


class MetricKey(NamedTuple):
    """Identifies a `Metric` of a report."""

    name: str
    unit: str = ""
    region: str = ""


class Figures(NamedTuple):
    """The metrics of one simulation, and its time series of `STEPS` values by title."""

    metrics: dict[MetricKey, float]
    series: dict[str, list[float]]


def measure(
    tasks: Sequence[TaskResult], base: TwinSnapshot, change: Change, end_ms: int
) -> Figures:
    """Measure a simulation that ran until `end_ms`. Utilisation and earnings cover `base` only."""
    period_ms = base.duration_ms
    values = defaultdict[MetricKey, float](float)
    for name, seconds in wait_figures([(t.is_native, _wait_ms(t, end_ms)) for t in tasks]).items():
        values[MetricKey(name, "s")] = seconds
    late = (t.stranded or (t.ended_ms or end_ms) > t.deadline_ms for t in tasks if t.deadline_ms)
    values[MetricKey("deadline_misses")] = sum(map(bool, late))
    values[MetricKey("unfinished")] = sum(task.ended_ms is None for task in tasks)
    values[MetricKey("migrations")] = len(_interruptions(tasks))
    runs = [run for task in tasks for run in task.runs]
    held = [HeldResources(r.start_ms, r.end_ms, r.devices, r.cpu, r.memory_gib) for r in runs]
    totals = capacity(base, change)
    values.update(usage_metrics(mean_usage(held, 0, period_ms), totals))
    main = MetricKey(f"{_main_resource(base)}_utilisation", "%")
    values[MetricKey("utilisation", "%")] = values.get(main, 0.0)
    series = {}
    for name, size in capacity(base, Change()).items():
        if 0 < size < math.inf:
            amounts = _timeline(((r.start_ms, r.end_ms, getattr(r, name)) for r in held), period_ms)
            total = totals[name] or math.inf
            series[f"Utilisation of {_PLURALS[name]} (%)"] = [100 * n / total for n in amounts]
    for run in runs:
        if run.cost is not None:
            amount = float(run.cost.to_decimal())
            start_ms = max(0, run.start_ms)
            in_period = min(1, max(0, period_ms - start_ms) / max(1, run.end_ms - start_ms))
            values[MetricKey("cost", run.cost.currency)] += amount
            values[MetricKey("earnings", run.cost.currency, run.region)] += amount * in_period
    # A task waits from its submission to its end, except during its runs.
    alive = [(t.submit_ms, end_ms if t.ended_ms is None else t.ended_ms, 1.0) for t in tasks]
    queue = _timeline(alive + [(run.start_ms, run.end_ms, -1.0) for run in runs], period_ms)
    return Figures(dict(values), series | {"Waiting tasks": queue})


def usage_metrics(used: Mapping[str, float], totals: Mapping[str, float]) -> dict[MetricKey, float]:
    """Return the utilisation and the idle amount of each resource, or its use if it has no size."""
    values = {}
    for name, amount in used.items():
        total = totals[name]
        unit = "GiB" if name == "memory" else ""
        if total == math.inf:
            values[MetricKey(f"used_{_PLURALS[name]}", unit)] = amount
        elif total:
            values[MetricKey(f"{name}_utilisation", "%")] = 100 * amount / total
            values[MetricKey(f"idle_{_PLURALS[name]}", unit)] = max(0, total - amount)
    return values


def storm_size(before: Sequence[TaskResult], after: Sequence[TaskResult]) -> int:
    """Return the extra interruptions of the worst migration storm, or 0 if there is none.

    A storm is a window with more than `STORM_MIN_RUNS` interruptions beyond those of the baseline,
    if they are also more than `STORM_MIN_SHARE` of the runs at its start.
    """
    old, new = _interruptions(before), _interruptions(after)
    starts = sorted(run.start_ms for task in after for run in task.runs)
    ends = sorted(run.end_ms for task in after for run in task.runs)
    worst = 0
    for at in new:
        was, now = (bisect_left(t, at + STORM_WINDOW_MS) - bisect_left(t, at) for t in (old, new))
        running = bisect_left(starts, max(1, at)) - bisect_left(ends, at)
        if now - was > max(STORM_MIN_RUNS, STORM_MIN_SHARE * running):
            worst = max(worst, now - was)
    return worst


def has_devices(snapshot: TwinSnapshot) -> bool:
    """Return whether any node has a device."""
    return any(group.capability.devices for region in snapshot.regions for group in region.nodes)


def capacity(snapshot: TwinSnapshot, change: Change) -> dict[str, float]:
    """Return the devices, cores and GiB after a change. An unknown amount is infinite."""
    groups = list[NodeGroup]()
    for region in (r for r in snapshot.regions if r.nodes and r.name not in change.lost):
        common = max(region.nodes, key=lambda group: group.count).capability
        added = NodeGroup(count=change.added_nodes.get(region.name, 0), capability=common)
        groups += [*region.nodes, added]
    totals = dict.fromkeys(RESOURCES, 0.0)
    for group in groups:
        node = group.capability
        totals["device"] += group.count * sum(d.partition or WHOLE for d in node.devices) / WHOLE
        totals["cpu"] += math.inf if node.cpu == AMPLE_CPU else group.count * node.cpu / 1000
        totals["memory"] += (
            math.inf if node.memory == AMPLE_BYTES else group.count * node.memory / GIB
        )
    return totals


def _main_resource(snapshot: TwinSnapshot) -> str:
    groups = [group for region in snapshot.regions for group in region.nodes]
    with_devices = sum(group.count for group in groups if group.capability.devices)
    return "device" if 2 * with_devices >= sum(group.count for group in groups) else "cpu"


def _interruptions(tasks: Sequence[TaskResult]) -> list[int]:
    return sorted(run.end_ms for task in tasks for run in task.runs if run.outcome in _INTERRUPTED)


def _wait_ms(task: TaskResult, end_ms: int) -> int:
    """A task that never finishes waits until the end, so losing it cannot improve the mean."""
    if task.ended_ms is not None or any(run.outcome == "TIMED_OUT" for run in task.runs):
        return task.waited_ms
    until_ms = min(end_ms, task.deadline_ms or end_ms) - max(0, task.submit_ms)
    return max(task.waited_ms, until_ms - sum(r.end_ms - max(0, r.start_ms) for r in task.runs))


def _timeline(spans: Iterable[tuple[int, int, float]], period_ms: int) -> list[float]:
    """Return the mean sum of (start, end, amount) spans in each of `STEPS` parts of the period."""
    means, scale = [0.0] * STEPS, STEPS / period_ms
    for start_ms, end_ms, amount in spans:
        start, end = max(0, start_ms) * scale, min(STEPS, end_ms * scale)
        for step in range(int(start), math.ceil(end)):
            means[step] += amount * (min(end, step + 1) - max(start, step))
    return means
