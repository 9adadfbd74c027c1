"""The commands of `intertie dev`: up, status, kill, start, down."""

from pathlib import Path
from typing import Annotated

import typer
from rich.console import Console

from intertie.cli.options import Format, Output
from intertie.cli.printing import lines, structured, table
from intertie.devcluster.cluster import AGENTS, Cluster, Store
from intertie.devcluster.configs import isolation
from intertie.devcluster.delays import tell_delays
from intertie.devcluster.plan import read_plan
from intertie.devcluster.readiness import wait_connected
from intertie.errors import Reason, error

app = typer.Typer(
    name="dev",
    no_args_is_help=True,
    help="A whole federation on this machine: etcd, a replica, regions, agents.",
)

State = Annotated[
    Path,
    typer.Option(
        "--state",
        envvar="INTERTIE_DEV_STATE",
        help="Directory that holds everything; delete it when all is down to begin again.",
    ),
]
DEFAULT_STATE = Path(".dev")
_err = Console(stderr=True)


@app.command()
def up(
    state: State = DEFAULT_STATE,
    agents: Annotated[
        int | None,
        typer.Option(min=1, max=50, help=f"Agents of a new federation; {AGENTS} if left out."),
    ] = None,
    regions: Annotated[
        Path | None,
        typer.Option(
            "--regions",
            help="Plan of several regions, their places and round trips, for a new federation.",
        ),
    ] = None,
    replicas: Annotated[
        int | None,
        typer.Option(min=1, max=5, help="Replicas of a new federation; several use three etcds."),
    ] = None,
    store: Annotated[
        str | None,
        typer.Option(
            help="Store of a new federation: sqlite (one replica) or postgres (any number)."
        ),
    ] = None,
) -> None:
    """Start everything that does not run yet, and say how to use it."""
    shared = _store(replicas, store)
    if regions is not None and agents is not None:
        raise error(
            Reason.CONFIG_INVALID,
            "--agents and --regions exclude each other.",
            remedy="Say `agents` of each region in the plan.",
        )
    plan = read_plan(regions) if regions is not None else None
    with _err.status("starting") as status:
        cluster = Cluster(state, lambda text: status.update(text))
        cluster.up(agents, plan, shared)
        status.update("waiting for regions and nodes to connect")
        wait_connected(cluster)
    context = cluster.layout.context_file
    lines([f"The federation runs: {len(cluster.names)} processes below {cluster.layout.root}."])
    if note := isolation():
        lines([f"Note:     {note}"])
    lines([f"Use it:   export INTERTIE_CONFIG={context}"])
    lines(["Try:      intertie plan examples/numerical/task.yaml"])
    lines([f"Stop it:  intertie dev down --state {state}"])


@app.command()
def status(
    state: State = DEFAULT_STATE,
    output: Output = Format.TABLE,
) -> None:
    """Say which processes run."""
    cluster = Cluster(state)
    running, known = cluster.processes.alive(), cluster.processes.all()
    rows = [
        {
            "name": name,
            "state": "running" if name in running else "dead" if name in known else "stopped",
            "pid": running[name].pid if name in running else None,
            "log": str(cluster.layout.log(name)),
        }
        for name in cluster.names
    ]
    if output in (Format.JSON, Format.YAML):
        structured({"processes": rows}, output)
        return
    if output is Format.NAME:
        lines(cluster.names)
        return
    cells = [["" if value is None else str(value) for value in row.values()] for row in rows]
    table(["NAME", "STATE", "PID", "LOG"], cells)


@app.command()
def join(
    region: Annotated[str, typer.Argument(help="A region that the plan keeps for later.")],
    state: State = DEFAULT_STATE,
    approve: Annotated[
        bool, typer.Option("--approve", help="Be the administrator too, and let it in at once.")
    ] = False,
) -> None:
    """Let a region join by a token while the others run, and start it once it is approved."""
    cluster = Cluster(state)
    joined = cluster.join_region(region)
    if not joined and approve:
        cluster.approve_region(region, "intertie dev join --approve")
        joined = cluster.join_region(region)
    if not joined:
        lines([f"Approve:  intertie --context dev-admin region approve {region}"])
        lines([f"Then:     intertie dev join {region} --state {state}"])
        return
    cluster.start_region(region)
    lines([f"{region} runs."])


@app.command()
def kill(
    name: str,
    state: State = DEFAULT_STATE,
    whole: Annotated[
        bool, typer.Option("--whole", help="Of a region: its agents and their tasks too.")
    ] = False,
) -> None:
    """End one process as a crash does; of an agent its supervisor and its tasks too."""
    cluster = Cluster(state)
    if whole:
        cluster.stop_region(name, kill=True)
        lines([f"{name} is dead, with all its agents."])
        return
    _check(cluster, name)
    cluster.kill(name)
    lines([f"{name} is dead."])


@app.command()
def start(
    name: str,
    state: State = DEFAULT_STATE,
    whole: Annotated[bool, typer.Option("--whole", help="Of a region: its agents too.")] = False,
) -> None:
    """Start one process again."""
    cluster = Cluster(state)
    if whole:
        cluster.start_region(name)
        lines([f"{name} runs, with all its agents."])
        return
    _check(cluster, name)
    process = cluster.start(name)
    lines([f"{name} runs as {process.pid}."])


@app.command()
def rtt(
    first: Annotated[str | None, typer.Argument(help="A region.")] = None,
    second: Annotated[str | None, typer.Argument(help="Another region.")] = None,
    ms: Annotated[float | None, typer.Argument(help="The round trip from now on.")] = None,
    state: State = DEFAULT_STATE,
    output: Output = Format.TABLE,
) -> None:
    """Show how long the delay proxy takes between regions, or change one round trip.

    The link changes at once; what regions measure, and with it plans, within seconds.
    """
    cluster = Cluster(state)
    if first is None:
        paths = tell_delays(cluster.layout, {})
    else:
        if ms is None:
            raise error(
                Reason.INVALID_FIELD,
                "How long?",
                remedy="intertie dev rtt REGION REGION MILLISECONDS",
            )
        paths = cluster.change_delay(_region(cluster, first), _region(cluster, second), ms)
    if output in (Format.JSON, Format.YAML):
        structured({"paths": paths}, output)
        return
    if output is Format.NAME:
        lines(f"{path['from']}/{path['to']}" for path in paths)
        return
    cells = [[str(value) for value in path.values()] for path in paths]
    table(["FROM", "TO", "DELAY ms", "JITTER ms", "CUT"], cells)


@app.command()
def down(state: State = DEFAULT_STATE) -> None:
    """Stop everything in good order; the state stays."""
    with _err.status("stopping") as status:
        Cluster(state, lambda text: status.update(text)).down()
    lines(["All processes are stopped; their state is kept."])


def _store(replicas: int | None, kind: str | None) -> Store | None:
    """What was asked for; None if nothing was."""
    if replicas is None and kind is None:
        return None
    asked = Store(replicas or 1, kind or ("postgres" if (replicas or 1) > 1 else "sqlite"))
    if asked.kind not in {"sqlite", "postgres"}:
        raise error(
            Reason.CONFIG_INVALID,
            f"There is no store {asked.kind!r}.",
            remedy="--store sqlite or --store postgres",
        )
    if asked.replicas > 1 and asked.kind == "sqlite":
        raise error(
            Reason.CONFIG_INVALID,
            "Several replicas cannot share SQLite.",
            remedy="Say --store postgres.",
        )
    return asked


def _region(cluster: Cluster, region: str | None) -> str:
    if region is None or region not in cluster.description.regions:
        raise error(
            Reason.NOT_FOUND,
            f"There is no region {region!r}.",
            remedy="Two of: " + ", ".join(cluster.description.regions),
        )
    return region


def _check(cluster: Cluster, name: str) -> None:
    if name not in cluster.names:
        raise error(
            Reason.NOT_FOUND,
            f"There is no process {name!r}.",
            remedy="One of: " + ", ".join(cluster.names),
        )
