"""The options of `intertie join` that turn on the gateway, the beacon, services and gangs."""

import socket
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any

import typer

from intertie.cli.printing import print_lines, print_notice
from intertie.errors import IntertieError
from intertie.model.unix_accounts import NODE_OPTION, TRUST_NOTICE
from intertie.sdk.membership.config_file import describe_changes, edit_config, read_config
from intertie.sdk.membership.features import REPLICAS_PORT, MemberFeatures, port_problem
from intertie.sdk.membership.ports import (
    InboundPort,
    describe_access,
    describe_ports,
    node_ports,
    region_ports,
)

REGION_OPTIONS = (
    "--gateway",
    "--gateway-listen",
    "--gateway-advertise",
    "--beacon",
    "--beacon-listen",
    "--beacon-advertise",
    "--coordinates",
)
NODE_OPTIONS = (
    "--gangs",
    "--gang-host-network",
    "--address",
    "--try-services",
    NODE_OPTION,
)
SERVER_OPTIONS = ("--services", "--services-listen", "--systemd")


def _switch(name: str, help_text: str) -> object:
    return typer.Option(f"--{name}/--no-{name}", help=help_text, show_default=False)


def _address(name: str, help_text: str) -> object:
    return typer.Option(f"--{name}", metavar="HOST:PORT", help=help_text)


Gateway = Annotated[
    bool | None,
    _switch("gateway", "Let others exchange data with the region. On for a new region."),
]
GatewayListen = Annotated[
    str, _address("gateway-listen", "Open the gateway at this address. Default: port 7174.")
]
GatewayAdvertise = Annotated[
    str, _address("gateway-advertise", "The gateway's public address. Default: the first --host.")
]
Beacon = Annotated[
    bool | None, _switch("beacon", "Let others measure latency to the region. On for a new region.")
]
BeaconListen = Annotated[
    str, _address("beacon-listen", "Open the beacon at this address. Default: UDP port 7173.")
]
BeaconAdvertise = Annotated[
    str, _address("beacon-advertise", "The beacon's public address. Default: the gateway's host.")
]
Coordinates = Annotated[
    str, typer.Option(metavar="LAT,LON", help="The region's position, such as 50.11,8.68.")
]
Services = Annotated[
    bool | None, _switch("services", "Run services in the region or on the node. Needs HAProxy.")
]
TryServices = Annotated[
    bool, typer.Option("--try-services", help="Like --services, but only warn if the node cannot.")
]
ServicesListen = Annotated[
    str, _address("services-listen", "Run services here. Default: port 7175, or 7176 on a node.")
]
Gangs = Annotated[
    bool, typer.Option("--gangs", help="Run multi-node tasks, and fail if the node cannot.")
]
GangHostNetwork = Annotated[
    bool | None,
    _switch("gang-host-network", "Give gangs the unfiltered network for RDMA, or without veth."),
]
AllowAccounts = Annotated[
    list[str] | None,
    typer.Option(
        NODE_OPTION,
        metavar="DIR",
        help="Let the region run tasks as this host's Unix accounts, and declare volumes in DIR. "
        f"Then {TRUST_NOTICE}. Repeatable. `none` withdraws this.",
    ),
]
NodeAddress = Annotated[
    str, typer.Option("--address", metavar="IP", help="Address at which other nodes reach it.")
]


def apply_features(features: MemberFeatures, config: Path) -> tuple[bool, list[InboundPort]]:
    """Edit the configuration of a region or a node, and print the changes and its ports.

    Returns:
        Whether the file changed, and the inbound ports.
    """
    current = read_config(config)
    is_node = "node" in current
    settings = features.node_settings(current) if is_node else features.region_settings(current)
    if features.try_services and features.services is None:
        settings |= optional_services(current | settings)
    changes = edit_config(config, settings)
    for name in ("gateway", "beacon"):
        listen = changes.get(f"{name}.listen")
        # It is only a warning, because the running region itself may still have the port.
        if listen and (problem := port_problem(name, str(listen), current)):
            print_notice(f"warning: the region may not start. {problem}")
    ports = node_ports(current | settings) if is_node else region_ports(current | settings)
    print_lines([*describe_changes(config, changes), *describe_ports(ports)])
    if features.allows_accounts:
        print_notice(f"warning: tasks may now run as the accounts of this host: {TRUST_NOTICE}.")
    if not is_node:
        print_lines(describe_access(current | settings, config.parent))
    return bool(changes), ports


def optional_services(current: Mapping[str, Any]) -> dict[str, object]:
    """Return the settings with which a node runs replicas, if it can and has not chosen yet."""
    if "services.listen" in current:
        return {}
    features = MemberFeatures(services=True)
    try:
        features.check()
        socket.create_server(("", REPLICAS_PORT)).close()  # Otherwise the agent would not start.
        return features.node_settings(current)
    except IntertieError as exc:
        problem = exc.message
    except OSError:
        problem = f"Port {REPLICAS_PORT} is in use. Choose another with --services-listen."
    print_notice(f"warning: this node will run no services. {problem}")
    return {}
