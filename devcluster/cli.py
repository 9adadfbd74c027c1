"""`intertie dev ...`: control a development cluster (`devcluster`)."""

import shlex
from pathlib import Path
from typing import Annotated

import typer
from rich.console import Console

from devcluster.cluster import AGENTS, Cluster, StoreChoice
from devcluster.configs import isolation_warning
from devcluster.delays import send_delay_command
from devcluster.faults import inject
from devcluster.plan import read_plan
from devcluster.readiness import wait_ready
from intertie.cli.options import Format, Output
from intertie.cli.printing import print_lines, print_structured, print_table
from intertie.errors import Reason, error
from serverlib.haproxy.config import installation_problem
from serverlib.model.egress import parse_egress_rule
from serverlib.rules.capability.simulated import simulated_devices

app = typer.Typer(
    name="dev",
    no_args_is_help=True,
    help="Run a development federation on this machine: etcd, replicas, regions and agents.",
)

State = Annotated[
    Path,
    typer.Option(
        "--state",
        envvar="INTERTIE_DEV_STATE",
        help="State directory. To start over, run `dev down` and delete it.",
    ),
]
AllowEgress = Annotated[
    list[str] | None,
    typer.Option(
        metavar="HOST:PORT",
        help="Let tasks reach a private server, such as 127.0.0.1:5000. Repeatable.",
    ),
]
HostPath = Annotated[
    list[str] | None,
    typer.Option(
        metavar="PATH[:rw]",
        help="Let tasks read, or write, a path of this machine. Repeatable.",
    ),
]
FakeGpus = Annotated[
    str | None,
    typer.Option(
        metavar="MODEL:COUNT",
        help=(
            "Give every agent simulated devices: H100:8, 910B:8, MLU370:4, A100:2@40GiB, or "
            "A100:2/7 for MIG instances. The agents take a list in turn: H100:8,910B:8,none."
        ),
    ),
]
DEFAULT_STATE = Path(".dev")
_err = Console(stderr=True)


@app.command()
def up(
    state: State = DEFAULT_STATE,
    agents: Annotated[
        int | None,
        typer.Option(
            min=1, max=50, help=f"Number of agents in a new federation. Default: {AGENTS}."
        ),
    ] = None,
    regions: Annotated[
        Path | None,
        typer.Option(
            "--regions",
            help="Plan file with the regions, locations and round-trip times of a new federation.",
        ),
    ] = None,
    replicas: Annotated[
        int | None,
        typer.Option(
            min=1,
            max=5,
            help="Number of replicas in a new federation. More than one uses three etcd members.",
        ),
    ] = None,
    store: Annotated[
        str | None,
        typer.Option(
            help="Store of a new federation: sqlite (one replica) or postgres (any number)."
        ),
    ] = None,
    allow_egress: AllowEgress = None,
    host_path: HostPath = None,
    fake_gpus: FakeGpus = None,
) -> None:
    """Create the development federation if needed, and start all stopped processes.

    On a slow machine, set INTERTIE_TIMEOUT_SCALE to a factor from 1 to 20 for all timeouts.

    Example: intertie dev up --regions examples/regions.toml
    """
    shared = _store(replicas, store)
    try:
        for devices in fake_gpus.split(",") if fake_gpus else ():
            if devices != "none":
                simulated_devices(devices)
    except ValueError as exc:
        raise error(Reason.CONFIG_INVALID, f"--fake-gpus: {exc}.") from None
    if regions is not None and agents is not None:
        raise error(
            Reason.CONFIG_INVALID,
            "--agents cannot be used with --regions.",
            remedy="Set `agents` for each region in the plan file.",
        )
    plan = read_plan(regions) if regions is not None else None
    with _err.status("starting") as status:
        cluster = Cluster(state, lambda text: status.update(text))
        cluster.describe(agents, plan, shared)
        if fake_gpus is not None:
            cluster.simulate_gpus(fake_gpus)
        if allow_egress or host_path:
            cluster.open_sandbox(_egress_rules(allow_egress), _host_paths(host_path))
        cluster.count_real_devices()
        cluster.up(agents, plan, shared)
        status.update("waiting for regions and nodes to connect")
        wait_ready(cluster)
    _print_usage(cluster, state)


def _print_usage(cluster: Cluster, state: Path) -> None:
    context = cluster.layout.context_file
    print_lines(
        [f"The federation is running: {len(cluster.names)} processes in {cluster.layout.root}."]
    )
    if note := isolation_warning():
        print_lines([f"Note:     {note}"])
    if problem := installation_problem():
        print_lines([f"Note:     Services cannot run: {problem}."])
    if gpus := cluster.description.fake_gpus:
        where = "on the agents in turn" if "," in gpus else "on every agent"
        print_lines([f"GPUs:     {gpus} {where}. They are simulated and compute nothing."])
    elif count := cluster.description.real_devices:
        first = next(iter(cluster.description.agents))
        print_lines([f"GPUs:     {count} on {first}, which may use most of this machine."])
    print_lines([f"Use it:   export INTERTIE_CONFIG={shlex.quote(str(context))}"])
    print_lines(["Try:      intertie submit --name hello --follow -- echo hello"])
    print_lines(["Console:  intertie ui (for the operator: intertie ui --pool)"])
    print_lines([f"Stop it:  intertie dev down --state {state}"])


def _egress_rules(rules: list[str] | None) -> list[str]:
    for rule in rules or ():
        try:
            parse_egress_rule(rule)
        except ValueError as exc:
            raise error(Reason.CONFIG_INVALID, f"--allow-egress: {exc}.") from None
    return rules or []


def _host_paths(texts: list[str] | None) -> list[str]:
    paths = []
    for text in texts or ():
        path = Path(text.removesuffix(":rw")).expanduser().resolve()
        if not path.exists() or path == path.parent:
            raise error(
                Reason.CONFIG_INVALID, f"--host-path: {path} is not an existing path below /."
            )
        paths.append(f"{path}:rw" if text.endswith(":rw") else str(path))
    return paths


@app.command()
def status(
    state: State = DEFAULT_STATE,
    output: Output = Format.TABLE,
) -> None:
    """Show the state of each process."""
    cluster = Cluster(state)
    running, known = cluster.processes.alive(), cluster.processes.all()
    states = dict.fromkeys(known, "dead") | dict.fromkeys(running, "running")
    rows = [
        {
            "name": name,
            "state": states.get(name, "stopped"),
            "pid": running[name].pid if name in running else None,
            "log": str(cluster.layout.log(name)),
        }
        for name in cluster.names
    ]
    if output in (Format.JSON, Format.YAML):
        print_structured({"processes": rows}, output)
        return
    if output is Format.NAME:
        print_lines(cluster.names)
        return
    cells = [["" if value is None else str(value) for value in row.values()] for row in rows]
    print_table(["NAME", "STATE", "PID", "LOG"], cells)


@app.command()
def join(
    region: Annotated[str, typer.Argument(help="A region that the plan marks as joining later.")],
    state: State = DEFAULT_STATE,
    approve: Annotated[
        bool, typer.Option("--approve", help="Also approve the request as the administrator.")
    ] = False,
) -> None:
    """Join a region to the running federation with a token, and start it once approved."""
    cluster = Cluster(state)
    joined = cluster.join_region(region)
    if not joined and approve:
        cluster.approve_region(region, "intertie dev join --approve")
        joined = cluster.join_region(region)
    if not joined:
        print_lines([f"Approve:  intertie --context dev-admin region approve {region}"])
        print_lines([f"Then:     intertie dev join {region} --state {state}"])
        return
    cluster.start_region(region)
    print_lines([f"{region} is running."])


@app.command()
def kill(
    name: str,
    state: State = DEFAULT_STATE,
    whole: Annotated[
        bool, typer.Option("--whole", help="For a region: also kill its agents and their tasks.")
    ] = False,
) -> None:
    """Kill a process to simulate a crash. For an agent, also kill its supervisor and tasks."""
    cluster = Cluster(state)
    if whole:
        cluster.stop_region(name, kill=True)
        print_lines([f"Killed {name} and all its agents."])
        return
    _check(cluster, name)
    cluster.kill(name)
    print_lines([f"Killed {name}."])


@app.command()
def fault(
    target: Annotated[str, typer.Argument(help="An agent with simulated devices, or a task ID.")],
    kind: Annotated[str, typer.Argument(metavar="FAULT", help="One of the faults above.")],
    values: Annotated[list[str] | None, typer.Argument(help="The fault's values.")] = None,
    device: Annotated[
        int | None, typer.Option(help="Device index. Default: 0, or all for `set` and `clear`.")
    ] = None,
    rank: Annotated[int, typer.Option(min=0, help="The node rank of the task.")] = 0,
    state: State = DEFAULT_STATE,
) -> None:
    """Inject a fault into a simulated device or a running task.

    For an agent: `xid N`, `ecc [N]` (corrected errors), `throttle`, `overheat`, `lost`, `hang` or
    `crash` (of the vendor's library), `set READING=VALUE...` and `clear`.

    For a task: `kill`, `freeze` and `thaw`.

    Example: intertie dev fault agent-1 xid 79 --device 3

    Example: intertie dev fault agent-1 set utilization_percent=70 foreign_memory=79GiB
    """
    print_lines([inject(state, target, kind, *(values or ()), device=device, rank=rank)])


@app.command()
def start(
    name: str,
    state: State = DEFAULT_STATE,
    whole: Annotated[
        bool, typer.Option("--whole", help="For a region: also start its agents.")
    ] = False,
) -> None:
    """Start a stopped process."""
    cluster = Cluster(state)
    if whole:
        cluster.start_region(name)
        print_lines([f"{name} and all its agents are running."])
        return
    _check(cluster, name)
    process = cluster.start(name)
    print_lines([f"{name} is running with PID {process.pid}."])


@app.command()
def rtt(
    first: Annotated[str | None, typer.Argument(help="A region.")] = None,
    second: Annotated[str | None, typer.Argument(help="Another region.")] = None,
    ms: Annotated[float | None, typer.Argument(help="New round-trip time in milliseconds.")] = None,
    state: State = DEFAULT_STATE,
    output: Output = Format.TABLE,
) -> None:
    """Show the simulated delays between regions, or change one round-trip time.

    The delay changes immediately. Measurements and routing follow within seconds.
    """
    cluster = Cluster(state)
    if first is None:
        paths = send_delay_command(cluster.layout, {})
    else:
        if ms is None:
            raise error(
                Reason.INVALID_FIELD,
                "The round-trip time is missing.",
                remedy="intertie dev rtt REGION REGION MILLISECONDS",
            )
        paths = cluster.change_delay(_region(cluster, first), _region(cluster, second), ms)
    if output in (Format.JSON, Format.YAML):
        print_structured({"paths": paths}, output)
        return
    if output is Format.NAME:
        print_lines(f"{path['from']}/{path['to']}" for path in paths)
        return
    cells = [[str(value) for value in path.values()] for path in paths]
    print_table(["FROM", "TO", "DELAY ms", "JITTER ms", "CUT"], cells)


@app.command()
def down(state: State = DEFAULT_STATE) -> None:
    """Stop all processes gracefully and keep their state."""
    with _err.status("stopping") as status:
        Cluster(state, lambda text: status.update(text)).down()
    print_lines(["All processes are stopped; their state is kept."])


def _store(replicas: int | None, kind: str | None) -> StoreChoice | None:
    """Validate --replicas and --store. Return None if neither was given."""
    if replicas is None and kind is None:
        return None
    store = StoreChoice(replicas or 1, kind or ("postgres" if (replicas or 1) > 1 else "sqlite"))
    if store.kind not in {"sqlite", "postgres"}:
        raise error(
            Reason.CONFIG_INVALID,
            f"Unknown store {store.kind!r}.",
            remedy="--store sqlite or --store postgres",
        )
    if store.replicas > 1 and store.kind == "sqlite":
        raise error(
            Reason.CONFIG_INVALID,
            "Several replicas cannot share SQLite.",
            remedy="Use --store postgres.",
        )
    return store


def _region(cluster: Cluster, region: str | None) -> str:
    if region is None or region not in cluster.description.regions:
        raise error(
            Reason.NOT_FOUND,
            f"There is no region {region!r}.",
            remedy="Choose two of: " + ", ".join(cluster.description.regions),
        )
    return region


def _check(cluster: Cluster, name: str) -> None:
    if name not in cluster.names:
        raise error(
            Reason.NOT_FOUND,
            f"There is no process {name!r}.",
            remedy="Choose one of: " + ", ".join(cluster.names),
        )
