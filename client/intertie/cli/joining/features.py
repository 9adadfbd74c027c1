"""The options of `intertie join` that turn on the gateway, the beacon, services and gangs."""

from typing import Annotated

import typer

from intertie.model.unix_accounts import NODE_OPTION, TRUST_NOTICE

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
