"""The command `intertie demo`."""

import asyncio
import shutil
import signal
from pathlib import Path

import typer

from examples.demo.scene import WEST
from examples.demo.story import tell_the_story
from examples.demo.telling import Telling
from intertie.cli.calling import INTERRUPTED
from intertie.devcluster.cluster import Cluster
from intertie.devcluster.configs import isolation
from intertie.devcluster.plan import read_plan
from intertie.errors import IntertieError, Reason, error


def run_demo(state: Path, examples: Path, *, keep: bool) -> None:
    """Run the demo in the state directory `state`. With `keep`, leave the cluster running."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # what it started must not stay
    telling = Telling()
    cluster = Cluster(state, telling.fact)
    _make_room(cluster)
    try:
        _play(cluster, examples, telling)
    except KeyboardInterrupt:
        telling.heading("Interrupted")
        raise typer.Exit(INTERRUPTED) from None
    except IntertieError as problem:
        raise _where_to_look(problem, cluster, keep=keep) from None
    finally:
        if not keep and cluster.layout.description_file.exists():
            telling.fact("stopping everything")
            Cluster(state).down()
    telling.heading(f"All {telling.checks} claims hold, {telling.seconds():.0f} s in all.")
    if keep:
        telling.fact(f"use it: export INTERTIE_CONFIG={cluster.layout.context_file}")
        telling.fact(f"stop it: intertie dev down --state {state}")


def _make_room(cluster: Cluster) -> None:
    """Stop and delete what an earlier demo left."""
    root = cluster.layout.root
    if cluster.layout.description_file.exists():
        Cluster(root).down()
        shutil.rmtree(root)


def _play(cluster: Cluster, examples: Path, telling: Telling) -> None:
    telling.heading(
        "Start: etcd, a federation replica, three regions of two agents; links of real length,"
        " mTLS everywhere"
    )
    cluster.up(plan=read_plan(_plan_file(examples)).keeping(WEST))
    if note := isolation():
        telling.fact(f"[yellow]note[/yellow]  {note}")
    asyncio.run(tell_the_story(cluster, examples, telling))


def _plan_file(examples: Path) -> Path:
    path = examples / "regions.toml"
    if not path.exists():
        raise error(
            Reason.NOT_FOUND,
            f"There is no {path}.",
            remedy="Run it in a checkout of Intertie, or name the directory: --examples DIR.",
        )
    return path


def _where_to_look(problem: IntertieError, cluster: Cluster, *, keep: bool) -> IntertieError:
    """The same problem, with what to look at."""
    root = cluster.layout.root
    left = f"intertie dev status --state {root}" if keep else "run it again with --keep"
    look = f"Look at the logs of the processes, {root}/*/log.jsonl; to look around, {left}."
    remedy = f"{problem.remedy} {look}".strip()
    return error(problem.reason, problem.message, remedy=remedy, metadata=dict(problem.metadata))
