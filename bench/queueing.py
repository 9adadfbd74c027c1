"""Waits and completion times of a job trace under the production scheduler and six baselines.

    python -m bench.queueing --jobs .data/traces/philly_jobs.csv.gz    # about 5 minutes

The trace has the columns submit_s, duration_s, num_gpus and vc, and optionally name. Each group
(vc) is a project of weight 1. Every full window is replayed on an empty pool of nodes with eight
devices, sized so that the submitted work is `--load` times the capacity of the window. Jobs run to
their ends, so the load within the window is lower; it is printed. The defaults were chosen on the
first two windows, so the summary is the mean of the others.

Intertie knows no durations, and runs with default settings:

- short_first: default tasks, which cannot be preempted.
- arrival: the same with `queue.order = "arrival"`.
- interruptible: all jobs save their work when preempted, and restart in `--restart` seconds.

The baselines are in `bench/queueing_baselines.py`. Two have a fair share, as Intertie does:

- easy_fair_share: EASY backfill with the true durations.
- sjf: the shortest job first, with the true durations.

The others ignore projects, so one project can take the whole pool:

- easy, sjf_no_shares: the same two without fair share.
- fewest_gpus: the smallest job first.
- las: preemptive least attained service, with the same restart time.
"""

import argparse
import csv
import gzip
import math
import sys
from collections.abc import Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from statistics import fmean

if not __package__:  # Also work as `python bench/queueing.py`.
    sys.path[0] = str(Path(__file__).resolve().parents[1])

from bench.datasets import DATA
from bench.harness import Figure, Report, quantile, require
from bench.one_region import JobResult, JobSpec, Simulation
from bench.one_region_checks import NoDelayByBackfill, NoOversubscription
from bench.queueing_baselines import BASELINES, NODE_DEVICES, devices_of
from intertie.base.values import changed
from intertie.model.pool import Device, NodeCapability, ResourceRequest
from intertie.rules.scheduling.order import OrderMode, OrderPolicy
from intertie.rules.scheduling.settings import QueuePolicy

PHILLY = DATA / "traces" / "philly_jobs.csv.gz"
DAY_MS, HOUR_MS, GIB = 86_400_000, 3_600_000, 1 << 30
NODE = NodeCapability(
    cpu=64_000,
    memory=512 * GIB,
    disk=1024 * GIB,
    architecture="x86_64",
    devices=tuple(
        Device(index=i, uuid=str(i), vendor="nvidia", model="P100") for i in range(NODE_DEVICES)
    ),
)
SIZES = {"1": range(1, 2), "2_4": range(2, 5), "5_8": range(5, 9), "9_up": range(9, 1 << 20)}
"""Job sizes in devices."""
POLICIES = ("interruptible", "short_first", "arrival", *BASELINES)
TUNING_WINDOWS = 2
_MIN_JOBS = 0.01
"""A window with less than this part of the busiest one's jobs is not full. The first two weeks of
Philly have only the 22 jobs that were still running when the recording began."""
RATIOS = {
    "jct_vs_sjf": ("jct", "interruptible", "sjf"),
    "jct_vs_sjf_no_shares": ("jct", "interruptible", "sjf_no_shares"),
    "jct_vs_las": ("jct", "interruptible", "las"),
    "wait_vs_easy": ("wait", "short_first", "easy"),
    "wait_vs_easy_fair_share": ("wait", "short_first", "easy_fair_share"),
    "wait_vs_fewest_gpus": ("wait", "short_first", "fewest_gpus"),
    "wait_vs_sjf": ("wait", "short_first", "sjf"),
    "wait_vs_sjf_no_shares": ("wait", "short_first", "sjf_no_shares"),
    "gpu_weighted_wait_vs_easy": ("gpu_weighted_wait", "short_first", "easy"),
}
"""The measure of each ratio, and the two policies that it compares."""
Results = Mapping[str, Mapping[str, float]]
"""The result of `measure` for each policy."""


@dataclass(frozen=True)
class Workload:
    """The jobs of one window, with times from its start, and the number of nodes."""

    jobs: Sequence[JobSpec]
    nodes: int
    window_ms: int
    day: float

    @property
    def real_load(self) -> float:
        """The part of the window's capacity that would be used in it if no job waited."""
        work = (devices_of(j) * min(j.work_ms, self.window_ms - j.submit_ms) for j in self.jobs)
        return sum(work) / (self.nodes * NODE_DEVICES * self.window_ms)


def _request(devices: int) -> ResourceRequest:
    """Spread a job evenly over as few nodes as possible."""
    nodes = math.ceil(devices / NODE_DEVICES)
    each = math.ceil(devices / nodes)
    return ResourceRequest(
        cpu=4_000 * each, memory=32 * GIB * each, disk=GIB, devices=each, nodes=nodes
    )


def read_trace(path: Path, restart_s: int = 60, *, one_project: bool = False) -> list[JobSpec]:
    """Return the jobs that use devices, oldest first. Raises KeyError for a missing column."""
    with (gzip.open if path.suffix == ".gz" else open)(path, "rt", encoding="utf-8") as file:
        rows = sorted(csv.DictReader(file), key=lambda row: float(row["submit_s"]))
    jobs = [
        JobSpec(
            name=f"{number:07d}",
            task_name=row.get("name", ""),
            project="default" if one_project else row["vc"],
            submit_ms=round(float(row["submit_s"]) * 1000),
            work_ms=max(1, round(float(row["duration_s"]) * 1000)),
            resources=_request(int(row["num_gpus"])),
            restart_ms=restart_s * 1000,
        )
        for number, row in enumerate(rows)
        if int(row["num_gpus"]) > 0
    ]
    if not jobs:
        raise ValueError("no job uses a device")
    return jobs


def window(trace: Sequence[JobSpec], day: float, days: float = 14, load: float = 0.9) -> Workload:
    """Return the jobs that are submitted in `days` from `day`, on a pool for this load."""
    start_ms, window_ms = round(day * DAY_MS), round(days * DAY_MS)
    inside = (job for job in trace if 0 <= job.submit_ms - start_ms < window_ms)
    jobs = [changed(job, submit_ms=job.submit_ms - start_ms) for job in inside]
    work = sum(job.work_ms * devices_of(job) for job in jobs)
    nodes = round(work / window_ms / load / NODE_DEVICES)
    return Workload(jobs, max([nodes, *(job.resources.nodes for job in jobs)]), window_ms, day)


def full_windows(trace: Sequence[JobSpec], days: float = 14, load: float = 0.9) -> list[Workload]:
    """Return all full windows, or the whole trace if it is shorter than one."""
    first = trace[0].submit_ms / DAY_MS
    span = (trace[-1].submit_ms + 1) / DAY_MS - first
    days = min(days, span)
    windows = [window(trace, first + n * days, days, load) for n in range(int(span / days))]
    busiest = max(len(each.jobs) for each in windows)
    return [each for each in windows if len(each.jobs) >= _MIN_JOBS * busiest]


def simulate(workload: Workload, policy: str) -> list[JobResult]:
    """Run a workload under one of `POLICIES`."""
    if policy in BASELINES:
        return BASELINES[policy](workload.jobs, workload.nodes).run()
    jobs = [changed(job, interruptible=policy == "interruptible") for job in workload.jobs]
    order = OrderPolicy(mode=OrderMode.ARRIVAL) if policy == "arrival" else OrderPolicy()
    nodes = {f"n{number:04d}": NODE for number in range(workload.nodes)}
    simulation = Simulation(nodes, jobs, QueuePolicy(order=order))
    return simulation.run((NoOversubscription(), NoDelayByBackfill()))


def measure(workload: Workload, policy: str) -> dict[str, float]:
    """Simulate a policy, and return its times in hours and its counts of preemptions."""
    results = simulate(workload, policy)
    waits = [result.waited_ms / HOUR_MS for result in results]
    sizes = [devices_of(result.spec) for result in results]
    found = {
        "jct": fmean(result.completion_ms for result in results) / HOUR_MS,
        "wait": fmean(waits),
        "gpu_weighted_wait": fmean(waits, sizes),
        "max_wait": max(waits),
        "preemptions": fmean(result.runs - 1 for result in results),
        "max_preemptions": max(result.runs - 1 for result in results),
    }
    for name, members in SIZES.items():
        if own := [wait for wait, size in zip(waits, sizes, strict=True) if size in members]:
            found[f"wait_{name}_gpu"] = fmean(own)
            found[f"p99_wait_{name}_gpu"] = quantile(own, 0.99)
    return found


def compare(workload: Workload, processes: int = 2) -> Results:
    """Measure all policies on one window."""
    print(f"simulating the window from day {workload.day:g}", file=sys.stderr, flush=True)
    with ProcessPoolExecutor(processes) as pool:
        measured = pool.map(measure, [workload] * len(POLICIES), POLICIES)
        return dict(zip(POLICIES, measured, strict=True))


def summarise(windows: Sequence[Results]) -> Results:
    """Return the mean of each measure over the windows, or the largest of the maxima."""
    summary: dict[str, dict[str, float]] = {policy: {} for policy in POLICIES}
    for policy, row in summary.items():
        for name in dict.fromkeys(name for each in windows for name in each[policy]):
            values = [each[policy][name] for each in windows if name in each[policy]]
            row[name] = max(values) if name.startswith("max_") else fmean(values)
    return summary


def _report_ratios(report: Report, windows: Sequence[Results], suffix: str, about: str) -> None:
    for metric, (name, ours, baseline) in RATIOS.items():
        pairs = [(each[ours][name], each[baseline][name]) for each in windows]
        ratios = [own / theirs for own, theirs in pairs if theirs]
        if not ratios:
            print(f"no {metric}{suffix}: no job waits under {baseline}", file=sys.stderr)
            continue
        means = " against ".join(f"{fmean(side):.2f} h" for side in zip(*pairs, strict=True))
        note = f"{means}; {about}"
        if len(ratios) < len(pairs):
            note += f", except {len(pairs) - len(ratios)} in which no job waits under {baseline}"
        report.add(Figure(metric + suffix, fmean(ratios), "ratio", note))


def _report(report: Report, workloads: Sequence[Workload], processes: int) -> None:
    tuning = TUNING_WINDOWS if len(workloads) > TUNING_WINDOWS else 0
    windows = []
    for number, workload in enumerate(workloads):
        suffix, jobs = f"_day_{workload.day:g}", workload.jobs
        projects = len({job.project for job in jobs})
        pool = f"{len(jobs)} jobs of {projects} projects on {workload.nodes * NODE_DEVICES} devices"
        windows.append(compare(workload, processes))
        report.add(Figure(f"load{suffix}", workload.real_load, "ratio", pool))
        _report_ratios(report, windows[-1:], suffix, "tuning" if number < tuning else "reported")
    for policy, row in summarise(windows[tuning:]).items():
        for name, value in row.items():
            report.add(Figure(f"{policy}_{name}", value, "per job" if "preempt" in name else "h"))
    days = ", ".join(f"{each.day:g}" for each in workloads[tuning:])
    _report_ratios(report, windows[tuning:], "", f"mean of the ratios from days {days}")


def main() -> None:
    """Print the figures."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--jobs", type=Path, default=PHILLY, metavar="CSV", help="may be gzipped")
    parser.add_argument("--start-day", type=float, help="replay only the window from this day")
    parser.add_argument("--days", type=float, default=14, help="the length of a window")
    parser.add_argument("--load", type=float, default=0.9)
    parser.add_argument("--restart", type=int, default=60, metavar="SECONDS")
    parser.add_argument("--one-project", action="store_true", help="ignore the column vc")
    parser.add_argument("--processes", type=int, default=2)
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    options = parser.parse_args()
    require(options.jobs)
    if min(options.days, options.load, options.processes) <= 0 or options.restart < 0:
        parser.error("--days, --load and --processes must be positive, and --restart at least 0")
    try:
        trace = read_trace(options.jobs, options.restart, one_project=options.one_project)
    except KeyError as missing:
        remedy = "; pass --one-project" if missing.args == ("vc",) else ""
        parser.error(f"--jobs: the column {missing} is missing{remedy}")
    except (OSError, ValueError) as problem:
        parser.error(f"--jobs: {problem}")
    if options.start_day is None:
        workloads = full_windows(trace, options.days, options.load)
    else:
        workloads = [window(trace, options.start_day, options.days, options.load)]
    if not workloads[0].jobs:
        parser.error("--start-day: no job is submitted in this window")
    _report(Report("queueing", options.output == "json"), workloads, options.processes)


if __name__ == "__main__":
    main()
