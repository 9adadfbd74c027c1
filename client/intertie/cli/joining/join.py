"""`intertie join TOKEN`: join as a region, node or user, depending on the token."""

import platform
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Annotated

import typer

from intertie.base.text_input import read_stdin_line
from intertie.cli.clients import run
from intertie.cli.joining import features as options
from intertie.cli.joining.checks import JoinOptions, check_join
from intertie.cli.joining.terms import LendingOptions, apply_terms
from intertie.cli.joining.user import join_as_user
from intertie.cli.options import Format, Output, Systemd, reject_options
from intertie.cli.printing import print_lines, print_notice, print_result, progress_to_stderr
from intertie.cli.setup.extras import require_server
from intertie.errors import invalid
from intertie.identity.hosts import check_host_syntax
from intertie.identity.join_string import Purpose, parse_join_string
from intertie.identity.sudo import owner_of_path
from intertie.model.jurisdiction import Jurisdiction
from intertie.sdk.membership import systemd as units
from intertie.sdk.membership import upgrade_pin
from intertie.sdk.membership.config_file import CONFIG_FILE, read_config
from intertie.sdk.membership.features import MemberFeatures, check_endpoint
from intertie.sdk.membership.join_client import JoinClient
from intertie.sdk.membership.node_setup import choose_node_id, join_node
from intertie.sdk.membership.region_setup import RegionSettings, join_region, trust_hint
from intertie.sdk.membership.values import Join

STDIN = "-"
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
    request = _Request(
        token=read_stdin_line() if token == STDIN else token,
        endpoint=endpoint,
        directory=directory,
        node=node,
        upgrade_pin=follow_upgrades,
        context=context,
        region=_region(directory, jurisdiction, hosts, listen, join_listen, wait=not no_wait),
        terms=LendingOptions(directory=directory or Path(), lend=lend, tariff=tariff, free=free),
        features=MemberFeatures(
            gateway=gateway,
            gateway_listen=gateway_listen,
            gateway_advertise=gateway_advertise,
            beacon=beacon,
            beacon_listen=beacon_listen,
            beacon_advertise=beacon_advertise,
            coordinates=coordinates,
            services=services,
            services_listen=services_listen,
            try_services=try_services,
            gangs=gangs,
            gang_host_network=gang_host_network,
            address=address,
            allow_accounts=tuple(allow_accounts or ()),
        ),
        is_dry_run=check,
        systemd=systemd,
    )
    _execute(ctx, request, output, is_joining=bool(token or endpoint))


def _region(
    directory: Path | None,
    jurisdiction: str,
    hosts: list[str] | None,
    listen: str,
    join_listen: str,
    *,
    wait: bool,
) -> RegionSettings:
    return RegionSettings(
        directory=directory or Path(),
        jurisdiction=jurisdiction,
        hosts=tuple(hosts or (platform.node().lower(),)),
        listen=listen,
        join_listen=join_listen,
        wait=wait,
        has_lending_file=True,
    )


def _execute(ctx: typer.Context, request: "_Request", output: Format, *, is_joining: bool) -> None:
    with progress_to_stderr(output):
        result = _join(ctx, request) if is_joining else _change_features(ctx, request)
    print_result(result, output, ())


@dataclass(frozen=True, slots=True, kw_only=True)
class _Request:
    """The arguments of the command."""

    token: str
    endpoint: str
    directory: Path | None
    node: str
    upgrade_pin: str
    context: str
    region: RegionSettings
    terms: LendingOptions
    features: MemberFeatures
    is_dry_run: bool
    systemd: bool


def _join(ctx: typer.Context, request: _Request) -> dict[str, object]:
    purpose = parse_join_string(request.token, "TOKEN").purpose
    if purpose is Purpose.NODE:
        request = replace(request, node=choose_node_id(request.node))
    directory = request.directory
    region = replace(request.region, features=request.features)
    join_options = JoinOptions(
        jurisdiction=region.jurisdiction, hosts=region.hosts, node=request.node, directory=directory
    )
    _check_options(ctx, purpose, join_options, is_dry_run=request.is_dry_run)
    _check_before_joining(purpose, request)

    async def call() -> Join | None:
        async with await JoinClient.open(request.endpoint, request.token) as joiner:
            if request.is_dry_run:
                await check_join(joiner, joiner.endpoint, join_options)
            elif directory is not None and purpose is Purpose.NODE:
                await join_node(joiner, directory, request.node, print_lines)
            elif purpose is Purpose.REGION:
                return await join_region(joiner, region, print_lines, print_notice)
            else:
                await join_as_user(joiner, directory, request.context)
        return None

    if approved := run(call(), lambda: INTERRUPTED):
        apply_terms(request.terms, approved)
        print_lines([trust_hint(approved.region)])
    has_joined = not request.is_dry_run and (purpose is not Purpose.REGION or approved is not None)
    result: dict[str, object] = {"role": purpose.value, "joined": has_joined}
    if has_joined and directory is not None and purpose in (Purpose.REGION, Purpose.NODE):
        config = directory / CONFIG_FILE
        _, ports = options.apply_features(request.features, config)
        result["ports"] = [asdict(port) for port in ports]
        service: units.Service = "regional" if approved else "agent"
        name = approved.region if approved else request.node
        if request.upgrade_pin:
            print_lines(upgrade_pin.follow_upgrades(config, request.upgrade_pin))
        if request.systemd:
            print_lines(units.install_unit(service, name, config))
        else:
            print_lines(units.start_hint(service, config))
    return result


def _check_before_joining(purpose: Purpose, request: _Request) -> None:
    """Find every problem of this machine while the token is still unused."""
    request.features.check()
    config = request.region.directory / CONFIG_FILE
    current = read_config(config) if request.directory and config.exists() else {}
    if purpose is Purpose.REGION:
        region = request.region
        if region.directory.exists() and (owner := owner_of_path(config)):
            problem = f"{region.directory} belongs to the user with ID {owner[0]}."
            raise invalid("--dir", problem, remedy="Run this as that user, or name a new one.")
        request.terms.check(required=region.wait and not request.is_dry_run)
        check_endpoint(region.listen, "--listen")
        check_endpoint(region.join_listen, "--join-listen")
        listeners = {"listen": region.listen, "enrollment.listen": region.join_listen}
        request.features.region_settings(current or listeners)
    elif purpose is Purpose.NODE:
        request.features.node_settings(current)
    if request.upgrade_pin:
        upgrade_pin.check_pin(request.upgrade_pin, has_systemd=request.systemd)
    if request.systemd:
        units.require_systemd()


def _change_features(ctx: typer.Context, request: _Request) -> dict[str, object]:
    """Edit the configuration of a region or node that has already joined."""
    if request.directory is None:
        ctx.fail("Pass a TOKEN to join, or the --dir of a region or node that has joined.")
    reject_options(
        ctx,
        *_JOIN_OPTIONS,
        "--node",
        "--context",
        "--check",
        upgrade_pin.OPTION,
        why="without a token",
    )
    config = request.directory / CONFIG_FILE
    current = read_config(config) if config.exists() else {}
    if "region" not in current:
        remedy = "To join, pass a TOKEN."
        raise invalid("--dir", f"no region or node has joined in {config.parent}.", remedy=remedy)
    purpose = Purpose.NODE if "node" in current else Purpose.REGION
    _reject_other_features(ctx, purpose, f"for a {purpose}")
    require_server()
    request.features.check()
    if request.systemd:
        units.require_systemd()
    has_changed, ports = options.apply_features(request.features, config)
    service: units.Service = "agent" if purpose is Purpose.NODE else "regional"
    name = current.get("node", current["region"])
    if request.systemd:
        print_lines(units.install_unit(service, name, config))
    elif has_changed:
        print_lines(units.restart_hint(service, name, config))
    return {"role": purpose.value, "joined": True, "ports": [asdict(port) for port in ports]}


def _reject_other_features(ctx: typer.Context, purpose: Purpose, why: str) -> None:
    if purpose is not Purpose.REGION:
        reject_options(ctx, *_JOIN_OPTIONS, *options.REGION_OPTIONS, why=why)
    if purpose is not Purpose.NODE:
        reject_options(ctx, "--node", upgrade_pin.OPTION, *options.NODE_OPTIONS, why=why)


def _check_options(
    ctx: typer.Context, purpose: Purpose, given: JoinOptions, *, is_dry_run: bool
) -> None:
    why = f"with a token for the role {purpose}"
    _reject_other_features(ctx, purpose, why)
    if purpose not in (Purpose.REGION, Purpose.NODE):
        reject_options(ctx, *options.SERVER_OPTIONS, why=why)
        return
    reject_options(ctx, "--context", why=why)
    require_server()
    if given.directory is None and not is_dry_run:
        remedy = "Pass --dir DIR with a new directory for its keys and configuration."
        raise invalid("--dir", f"is required for a {purpose}.", remedy=remedy)
    if purpose is Purpose.REGION and not given.jurisdiction:
        remedy = "Pass the region's location, for example --jurisdiction DE/DE-HE/fra1."
        raise invalid("--jurisdiction", "is required for a region.", remedy=remedy)
    if purpose is Purpose.REGION:
        Jurisdiction.parse(given.jurisdiction, "--jurisdiction")
        for host in given.hosts:
            remedy = "Pass --host with a DNS name without underscores, or with an IP address."
            check_host_syntax(host, "--host", remedy)
