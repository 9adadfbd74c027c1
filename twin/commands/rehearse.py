"""`intertie admin twin rehearse`: compare a change with the baseline of a snapshot."""

# ruff: noqa: ARG001 - `parse_change` reads the flags of the change from `ctx.params`
import os
import shlex
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from random import Random
from typing import Annotated

from rich.console import Console
from rich.progress import Progress
from typer import Argument, Context, Exit, Option

from intertie import errors
from intertie.base.clock import SystemClock
from intertie.base.values import changed
from intertie.cli.options import Format, Output, reject_options
from intertie.cli.printing import print_notice, should_show_progress
from intertie.cli.rehearsal import print_report
from intertie.cli.setup.extras import require_twin_extra
from intertie.formats.rehearsal import format_amount
from intertie.formats.snapshot_file import load_snapshot, staleness_warning, write_file
from intertie.rules.scheduling.rehearsal import Change, RehearsalReport
from intertie.rules.scheduling.snapshot import TwinSnapshot

_Many = list[str] | None
_AddGuests = Callable[[TwinSnapshot, Random], TwinSnapshot]
_SECONDS_PER_TASK, _LONG_SECONDS = 0.002, 120


def rehearse(
    ctx: Context,
    file: Annotated[Path, Argument(metavar="SNAPSHOT", help="From `snapshot` or `import`.")],
    policy: Annotated[Path | None, Option(help="A residency policy file.")] = None,
    lending: Annotated[_Many, Option(metavar="[REGION=]FILE", help="A lending policy.")] = None,
    share: Annotated[_Many, Option(metavar="[REGION=]SHARE", help="The part to lend: 0.5.")] = None,
    tariff: Annotated[_Many, Option(metavar="[REGION=]FILE", help="A tariff.")] = None,
    price: Annotated[
        _Many, Option(metavar="[REGION=]AMOUNT", help="Per hour: 1.50EUR/gpu, /core or /GiB.")
    ] = None,
    setting: Annotated[
        _Many, Option("--set", metavar="[REGION=]KEY=VALUE", help="A setting: queue.quantum=30m.")
    ] = None,
    drain: Annotated[
        _Many,
        Option(metavar="REGION[=DURATION]", help="Drain it, and stop its runs after this time."),
    ] = None,
    lose: Annotated[_Many, Option(metavar="REGION", help="It fails and does not return.")] = None,
    add_nodes: Annotated[
        _Many, Option(metavar="[REGION=]N", help="More of its most common node.")
    ] = None,
    surge: Annotated[float, Option(metavar="FACTOR", help="Multiply the guests' arrivals.")] = 1.0,
    join: Annotated[bool, Option("--join", help="Add guests and estimate the earnings.")] = False,
    demand: Annotated[
        float, Option(min=0.01, max=5, metavar="SHARE", help="Guest load, as a pool share.")
    ] = 0.3,
    guests: Annotated[Path | None, Option(help="A snapshot to model the guests on.")] = None,
    seeds: Annotated[int, Option(min=2, help="Pairs of simulations.")] = 6,
    jobs: Annotated[int, Option(min=0, help="Processes. 0: one per core.")] = 0,
    stale: Annotated[bool, Option("--allow-stale", help="Accept a week-old snapshot.")] = False,
    html: Annotated[Path | None, Option(help="Also write the report with plots.")] = None,
    output: Output = Format.TABLE,
) -> None:
    """Simulate changes and compare them with the baseline. Exits with 4 if they are harmful.

    Flags may be repeated and combined. Without REGION, a flag applies to every region.

    Example: intertie admin twin rehearse pool.json --join --price 1.50EUR --share 0.5
    """
    require_twin_extra("numpy", "pydantic_settings", *(["matplotlib"] if html else []))
    from twin.commands.change import parse_change

    snapshot = load_snapshot(file)
    notes = _notes(snapshot, allow_stale=stale)
    change = parse_change(snapshot, ctx.params)
    snapshot = changed(snapshot, notes=(*notes, *snapshot.notes))
    if not join:
        reject_options(ctx, "--demand", "--guests", why="without --join")
        report = _simulate(snapshot, change, seeds, jobs, None)
    elif change.tariffs:
        like = load_snapshot(guests) if guests else snapshot
        report = _estimate(snapshot, like, change, demand, seeds, jobs)
    else:
        ctx.fail("--join needs --price or --tariff.")
    print_report(report, output)
    if html:
        _write_html(report, html)
    raise Exit(errors.Exit.REFUSED if report.harms else 0)


def _notes(snapshot: TwinSnapshot, *, allow_stale: bool) -> list[str]:
    warning = staleness_warning(snapshot, SystemClock().now().utc_ms, allow_stale=allow_stale)
    return [*filter(None, [warning]), f"Command: intertie {shlex.join(sys.argv[1:])}"]


def _simulate(
    snapshot: TwinSnapshot, change: Change, seeds: int, jobs: int, add_guests: _AddGuests | None
) -> RehearsalReport:
    """Run the pairs of simulations in `jobs` processes, and show their progress."""
    from twin.rehearsal import compare

    jobs = min(seeds, jobs or os.cpu_count() or 1)
    workload = add_guests(snapshot, Random(0)) if add_guests else snapshot
    _warn_if_long(len(workload.arrivals), rounds=-(-seeds // jobs))
    with Progress(console=Console(stderr=True), disable=not should_show_progress()) as progress:
        advance = partial(progress.advance, progress.add_task("Simulating", total=seeds))
        return compare.rehearse(snapshot, change, seeds, jobs, add_guests, advance)


def _write_html(report: RehearsalReport, path: Path) -> None:
    from twin.rehearsal.html import render_html

    write_file(path, render_html(report).encode())


def _warn_if_long(tasks: int, rounds: int) -> None:
    seconds = tasks * rounds * _SECONDS_PER_TASK
    if seconds > _LONG_SECONDS:
        print_notice(
            f"Simulating {tasks:,} tasks takes roughly {format_amount(seconds, 's')}. "
            "For a faster answer, pass fewer --seeds or use a shorter period."
        )


def _estimate(
    snapshot: TwinSnapshot, like: TwinSnapshot, change: Change, load: float, seeds: int, jobs: int
) -> RehearsalReport:
    """Add guests with jobs as in `like`. Without enough input, simulate only the pool's own."""
    from twin.rehearsal import estimate, sampling

    kinds, left_out = estimate.guest_kinds(snapshot, like, change)
    add_guests = None
    if kinds and not any(estimate.input_gaps(snapshot)):
        policies = (change.lending.get(each.name, each.lending) for each in snapshot.regions)
        timeout_ms = min((each.longest_run for each in policies if each.longest_run), default=0)
        add_guests = partial(
            sampling.with_guests, like=like, kinds=kinds, load=load, timeout_ms=timeout_ms
        )
        note = (
            f"ASSUMED: guests with jobs like those of {like.source} ask for {load:.0%} "
            "of the pool (--demand). Earnings are before fees, credits and electricity."
        )
    else:
        note = "No guests were simulated, because input is missing."
    snapshot = changed(snapshot, notes=(*snapshot.notes, note))
    report = _simulate(snapshot, change, seeds, jobs, add_guests)
    return estimate.as_estimate(report, snapshot, kinds, left_out)
