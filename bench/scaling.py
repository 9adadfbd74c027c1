"""Compare the learned scaler with reactive rules, on the second half of a trace.

    python -m bench.scaling --requests FILE -o json    # columns: t_s, exec_s and model
    python -m bench.scaling                            # four traffic shapes from INTERTIE_DATA

Each model is a service with default settings and 0 to 64 replicas (a shape: 1 to 64). The
production scaler starts without history, and trains as in a federation: on what it has seen so far.
Cost is replica time plus 20 times the demand that found no replica.

`default` is the reactive rule alone, as in version 0.3. `tuned` is the setting of that rule or of
Knative's that cost least on the first half, for each model (bench/scaling_model.py). A figure
without a suffix is the ratio of the sums over all models.
"""

import argparse
import csv
import math
import sys
from collections import defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path

import numpy as np

from bench.forecast import PHILLY, PODS, TRACES, read_rows, traces
from bench.harness import Figure, Report, require
from bench.scaling_model import SETTINGS, ProductionScalers, ReactiveScalers, Request, simulate
from federation.domain.scaling_policy import ScalingGoal
from intertie.model.spec import ServiceSpec

AZURE = TRACES / "azure_llm2023_conv.csv.gz"
MAX_REPLICAS = 64


def read_requests(path: Path) -> dict[str, list[Request]]:
    """Return the sorted requests of each model. The first of the file arrives at 0."""
    try:
        rows = read_rows(path)
    except (OSError, ValueError, EOFError, csv.Error) as exc:
        sys.exit(f"--requests: cannot read {path}: {exc}")
    if not any(row.get("t_s") for row in rows):
        sys.exit(f"--requests: {path} needs rows with the columns t_s, exec_s and model")
    models = defaultdict[str, list[Request]](list)
    for line, row in enumerate(rows, 2):
        if not any(row.values()):
            continue
        try:
            at, duration = float(row["t_s"]), float(row.get("exec_s") or 1)
        except ValueError:
            at = duration = math.nan
        if not (math.isfinite(at) and 0 <= duration <= 86_400):
            sys.exit(f"{path}:{line}: t_s must be a number, and exec_s one from 0 to 86400")
        models[row.get("model") or "all"].append((at, duration))
    if unknown := sum(bool(row["t_s"]) and not row.get("exec_s") for row in rows):
        sys.stderr.write(f"{path}: {unknown} requests have no exec_s, and count as 1 s\n")
    arrivals = [at for requests in models.values() for at, _ in requests]
    first = min(arrivals)
    if max(arrivals) - first > 366 * 86_400:
        sys.exit(f"{path}: t_s covers more than a year; give it in seconds")
    return {name: sorted((at - first, d) for at, d in models[name]) for name in sorted(models)}


def traffic_shapes() -> dict[str, list[Request]]:
    """Return 12 hours of Azure's LLM requests: its one hour repeated, and following other loads."""
    azure = [  # A token of the prompt takes 0.2 ms, and a generated one 30 ms.
        (float(r["t_s"]), 0.0002 * int(r["context_tokens"]) + 0.03 * int(r["generated_tokens"]))
        for r in read_rows(AZURE)
    ]
    shapes = {"azure": [(at + n * azure[-1][0], d) for n in range(12) for at, d in azure]}
    derived = traces()
    for trace, kind in (("openb", "occupancy"), ("philly", "occupancy"), ("philly", "arrivals")):
        values = derived[trace][kind]
        shapes[f"{trace}.{kind}"] = following(values[len(values) * 3 // 4 :][:144], azure)
    return shapes


def following(profile: Sequence[float], like: Sequence[Request]) -> list[Request]:
    """Return Poisson arrivals that follow a five-minute profile, with another trace's mean load."""
    rng = np.random.default_rng(0)
    rates = np.interp(np.arange(len(profile) * 300) / 300, np.arange(len(profile)), profile)
    counts = rng.poisson(rates / rates.mean() * len(like) / like[-1][0])
    times = np.sort(np.repeat(np.arange(len(counts)), counts) + rng.random(counts.sum()))
    durations = rng.choice([duration for _, duration in like], len(times))
    return list(zip(times.tolist(), durations.tolist(), strict=True))


def compare(
    name: str, requests: Sequence[Request], goal: ScalingGoal, start_s: int, end_s: int
) -> tuple[dict[str, float], list[Figure]]:
    """Return the cost of each rule on the second half, and the other figures of a service."""
    second_half = range(end_s // 2, end_s)
    tuning = simulate(requests, ReactiveScalers(SETTINGS, goal), goal, start_s, range(end_s // 2))
    best = SETTINGS[tuning.cost(goal).argmin()]
    tuned = simulate(requests, ReactiveScalers([best], goal), goal, start_s, second_half)
    production = ProductionScalers(requests, goal, start_s)
    ours = simulate(requests, production, goal, start_s, second_half)
    costs, figures = {}, []
    for rule, outcome, copy in (("learned", ours, 0), ("default", ours, 1), ("tuned", tuned, 0)):
        costs[rule] = outcome.cost(goal)[copy]
        about = f"best of {len(SETTINGS)}: {best}" if rule == "tuned" else ""
        count = max(1, outcome.requests)
        figures += [
            Figure(f"replica_hours.{rule}.{name}", outcome.replica_s[copy] / 3_600, "h", about),
            Figure(f"late_requests.{rule}.{name}", 100 * outcome.late[copy] / count, "%"),
            Figure(f"mean_wait.{rule}.{name}", outcome.waiting_s[copy] / count, "s"),
        ]
    last = production.scaler.describe()
    acts = [each for minute, each in production.is_learned.items() if minute >= end_s // 120]
    figures += [
        Figure(f"learned_acts.{name}", 100 * sum(acts) / len(acts), "%", "of the time"),
        Figure(f"estimated_saving.{name}", 100 * last.saving, "%", "last; includes waiting"),
        Figure(f"estimated_replica_time.{name}", 100 * last.replica_time_change, "%", "change"),
        Figure(f"training_cpu.{name}", max(production.training_s), "s", "the longest"),
    ]
    return costs, figures


def ratios(costs: dict[str, float], suffix: str = "") -> Iterator[Figure]:
    """Yield the cost of the learned scaler, relative to each baseline that has a cost."""
    for rule in ("default", "tuned"):
        if costs[rule]:
            about = f"{costs['learned'] / 3_600:.1f} h against {costs[rule] / 3_600:.1f} h"
            yield Figure(
                f"learned_vs_{rule}{suffix}", costs["learned"] / costs[rule], "ratio", about
            )


def main() -> None:
    """Run the benchmark."""
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=formatter)
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    parser.add_argument("--requests", type=Path, help="a CSV file with one row per request")
    parser.add_argument("--start", type=int, default=120, help="seconds to start a replica")
    parser.add_argument(
        "--concurrency", type=int, help="default: 1 for a file, as an image model has; else 8"
    )
    options = parser.parse_args()
    spec = ServiceSpec()
    if options.concurrency is None:
        options.concurrency = 1 if options.requests else spec.concurrency
    if min(options.start, options.concurrency) < 1:
        parser.error("--start and --concurrency must be at least 1")
    if not options.requests:
        require(AZURE, PHILLY, PODS)
    services = read_requests(options.requests) if options.requests else traffic_shapes()
    goal = ScalingGoal(
        concurrency=options.concurrency,
        wait_cost=spec.wait_cost,
        scale_down_after_ms=spec.scale_down_after,
        min_replicas=0 if options.requests else 1,
        max_replicas=MAX_REPLICAS,
    )
    report = Report("scaling", options.output == "json")
    totals = defaultdict[str, float](float)
    for name, requests in services.items():
        costs, figures = compare(name, requests, goal, options.start, int(requests[-1][0]) + 1)
        for figure in (*ratios(costs, f".{name}"), *figures):
            report.add(figure)
        for rule, cost in costs.items():
            totals[rule] += cost
    for figure in ratios(totals) if options.requests else ():
        report.add(figure)


if __name__ == "__main__":
    main()
