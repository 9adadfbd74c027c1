"""Speed of the router: `python -m bench.routing [-o json]`.

- routed: tasks per second on one core, through classification, filters, sampling and the scoring
  of offers. As in production, the waiting tasks of a scheduling class share a round. Resource
  requests come from the Alibaba openb 2023 trace if it is available.
- cold: p99 latency of the first decision for a new scheduling class, in wall-clock and CPU time.
- release: the rate of `routed` with 200 regions, relative to that of release 0.7.0, and the
  same with one round for each task.
- memory: size of the router's tables per region.

Regions are synthetic. Each has 8 node classes and sends one summary per second.
"""

import argparse
import csv
import gzip
import random
import sys
import time
import tracemalloc
from collections.abc import Iterator

from bench import routing_rounds
from bench.datasets import DATA, ROOT, describe_missing
from bench.harness import Figure, Report, quantile
from bench.previous_release import figures_of, release_tree, require_release
from federation.domain.membership.fleet import Fleet
from federation.domain.offers.rounds import MAX_UNITS
from federation.domain.timing import Timing
from intertie.base.clock import SystemClock
from intertie.base.garbage_collection import tune_for_service
from intertie.base.interfaces import Now
from intertie.base.values import changed
from intertie.model.features import declared_features
from intertie.model.pool import NodeClass, Summary
from intertie.model.spec import (
    Accelerators,
    FileRef,
    Kind,
    Residency,
    Resources,
    RunSpec,
    TaskSpec,
)
from serverlib.model.federation_session import RegionHello
from tests.support.routers import unrestricted_router

TRACE = "traces/alibaba_gpu2023_openb_pods_default.csv.gz"
REGIONS, CLASSES = 1_000, 8
TASKS, BATCH = 200_000, 5_000
COLD = 1_000
MODELS = (("V100M16", 16), ("V100M32", 32), ("P100", 16), ("T4", 16), ("A10", 24), ("G2", 24))
COUNTRIES = ("DE/DE-HE", "FR/FR-IDF", "NL/NL-NH", "CN/CN-GZ", "CN/CN-JS", "US/US-VA", "GB/GB-LND")
BOUNDS = (Residency(),) * 6 + (
    Residency(within=("DE", "FR", "NL")),
    Residency(within=("CN",)),
    Residency(not_within=("US",)),
)
TICK_MS = BATCH / 50_000 * 1_000
"""Virtual time that passes per batch, during which summaries arrive."""
_ROUTE_AMONG_200 = """
from bench import routing, routing_rounds
routing.tune_for_service()
routing.BATCH = {batch}
routing.Setup.route = lambda setup, batch: routing_rounds.route(setup, batch, {max_units})
routing.routed(routing.Report("routing", as_json=True), regions=200, tasks=6 * {batch})
"""
"""Each version sets up its own fleet, and both route with today's `routing_rounds`."""


def resource_requests() -> list[tuple[Resources, str]]:
    """Return the resource requests of the trace's pods, or synthetic ones if it is missing."""
    path = DATA / TRACE
    if not path.exists():
        print(f"Using synthetic resource requests. {describe_missing(path)}", file=sys.stderr)
        rng = random.Random(1)
        return [(_resources(rng.choice((2, 4, 8, 12)) * 1000, 4096, 1, ""), "LS")] * 8_000
    with gzip.open(path, "rt", encoding="utf-8") as rows:
        return [
            (
                _resources(
                    int(row["cpu_milli"]),
                    int(row["memory_mib"]),
                    int(row["num_gpu"]),
                    row["gpu_spec"],
                ),
                row["qos"],
            )
            for row in csv.DictReader(rows)
        ]


def _resources(cpu: int, memory_mib: int, devices: int, models: str) -> Resources:
    return Resources(
        cpu=max(cpu, 10),
        memory=max(memory_mib, 1) << 20,
        accelerators=Accelerators(count=devices, model=tuple(models.split("|")) if models else ()),
    )


def specs(count: int, seed: int = 2) -> Iterator[TaskSpec]:
    """Yield distinct specs that share no objects, like specs decoded from requests."""
    rng, pods = random.Random(seed), resource_requests()
    for number in range(count):
        resources, qos = pods[number % len(pods)]
        yield TaskSpec(
            labels={"seed": str(number)},
            kind=Kind.TRAINING if qos == "LS" else Kind.BATCH_INFERENCE,
            run=RunSpec(
                command=("python", "train.py", f"--seed={number}"),
                files=(FileRef(path="train.py", sha256=f"{number:064x}", size=20_000),),
            ),
            resources=changed(resources, accelerators=changed(resources.accelerators)),
            residency=changed(rng.choice(BOUNDS)),
        )


def summary_of(number: int, revision: int, rng: random.Random) -> Summary:
    """Return a region's summary at a revision."""
    classes = []
    for slot in range(CLASSES):
        model, memory = MODELS[(number + slot) % len(MODELS)]
        nodes = 1 + (number * 7 + slot) % 40
        blocks = {size: rng.randrange(nodes + 1) for size in (1, 2, 4, 8)}
        classes.append(
            NodeClass(
                architecture="x86_64",
                vendor="nvidia",
                model=model,
                nodes=nodes,
                max_cpu=96_000,
                max_memory=768 << 30,
                max_disk=2 << 40,
                max_devices=8,
                device_memory=memory << 30,
                free_cpu=rng.randrange(96_000 * nodes),
                free_disk=nodes << 40,
                free_memory=rng.randrange((768 << 30) * nodes),
                free_blocks=blocks,
                software={"cuda": "12.4", "python": "3.11"},
                tags={"interconnect": "nvlink" if slot % 2 else "pcie"},
                features=declared_features(),
            )
        )
    region = region_of(number)
    return Summary(
        region=region,
        incarnation="i1",
        revision=revision,
        jurisdiction=f"{COUNTRIES[number % len(COUNTRIES)]}/site-{number}",
        classes=tuple(classes),
        health=0.9 + rng.random() / 10,
    )


def region_of(number: int) -> str:
    return f"region-{number:05d}"


class Setup:
    """A fleet and its router."""

    def __init__(self, regions: int) -> None:
        self.now = SystemClock().now()
        self.rng = random.Random(3)
        self.timing = Timing(summary_max_age_ms=30_000)
        self.fleet = Fleet(self.now, self.timing)
        self.router = unrestricted_router(self.fleet, self.timing, self.rng)
        for number in range(regions):
            summary = summary_of(number, 1, self.rng)
            hello = RegionHello(
                region=summary.region,
                incarnation="i1",
                jurisdiction=summary.jurisdiction,
                software="0.1.0",
                protocol_min=1,
                protocol_max=1,
                features=declared_features(),
            )
            member = self.fleet.attach(number + 1, hello, self.now)
            self.fleet.update(member, summary=summary, summary_ns=self.now.boot_ns)

    def pass_time(self, ms: float) -> None:
        self.now = Now(
            self.now.boot_ns + round(ms * 1e6), self.now.boot_id, self.now.utc_ms + round(ms)
        )

    def on_summary(self, summary: Summary) -> None:
        member = self.fleet.members[summary.region]
        self.fleet.update(member, summary=summary, summary_ns=self.now.boot_ns, inflight=0)

    def route(self, batch: list[TaskSpec]) -> int:
        """Route each spec of a batch. Return how many had an eligible region."""
        return routing_rounds.route(self, batch, MAX_UNITS)


def routed(out: Report, regions: int = REGIONS, tasks: int = TASKS) -> None:
    setup = Setup(regions)
    queue = list(specs(tasks))
    batches = [queue[start : start + BATCH] for start in range(0, tasks, BATCH)]
    per_batch = max(1, round(regions * TICK_MS / 1_000))
    arrivals = [
        [summary_of((i * per_batch + k) % regions, 2 + i, setup.rng) for k in range(per_batch)]
        for i in range(len(batches))
    ]
    setup.route(batches[0])
    started, used = time.perf_counter(), time.process_time()
    routable = 0
    for batch, summaries in zip(batches, arrivals, strict=True):
        for summary in summaries:
            setup.on_summary(summary)
        routable += setup.route(batch)
        setup.pass_time(TICK_MS)
    took, used = time.perf_counter() - started, time.process_time() - used
    stats = setup.router.stats()
    out.add(Figure("routed_per_s", tasks / took, "tasks/s", "target 50,000 on one core"))
    out.add(Figure("routed_per_cpu_s", tasks / used, "tasks/s of CPU"))
    out.add(Figure("classes", stats["classes"], f"of {tasks:,} tasks"))
    out.add(Figure("class_hit_rate", 100 - 100 * stats["classes"] / (tasks + BATCH), "%"))
    out.add(Figure("routable", 100 * routable / tasks, "% of the tasks", "others fit nowhere"))


def against_release(out: Report) -> None:
    """Compare the best of three alternating runs, because other load only ever slows one."""
    cases = (
        ("routed_200", BATCH, MAX_UNITS, "one round for equal tasks"),
        ("routed_200_singly", 250, 1, "one round for each task"),
    )
    with release_tree("routing_rounds") as release:
        for name, batch, max_units, note in cases:
            command = ["-c", _ROUTE_AMONG_200.format(batch=batch, max_units=max_units)]
            rates = [figures_of(tree, command)["routed_per_cpu_s"] for tree in (ROOT, release) * 3]
            ours = max(rates[::2])
            old = max(rates[1::2])
            out.add(Figure(f"{name}_per_cpu_s", ours, "tasks/s of CPU", f"0.7: {old:,.0f}"))
            out.add(Figure(f"{name}_vs_0_7", ours / old, "ratio", note))


def cold(out: Report, regions: int, metric: str, target: str, count: int = COLD) -> None:
    """Measure first decisions for new scheduling classes while summaries change."""
    setup = Setup(regions)
    rng = random.Random(5)
    setup.route(list(specs(500)))
    took: list[float] = []
    used: list[float] = []
    for number, spec in enumerate(specs(count, seed=7)):
        resources = changed(spec.resources, cpu=spec.resources.filled().cpu + number % 997)
        fresh = changed(spec, resources=resources)
        setup.on_summary(summary_of(rng.randrange(regions), number, rng))
        started, cpu = time.perf_counter(), time.process_time()
        scheduling_class = setup.router.classes.of(fresh)
        setup.router.sample(scheduling_class, setup.now)
        took.append((time.perf_counter() - started) * 1_000)
        used.append((time.process_time() - cpu) * 1_000)
    out.add(Figure(metric, quantile(took, 0.99), "ms", target))
    out.add(Figure(metric.replace("p99", "p50"), quantile(took, 0.5), "ms"))
    out.add(Figure(metric.replace("p99", "cpu_p99"), quantile(used, 0.99), "ms of CPU"))


def memory(out: Report) -> None:
    """Measure bytes per region with 64 candidate sets, for two fleet sizes."""
    wanted = list(specs(600))
    for regions in (1_000, 4_000):
        setup = Setup(regions)
        tracemalloc.start()
        for spec in wanted:
            setup.router.candidate_set(setup.router.classes.of(spec), setup.now)
            if setup.router.stats()["sets"] >= 64:
                break
        used = tracemalloc.get_traced_memory()[0]
        tracemalloc.stop()
        out.add(Figure(f"bytes_per_region_{regions}", used / regions, "bytes", "64 classes"))


def main() -> None:
    """Report all figures."""
    parts = ("routed", "cold", "memory", "release")
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    parser.add_argument("--only", nargs="+", choices=parts, default=parts)
    options = parser.parse_args()
    if "release" in options.only:
        require_release("--only routed cold memory")
    out = Report("routing", options.output == "json")
    tune_for_service()  # Tune the garbage collector as the services do.
    if "routed" in options.only:
        routed(out)
    if "cold" in options.only:
        cold(out, REGIONS, "cold_p99_ms", "target 2 at 1,000 regions")
        cold(out, 10_000, "cold_10k_p99_ms", "target 20 at 10,000 regions", count=300)
    if "memory" in options.only:
        memory(out)
    if "release" in options.only:
        against_release(out)


if __name__ == "__main__":
    main()
