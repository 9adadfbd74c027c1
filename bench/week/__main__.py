"""Compare six routers on one week of real job arrivals: `python -m bench.week [-o json]`.

The jobs are the single-node jobs of one week of the Philly trace. The sites are 50 Azure regions
with their published round-trip times and prices. Site sizes, failures, data and constraints are
synthetic, and every router sees the same random events.

- illegal: runs that violate residency. A `blind` router ignores residency.
- success: share of jobs that succeed within 4 runs.
- runs: mean number of runs per job.
- mean: time from submission to success, over the jobs that succeed under every router.
"""

import sys
from collections.abc import Callable, Sequence
from functools import partial

from bench.harness import Figure, Report, quantile, report
from bench.week.baselines import BaselineRouter
from bench.week.intertie_router import IntertieRouter
from bench.week.simulate import JobOutcome, Router, Week
from bench.week.world import MissingDataError, World, load

RULES = ("random", "nearest", "cheapest", "least_loaded", "best_advertised")


def results(world: World) -> dict[str, list[JobOutcome]]:
    """Return the outcome of every job, by router."""
    makers: dict[str, Callable[[Week], Router]] = {"intertie": IntertieRouter}
    for rule in RULES:
        makers[rule] = partial(BaselineRouter, rule=rule, compliant=True)
        makers[f"{rule} blind"] = partial(BaselineRouter, rule=rule, compliant=False)
    return {name: Week(world, make).run() for name, make in makers.items()}


def common_successes(ended: dict[str, list[JobOutcome]]) -> set[int]:
    """Return the jobs that succeeded under every compliant router, whose times are comparable."""
    compliant = [jobs for name, jobs in ended.items() if not name.endswith("blind")]
    return set.intersection(*({e.job.number for e in jobs if e.succeeded} for jobs in compliant))


def row(jobs: Sequence[JobOutcome], shared: set[int]) -> dict[str, float]:
    """Return the figures of one router."""
    times = [e.took_s for e in jobs if e.job.number in shared]
    waits = [e.waited_s for e in jobs]
    return {
        "illegal": sum(e.illegal for e in jobs),
        "too_far": sum(e.too_far for e in jobs),
        "success": 100 * sum(e.succeeded for e in jobs) / len(jobs),
        "runs": sum(e.tries for e in jobs) / len(jobs),
        "mean": sum(times) / len(times) / 60,
        "p95": quantile(times, 0.95) / 60,
        "wait": sum(waits) / len(waits) / 60,
        "cost": sum(e.cost for e in jobs) / len(jobs),
    }


UNITS = {
    "illegal": "runs",
    "too_far": "runs",
    "success": "%",
    "runs": "runs per job",
    "mean": "min",
    "p95": "min",
    "wait": "min",
    "cost": "USD per job",
}


def table(ended: dict[str, list[JobOutcome]]) -> dict[str, dict[str, float]]:
    """Return the figures of all routers."""
    shared = common_successes(ended)
    return {name: row(jobs, shared) for name, jobs in ended.items()}


def print_rows(out: Report, rows: dict[str, dict[str, float]]) -> None:
    """Print the figures."""
    best = min(found["mean"] for name, found in rows.items() if not name.endswith("blind"))
    for name, found in rows.items():
        metrics = ("illegal", "too_far") if name.endswith("blind") else tuple(UNITS)
        for figure in metrics:
            out.add(Figure(f"{name} {figure}", found[figure], UNITS[figure]))
    over = 100 * (rows["intertie"]["mean"] / best - 1)
    out.add(Figure("intertie_over_best", over, "% of mean completion", "target <= 2"))


def main() -> int:
    """Run the study, or skip it if its data is missing."""
    out = report("week", __doc__ or "")
    try:
        world = load()
    except MissingDataError as missing:
        print(f"skipped: {missing}")
        return 0
    nodes = sum(site.nodes for site in world.sites.values())
    out.add(Figure("jobs", len(world.jobs), f"{nodes} nodes of 8 devices"))
    out.add(Figure("left_out", 100 * world.left_out, "% of device time: jobs over one node"))
    print_rows(out, table(results(world)))
    return 0


if __name__ == "__main__":
    sys.exit(main())
