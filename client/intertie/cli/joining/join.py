"""`intertie join TOKEN`: join as a region, node or user, depending on the token."""

import platform
from collections.abc import Mapping
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import Annotated, Any

import typer

from intertie.base.text_input import read_stdin_line
from intertie.cli.clients import run
from intertie.cli.joining import features as options
from intertie.cli.joining.checks import JoinOptions, check_join
from intertie.cli.joining.user import join_as_user
from intertie.cli.options import Format, Output, Systemd, reject_options
from intertie.cli.printing import print_result, progress_to_stderr
from intertie.cli.setup.extras import require_server
from intertie.errors import invalid
from intertie.identity.join_string import Purpose, parse_join_string
from intertie.sdk.membership.config_file import CONFIG_FILE, read_config
from intertie.sdk.membership.join_client import JoinClient

STDIN = "-"
FOLLOW_UPGRADES = "--follow-upgrades"
INTERRUPTED = "The join request is still open. Run the same command again to continue."

Token = Annotated[
    str,
    typer.Argument(
        metavar="[TOKEN]",
        help="The join token. Use - to read it from stdin and hide it from other users.",
        show_default=False,
    ),
]
Endpoint = Annotated[
    str, typer.Option("--endpoint", metavar="HOST:PORT", help="Replaces the token's address.")
]
Directory = Annotated[
    Path | None, typer.Option("--dir", metavar="DIR", help="Directory for keys and configuration.")
]
Check = Annotated[
    bool, typer.Option("--check", help="Only check connectivity, clocks, versions and the name.")
]
JurisdictionOption = Annotated[
    str, typer.Option("--jurisdiction", help="The region's location, such as DE/DE-HE/fra1.")
]
Hosts = Annotated[
    list[str] | None,
    typer.Option(
        "--host",
        help="Host name at which nodes reach the region. Repeatable. Default: this host's name.",
    ),
]
Listen = Annotated[
    str, typer.Option("--listen", metavar="HOST:PORT", help="The region's listen address.")
]
JoinListen = Annotated[
    str,
    typer.Option(
        "--join-listen", metavar="HOST:PORT", help="The region's listen address for joining nodes."
    ),
]
Lend = Annotated[
    str,
    typer.Option(
        "--lend", metavar="SHARE|FILE", help="What the region lends: 50%, or a lending policy."
    ),
]
Tariff = Annotated[
    Path | None, typer.Option("--tariff", metavar="FILE", help="The region's prices.")
]
Free = Annotated[bool, typer.Option("--free", help="The region lends without charge.")]
NoWait = Annotated[
    bool, typer.Option("--no-wait", help="Do not wait until the region is approved.")
]
NodeId = Annotated[str, typer.Option("--node", help="Node name. Default: this host's name.")]
FollowUpgrades = Annotated[
    str, typer.Option(metavar="PORT:KEY", help="Let a lab's head upgrade this node, as root.")
]


_JOIN_OPTIONS = (
    *("--jurisdiction", "--host", "--listen", "--join-listen"),
    *("--no-wait", "--lend", "--tariff", "--free"),
)
"""The options that apply only while a region joins."""


def join(
    ctx: typer.Context,
    token: Token = "",
    endpoint: Endpoint = "",
    directory: Directory = None,
    check: Check = False,
    jurisdiction: JurisdictionOption = "",
    hosts: Hosts = None,
    listen: Listen = "0.0.0.0:7171",
    join_listen: JoinListen = "0.0.0.0:7172",
    gateway: options.Gateway = None,
    gateway_listen: options.GatewayListen = "",
    gateway_advertise: options.GatewayAdvertise = "",
    beacon: options.Beacon = None,
    beacon_listen: options.BeaconListen = "",
    beacon_advertise: options.BeaconAdvertise = "",
    coordinates: options.Coordinates = "",
    services: options.Services = None,
    services_listen: options.ServicesListen = "",
    try_services: options.TryServices = False,
    gangs: options.Gangs = False,
    gang_host_network: options.GangHostNetwork = None,
    address: options.NodeAddress = "",
    allow_accounts: options.AllowAccounts = None,
    lend: Lend = "",
    tariff: Tariff = None,
    free: Free = False,
    node: NodeId = "",
    follow_upgrades: FollowUpgrades = "",
    context: Annotated[str, typer.Option("--context", help="Name of the new context.")] = "",
    no_wait: NoWait = False,
    systemd: Systemd = False,
    output: Output = Format.TABLE,
) -> None:
    """Join as a region, node or user with a token. It is safe to run the command again.

    A region asks what it lends and at which prices, unless options answer that. Without a token,
    the command turns features of the region or node in --dir on or off, and lists its ports.

    Example: intertie join TOKEN --dir ./node --systemd
    """
    request = JoinArguments(
        token=read_stdin_line() if token == STDIN else token,
        endpoint=endpoint,
        directory=directory,
        node=node,
        upgrade_pin=follow_upgrades,
        context=context,
        region=RegionArguments(jurisdiction, _hosts(hosts), listen, join_listen, wait=not no_wait),
        terms=TermsArguments(lend=lend, tariff=tariff, free=free),
        features={
            "gateway": gateway,
            "gateway_listen": gateway_listen,
            "gateway_advertise": gateway_advertise,
            "beacon": beacon,
            "beacon_listen": beacon_listen,
            "beacon_advertise": beacon_advertise,
            "coordinates": coordinates,
            "services": services,
            "services_listen": services_listen,
            "try_services": try_services,
            "gangs": gangs,
            "gang_host_network": gang_host_network,
            "address": address,
            "allow_accounts": tuple(allow_accounts or ()),
        },
        is_dry_run=check,
        systemd=systemd,
    )
    _execute(ctx, request, output, is_joining=bool(token or endpoint))


@dataclass(frozen=True, slots=True)
class RegionArguments:
    """Where a joining region is, and whether to wait for its approval."""

    jurisdiction: str
    hosts: tuple[str, ...]
    listen: str
    join_listen: str
    wait: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class TermsArguments:
    """What a joining region lends, and at which prices."""

    lend: str
    tariff: Path | None
    free: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinArguments:
    """What the user asked for. `servercli.join` carries it out for a region or a node."""

    token: str
    endpoint: str
    directory: Path | None
    node: str
    upgrade_pin: str
    context: str
    region: RegionArguments
    terms: TermsArguments
    features: Mapping[str, Any]
    """The fields of `serverlib.setup.features.MemberFeatures`."""
    is_dry_run: bool
    systemd: bool

    def to_check(self) -> JoinOptions:
        """Return the values that `--check` asks the enrollment service about."""
        return JoinOptions(
            jurisdiction=self.region.jurisdiction,
            hosts=self.region.hosts,
            node=self.node,
            directory=self.directory,
        )


def _hosts(given: list[str] | None) -> tuple[str, ...]:
    return tuple(given or (platform.node().lower(),))


def _execute(
    ctx: typer.Context, request: JoinArguments, output: Format, *, is_joining: bool
) -> None:
    with progress_to_stderr(output):
        result = _join(ctx, request) if is_joining else _change_features(ctx, request)
    print_result(result, output, ())


def _server_commands() -> ModuleType:
    """Load the code for regions and nodes, which comes with intertie-server."""
    require_server()
    return import_module("servercli.join.command")


def _join(ctx: typer.Context, request: JoinArguments) -> dict[str, object]:
    purpose = parse_join_string(request.token, "TOKEN").purpose
    why = f"with a token for the role {purpose}"
    _reject_other_features(ctx, purpose, why)
    if purpose in (Purpose.REGION, Purpose.NODE):
        reject_options(ctx, "--context", why=why)
        return dict(_server_commands().join_server(purpose, request))
    reject_options(ctx, *options.SERVER_OPTIONS, why=why)

    async def call() -> None:
        async with await JoinClient.open(request.endpoint, request.token) as joiner:
            if request.is_dry_run:
                await check_join(joiner, joiner.endpoint, request.to_check())
            else:
                await join_as_user(joiner, request.directory, request.context)

    run(call(), lambda: INTERRUPTED)
    return {"role": purpose.value, "joined": not request.is_dry_run}


def _change_features(ctx: typer.Context, request: JoinArguments) -> dict[str, object]:
    """Edit the configuration of a region or node that has already joined."""
    if request.directory is None:
        ctx.fail("Pass a TOKEN to join, or the --dir of a region or node that has joined.")
    reject_options(
        ctx,
        *_JOIN_OPTIONS,
        "--node",
        "--context",
        "--check",
        FOLLOW_UPGRADES,
        why="without a token",
    )
    config = request.directory / CONFIG_FILE
    current = read_config(config) if config.exists() else {}
    if "region" not in current:
        remedy = "To join, pass a TOKEN."
        raise invalid("--dir", f"no region or node has joined in {config.parent}.", remedy=remedy)
    purpose = Purpose.NODE if "node" in current else Purpose.REGION
    _reject_other_features(ctx, purpose, f"for a {purpose}")
    return dict(_server_commands().change_features(purpose, config, request))


def _reject_other_features(ctx: typer.Context, purpose: Purpose, why: str) -> None:
    if purpose is not Purpose.REGION:
        reject_options(ctx, *_JOIN_OPTIONS, *options.REGION_OPTIONS, why=why)
    if purpose is not Purpose.NODE:
        reject_options(ctx, "--node", FOLLOW_UPGRADES, *options.NODE_OPTIONS, why=why)
