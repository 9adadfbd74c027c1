"""Start a federation on this machine, run the three parts of the demo, and stop it again."""

import asyncio
import logging
import os
import shlex
import shutil
import signal
import sys
from dataclasses import replace
from pathlib import Path
from typing import Annotated

import typer

from devcluster.cluster import Cluster
from devcluster.configs import has_sandbox
from devcluster.plan import read_plan
from devcluster.readiness import wait_ready
from edge_agent.run_files.trees import remove_tree
from examples.demo.billing import bill
from examples.demo.labs import set_homes
from examples.demo.report import Report
from examples.demo.serving import serve
from examples.demo.training import train
from intertie import Client, load_spec
from intertie.base.timeouts import requested_scale, scaled
from intertie.base.values import changed
from intertie.cli.clients import INTERRUPTED
from intertie.cli.errors import print_error
from intertie.errors import IntertieError, error
from intertie.model.spec import TaskSpec

HERE = Path(__file__).parent
GPUS = "none,H100:2,H100:2,H100:2"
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
    """Train a model through failures on a local federation, serve it, and verify the invoice."""
    try:
        run_demo(state, keep=keep)
    except IntertieError as exc:
        raise typer.Exit(print_error(exc)) from None


async def run_story(cluster: Cluster, report: Report) -> None:
    """Train a model, serve it, and verify the invoice for both."""
    await set_homes(cluster.layout, report)
    async with Client.from_context("dev", config=cluster.layout.context_file) as client:
        model = await train(client, _load("train.yaml"), cluster.layout, report)
        service = _load("service.yaml")
        # The SDK would announce which training the service uses. `serve` verifies and reports that.
        logging.getLogger("intertie.files").setLevel(logging.ERROR)
        await serve(client, service, model, report)
        # Usage is recorded at every full minute and when a run ends. Ending the replicas is faster.
        await client.delete_service(service.name)
        await bill(client, cluster.layout, report)
        await client.create_task(service, base=HERE)  # The console then has a service to show.


def _load(name: str) -> TaskSpec:
    spec = _scale_times(load_spec(HERE / name))
    if not has_sandbox():  # Only the sandbox can enforce `network: none`.
        return changed(spec, run=changed(spec.run, network=""))
    return spec


def _scale_times(spec: TaskSpec) -> TaskSpec:
    """Multiply the times in a spec by INTERTIE_TIMEOUT_SCALE. The work stays the same."""
    if spec.service is not None:
        service = changed(spec.service, queue_timeout=scaled(spec.service.queue_timeout))
        return changed(spec, service=service)
    # Without a slower pace, the training could end before a slow federation has moved it.
    command = list(spec.run.command)
    pace = command.index("--pace") + 1
    command[pace] = f"{scaled(float(command[pace])):g}"
    assert spec.checkpoint is not None, "the training saves checkpoints"
    return changed(
        spec,
        run=changed(spec.run, command=tuple(command), timeout=scaled(spec.run.timeout)),
        checkpoint=changed(spec.checkpoint, interval=scaled(spec.checkpoint.interval)),
    )


def run_demo(state: Path, *, keep: bool) -> None:
    """Run the demo in the state directory `state`. With `keep`, leave the federation running."""
    requested_scale()  # Reject an invalid value before anything is removed or started.
    handlers = {number: signal.signal(number, _interrupt) for number in STOP_SIGNALS}
    report = Report()
    cluster = Cluster(state, report.progress)
    report.line(
        "Intertie demo: train a model on a borrowed GPU, serve it, and verify the invoice", "bold"
    )
    with report.status:
        try:
            _start(cluster, report)
            asyncio.run(run_story(cluster, report))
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
    report.step("1. Four regions, each with its own owner, prices and laws, form a federation")
    _remove_previous(cluster)
    report.progress("checking what this machine can isolate")
    is_sandboxed = has_sandbox()
    plan = read_plan(HERE / "regions.toml")
    cluster.describe(plan=plan)
    # Without a sandbox, a node builds `run.python` only for tasks that run as the agent's user.
    cluster.layout.save(replace(cluster.description, fake_gpus=GPUS, same_user=not is_sandboxed))
    cluster.up(plan=plan)
    wait_ready(cluster)
    running = cluster.processes.alive()
    report.check(
        len(running) == len(cluster.names),
        f"{len(running)} processes run on this machine, and every region and node is connected.",
    )
    report.note("GPUs, distances and prices are simulated. The model really trains, on your CPU.")
    if not is_sandboxed:
        report.note("Tasks run as you, without a sandbox. `intertie server agent doctor` says why.")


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
    report.step(
        f"Done in {report.seconds():.0f}s. The federation {left}. To see it in the console:"
    )
    if not keep:
        report.line(f"  {intertie} dev up --state {directory}")
    report.line(f"  INTERTIE_CONFIG={directory}/context.toml {intertie} ui")
    report.line(f"To stop it: {intertie} dev down --state {directory}")
