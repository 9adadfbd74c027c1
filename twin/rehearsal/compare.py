"""Simulate a snapshot without and with a change on the same seeds, and report the differences."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from multiprocessing import get_context
from queue import Empty
from random import Random
from statistics import fmean, stdev

from intertie.base.values import Value, changed
from intertie.errors import invalid
from intertie.rules.scheduling.rehearsal import (
    Change,
    RehearsalMetric,
    RehearsalReport,
    RehearsalSeries,
    StrandedTasks,
)
from intertie.rules.scheduling.snapshot import TwinSnapshot
from twin.rehearsal.metrics import Figures, MetricKey, measure, storm_size
from twin.rehearsal.record import record_warnings, with_record
from twin.rehearsal.sampling import with_jitter
from twin.workload.federation import FederationSimulation, check_region

Demand = Callable[[TwinSnapshot, Random], TwinSnapshot]
Advance = Callable[[float], object]
"""A progress callback. It receives the work done since its last call; one seed counts as 1."""
_PERIOD_STEPS, _TAIL_STEPS = 80, 20
_T_975 = {1: 12.706, 2: 4.303, 3: 3.182, 4: 2.776, 5: 2.571, 7: 2.365, 9: 2.262, 19: 2.093}
"""Student's t by degrees of freedom. Others use the next lower entry, a wider interval."""
_PARTS = {"lending": "new lending policy", "scheduler": "new scheduler settings", "lost": "lost"}
_PARTS |= {"tariffs": "new tariff", "drains": "drained", "added_nodes": "more nodes"}
_DISPLACED = (
    " But {} guest task(s) would need another region, and this one cannot tell if any fits."
)
_MAX_GROUPS, _MAX_REASON = 100, 1_000
"""Tenants choose what is stranded, and a report must fit in one message."""
_HARMLESS = "Not harmful: it strands no task and sets off no migration storm."


class _Pair(Value, frozen=True):
    """The results of one seed. The mappings have the project and the reason, by task."""

    before: Figures
    after: Figures
    storm: int
    stranded: Mapping[str, tuple[str, str]]
    never_run: Mapping[str, tuple[str, str]]


def rehearse(
    snapshot: TwinSnapshot,
    change: Change,
    seeds: int = 5,
    jobs: int = 1,
    demand: Demand | None = None,
    advance: Advance = lambda _: None,
) -> RehearsalReport:
    """Compare a change with the baseline in `jobs` processes. The result is reproducible.

    `demand` adds the tasks that arrive only if the change is made. Raises INVALID_FIELD if the
    change is empty or names an unknown region, or if there are fewer than two seeds.
    """
    changes = _describe(snapshot, change)
    if seeds < 2:
        raise invalid("seeds", "a confidence interval needs at least 2")
    FederationSimulation(changed(snapshot, arrivals=()), change, seed=0)  # Raises in this process.
    pairs = _run_seeds(partial(_simulate, snapshot, change, demand), seeds, jobs, advance)
    stranded = {name: why for pair in pairs for name, why in pair.stranded.items()}
    displaced = stranded.keys() & _movable_guests(snapshot)
    stranded = {name: why for name, why in stranded.items() if name not in displaced}
    harms = [f"It strands {len(stranded)} of {len(snapshot.arrivals)} tasks."] if stranded else []
    storms = [pair.storm for pair in pairs if pair.storm]
    if len(storms) >= seeds / 2:
        size = f"{max(storms)} more interrupted runs in ten minutes"
        harms.append(f"It sets off a migration storm: {size}.")
    left_out = (
        f"{group.count} tasks of {group.project} never run, and are left out: {group.reason}"
        for group in _grouped(pairs[0].never_run)
    )
    summary = " ".join(("HARMFUL.", *harms)) if harms else _HARMLESS
    if displaced:
        summary += _DISPLACED.format(len(displaced))
    figures = [pair.after for pair in pairs] + [pair.before for pair in pairs]
    keys = dict.fromkeys(key for each in figures for key in each.metrics)
    metrics = with_record((_metric(key, pairs) for key in keys), snapshot)
    warnings = tuple(record_warnings(metrics, snapshot))
    return RehearsalReport(
        source=snapshot.source,
        duration_ms=snapshot.duration_ms,
        tasks=len(snapshot.arrivals),
        seeds=seeds,
        changes=changes,
        harms=tuple(harms),
        summary=summary,
        metrics=metrics,
        warnings=warnings,
        missing=snapshot.missing,
        stranded=_grouped(stranded),
        series=tuple(_series(title, pairs) for title in pairs[0].before.series),
        notes=(*snapshot.notes, *left_out),
    )


def _run_seeds(
    simulate: Callable[[Advance, int], _Pair], seeds: int, jobs: int, advance: Advance
) -> list[_Pair]:
    if jobs <= 1:
        return [simulate(advance, seed) for seed in range(seeds)]
    context = get_context("spawn")
    with context.Manager() as manager, context.Pool(jobs) as pool:
        steps = manager.Queue()
        pairs = pool.map_async(partial(simulate, steps.put), range(seeds), chunksize=1)
        while not (pairs.ready() and steps.empty()):
            with suppress(Empty):
                advance(steps.get(timeout=0.1))
        return pairs.get()


def _movable_guests(snapshot: TwinSnapshot) -> list[str]:
    """Return the guests that may move to a region which a snapshot of one region leaves out."""
    guests = (task for task in snapshot.arrivals if snapshot.is_one_region and not task.is_native)
    return [task.name for task in guests if not snapshot.specs[task.spec].placement.only]


def _simulate(
    snapshot: TwinSnapshot, change: Change, demand: Demand | None, advance: Advance, seed: int
) -> _Pair:
    rng = Random(seed)
    base = with_jitter(snapshot, rng)
    # Continue after the last arrival, so that the tasks which are then waiting can start.
    end_ms = base.duration_ms + max(base.duration_ms, 3_600_000, *change.drains.values())
    baseline = FederationSimulation(base, Change(), seed=seed)
    candidate = FederationSimulation(demand(base, rng) if demand else base, change, seed=seed)
    period_ms, tail_ms = base.duration_ms, end_ms - base.duration_ms
    stops = [period_ms * (step + 1) // _PERIOD_STEPS for step in range(_PERIOD_STEPS)]
    stops += [period_ms + tail_ms * (step + 1) // _TAIL_STEPS for step in range(_TAIL_STEPS)]
    for stop_ms in stops:
        baseline.run_until(stop_ms)
        candidate.run_until(stop_ms)
        advance(1 / len(stops))
    before, after = baseline.results(), candidate.results()
    why = {task.name: (task.project, task.stranded) for task in after if task.stranded}
    never_run = {t.name: why[t.name] for t in before if t.stranded and t.name in why}
    stranded = {t.name: why[t.name] for t in before if not t.stranded and t.name in why}
    if demand:  # Its tasks have no baseline, so the change does not strand them.
        never_run |= {name: reason for name, reason in why.items() if name not in stranded}
    before = [t for t in before if t.name not in never_run]
    # A surge names its copies ORIGINAL+N.
    after = [t for t in after if never_run.keys().isdisjoint((t.name, t.name.rpartition("+")[0]))]
    old, new = measure(before, base, Change(), end_ms), measure(after, base, change, end_ms)
    return _Pair(old, new, storm_size(before, after), stranded, never_run)


def _metric(key: MetricKey, pairs: Sequence[_Pair]) -> RehearsalMetric:
    before = [pair.before.metrics.get(key, 0.0) for pair in pairs]
    after = [pair.after.metrics.get(key, 0.0) for pair in pairs]
    spread = stdev(new - old for old, new in zip(before, after, strict=True))
    margin = _T_975[max(n for n in _T_975 if n < len(pairs))] * spread / len(pairs) ** 0.5
    return RehearsalMetric(key.name, key.unit, fmean(before), fmean(after), margin, key.region)


def _series(title: str, pairs: Sequence[_Pair]) -> RehearsalSeries:
    def means(seeds: Iterable[Figures]) -> tuple[float, ...]:
        steps = zip(*(figures.series[title] for figures in seeds), strict=True)
        return tuple(round(fmean(step), 2) for step in steps)

    return RehearsalSeries(
        title, means(pair.before for pair in pairs), means(pair.after for pair in pairs)
    )


def _grouped(stranded: Mapping[str, tuple[str, str]]) -> tuple[StrandedTasks, ...]:
    groups = defaultdict[tuple[str, str], list[str]](list)
    for name, (project, reason) in stranded.items():
        key = project, reason if len(reason) <= _MAX_REASON else f"{reason[:_MAX_REASON]}..."
        is_listed = key in groups or len(groups) < _MAX_GROUPS
        groups[key if is_listed else ("various projects", "other reasons")].append(name)
    return tuple(StrandedTasks(*key, len(v), tuple(v[:20])) for key, v in sorted(groups.items()))


def _describe(snapshot: TwinSnapshot, change: Change) -> tuple[str, ...]:
    """Validate a change, and return a line for each of its parts."""
    parts = [(name, text) for part, text in _PARTS.items() for name in getattr(change, part)]
    for name, _ in parts:
        check_region(snapshot, name)
    has_guests = not all(task.is_native for task in snapshot.arrivals)
    if change.surge != 1 and not (has_guests and 0 < change.surge <= 100):
        raise invalid("surge", "needs guest tasks, and a factor above 0 and at most 100")
    general = {
        "new residency policy": change.policy is not None,
        "new router weights": change.router is not None,
        f"{change.surge:g} times as many guest tasks": change.surge != 1,
    }
    lines = [text for text, applies in general.items() if applies]
    lines += [f"{name}: {text}" for name, text in parts]
    if not lines:
        raise invalid("change", "is empty", remedy="See intertie admin twin rehearse --help.")
    return tuple(lines)
