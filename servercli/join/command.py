"""Join as a region or a node, or change the features of one that has joined.

`intertie.cli.joining.join` has the options, and has rejected those of other roles.
"""

from dataclasses import asdict, replace
from pathlib import Path

from intertie.base import lookup
from intertie.cli.clients import run
from intertie.cli.joining.checks import check_join
from intertie.cli.joining.join import INTERRUPTED, JoinArguments
from intertie.cli.printing import print_lines, print_notice
from intertie.errors import invalid
from intertie.identity.hosts import check_host_syntax
from intertie.identity.join_string import Purpose
from intertie.identity.sudo import owner_of_path
from intertie.model.jurisdiction import Jurisdiction
from intertie.sdk.membership.config_file import CONFIG_FILE, read_config
from intertie.sdk.membership.endpoints import check_endpoint
from intertie.sdk.membership.join_client import JoinClient
from intertie.sdk.membership.values import Join
from servercli import systemd as units
from servercli import upgrade_pin
from servercli.join.features import apply_features
from servercli.join.terms import LendingOptions, apply_terms
from serverlib.setup.features import MemberFeatures
from serverlib.setup.node_setup import choose_node_id, join_node
from serverlib.setup.region_setup import RegionSettings, join_region, trust_hint


def join_server(purpose: Purpose, request: JoinArguments) -> dict[str, object]:
    """Create the directory of a region or a node, and return the command's result."""
    if purpose is Purpose.NODE:
        request = replace(request, node=choose_node_id(request.node))
    _check_options(purpose, request)
    directory = request.directory or Path()
    region = RegionSettings(
        directory=directory,
        **asdict(request.region),
        has_lending_file=True,
        features=MemberFeatures(**request.features),
    )
    terms = LendingOptions(directory=directory, **asdict(request.terms))
    _check_machine(purpose, request, region, terms)

    async def call() -> Join | None:
        async with await JoinClient.open(request.endpoint, request.token) as joiner:
            if request.is_dry_run:
                await check_join(joiner, joiner.endpoint, request.to_check())
            elif purpose is Purpose.NODE:
                await join_node(joiner, directory, request.node, print_lines)
            else:
                return await join_region(joiner, region, print_lines, print_notice)
        return None

    if approved := run(call(), lambda: INTERRUPTED):
        apply_terms(terms, approved)
        print_lines([trust_hint(approved.region)])
    if request.is_dry_run or (purpose is Purpose.REGION and approved is None):
        return {"role": purpose.value, "joined": False}
    config = directory / CONFIG_FILE
    _, ports = apply_features(region.features, config)
    service: units.Service = "regional" if approved else "agent"
    name = approved.region if approved else request.node
    if request.upgrade_pin:
        print_lines(upgrade_pin.follow_upgrades(config, request.upgrade_pin))
    if request.systemd:
        print_lines(units.install_unit(service, name, config))
    else:
        print_lines(units.start_hint(service, config))
    return {"role": purpose.value, "joined": True, "ports": [asdict(port) for port in ports]}


def change_features(purpose: Purpose, config: Path, request: JoinArguments) -> dict[str, object]:
    """Edit the configuration of a region or a node, and return the command's result."""
    features = MemberFeatures(**request.features)
    features.check()
    if request.systemd:
        units.require_systemd()
    current = read_config(config)
    has_changed, ports = apply_features(features, config)
    service: units.Service = "agent" if purpose is Purpose.NODE else "regional"
    name = current.get("node", current["region"])
    if request.systemd:
        print_lines(units.install_unit(service, name, config))
    elif has_changed:
        print_lines(units.restart_hint(service, name, config))
    return {"role": purpose.value, "joined": True, "ports": [asdict(port) for port in ports]}


def _check_options(purpose: Purpose, request: JoinArguments) -> None:
    if request.directory is None and not request.is_dry_run:
        remedy = "Pass --dir DIR with a new directory for its keys and configuration."
        raise invalid("--dir", f"is required for a {purpose}.", remedy=remedy)
    if purpose is not Purpose.REGION:
        return
    if not request.region.jurisdiction:
        remedy = "Pass the region's location, for example --jurisdiction DE/DE-HE/fra1."
        raise invalid("--jurisdiction", "is required for a region.", remedy=remedy)
    Jurisdiction.parse(request.region.jurisdiction, "--jurisdiction")
    for host in request.region.hosts:
        remedy = "Pass --host with a DNS name without underscores, or with an IP address."
        check_host_syntax(host, "--host", remedy)


def _check_machine(
    purpose: Purpose, request: JoinArguments, region: RegionSettings, terms: LendingOptions
) -> None:
    """Find every problem of this machine while the token is still unused."""
    region.features.check()
    config = region.directory / CONFIG_FILE
    current = read_config(config) if request.directory and lookup.exists(config) else {}
    if purpose is Purpose.REGION:
        if lookup.exists(region.directory) and (owner := owner_of_path(config)):
            problem = f"{region.directory} belongs to the user with ID {owner[0]}."
            raise invalid("--dir", problem, remedy="Run this as that user, or name a new one.")
        terms.check(required=region.wait and not request.is_dry_run)
        check_endpoint(region.listen, "--listen")
        check_endpoint(region.join_listen, "--join-listen")
        listeners = {"listen": region.listen, "enrollment.listen": region.join_listen}
        region.features.region_settings(current or listeners)
    else:
        region.features.node_settings(current)
    if request.upgrade_pin:
        upgrade_pin.check_pin(request.upgrade_pin, has_systemd=request.systemd)
    if request.systemd:
        units.require_systemd()
