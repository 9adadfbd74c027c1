"""Compare moving for savings with routing once at submission: `python -m bench.savings [-o json]`.

The twin simulates a week with the production router and schedulers. Everything is synthetic: the
jobs, and the daily curves of price and grid intensity. The router knows the tariffs, but only the
current grid intensity. Both sides may wait for better hours. Estimates are wrong by up to 25%.

A move costs its last save or 20 s of repeated work, the copy at 1 Gbit/s, and 3 billed minutes to
start. Figures are means over the seeds, except missed deadlines, which are summed.
"""

import argparse
import json
import math
import random
import sys
from collections.abc import Mapping, Sequence
from itertools import product
from statistics import fmean

from bench.harness import Figure, Report
from bench.week import NODE
from intertie.billing.pricing.prices import PriceList, PriceRule
from intertie.billing.pricing.schedule import Schedule
from intertie.model.meters import DEVICE_METER
from intertie.model.money import NANOS
from intertie.model.spec import (
    Accelerators,
    CheckpointSpec,
    Estimate,
    Objective,
    Resources,
    RunSpec,
    TaskSpec,
    Tolerance,
)
from intertie.model.states import Outcome
from intertie.model.units import GIB, HOUR_MS, MINUTE_MS, WEEK_MS
from intertie.rules.scheduling.snapshot import Arrival, NodeGroup, RegionSnapshot, TwinSnapshot
from twin.workload.federation import FederationSimulation
from twin.workload.results import SimulatedRunResult

REGIONS = {"east": (8, 2.4, 600), "west": (6, 1.8, 400), "europe": (0, 2.2, 400)}
"""The hours by which the sun is ahead of UTC, the mean price, and the mean g CO2e/kWh with PUE."""
NODES = 2
DEVICE_KW = 0.5
LOADS = (0.4, 0.7)
_HOURS = 21 * 24
UNITS = {"cost": "EUR", "carbon": "kg", "completion": "h", "moves": "moves"}


def _wave(hour: float, peak_hour: float) -> float:
    return math.cos(math.tau * (hour - peak_hour) / 24)


def _tariff(name: str) -> str:
    """Return six prices a day, up to 30% around the mean. The afternoon is the most expensive."""
    offset, mean, _ = REGIONS[name]
    nanos = tuple(round(NANOS * mean * (1 + 0.3 * _wave(4 * n + 2 + offset, 15))) for n in range(6))
    starts = tuple(range(0, 7 * 1440, 240))
    schedule = Schedule(names=tuple("abcdef"), starts=starts, periods=tuple(range(6)) * 7)
    prices = PriceList(name, "EUR", 2, {}, (PriceRule(DEVICE_METER, nanos),), schedule)
    return json.dumps(prices.to_fields())


def _grid(name: str, seed: int) -> list[float]:
    """Return hourly intensities: 40% lower at noon and higher at midnight, with random weather."""
    rng = random.Random(f"{name}/{seed}")
    offset, _, mean = REGIONS[name]
    weather = 0.0
    values = []
    for hour in range(_HOURS):
        weather = 0.9 * weather + rng.gauss(0, 0.06)
        values.append(mean * (1 - 0.4 * _wave(hour + offset, 12)) * math.exp(weather))
    return values


def workload(objective: Objective, load: float, seed: int) -> TwinSnapshot:
    """Return jobs of 1 to 48 hours. Half have a deadline, and half save when they are stopped."""
    rng = random.Random(seed)
    specs: list[TaskSpec] = []
    arrivals = []
    left_ms = load * len(REGIONS) * NODES * 8 * WEEK_MS
    while left_ms > 0:
        work_ms = round(HOUR_MS * min(48, max(1, rng.lognormvariate(math.log(10), 0.8))))
        devices = rng.choice((2, 4, 8))
        left_ms -= work_ms * devices
        deadline_ms = round(work_ms * rng.uniform(1.5, 4)) * rng.randrange(2)
        size, write_ms = rng.choice(((2, 0), (5, 0), (20, 30_000), (100, 120_000)))
        n = len(specs)
        spec = TaskSpec(
            run=RunSpec(command=("true",)),
            resources=Resources(accelerators=Accelerators(count=devices)).filled(),
            objective=objective,
            estimate=Estimate(duration=round(work_ms * rng.uniform(0.75, 1.25))),
            checkpoint=CheckpointSpec(
                interval=30 * MINUTE_MS, size=size * GIB, write_time=write_ms
            ),
            tolerance=Tolerance(interruptible=True, deadline=deadline_ms),
        )
        specs.append(spec)
        at_ms = rng.randrange(WEEK_MS)
        arrivals.append(
            Arrival(name=str(n), project="study", spec=n, submit_ms=at_ms, work_ms=work_ms)
        )
    nodes = (NodeGroup(count=NODES, capability=NODE),)
    regions = tuple(
        RegionSnapshot(
            name=name, jurisdiction="CN", nodes=nodes, tariff=_tariff(name), start_delay_ms=180_000
        )
        for name in REGIONS
    )
    return TwinSnapshot(
        source="synthetic",
        start_ms=2_900 * WEEK_MS,
        duration_ms=WEEK_MS,
        regions=regions,
        specs=tuple(specs),
        arrivals=tuple(arrivals),
    )


def _carbon_kg(run: SimulatedRunResult, grids: Mapping[str, Sequence[float]]) -> float:
    total = 0.0
    for hour in range(run.start_ms // HOUR_MS, run.end_ms // HOUR_MS + 1):
        ms = min(run.end_ms, (hour + 1) * HOUR_MS) - max(run.start_ms, hour * HOUR_MS)
        total += grids[run.region][hour] * ms / HOUR_MS
    return total * run.devices * DEVICE_KW / 1000


def simulate(snapshot: TwinSnapshot, seed: int, *, moves: bool) -> dict[str, dict[str, float]]:
    """Return the figures of each job that succeeded, by name."""
    simulation = FederationSimulation(snapshot, seed=seed)
    if not moves:
        simulation.running_moves.delay_ms = 0
    grids = {name: _grid(name, seed) for name in REGIONS}
    for hour in range(_HOURS):
        for name, region in simulation.regions.items():
            region.set_grid(grids[name][hour])
        simulation.run_until(hour * HOUR_MS + 1)  # Delivers the new values.
        simulation.run_until((hour + 1) * HOUR_MS)
    results = simulation.results()
    assert all(task.ended_ms or task.deadline_ms for task in results), "only deadlines end a job"
    return {
        task.name: {
            "cost": sum(run.cost.total_nanos for run in task.runs if run.cost) / NANOS,
            "carbon": sum(_carbon_kg(run, grids) for run in task.runs),
            "completion": (task.ended_ms - task.submit_ms) / HOUR_MS,
            "moves": sum(run.outcome == Outcome.EVICTED for run in task.runs),
        }
        for task in results
        if task.ended_ms
    }


def compare(objective: Objective, load: float, seed: int) -> list[dict[str, float]]:
    """Return the figures without and with moves, for each job that succeeds in both."""
    snapshot = workload(objective, load, seed)
    sides = [simulate(snapshot, seed, moves=moves) for moves in (False, True)]
    shared = sides[0].keys() & sides[1].keys()
    return [
        {metric: fmean(jobs[name][metric] for name in shared) for metric in UNITS}
        | {"missed": len(snapshot.arrivals) - len(jobs)}
        for jobs in sides
    ]


def main() -> int:
    """Run the study."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    parser.add_argument("--seeds", type=int, default=5, help="number of seeds")
    options = parser.parse_args()
    if options.seeds < 1:
        parser.error("--seeds must be at least 1")
    out = Report("savings", options.output == "json")
    for objective, load in product((Objective.COST, Objective.CARBON), LOADS):
        pairs = [compare(objective, load, seed) for seed in range(1, options.seeds + 1)]
        for metric, unit in (UNITS | {"missed": ""}).items():
            once, moving = ([pair[side][metric] for pair in pairs] for side in (0, 1))
            name = f"{objective} at {load:.0%}: {metric}"
            if not unit:
                out.add(Figure(name, sum(moving), "deadlines", f"by seed {moving}, once {once}"))
                continue
            changes = " ".join(f"{b / a - 1:+.1%}" for a, b in zip(once, moving, strict=True) if a)
            out.add(
                Figure(name, fmean(moving), f"{unit} per job", f"once {fmean(once):.2f} {changes}")
            )
    return 0


if __name__ == "__main__":
    sys.exit(main())
