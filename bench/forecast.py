"""Measure the production forecaster against persistence.

    python -m bench.forecast --series load.csv --column arrivals -o json
    python -m bench.forecast     # the traces in INTERTIE_DATA

The baseline is the same forecaster with persistence as its only model, so both use the same
interval method. Every step that has a forecast is scored, from the seventh on.

`coverage` is the share of values below the 90% bound. A value that equals the bound counts as 0.9.
`coverage_with_ties` counts it as 1, and `coverage_without_ties` as 0 (docs/operate/forecast.md).
"""

import argparse
import csv
import gzip
import math
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path

import numpy as np

from bench.datasets import DATA
from bench.harness import Figure, Report, require
from serverlib.scheduling.forecast.forecaster import (
    LEVELS,
    MIN_STEPS,
    Forecaster,
    covered,
    pinball_loss,
)
from serverlib.scheduling.forecast.models import Model, all_models, persistence

TRACES = DATA / "traces"
PHILLY = TRACES / "philly_jobs.csv.gz"
PODS = TRACES / "alibaba_gpu2023_openb_pods_default.csv.gz"
STEP_S = 300
Job = tuple[float, float, float]
"""The start and the end in seconds, and the number of GPUs."""


def evaluate(values: Sequence[float], models: dict[str, Model], start: int = 0) -> np.ndarray:
    """Return a row for each forecast from step `start` on: its loss, and `covered` of its bound."""
    forecaster, rows = Forecaster(models), []
    for step, value in enumerate(values):
        if (q := forecaster.quantiles) is not None and step >= start and not math.isnan(value):
            bounds = zip(LEVELS, (q.low, q.median, q.high), strict=True)
            loss = sum(pinball_loss(level, bound, value) for level, bound in bounds)
            rows.append((loss, covered(LEVELS[-1], q.high, value)))
        forecaster.observe(value, step * STEP_S / 86_400)
    return np.array(rows)


def accuracy(values: Sequence[float], name: str, start: int = 0) -> Iterator[Figure]:
    """Yield the figures of one series."""
    ours = evaluate(values, all_models(), start)
    if not len(ours):
        sys.exit(f"{name}: no step has a forecast; give more than {MIN_STEPS} consecutive values")
    loss, hits = ours[:, 0].sum(), ours[:, 1]
    baseline = evaluate(values, {"persistence": persistence}, start)[:, 0].sum()
    ratio = loss / baseline if baseline else math.inf if loss else 1.0
    about = f"{name}, {len(ours)} steps"
    yield Figure("loss_vs_persistence", ratio, "ratio", about)
    yield Figure("coverage", 100 * hits.mean(), "%", about)
    yield Figure("coverage_with_ties", 100 * (hits > 0).mean(), "%", about)
    yield Figure("coverage_without_ties", 100 * (hits == 1).mean(), "%", about)


def read_rows(path: Path) -> list[dict[str, str]]:
    """Read a CSV file with a header, which may be compressed."""
    with (gzip.open if path.suffix == ".gz" else open)(path, "rt", encoding="utf-8-sig") as file:
        header, *rows = list(csv.reader(file)) or [[]]
    return [dict(zip(header, row + [""] * len(header), strict=False)) for row in rows]


def read_series(path: Path, column: str) -> list[float]:
    """Read one value per step. An empty cell or NaN is a gap."""
    try:
        rows = read_rows(path)
    except (OSError, ValueError, EOFError, csv.Error) as exc:
        sys.exit(f"--series: cannot read {path}: {exc}")
    if rows and column not in rows[0]:
        sys.exit(f"--column: {path} has no column {column}; choose from {', '.join(rows[0])}")
    values = []
    for line, row in enumerate(rows, 2):
        try:
            value = float(row[column].strip() or "nan")
        except ValueError:
            value = -1.0
        if value < 0 or math.isinf(value):
            sys.exit(
                f"{path}:{line}: {column} is {row[column]!r}; use 0 or more, or leave it empty"
            )
        values.append(value)
    if gaps := sum(map(math.isnan, values)):
        print(f"{path}: {gaps} steps have no value and count as gaps", file=sys.stderr)
    return values


def series_of(jobs: Sequence[Job]) -> dict[str, list[float]]:
    """Return the arrivals in each step, and the GPUs in use at its end.

    The series start after the first 1% of the jobs, which predate the recording of the trace.
    """
    starts, ends, gpus = np.array(jobs).T
    first, last = ((times - np.quantile(starts, 0.01)) // STEP_S for times in (starts, ends))
    steps = int(first.max())
    changes = np.zeros(steps + 1)
    np.add.at(changes, first.clip(0, steps).astype(int), gpus)
    np.add.at(changes, last.clip(0, steps).astype(int), -gpus)
    return {
        "arrivals": np.bincount(first[first >= 0].astype(int))[:steps].astype(float).tolist(),
        "occupancy": changes.cumsum()[:steps].round(3).clip(0).tolist(),
    }


def traces() -> dict[str, dict[str, list[float]]]:
    """Derive the series of openb, of Philly, and of three virtual clusters of Philly.

    The forecaster was developed on the first halves of openb, of Philly, and of its first, third
    and fifth largest virtual clusters. The ones returned here are the second, fourth and sixth.
    """
    philly = read_rows(PHILLY)
    jobs: dict[str, list[Job]] = {"openb": [], "philly": []}
    jobs |= {f"philly-{vc}": [] for vc, _ in Counter(r["vc"] for r in philly).most_common(6)[1::2]}
    for row in philly:
        start = float(row["submit_s"])
        for name in jobs.keys() & {"philly", f"philly-{row['vc']}"}:
            jobs[name].append((start, start + float(row["duration_s"]), float(row["num_gpus"])))
    for row in read_rows(PODS):
        gpus = int(row["num_gpu"]) * int(row["gpu_milli"]) / 1000
        jobs["openb"].append((float(row["creation_time"]), float(row["deletion_time"]), gpus))
    return {name: series_of(each) for name, each in jobs.items()}


def default_figures() -> Iterator[Figure]:
    """Yield the figures of the traces, on the parts that were not used in development."""
    derived = traces()
    for trace, kinds in derived.items():
        for kind, values in kinds.items():
            start = 0 if "-" in trace else len(values) // 2
            for figure in accuracy(values, f"{trace} {kind}", start):
                name = f"{figure.metric}.{trace}.{kind}"
                yield Figure(name, figure.value, figure.unit, figure.compared_with)


def main() -> None:
    """Run the benchmark."""
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=formatter)
    parser.add_argument("-o", "--output", choices=["table", "json"], default="table")
    parser.add_argument("--series", type=Path, help="a CSV file with one row per five minutes")
    parser.add_argument("--column", help="the column to forecast")
    options = parser.parse_args()
    if (options.series is None) != (options.column is None):
        parser.error("give both --series and --column")
    if options.series is not None:
        figures = accuracy(read_series(options.series, options.column), options.column)
    else:
        require(PHILLY, PODS)
        figures = default_figures()
    report = Report("forecast", options.output == "json")
    for figure in figures:
        report.add(figure)


if __name__ == "__main__":
    main()
