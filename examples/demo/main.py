"""Entry point of the demo: start the cluster, run the steps and clean up."""

import asyncio
import shutil
import signal
from pathlib import Path

import typer

from examples.demo.context import WEST
from examples.demo.reporter import Reporter
from examples.demo.sequence import run_steps
from intertie.cli.clients import INTERRUPTED
from intertie.devcluster.cluster import Cluster
from intertie.devcluster.configs import isolation_warning
from intertie.devcluster.plan import read_plan
from intertie.errors import IntertieError, Reason, error


def run_demo(state: Path, examples: Path, *, keep: bool) -> None:
    """Run the demo in the state directory `state`. With `keep`, leave the cluster running."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Clean up on SIGTERM too.
    reporter = Reporter()
    cluster = Cluster(state, reporter.info)
    _remove_previous_cluster(cluster)
    try:
        _start_and_run(cluster, examples, reporter)
    except KeyboardInterrupt:
        reporter.heading("Interrupted")
        raise typer.Exit(INTERRUPTED) from None
    except IntertieError as exc:
        raise _with_debug_hint(exc, cluster, keep=keep) from None
    finally:
        if not keep and cluster.layout.description_file.exists():
            reporter.info("stopping the cluster")
            Cluster(state).down()
    reporter.heading(f"All {reporter.checks} checks passed in {reporter.seconds():.0f} s.")
    if keep:
        reporter.info(f"use it: export INTERTIE_CONFIG={cluster.layout.context_file}")
        reporter.info(f"stop it: intertie dev down --state {state}")


def _remove_previous_cluster(cluster: Cluster) -> None:
    """Stop and delete the cluster of an earlier demo."""
    root = cluster.layout.root
    if cluster.layout.description_file.exists():
        Cluster(root).down()
        shutil.rmtree(root)


def _start_and_run(cluster: Cluster, examples: Path, reporter: Reporter) -> None:
    reporter.heading(
        "Start: etcd, a federation replica and three regions with two agents each, using mTLS "
        "and realistic latencies"
    )
    cluster.up(plan=read_plan(_plan_file(examples)).with_deferred(WEST))
    if note := isolation_warning():
        reporter.info(f"[yellow]note[/yellow]  {note}")
    asyncio.run(run_steps(cluster, examples, reporter))


def _plan_file(examples: Path) -> Path:
    path = examples / "regions.toml"
    if not path.exists():
        raise error(
            Reason.NOT_FOUND,
            f"{path} does not exist.",
            remedy="Run this command in a checkout of Intertie, or pass --examples DIR.",
        )
    return path


def _with_debug_hint(exc: IntertieError, cluster: Cluster, *, keep: bool) -> IntertieError:
    """Return the error with debugging hints added to its remedy."""
    root = cluster.layout.root
    left = f"run intertie dev status --state {root}" if keep else "run the demo again with --keep"
    look = f"The process logs are in {root}/*/log.jsonl. To inspect the cluster, {left}."
    remedy = f"{exc.remedy} {look}".strip()
    return error(exc.reason, exc.message, remedy=remedy, metadata=dict(exc.metadata))
