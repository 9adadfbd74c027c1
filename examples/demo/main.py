"""Start a federation on this machine, run the steps of the demo, and stop it again."""

import os
import shlex
import shutil
import signal
import sys
from pathlib import Path
from typing import Annotated

import typer

from devcluster.cluster import Cluster
from devcluster.configs import has_sandbox
from devcluster.plan import read_plan
from devcluster.readiness import wait_ready
from edge_agent.node_disk.trees import remove_tree
from examples.demo.billing import bill
from examples.demo.joining import join_and_run
from examples.demo.report import Report
from examples.demo.routing import route_three_ways
from examples.demo.session import HERE, Session
from examples.demo.training import train_through_fault
from intertie import SyncClient
from intertie.base.timeouts import requested_scale
from intertie.cli.clients import INTERRUPTED
from intertie.cli.errors import print_error
from intertie.errors import IntertieError, error

GPUS = "H100:1,H100:1,910B:8"
"""The devices of each region, in the order of regions.toml."""
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)

app = typer.Typer(add_completion=False, pretty_exceptions_enable=False, rich_markup_mode=None)


@app.command()
def demo(
    state: Annotated[
        Path, typer.Option(metavar="DIR", help="State of the federation. Recreated on each run.")
    ] = Path(".dev/demo"),
    keep: Annotated[
        bool, typer.Option("--keep", help="Leave the federation running when the demo ends.")
    ] = False,
) -> None:
    """Start a local federation, let a region join, route tasks, and verify the invoice."""
    try:
        run_demo(state, keep=keep)
    except IntertieError as exc:
        raise typer.Exit(print_error(exc)) from None


def run_story(cluster: Cluster, report: Report) -> None:
    """Act as an operator, a program and a billing system."""
    with SyncClient.from_context("dev", config=cluster.layout.context_file) as client:
        session = Session(cluster.layout, client, report)
        producer = join_and_run(session)
        route_three_ways(session, producer)
        training = train_through_fault(session)
        bill(session, training)


def run_demo(state: Path, *, keep: bool) -> None:
    """Run the demo in the state directory `state`. With `keep`, leave the federation running."""
    requested_scale()  # Reject an invalid value before anything is removed or started.
    handlers = {number: signal.signal(number, _interrupt) for number in STOP_SIGNALS}
    report = Report()
    cluster = Cluster(state, report.progress)
    report.line("Intertie demo. Its files are in examples/demo. Each line with `ok` is checked.")
    with report.status:
        try:
            _start(cluster, report)
            run_story(cluster, report)
        except KeyboardInterrupt:
            keep = False
            report.line("Interrupted.")
            raise typer.Exit(INTERRUPTED) from None
        except IntertieError as exc:
            raise _with_logs(exc, state, keep=keep) from None
        finally:
            _ignore_signals()
            if not keep and cluster.layout.description_file.exists():
                cluster.down()
            for number, handler in handlers.items():
                signal.signal(number, handler)
    _print_next_steps(state, report, keep=keep)


def _interrupt(*_: object) -> None:
    _ignore_signals()  # A second Ctrl-C must not interrupt the clean-up.
    raise KeyboardInterrupt


def _ignore_signals() -> None:
    for number in STOP_SIGNALS:
        signal.signal(number, signal.SIG_IGN)


def _start(cluster: Cluster, report: Report) -> None:
    report.step("1. Two regions with NVIDIA GPUs, in Suzhou and in Frankfurt, form a federation")
    report.command(f"intertie dev up --regions regions.toml --fake-gpus {GPUS}")
    _remove_previous(cluster)
    plan = read_plan(HERE / "regions.toml")
    cluster.describe(plan=plan)
    cluster.simulate_gpus(GPUS)
    cluster.up(plan=plan)
    wait_ready(cluster)
    running = cluster.processes.alive()
    report.check(
        len(running) == len(cluster.names),
        f"{len(running)} processes run here. Both regions and their nodes are connected.",
    )
    report.note("All accelerators are simulated. A proxy adds the delays, and prices are inflated.")
    if not has_sandbox():
        report.note("Tasks run without a sandbox. `intertie server agent doctor` says why.")


def _remove_previous(cluster: Cluster) -> None:
    layout = cluster.layout
    if layout.description_file.exists():
        cluster.down()
        # The description goes last, so that the next run finishes an interrupted removal.
        for path in set(layout.root.iterdir()) - {layout.description_file}:
            remove_tree(str(path)) if path.is_dir() else path.unlink()
        shutil.rmtree(layout.root)


def _with_logs(exc: IntertieError, state: Path, *, keep: bool) -> IntertieError:
    hint = "" if keep else " To inspect the running federation, run `make demo KEEP=1`."
    remedy = f"{exc.remedy} The logs are in {state}/*/log.jsonl.{hint}".strip()
    return error(exc.reason, exc.message, remedy=remedy, metadata=dict(exc.metadata))


def _print_next_steps(state: Path, report: Report, *, keep: bool) -> None:
    program = Path(sys.executable).with_name("intertie")
    is_in_path = shutil.which("intertie") == str(program)
    intertie = "intertie" if is_in_path else shlex.quote(os.path.relpath(program))
    directory = shlex.quote(str(state))
    left = "is still running" if keep else "is stopped"
    report.line()
    report.step(
        f"Done in {report.seconds():.0f}s. The federation {left}. To see it in the console:"
    )
    if not keep:
        report.line(f"  {intertie} dev up --state {directory}")
    report.line(f"  INTERTIE_CONFIG={directory}/context.toml {intertie} ui")
    report.line(f"To stop it: {intertie} dev down --state {directory}")
