"""Generate docs/figures: `make figures`, or `python -m bench.figures [NAME...]`.

Each figure is written as CSV and SVG and printed as Markdown. If its input data is missing, the
figure is skipped and its existing files are kept.
"""

import csv
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

import matplotlib as mpl
from matplotlib.axes import Axes
from matplotlib.figure import Figure

from bench import placement, queueing
from bench.datasets import MissingDataError, require
from bench.studies import stale
from bench.week import UNITS, load, table

DIRECTORY = Path(__file__).resolve().parents[1] / "docs" / "figures"
Rows = Mapping[str, Mapping[str, float]]

mpl.use("svg")
mpl.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "intertie", "font.size": 9})


def main(names: Sequence[str]) -> int:
    """Generate the named figures, or all of them."""
    DIRECTORY.mkdir(exist_ok=True)
    for name in names or FIGURES:
        try:
            FIGURES[name]()
        except MissingDataError as missing:
            print(f"{name}: skipped: {missing}")
    return 0


def old_summaries() -> None:
    """Plot task wait time against the age of region summaries."""
    require(stale.ROUND_TRIPS)
    rtts, _ = stale.round_trips(1)
    by_period = {period: stale.waits(period, rtts) for period in stale.PERIODS}
    rows = {
        policy: {f"period {period:g}": by_period[period][policy][0] for period in stale.PERIODS}
        for policy in stale.POLICIES
    }
    _table("stale", rows)
    figure, (axes,) = _plot(1)
    for policy, found in rows.items():
        values = [max(value, 1e-4) for value in found.values()]
        axes.plot(stale.PERIODS, values, marker="o", label=policy)
    axes.axhline(0.02, color="grey", linestyle=":", label="target")
    axes.set(xscale="log", yscale="log", xlabel="period of summaries (service times)")
    axes.set(ylabel="mean wait (service times)", title="16 regions, 4 routers, load 0.9")
    axes.legend()
    _save("stale", figure)


def week() -> None:
    """Plot success rate, completion time and cost for one week of the Philly trace."""
    rows = table(load())
    _table("week", rows)
    routers = list(rows)
    figure, parts = _plot(3)
    for axes, of in zip(parts, ("mean", "success", "cost"), strict=True):
        values = [rows[name][of] for name in routers]
        axes.barh(routers, values, color=["C1" if name == "intertie" else "C0" for name in routers])
        axes.set(xlabel=f"{of} ({UNITS[of]})")
        axes.invert_yaxis()
    parts[1].set(xlim=(min(rows[name]["success"] for name in routers) - 0.1, 100))
    _save("week", figure)


def packing() -> None:
    """Plot the GPUs that each placement policy fails to allocate on the openb trace."""
    require(placement.NODES, placement.PODS)
    nodes, pods = placement.read_nodes(placement.NODES), placement.read_pods(placement.PODS)
    lists = {"any model": pods, "a third name models": placement.with_named_models(pods, nodes)}
    curves = {name: placement.mean_curves(nodes, each, seeds=3) for name, each in lists.items()}
    _table("placement", {p: {n: curves[n][p][-1] for n in lists} for p in placement.POLICIES})
    figure, parts = _plot(2)
    for axes, (name, by_policy) in zip(parts, curves.items(), strict=True):
        for policy, curve in by_policy.items():
            lost = [max(0.0, asked - 100 * got) for asked, got in enumerate(curve, start=1)]
            axes.plot(range(1, 101), lost, label=f"{policy}: {curve[-1]:.1%} allocated")
        axes.set(title=name, xlim=(60, 100), ylim=(0, 16), xlabel="GPUs requested (% of capacity)")
        axes.set(ylabel="requested but not allocated (%)")
        axes.legend()
    _save("placement", figure)


def queues() -> None:
    """Plot completion times and waits for the reported windows of the Philly trace."""
    require(queueing.PHILLY)
    windows = queueing.full_windows(queueing.read_trace(queueing.PHILLY))
    reported = windows[queueing.TUNING_WINDOWS :]
    rows = queueing.summarise([queueing.compare(each) for each in reported])
    _table("queueing", rows)
    figure, (means, waits) = _plot(2)
    colors = [f"C{number}" for number in range(len(rows))]
    bars = means.barh(list(rows), [row["jct"] for row in rows.values()], color=colors)
    means.bar_label(bars, fmt="%.2f", padding=2)
    means.margins(x=0.15)
    means.invert_yaxis()
    means.set(xlabel="mean completion time (hours)")
    sizes = [size.replace("_up", "+").replace("_", "-") for size in queueing.SIZES]
    for color, (policy, row) in zip(colors, rows.items(), strict=True):
        hours = [row[f"wait_{size}_gpu"] for size in queueing.SIZES]
        waits.plot(sizes, hours, marker="o", color=color, label=policy)
    waits.set(xlabel="GPUs of the job", ylabel="mean wait (hours)")
    waits.legend()
    _save("queueing", figure)


def _plot(parts: int) -> tuple[Figure, Sequence[Axes]]:
    figure = Figure(figsize=(3.2 * parts + 2.2, 3.2), layout="constrained")
    return figure, [figure.add_subplot(1, parts, number + 1) for number in range(parts)]


def _save(name: str, figure: Figure) -> None:
    figure.savefig(DIRECTORY / f"{name}.svg", metadata={"Date": None})
    print(f"docs/figures/{name}.svg, docs/figures/{name}.csv")


def _table(name: str, rows: Rows) -> None:
    """Write a table as CSV and print it as Markdown."""
    columns = list(next(iter(rows.values())))
    with (DIRECTORY / f"{name}.csv").open("w", encoding="utf-8", newline="") as file:
        out = csv.writer(file, lineterminator="\n")
        out.writerow(["router", *columns])
        for router, row in rows.items():
            out.writerow([router, *(f"{row[column]:.4g}" for column in columns)])
    print("| router | " + " | ".join(columns) + " |\n|" + "---|" * (len(columns) + 1))
    for router, row in rows.items():
        print(f"| {router} | " + " | ".join(f"{row[column]:.4g}" for column in columns) + " |")


FIGURES: dict[str, Callable[[], None]] = {
    "stale": old_summaries,
    "week": week,
    "queueing": queues,
    "placement": packing,
}

if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
