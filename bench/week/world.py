"""Input data of the week study: sites, jobs, round-trip times and prices.

- Measured: job arrivals, durations and device counts (Philly, Jeon et al., ATC 2019); published
  median round-trip times between Azure regions; device prices there on 2026-06-18.
- Synthetic, from one seed: region sizes, failures, bandwidths, job constraints, job origins (three
  per group) and data sets (one per group).
"""

import csv
import gzip
import random
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

DATA = Path(__file__).resolve().parents[3] / "shared" / "data"
WEEK = 5
"""Week of the trace, counted from 0. It is the second busiest and not dominated by one user."""
WEEK_S = 7 * 86_400
LOAD = 0.75
NODE_DEVICES = 8
EU = ("DE", "ES", "FR", "IE", "IT", "NL", "PL", "SE")


class MissingDataError(Exception):
    """The study's input data is missing."""


@dataclass(frozen=True, slots=True)
class Site:
    """A region. `price` is in USD per device-hour, or None if no devices are sold there.

    `failures_h` is a run's failures per hour; `bad_start` is the share of runs that fail at start.
    """

    name: str
    country: str
    nodes: int
    price: float | None
    failures_h: float
    bad_start: float
    bandwidth: float


@dataclass(frozen=True, slots=True)
class Job:
    """A job. `allowed` and `denied` list countries. Empty or zero values set no limit."""

    number: int
    at_s: float
    work_s: float
    devices: int
    group: str
    origin: str
    allowed: tuple[str, ...]
    denied: tuple[str, ...]
    max_rtt_ms: int
    bytes: int


@dataclass(frozen=True, slots=True)
class World:
    """All inputs. `left_out` is the share of device time in multi-node jobs, which are omitted."""

    sites: Mapping[str, Site]
    jobs: Sequence[Job]
    rtt_ms: Mapping[tuple[str, str], float]
    left_out: float


def load(seed: int = 1) -> World:
    """Read the measured data and generate the rest. Raises MissingDataError."""
    needed = ("regions/rtt_ms.csv.gz", "traces/philly_jobs.csv.gz")
    missing = [name for name in needed if not (DATA / name).is_file()]
    if missing:
        message = f"{', '.join(missing)}: not in ../shared/data"
        raise MissingDataError(message)
    rng = random.Random(seed)
    rtt = _round_trips()
    names = sorted({name for pair in rtt for name in pair})
    jobs, left_out = _jobs(rng, names)
    devices = sum(job.work_s * job.devices for job in jobs) / WEEK_S / LOAD
    sites = {site.name: site for site in _sites(rng, names, round(devices / NODE_DEVICES))}
    world = World(sites, jobs, rtt, left_out)
    return replace(world, jobs=[_possible(job, world) for job in jobs])


def _possible(job: Job, world: World) -> Job:
    """Drop a job's latency limit if no permitted region could meet it."""
    places = world.sites.values()
    if any(is_allowed(job, site) and is_near(job, site, world) for site in places):
        return job
    return replace(job, max_rtt_ms=0)


def is_allowed(job: Job, site: Site) -> bool:
    """Return whether residency allows a job at a site, independently of the production code."""
    inside = not job.allowed or site.country in job.allowed
    return inside and site.country not in job.denied


def is_near(job: Job, site: Site, world: World) -> bool:
    """Return whether the measured round-trip time meets the job's limit."""
    known = world.rtt_ms.get((job.origin, site.name))
    return not job.max_rtt_ms or (known is not None and known <= job.max_rtt_ms)


def _round_trips() -> dict[tuple[str, str], float]:
    found: dict[tuple[str, str], float] = {}
    with gzip.open(DATA / "regions" / "rtt_ms.csv.gz", "rt", encoding="utf-8") as file:
        for row in csv.DictReader(file):
            if row["cloud"] == "azure" and row["avg_or_p50_ms"]:
                found[row["src"], row["dst"]] = float(row["avg_or_p50_ms"])
    for name in {name for pair in found for name in pair}:
        found[name, name] = 1.0
    return found


def _jobs(rng: random.Random, names: Sequence[str]) -> tuple[list[Job], float]:
    start = WEEK * WEEK_S
    with gzip.open(DATA / "traces" / "philly_jobs.csv.gz", "rt", encoding="utf-8") as file:
        rows = [
            (float(row["submit_s"]) - start, float(row["duration_s"]), int(row["num_gpus"]), row)
            for row in csv.DictReader(file)
        ]
    week = sorted((row for row in rows if 0 <= row[0] < WEEK_S), key=lambda row: row[0])
    groups = sorted({row["vc"] for _, _, _, row in week})
    homes = {group: rng.sample(names, 3) for group in groups}
    data = {group: rng.choice((0, 1, 5, 20, 100)) * 10**9 for group in groups}
    jobs = [
        _job(rng, number, at_s, work_s, devices, row["vc"], homes, data)
        for number, (at_s, work_s, devices, row) in enumerate(week)
        if devices <= NODE_DEVICES
    ]
    whole = sum(work_s * devices for _, work_s, devices, _ in week)
    kept = sum(job.work_s * job.devices for job in jobs)
    return jobs, 1.0 - kept / whole


def _job(
    rng: random.Random,
    number: int,
    at_s: float,
    work_s: float,
    devices: int,
    group: str,
    homes: Mapping[str, Sequence[str]],
    data: Mapping[str, int],
) -> Job:
    draw = rng.random()
    allowed = EU if draw < 0.2 else ("US",) if draw < 0.4 else ()
    denied = ("US",) if 0.4 <= draw < 0.5 else ()
    return Job(
        number=number,
        at_s=at_s,
        work_s=max(work_s, 1.0),
        devices=devices,
        group=group,
        origin=rng.choice(homes[group]),
        allowed=allowed,
        denied=denied,
        max_rtt_ms=100 if draw > 0.85 else 0,
        bytes=data[group],
    )


def _sites(rng: random.Random, names: Sequence[str], nodes: int) -> list[Site]:
    prices, offered = _prices()
    countries = _countries()
    weights = {name: 1.0 + offered.get(name, 0) for name in names}
    total = sum(weights.values())
    poor = set(rng.sample(names, len(names) // 6))
    return [
        Site(
            name=name,
            country=countries[name],
            nodes=max(1, round(nodes * weights[name] / total)),
            price=prices.get(name),
            failures_h=10 ** (rng.uniform(-2, -1.3) if name in poor else rng.uniform(-3.7, -2.5)),
            bad_start=rng.uniform(0.1, 0.3) if name in poor else rng.uniform(0.0, 0.01),
            bandwidth=125e6 * 10 ** rng.uniform(-0.3, 1.0),
        )
        for name in names
    ]


def _countries() -> dict[str, str]:
    path = DATA / "residency" / "region_jurisdiction.csv"
    with path.open(encoding="utf-8") as file:
        rows = list(csv.DictReader(file))
    return {row["region"]: row["country_iso2"] for row in rows if row["cloud"] == "azure"}


def _prices() -> tuple[dict[str, float], dict[str, int]]:
    """Return each region's lowest device price and its number of device types."""
    cheapest: dict[str, float] = {}
    offered: dict[str, int] = {}
    path = DATA / "prices" / "gpu_prices_by_region.csv"
    with path.open(encoding="utf-8") as file:
        for row in csv.DictReader(file):
            if row["cloud"] != "azure" or not row["on_demand_per_accelerator_h"]:
                continue
            name, price = row["region"], float(row["on_demand_per_accelerator_h"])
            cheapest[name] = min(price, cheapest.get(name, price))
            offered[name] = offered.get(name, 0) + 1
    return cheapest, offered
