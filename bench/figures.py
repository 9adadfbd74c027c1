"""Draw the README's plot of regret, and write its data: `make figures`."""

import csv
from collections.abc import Mapping
from pathlib import Path

import matplotlib as mpl
from matplotlib.figure import Figure

from bench import decisions
from bench.gavel import THROUGHPUTS
from bench.harness import require

DIRECTORY = Path(__file__).resolve().parents[1] / "docs" / "figures"
SEED = 2
ROUTERS = {
    "Intertie": "{}",
    "Intertie without history": "{}_cold",
    "idle first": "idle_first_{}",
    "least loaded": "least_loaded_{}",
}
"""The pattern of each router's metrics in `bench.decisions`."""
LABELS = {
    "regret_mean": "mean regret",
    "regret_p95": "p95 of regret",
    "guests_lost": "GPU-hours that guests lose",
}

Rows = Mapping[str, Mapping[str, float]]


def write_table(rows: Rows) -> None:
    """Write the plot's data as CSV."""
    with (DIRECTORY / "decisions.csv").open("w", encoding="utf-8", newline="") as file:
        out = csv.writer(file, lineterminator="\n")
        out.writerow(["router", *LABELS])
        for router, row in rows.items():
            out.writerow([router, *(f"{row[metric]:.5g}" for metric in LABELS)])


def write_plot(rows: Rows) -> None:
    """Draw one panel for each metric, with one bar for each router."""
    mpl.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "intertie", "font.size": 9})
    figure = Figure(figsize=(11.8, 2.6), layout="constrained")
    colors = ["C1" if router.startswith("Intertie") else "C0" for router in rows]
    for number, (metric, label) in enumerate(LABELS.items(), start=1):
        axes = figure.add_subplot(1, len(LABELS), number)
        bars = axes.barh(list(rows), [row[metric] for row in rows.values()], color=colors)
        axes.bar_label(bars, fmt="%.2f", padding=2)
        axes.margins(x=0.2)
        axes.set(xlabel=label)
        axes.tick_params(labelleft=number == 1)
        axes.invert_yaxis()
    figure.savefig(DIRECTORY / "decisions.svg", metadata={"Date": None})


def main() -> None:
    """Simulate the situations, and write both files."""
    require(THROUGHPUTS)
    figures = decisions.figures(decisions.score_all(SEED, decisions.SITUATIONS))
    values = {each.metric: each.value for each in figures}
    rows = {
        router: {metric: values[pattern.format(metric)] for metric in LABELS}
        for router, pattern in ROUTERS.items()
    }
    write_table(rows)
    write_plot(rows)
    print("wrote docs/figures/decisions.csv and docs/figures/decisions.svg")


if __name__ == "__main__":
    main()
