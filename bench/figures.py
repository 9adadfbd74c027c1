"""Generate docs/figures: `make figures`, or `python -m bench.figures [NAME...]`.

Each figure is written as CSV and SVG and printed as Markdown.
"""

import csv
import sys
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

import matplotlib as mpl
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.layout_engine import ConstrainedLayoutEngine

from bench import decisions, placement, queueing, sharing
from bench.gavel import THROUGHPUTS
from bench.harness import require
from bench.previous_release import require_release
from bench.studies import stale
from bench.week import FILES, JOBS, UNITS, load, table

DIRECTORY = Path(__file__).resolve().parents[1] / "docs" / "figures"
Rows = Mapping[str, Mapping[str, float]]
LAB_SETUPS = {
    "alone_backfill": ("Each lab alone\nbackfill, exact run times", "#6e7781"),
    "alone": ("Each lab alone\nIntertie", "#6e7781"),
    "sharing": ("Sharing with Intertie\njobs save nothing", "#0969da"),
    "sharing_checkpoints": ("Sharing with Intertie\njobs save checkpoints", "#0969da"),
    "merged_backfill": ("One cluster, no owners\nbackfill, exact run times", "#6e7781"),
}
"""The label and colour of each row of `sharing.overview`."""
LOSS_COLOR = "#e8890c"

mpl.use("svg")
mpl.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "intertie", "font.size": 9})


def main(names: Sequence[str]) -> int:
    """Generate the named figures, or all of them."""
    DIRECTORY.mkdir(exist_ok=True)
    chosen = [FIGURES[name] for name in names or FIGURES]
    require(*(path for _, files in chosen for path in files))
    for draw, _ in chosen:
        draw()
    return 0


def old_summaries() -> None:
    """Plot task wait time against the age of region summaries."""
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


def regret() -> None:
    """Plot how much later than in the best region a job ends, under each rule."""
    require_release("the names of the other figures")
    seed = 2
    ours = list(decisions.figures(decisions.score_all(seed, decisions.SITUATIONS)))
    old = decisions.release_figures(seed, decisions.SITUATIONS, ours)
    values = {each.metric: each.value for each in (*ours, *old)}
    patterns = {
        "Intertie": "{}",
        "Intertie without history": "{}_cold",
        "Intertie 0.7": "v0_7_{}",
        "idle first": "idle_first_{}",
        "least loaded": "least_loaded_{}",
    }
    labels = {
        "regret_mean": "mean regret",
        "regret_p95": "p95 of regret",
        "guests_lost": "GPU-hours that guests lose",
    }
    rows = {
        rule: {name: values[pattern.format(name)] for name in labels}
        for rule, pattern in patterns.items()
    }
    _table("decisions", rows)
    figure, parts = _plot(3)
    for axes, (name, label) in zip(parts, labels.items(), strict=True):
        colors = ["C1", "C1", "C0", "C0", "C0"]
        bars = axes.barh(list(rows), [row[name] for row in rows.values()], color=colors)
        axes.bar_label(bars, fmt="%.2f", padding=2)
        axes.margins(x=0.2)
        axes.set(xlabel=label)
        axes.tick_params(labelleft=axes is parts[0])
        axes.invert_yaxis()
    _save("decisions", figure)


def packing() -> None:
    """Plot the GPUs that each placement policy fails to allocate on the openb trace."""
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


def labs() -> None:
    """Plot what five labs gain and lose by sharing, in the tuning weeks and in the others."""
    jobs = sharing.read_jobs(range(2, 12))
    load = 0.7
    rows = sharing.overview(jobs, load)
    _table("sharing", rows)
    labels, colors = zip(*(LAB_SETUPS[name] for name in rows), strict=True)
    waits_h = [row["wait_h"] for row in rows.values()]
    repeats_h = [row["delay_h"] - row["wait_h"] for row in rows.values()]
    lost = [row["lost_percent"] for row in rows.values()]

    # An opaque background keeps the text readable on dark pages.
    layout = ConstrainedLayoutEngine(w_pad=0.15, h_pad=0.1)
    figure = Figure(figsize=(8, 3.5), layout=layout, facecolor="white")
    title = f"Simulation: five labs at {load:.0%} load, with jobs from Microsoft's Philly trace"
    figure.suptitle(title, fontweight="bold")
    delays, losses = figure.subplots(1, 2, sharey=True, width_ratios=(5, 2))
    delays.barh(labels, waits_h, 0.6, color=colors)
    bars = delays.barh(labels, repeats_h, 0.6, left=waits_h, color=LOSS_COLOR)
    delays.bar_label(bars, list(map(_describe_delay, waits_h, repeats_h, strict=True)), padding=4)
    delays.set_title("Mean delay of a job", loc="left", fontsize=10)
    delays.set_xlim(0, 1.2 * max(waits_h))
    delays.invert_yaxis()
    bars = losses.barh(labels, lost, 0.6, color=LOSS_COLOR)
    losses.bar_label(bars, [f"{round(abs(percent), 2):.2g}%" for percent in lost], padding=4)
    losses.set_title("Cost: GPU time lost", loc="left", fontsize=10)
    losses.set_xlim(0, 1.4 * max(lost))
    for axes in (delays, losses):
        axes.spines[["top", "right", "bottom"]].set_visible(False)
        axes.tick_params(length=0, labelbottom=False, pad=6)
    _save("sharing", figure)


def _describe_delay(wait_h: float, repeat_h: float) -> str:
    if round(repeat_h, 1) == 0:
        return f"{wait_h + repeat_h:.1f} h"
    return f"{wait_h + repeat_h:.1f} h: {wait_h:.1f} queued, {repeat_h:.1f} repeating work"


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


FIGURES: dict[str, tuple[Callable[[], None], Sequence[Path]]] = {
    "sharing": (labs, [JOBS]),
    "decisions": (regret, [THROUGHPUTS]),
    "stale": (old_summaries, [stale.ROUND_TRIPS]),
    "week": (week, FILES),
    "queueing": (queues, [queueing.PHILLY]),
    "placement": (packing, [placement.NODES, placement.PODS]),
}

if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
