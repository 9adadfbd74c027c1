"""The figures that are computed in the same way for a record and for its simulation."""

import math
from collections.abc import Iterable, Sequence
from statistics import fmean
from typing import NamedTuple


class HeldResources(NamedTuple):
    """What a run held for some time: whole devices, cores and GiB."""

    start_ms: int
    end_ms: int
    device: float
    cpu: float
    memory: float


RESOURCES = ("device", "cpu", "memory")


def mean_usage(runs: Iterable[HeldResources], start_ms: int, end_ms: int) -> dict[str, float]:
    """Return the mean amount of each of `RESOURCES` that was held in a period."""
    usage = dict.fromkeys(RESOURCES, 0.0)
    for run in runs:
        held_ms = max(0, min(end_ms, run.end_ms) - max(start_ms, run.start_ms))
        for name in RESOURCES:
            usage[name] += getattr(run, name) * held_ms / max(1, end_ms - start_ms)
    return usage


def wait_figures(tasks: Sequence[tuple[bool, int]]) -> dict[str, float]:
    """Return seconds by metric, given for each task whether it is native and its wait in ms."""
    figures = {}
    for prefix, kinds in (("guest_", {False}), ("owner_", {True}), ("", {False, True})):
        if waits := sorted(ms / 1000 for is_native, ms in tasks if is_native in kinds):
            figures[f"{prefix}wait_mean"] = fmean(waits)
            if prefix:
                figures[f"{prefix}wait_p95"] = waits[math.ceil(0.95 * len(waits)) - 1]
    return figures
