"""What five labs gain by sharing their GPUs: `python -m bench.sharing [-o json]`.

This is a simulation. The twin runs the production router and schedulers, with the settings that
`intertie server init` makes. Five virtual clusters of the Philly trace (Jeon et al., ATC 2019) are
the labs. Each has every third of its jobs of at most 8 GPUs, cut at 72 hours. In each fortnight, it
owns the number of 8-GPU nodes that is nearest to a load of 70%.

Default jobs save nothing. Figures that end in `_checkpoints` are for interruptible jobs with a save
of 20 GB: 30 s to write it, 1 Gbit/s between labs, and 1 GB/s to restore it. No job states its
duration. A lab alone has the same scheduler, and a wait includes the queues after interruptions.
The part `backfill` is a model of a batch system that knows each job's exact duration.

A job's delay is its time from submission to completion, minus its own work. The part `loads` has
loads of 50% and 90%, and `release` runs the code of 0.7.0. In `mixed`, two labs own K80s and three
own V100s. There, each job has the speeds of a training from Gavel, and lasts as long as in the
trace on its own lab's model.

For a quick look: `--only sharing --jobs default --weeks 3`.
"""

import argparse
import csv
import gzip
import random
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache, reduce
from itertools import product
from statistics import fmean
from typing import NamedTuple

from bench.gavel import K80, THROUGHPUTS, V100, node_with, read_gavel_jobs
from bench.harness import Figure, Report, quantile, require
from bench.one_region import JobSpec
from bench.previous_release import figures_of, release_tree, require_release
from bench.queueing_baselines import BASELINES
from bench.week import JOBS, NODE, pin_runs
from intertie.base.values import changed
from intertie.model.checkpoint_rates import ASSUMED_BANDWIDTH
from intertie.model.lending import Lending
from intertie.model.pool import ResourceRequest
from intertie.model.project import Project
from intertie.model.spec import (
    Accelerators,
    CheckpointSpec,
    DataItem,
    Resources,
    RunSpec,
    TaskSpec,
    Tolerance,
)
from intertie.model.states import Outcome
from intertie.model.units import HOUR_MS, MINUTE_MS, WEEK_MS
from intertie.model.validate.defaults import with_defaults
from intertie.rules.scheduling.snapshot import Arrival, NodeGroup, RegionSnapshot, TwinSnapshot
from servercli.lab import policies
from twin.workload.conditions import AS_DECLARED, TrueConditions
from twin.workload.federation import FederationSimulation
from twin.workload.results import TaskResult

LABS = tuple(f"lab-{name}" for name in ("0e4a51", "103959", "2869ce", "7f04ca", "ee9e8c"))
FORTNIGHT_MS = 2 * WEEK_MS
MAX_WORK_MS = 72 * HOUR_MS
LATER_MS = 5 * MINUTE_MS
WORSE_MS = 6 * MINUTE_MS
"""A lab is worse off if its jobs end this much later on average."""
FAILURES_PER_HOUR = 0.02
"""How often an unreliable lab loses a run."""
GB = 10**9
SAMPLE_MS = MINUTE_MS
"""How often the part `mixed` looks for free devices."""
MIXED_MODELS = dict(zip(LABS, (K80, K80, V100, V100, V100), strict=True))
TARGETS = {
    "delay_vs_alone": "target <= 0.35",
    "wasted_share": "target <= 0.06",
    "ends_later_than_alone": "target <= 0.045",
    "idle_wait_p99_s": "target <= 3600",
    "worst_lab_vs_alone_mixed": "target <= 1.07",
    "mixed_completion_vs_0_7": "target <= 1.03",
    "delay_vs_alone_checkpoints": "target <= v0_7_delay_vs_alone_checkpoints",
}
SUFFIXES = {"default": "", "checkpoints": "_checkpoints"}
"""The two kinds of jobs, and how the names of their metrics end."""


class LabJob(NamedTuple):
    """A job of the trace. `submit_ms` counts from the start of its fortnight."""

    week: int
    lab: str
    number: int
    submit_ms: int
    work_ms: int
    gpus: int


Results = Mapping[LabJob, TaskResult]


@dataclass(frozen=True, kw_only=True)
class Scenario:
    """The jobs, and how the labs are set up.

    Attributes:
        lenders: The labs that lend to all others.
        has_homes: If False, all labs lend without terms, and no project has a home.
        is_mixed: Whether the labs have the `MIXED_MODELS`.
        rule: Replaces the router with a baseline of `bench.week`.
    """

    jobs: Sequence[LabJob]
    load: float
    has_checkpoints: bool
    lenders: tuple[str, ...] = LABS
    input_bytes: int = 0
    unreliable: tuple[str, ...] = ()
    has_homes: bool = True
    is_merged: bool = False
    is_mixed: bool = False
    rule: str = ""


def read_jobs(weeks: Sequence[int]) -> list[LabJob]:
    """Return the jobs of the fortnights that begin in these weeks."""
    with gzip.open(JOBS, "rt", encoding="utf-8") as file:
        rows = [row for row in csv.DictReader(file) if int(row["num_gpus"]) <= 8]
    jobs = []
    for lab in LABS:
        own = [row for row in rows if f"lab-{row['vc']}" == lab]
        for number, row in enumerate(own[::3]):
            work_ms = min(max(1000, round(1000 * float(row["duration_s"]))), MAX_WORK_MS)
            for week in weeks:
                submit_ms = round(1000 * float(row["submit_s"])) - week * WEEK_MS
                if 0 <= submit_ms < FORTNIGHT_MS:
                    jobs.append(LabJob(week, lab, number, submit_ms, work_ms, int(row["num_gpus"])))
    return jobs


def _project_of(lab: str) -> str:
    return f"{lab}-team"


def _spec(scenario: Scenario, lab: str, gpus: int) -> TaskSpec:
    resources = Resources(accelerators=Accelerators(count=gpus)).filled()
    spec = TaskSpec(run=RunSpec(command=("true",)), resources=resources)
    if scenario.has_checkpoints:
        checkpoint = CheckpointSpec(size=20 * GB, write_time=30_000)
        spec = changed(spec, checkpoint=checkpoint, tolerance=Tolerance(interruptible=True))
    if size := scenario.input_bytes:
        item = DataItem(name="data", uri=f"s3://{lab}/data", size=size, at=(lab,))
        spec = changed(spec, data=(item,))
    return with_defaults(spec)


def _node_count(scenario: Scenario, lab: str, jobs: Sequence[LabJob]) -> int:
    gpus = sum(job.work_ms * job.gpus for job in jobs if job.lab == lab) / FORTNIGHT_MS
    return max(1, round(gpus / scenario.load / 8))


def _region(scenario: Scenario, lab: str, jobs: Sequence[LabJob]) -> RegionSnapshot:
    lending = policies.initial_lending(_project_of(lab))
    if lab in scenario.lenders:
        lending = changed(lending, projects=tuple(map(_project_of, LABS)))
    node = node_with(MIXED_MODELS[lab]) if scenario.is_mixed else NODE
    return RegionSnapshot(
        name=lab,
        jurisdiction="DE",
        nodes=(NodeGroup(count=_node_count(scenario, lab, jobs), capability=node),),
        lending=changed(lending, revision=1) if scenario.has_homes else Lending(),
        bandwidth=ASSUMED_BANDWIDTH,
        failures_per_hour=FAILURES_PER_HOUR if lab in scenario.unreliable else 0.0,
    )


def _project(scenario: Scenario, lab: str) -> Project:
    trust = reduce(policies.trust_with, scenario.lenders, policies.initial_trust(lab))
    return Project(id=_project_of(lab), trust=trust, home=lab if scenario.has_homes else "")


def _snapshot(scenario: Scenario, jobs: Sequence[LabJob]) -> TwinSnapshot:
    regions = [_region(scenario, lab, jobs) for lab in LABS]
    if scenario.is_merged:
        nodes = tuple(group for region in regions for group in region.nodes)
        regions = [changed(regions[0], nodes=nodes)]
    kinds = sorted({(job.lab, job.gpus) for job in jobs})
    arrivals = (
        Arrival(
            name=str(index),
            project=_project_of(job.lab),
            spec=kinds.index((job.lab, job.gpus)),
            submit_ms=job.submit_ms,
            work_ms=job.work_ms,
        )
        for index, job in enumerate(jobs)
    )
    return TwinSnapshot(
        source="philly",
        start_ms=1_506_000_000_000,
        duration_ms=FORTNIGHT_MS,
        regions=tuple(regions),
        specs=tuple(_spec(scenario, lab, gpus) for lab, gpus in kinds),
        arrivals=tuple(arrivals),
        projects=tuple(_project(scenario, lab) for lab in LABS),
    )


def _with_gavel_speeds(jobs: Sequence[LabJob]) -> TrueConditions:
    """Give each job the speeds of a random training of its size, relative to its lab's model."""
    trainings = read_gavel_jobs()
    speeds = {}
    for index, job in enumerate(jobs):
        gpus = 1 << (job.gpus - 1).bit_length()  # Gavel has measured only powers of two.
        rng = random.Random(f"{job.lab}/{job.number}")
        measured = rng.choice([each for each in trainings if each.gpus == gpus]).speeds
        own = measured[MIXED_MODELS[job.lab]]
        speeds[str(index)] = {model: speed / own for model, speed in measured.items()}
    return TrueConditions(speeds=speeds)


def simulate(scenario: Scenario, free: dict[int, list[int]] | None = None) -> Results:
    """Simulate each fortnight until its last job has ended.

    `free` receives the most free GPUs on any one node, by week and for each `SAMPLE_MS`.
    """
    results: dict[LabJob, TaskResult] = {}
    for week in sorted({job.week for job in scenario.jobs}):
        jobs = [job for job in scenario.jobs if job.week == week]
        snapshot = _snapshot(scenario, jobs)
        conditions = _with_gavel_speeds(jobs) if scenario.is_mixed else AS_DECLARED
        simulation = FederationSimulation(snapshot, seed=1, conditions=conditions)
        if scenario.rule:
            pin_runs(simulation, snapshot, scenario.rule)
        while free is not None and not simulation.is_done:
            simulation.run_until(len(free.setdefault(week, [])) * SAMPLE_MS)
            free[week].append(_largest_free_block(simulation))
        simulation.run_until()
        results |= {jobs[int(result.name)]: result for result in simulation.results()}
    return results


def _largest_free_block(simulation: FederationSimulation) -> int:
    classes = (each for region in simulation.regions.values() for each in region.pool.classes())
    return max((size for c in classes for size, nodes in c.free_blocks.items() if nodes), default=0)


def _idle_wait_s(job: LabJob, result: TaskResult, free: Sequence[int]) -> float:
    """Return for how much of its time in queues a node of some lab had enough GPUs free."""
    since = (result.submit_ms, *(run.end_ms for run in result.runs))
    samples = (
        free[at]
        for since_ms, run in zip(since, result.runs, strict=False)
        for at in range(since_ms // SAMPLE_MS + 1, -(-run.start_ms // SAMPLE_MS))
    )
    return sum(gpus >= job.gpus for gpus in samples) * SAMPLE_MS / 1000


def backfill_wait_h(scenario: Scenario) -> float:
    """Return the mean wait under EASY backfill with fair share, in one cluster or in each lab."""
    clusters = [LABS] if scenario.is_merged else [(lab,) for lab in LABS]
    waits_ms: list[int] = []
    for week, labs in product({job.week for job in scenario.jobs}, clusters):
        jobs = [job for job in scenario.jobs if job.week == week and job.lab in labs]
        specs = [
            JobSpec(
                name=f"{job.lab}-{job.number}",
                project=job.lab,
                submit_ms=job.submit_ms,
                work_ms=job.work_ms,
                resources=ResourceRequest(cpu=0, memory=0, disk=0, devices=job.gpus),
            )
            for job in sorted(jobs, key=lambda job: job.submit_ms)
        ]
        nodes = sum(_node_count(scenario, lab, jobs) for lab in labs)
        waits_ms += (each.waited_ms for each in BASELINES["easy_fair_share"](specs, nodes).run())
    return fmean(waits_ms) / HOUR_MS


def _wait_h(results: Results) -> float:
    return fmean(result.waited_ms for result in results.values()) / HOUR_MS


def _completion_ms(result: TaskResult) -> int:
    assert result.ended_ms is not None, f"job {result.name} has not succeeded"
    return result.ended_ms - result.submit_ms


def _completion_h(results: Results) -> float:
    return fmean(map(_completion_ms, results.values())) / HOUR_MS


def _delay_h(results: Results) -> float:
    return _completion_h(results) - fmean(job.work_ms for job in results) / HOUR_MS


def _ends_later(shared: Results, alone: Results) -> float:
    """Return the share of the jobs that end over an hour later than alone."""
    return fmean(
        _completion_ms(shared[job]) > _completion_ms(alone[job]) + HOUR_MS for job in shared
    )


def _held_gpu_h(results: Results) -> float:
    runs = (run for result in results.values() for run in result.runs)
    return sum((run.end_ms - run.start_ms) * run.devices for run in runs) / HOUR_MS


def _lost_gpu_h(results: Results) -> float:
    """Return all held time but the work of finished jobs. It includes saves and restores."""
    done_ms = sum(job.work_ms * job.gpus for job, result in results.items() if result.ended_ms)
    return _held_gpu_h(results) - done_ms / HOUR_MS


def _count_worse(shared: Results, alone: Results, group: Callable[[LabJob], object]) -> int:
    delays = defaultdict(list)
    for job, result in shared.items():
        delays[group(job)].append(_completion_ms(result) - _completion_ms(alone[job]))
    return sum(fmean(delays_ms) > WORSE_MS for delays_ms in delays.values())


def _of_lab(results: Results, lab: str) -> Results:
    return {job: result for job, result in results.items() if job.lab == lab}


def compare(shared: Results, alone: Results, prefix: str = "") -> Iterator[Figure]:
    """Yield the figures of a set-up against the same labs alone."""
    later = (
        r.runs[0].start_ms > alone[job].runs[0].start_ms + LATER_MS for job, r in shared.items()
    )
    worse = _count_worse(shared, alone, lambda job: (job.week, job.lab))
    fortnights = len({(job.week, job.lab) for job in shared})
    yield Figure(f"{prefix}wait", _wait_h(shared), "h")
    yield Figure(f"{prefix}completion", _completion_h(shared), "h")
    yield Figure(f"{prefix}wait_vs_alone", _wait_h(shared) / _wait_h(alone), "ratio")
    yield Figure(f"{prefix}delay_vs_alone", _delay_h(shared) / _delay_h(alone), "ratio")
    yield Figure(f"{prefix}ends_later_than_alone", _ends_later(shared, alone), "of jobs")
    yield Figure(f"{prefix}later_than_alone", fmean(later), "of jobs")
    yield Figure(f"{prefix}worse_lab_fortnights", worse, f"of {fortnights}")
    yield Figure(f"{prefix}worse_labs", _count_worse(shared, alone, lambda job: job.lab), "labs")
    yield Figure(f"{prefix}wasted_share", _lost_gpu_h(shared) / _held_gpu_h(shared), "of GPU time")


def _mixed(scenario: Scenario) -> Iterator[Figure]:
    """Compare labs with different models. A job on a faster one has a negative delay."""
    scenario = replace(scenario, is_mixed=True)
    alone = simulate(replace(scenario, lenders=()))
    free: dict[int, list[int]] = {}
    shared = simulate(scenario, free)
    idle_s = [_idle_wait_s(job, result, free[job.week]) for job, result in shared.items()]
    ratios = (_completion_h(_of_lab(shared, x)) / _completion_h(_of_lab(alone, x)) for x in LABS)
    yield Figure("idle_wait_p99_s", quantile(idle_s, 0.99), "s")
    yield Figure("mixed_completion", _completion_h(shared), "h")
    yield Figure("worst_lab_vs_alone_mixed", max(ratios), "ratio")
    yield Figure("worse_labs_mixed", _count_worse(shared, alone, lambda job: job.lab), "labs")
    yield Figure("ends_later_than_alone_mixed", _ends_later(shared, alone), "of jobs")
    for lab, model in MIXED_MODELS.items():
        hours = _completion_h(_of_lab(shared, lab))
        compared = f"{model}; alone: {_completion_h(_of_lab(alone, lab)):.2f}"
        yield Figure(f"{lab}_completion_mixed", hours, "h", compared)


def _other_loads(scenario: Scenario) -> Iterator[Figure]:
    for percent in (50, 90):
        setup = replace(scenario, load=percent / 100)
        yield from compare(simulate(setup), simulate(replace(setup, lenders=())), f"load{percent}_")


def _release(options: argparse.Namespace, ours: Mapping[str, float]) -> Iterator[Figure]:
    """Yield the main figures of 0.7 for the same jobs."""
    parts = [part for part in ("sharing", "mixed") if part in options.only] or ["sharing"]
    command = ["-m", "bench.sharing", "-o", "json", "--only", *parts, f"--load={options.load}"]
    command += ["--jobs", *options.jobs, "--weeks", *map(str, options.weeks)]
    with release_tree("sharing", "gavel") as tree:
        old = figures_of(tree, command)
    units = {
        "delay_vs_alone": "ratio",
        "ends_later_than_alone": "of jobs",
        "wasted_share": "of GPU time",
        "idle_wait_p99_s": "s",
        "worst_lab_vs_alone_mixed": "ratio",
    }
    for suffix in (SUFFIXES[kind] for kind in options.jobs):
        for name, unit in units.items():
            if name + suffix in old:
                yield Figure(f"v0_7_{name}{suffix}", old[name + suffix], unit)
        if (mean := f"mixed_completion{suffix}") in old:
            metric = f"mixed_completion_vs_0_7{suffix}"
            yield Figure(metric, ours[mean] / old[mean], "ratio", TARGETS.get(metric, ""))


def _free_rider(scenario: Scenario, shared: Results) -> Iterator[Figure]:
    """Let each lab in turn borrow without lending, and compare its jobs with those of a lender."""
    riding: dict[LabJob, TaskResult] = {}
    for lab in LABS:
        lenders = tuple(other for other in LABS if other != lab)
        riding |= _of_lab(simulate(replace(scenario, lenders=lenders)), lab)
    for name, hours in (("wait", _wait_h), ("completion", _completion_h)):
        yield Figure(f"free_rider_{name}", hours(riding), "h", f"as a lender: {hours(shared):.2f}")


def _unreliable(scenario: Scenario) -> Iterator[Figure]:
    """Compare routers. `no_homes` and `least_loaded` have the same policies, without reclaims."""
    scenario = replace(scenario, unreliable=LABS[:2])
    setups = {
        "alone": replace(scenario, lenders=()),
        "homes": scenario,
        "no_homes": replace(scenario, has_homes=False),
        "least_loaded": replace(scenario, has_homes=False, rule="least_loaded"),
    }
    for name, setup in setups.items():
        results = simulate(setup)
        # An interruption uses no attempt, so a job's first try ends only with a failure.
        first_try = (
            result.ended_ms is not None and all(run.outcome != Outcome.LOST for run in result.runs)
            for result in results.values()
        )
        successes = (result.ended_ms is not None for result in results.values())
        yield Figure(f"unreliable_{name}_lost_gpu_hours", _lost_gpu_h(results), "GPU-h")
        yield Figure(f"unreliable_{name}_first_try_success", fmean(first_try), "of jobs")
        yield Figure(f"unreliable_{name}_success", fmean(successes), "of jobs")
        yield Figure(f"unreliable_{name}_wait", _wait_h(results), "h")


def figures(scenario: Scenario, parts: Sequence[str]) -> Iterator[Figure]:
    """Yield the figures of the named parts."""
    alone = cache(lambda: simulate(replace(scenario, lenders=())))
    shared = cache(lambda: simulate(scenario))
    if "sharing" in parts:
        yield Figure("alone_wait", _wait_h(alone()), "h")
        yield Figure("alone_completion", _completion_h(alone()), "h")
        yield from compare(shared(), alone())
    if "mixed" in parts:
        yield from _mixed(scenario)
    if "loads" in parts:
        yield from _other_loads(scenario)
    if "merged" in parts:
        merged = simulate(replace(scenario, has_homes=False, is_merged=True))
        yield from compare(merged, alone(), "merged_")
    if "backfill" in parts and not scenario.has_checkpoints:  # It never interrupts a job.
        merged_h = backfill_wait_h(replace(scenario, is_merged=True))
        yield Figure("backfill_alone_wait", backfill_wait_h(scenario), "h")
        yield Figure("backfill_merged_wait", merged_h, "h")
    if "inputs" in parts:
        yield from compare(simulate(replace(scenario, input_bytes=50 * GB)), alone(), "inputs_")
    if "free_rider" in parts:
        yield from _free_rider(scenario, shared())
    if "unreliable" in parts:
        yield from _unreliable(scenario)


def main() -> int:
    """Run the study."""
    parts = (
        "sharing",
        "mixed",
        "loads",
        "merged",
        "backfill",
        "inputs",
        "free_rider",
        "unreliable",
        "release",
    )
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    parser.add_argument("--only", nargs="+", choices=parts, default=parts)
    parser.add_argument("--weeks", nargs="+", type=int, default=(3, 5, 7, 9, 11))
    parser.add_argument("--jobs", nargs="+", choices=SUFFIXES, default=tuple(SUFFIXES))
    parser.add_argument("--load", type=float, default=0.7)
    options = parser.parse_args()
    require(JOBS, *([THROUGHPUTS] if "mixed" in options.only else []))
    if "release" in options.only:
        require_release("--only without `release`")
    jobs = read_jobs(options.weeks)
    out = Report("sharing", options.output == "json", digits=4)
    out.add(Figure("jobs", len(jobs), "jobs"))
    ours = {}
    for suffix in (SUFFIXES[kind] for kind in options.jobs):
        scenario = Scenario(jobs=jobs, load=options.load, has_checkpoints=bool(suffix))
        for figure in figures(scenario, options.only):
            metric = figure.metric + suffix
            ours[metric] = figure.value
            target = TARGETS.get(metric, figure.compared_with)
            out.add(replace(figure, metric=metric, compared_with=target))
    if "release" in options.only:
        for figure in _release(options, ours):
            out.add(figure)
    return 0


if __name__ == "__main__":
    sys.exit(main())
