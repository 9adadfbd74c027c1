"""Compare three routers on one week of real job arrivals: `python -m bench.week [-o json]`.

The twin simulates the week. A baseline pins each run to the permitted region that its rule prefers,
among those that can start it at once if there are any.

- Measured: the single-node jobs of a week of the Philly trace (Jeon et al., ATC 2019), and the
  published round-trip times and prices (2026-06-18) of 50 Azure regions.
- Synthetic, from one seed: region sizes, failure rates, and the constraints and origins of jobs.

`illegal` counts runs that violate a residency or latency limit, by a check of its own. `mean` and
`p95` are times from submission to success, over the jobs that succeed with every router.
"""

import csv
import gzip
import json
import random
import sys
from collections.abc import Iterable, Sequence
from statistics import fmean

from bench.datasets import DATA
from bench.harness import Figure, quantile, report, require
from intertie.base.values import changed
from intertie.billing.pricing.prices import PriceList
from intertie.model.features import declared_features
from intertie.model.meters import DEVICE_METER
from intertie.model.money import NANOS, Money
from intertie.model.pool import Device, NodeCapability
from intertie.model.spec import (
    Accelerators,
    CheckpointSpec,
    Latency,
    Residency,
    Resources,
    RunSpec,
    TaskSpec,
    Tolerance,
)
from intertie.model.task import Task
from intertie.model.validate import resource_requests
from intertie.rules.scheduling.snapshot import Arrival, NodeGroup, RegionSnapshot, TwinSnapshot
from regional.domain.jobs.job import Job
from twin.workload.federation import FederationSimulation
from twin.workload.results import TaskResult

NODE = NodeCapability(
    cpu=96_000,
    memory=768 << 30,
    disk=1 << 42,
    architecture="x86_64",
    devices=tuple(
        Device(index=n, uuid=f"gpu-{n}", vendor="nvidia", model="A100", memory=80 << 30)
        for n in range(8)
    ),
    features=declared_features(),
)
JOBS = DATA / "traces" / "philly_jobs.csv.gz"
ROUND_TRIPS = DATA / "regions" / "rtt_ms.csv.gz"
COUNTRIES = DATA / "residency" / "region_jurisdiction.csv"
PRICES = DATA / "prices" / "gpu_prices_by_region.csv"
FILES = (JOBS, ROUND_TRIPS, COUNTRIES, PRICES)
WEEK = 5
"""Week of the trace, counted from 0. It is the second busiest and not dominated by one user."""
WEEK_S = 7 * 86_400
LOAD = 0.75
EU = ("DE", "ES", "FR", "IE", "IT", "NL", "PL", "SE")
RULES = ("least_loaded", "best_advertised")
UNITS = {
    "illegal": "runs",
    "success": "%",
    "runs": "runs per job",
    "mean": "min",
    "p95": "min",
    "wait": "min",
    "cost": "USD per job",
}


def load(seed: int = 1) -> TwinSnapshot:
    """Read the measured data and generate the rest."""
    with gzip.open(JOBS, "rt", encoding="utf-8") as file:
        rows = [
            (float(row["submit_s"]) % WEEK_S, float(row["duration_s"]), gpus, row["vc"])
            for row in csv.DictReader(file)
            if float(row["submit_s"]) // WEEK_S == WEEK and (gpus := int(row["num_gpus"])) <= 8
        ]
    rng = random.Random(seed)
    regions = _regions(rng, sum(work_s * gpus for _, work_s, gpus, _ in rows) / WEEK_S / LOAD / 8)
    homes = {group: rng.sample(regions, 3) for group in sorted({row[3] for row in rows})}
    specs, arrivals = [], []
    for n, (at_s, work_s, gpus, group) in enumerate(sorted(rows)):
        specs.append(_spec(rng.random(), gpus, group, rng.choice(homes[group]).name))
        times = {"submit_ms": round(1000 * at_s), "work_ms": round(1000 * max(work_s, 1))}
        arrivals.append(
            changed(Arrival(name=str(n), project="study", spec=n, submit_ms=0, work_ms=0), **times)
        )
    return TwinSnapshot(
        source="philly",
        start_ms=1_506_000_000_000,
        duration_ms=1000 * WEEK_S,
        regions=tuple(regions),
        specs=tuple(specs),
        arrivals=tuple(arrivals),
    )


def _spec(draw: float, gpus: int, group: str, origin: str) -> TaskSpec:
    within = EU if draw < 0.2 else ("US",) if draw < 0.4 else ()
    return TaskSpec(
        name=f"group-{group}",
        run=RunSpec(command=("true",)),
        resources=Resources(accelerators=Accelerators(count=gpus)).filled(),
        residency=Residency(within=within, not_within=("US",) if 0.4 <= draw < 0.5 else ()),
        latency=Latency(origin=origin, max_rtt=100) if draw > 0.85 else None,
        checkpoint=CheckpointSpec(interval=3_600_000),
        tolerance=Tolerance(max_attempts=4),
    )


def _regions(rng: random.Random, nodes: float) -> list[RegionSnapshot]:
    rtt, countries, (prices, offered) = _round_trips(), _countries(), _prices()
    names = sorted({name for pair in rtt for name in pair})
    total = sum(1 + offered.get(name, 0) for name in names)
    poor, regions = set(rng.sample(names, len(names) // 6)), []
    for name in names:
        count = max(1, round(nodes * (1 + offered.get(name, 0)) / total))
        rate = Money.of_nanos("USD", round(prices.get(name, 0) * NANOS))
        tariff = json.dumps(PriceList(name, "USD", 2, {DEVICE_METER: rate}).to_fields())
        region = RegionSnapshot(
            name=name,
            jurisdiction=countries[name],
            nodes=(NodeGroup(count=count, capability=NODE),),
            tariff=tariff if name in prices else "",
            failures_per_hour=10
            ** (rng.uniform(-2, -1.3) if name in poor else rng.uniform(-3.7, -2.5)),
            rtt_ms={origin: ms for (origin, to), ms in rtt.items() if to == name},
        )
        regions.append(region)
    return regions


def is_allowed(spec: TaskSpec, region: RegionSnapshot) -> bool:
    """Check a job's residency and latency limits, independently of the production code."""
    bounds, latency = spec.residency, spec.latency
    return (
        (not bounds.within or region.jurisdiction in bounds.within)
        and region.jurisdiction not in bounds.not_within
        and (latency is None or region.rtt_ms.get(latency.origin, 1e9) <= latency.max_rtt)
    )


def pin_runs(simulation: FederationSimulation, snapshot: TwinSnapshot, rule: str) -> None:
    """Replace the router's choice with a rule that sees the current state of all regions."""

    def gpus(jobs: Iterable[Job]) -> int:
        return sum(job.resources.devices for job in jobs)

    def score(region: RegionSnapshot) -> float:
        pool = simulation.regions[region.name].pool
        running = (run.job for run in pool.running.by_key.values())
        if rule == "least_loaded":
            return (gpus(running) + gpus(pool.queue.jobs.values())) / pool.size.devices
        return gpus(running) - pool.size.devices

    def must_wait(spec: TaskSpec, region: RegionSnapshot) -> bool:
        # Reserved devices look free, so a rule alone would keep choosing a blocked region.
        pool = simulation.regions[region.name].pool
        return bool(pool.queue) or not pool.nodes.fits(resource_requests(spec)[0])

    classes, chosen = simulation.router.classes, dict[tuple[str, int], str]()
    class_of = classes.of_task

    def pinned(task: Task) -> Task:
        spec, key = task.spec, (task.id, sum(run.outcome is not None for run in task.runs))
        if spec is not None and key not in chosen:
            allowed = (region for region in snapshot.regions if is_allowed(spec, region))
            chosen[key] = min(allowed, key=lambda each: (must_wait(spec, each), score(each))).name
        return changed(task, pinned_region=chosen[key])

    classes.of_task = lambda task: class_of(pinned(task))  # type: ignore[method-assign]  # the baseline


def results(snapshot: TwinSnapshot) -> dict[str, list[TaskResult]]:
    """Return the result of every job, by router."""
    found = {}
    for name in ("intertie", *RULES):
        simulation = FederationSimulation(snapshot, seed=2)
        if name in RULES:
            pin_runs(simulation, snapshot, name)
        simulation.run_until()
        found[name] = simulation.results()
        print(f"simulated {name}", file=sys.stderr)
    return found


def table(snapshot: TwinSnapshot) -> dict[str, dict[str, float]]:
    """Return the figures of all routers."""
    ended, regions = results(snapshot), {region.name: region for region in snapshot.regions}
    shared = set.intersection(*({t.name for t in tasks if t.ended_ms} for tasks in ended.values()))

    def row(tasks: Sequence[TaskResult]) -> dict[str, float]:
        times = [((t.ended_ms or 0) - t.submit_ms) / 60_000 for t in tasks if t.name in shared]
        runs = [(snapshot.specs[int(task.name)], run) for task in tasks for run in task.runs]
        return {
            "illegal": sum(not is_allowed(spec, regions[run.region]) for spec, run in runs),
            "success": 100 * fmean(task.ended_ms is not None for task in tasks),
            "runs": len(runs) / len(tasks),
            "mean": fmean(times),
            "p95": quantile(times, 0.95),
            "wait": fmean(task.waited_ms for task in tasks) / 60_000,
            "cost": sum(run.cost.total_nanos for _, run in runs if run.cost) / NANOS / len(tasks),
        }

    return {name: row(tasks) for name, tasks in ended.items()}


def main() -> int:
    """Run the study."""
    out = report("week", __doc__ or "")
    require(*FILES)
    snapshot = load()
    nodes = sum(region.nodes[0].count for region in snapshot.regions)
    out.add(Figure("jobs", len(snapshot.arrivals), f"{nodes} nodes of 8 devices"))
    rows = table(snapshot)
    for name, found in rows.items():
        for metric, unit in UNITS.items():
            out.add(Figure(f"{name} {metric}", found[metric], unit))
    over = 100 * (rows["intertie"]["mean"] / min(found["mean"] for found in rows.values()) - 1)
    out.add(Figure("intertie_over_best", over, "% of mean completion", "target <= 2"))
    return 0


def _round_trips() -> dict[tuple[str, str], float]:
    found: dict[tuple[str, str], float] = {}
    with gzip.open(ROUND_TRIPS, "rt", encoding="utf-8") as file:
        for row in csv.DictReader(file):
            if row["cloud"] == "azure" and row["avg_or_p50_ms"]:
                found[row["src"], row["dst"]] = float(row["avg_or_p50_ms"])
    for name in {name for pair in found for name in pair}:
        found[name, name] = 1.0
    return found


def _countries() -> dict[str, str]:
    with COUNTRIES.open(encoding="utf-8") as file:
        rows = list(csv.DictReader(file))
    return {row["region"]: row["country_iso2"] for row in rows if row["cloud"] == "azure"}


def _prices() -> tuple[dict[str, float], dict[str, int]]:
    """Return each region's lowest device price and its number of device types."""
    cheapest: dict[str, float] = {}
    offered: dict[str, int] = {}
    with PRICES.open(encoding="utf-8") as file:
        for row in csv.DictReader(file):
            if row["cloud"] != "azure" or not row["on_demand_per_accelerator_h"]:
                continue
            name, price = row["region"], float(row["on_demand_per_accelerator_h"])
            cheapest[name] = min(price, cheapest.get(name, price))
            offered[name] = offered.get(name, 0) + 1
    return cheapest, offered


if __name__ == "__main__":
    sys.exit(main())
