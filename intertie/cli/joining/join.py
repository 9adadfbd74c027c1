"""`intertie join TOKEN`: join as a region, node or user, depending on the token."""

import platform
import sys
from pathlib import Path
from typing import Annotated

import typer

from intertie.cli.clients import run
from intertie.cli.joining.checks import JoinOptions, check_join
from intertie.cli.joining.user import join_as_user
from intertie.cli.options import reject_options
from intertie.cli.printing import print_lines, print_notice
from intertie.enrollment.join_string import Purpose, parse_join_string
from intertie.errors import invalid
from intertie.model.jurisdiction import Jurisdiction
from intertie.sdk.membership.join_client import JoinClient
from intertie.sdk.membership.node_setup import default_node, join_node
from intertie.sdk.membership.region_setup import RegionSettings, join_region

STDIN = "-"
INTERRUPTED = "The join request is still open. Run the same command again to continue."

Token = Annotated[
    str,
    typer.Argument(
        metavar="TOKEN",
        help="The join token. Use - to read it from stdin and hide it from other users.",
    ),
]
Endpoint = Annotated[
    str, typer.Option("--endpoint", metavar="HOST:PORT", help="Address of the enrollment service.")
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
GatewayListen = Annotated[
    str,
    typer.Option(
        "--gateway-listen",
        metavar="HOST:PORT",
        help="Open a gateway for users and other regions, advertised under the first --host.",
    ),
]
NodeId = Annotated[str, typer.Option("--node", help="Node ID. Default: this host's name.")]


def join(
    ctx: typer.Context,
    token: Token,
    endpoint: Endpoint,
    directory: Directory = None,
    check: Check = False,
    jurisdiction: JurisdictionOption = "",
    hosts: Hosts = None,
    listen: Listen = "0.0.0.0:7171",
    join_listen: JoinListen = "0.0.0.0:7172",
    gateway_listen: GatewayListen = "",
    node: NodeId = "",
    context: Annotated[str, typer.Option("--context", help="Name of the new context.")] = "",
    no_wait: Annotated[
        bool, typer.Option("--no-wait", help="Do not wait until the region is approved.")
    ] = False,
) -> None:
    """Join as a region, node or user with a token. It is safe to run the command again.

    Example: intertie join TOKEN --endpoint scheduler.example.org:7172 --dir ./node
    """
    token = sys.stdin.readline() if token == STDIN else token
    parsed = parse_join_string(token, "TOKEN")
    _check_options(ctx, parsed.purpose)
    if parsed.purpose in (Purpose.REGION, Purpose.NODE) and directory is None and not check:
        raise invalid(
            "--dir",
            f"is required for a {parsed.purpose}.",
            remedy="Pass --dir DIR with a new directory for its keys and configuration.",
        )
    if parsed.purpose is Purpose.REGION and not jurisdiction:
        raise invalid(
            "--jurisdiction",
            "is required for a region.",
            remedy="Pass the region's location, for example --jurisdiction DE/DE-HE/fra1.",
        )
    if parsed.purpose is Purpose.REGION:
        Jurisdiction.parse(jurisdiction, "--jurisdiction")
    host_names, node = tuple(hosts or (platform.node().lower(),)), node or default_node()
    join_options = JoinOptions(
        jurisdiction=jurisdiction, hosts=host_names, node=node, directory=directory
    )

    async def call() -> None:
        async with await JoinClient.open(endpoint, token) as joiner:
            if check:
                await check_join(joiner, endpoint, join_options)
            elif directory is not None and parsed.purpose is Purpose.NODE:
                await join_node(joiner, directory, node, print_lines)
            elif directory is not None and parsed.purpose is Purpose.REGION:
                plan = RegionSettings(
                    directory=directory,
                    jurisdiction=jurisdiction,
                    hosts=host_names,
                    listen=listen,
                    join_listen=join_listen,
                    gateway_listen=gateway_listen,
                    wait=not no_wait,
                )
                await join_region(joiner, plan, print_lines, print_notice)
            else:
                await join_as_user(joiner, directory, context)

    run(call(), lambda: INTERRUPTED)


def _check_options(ctx: typer.Context, purpose: Purpose) -> None:
    why = f"with a token for the role {purpose}"
    if purpose is not Purpose.REGION:
        options = ("--jurisdiction", "--host", "--listen", "--join-listen", "--no-wait")
        reject_options(ctx, *options, "--gateway-listen", why=why)
    if purpose is not Purpose.NODE:
        reject_options(ctx, "--node", why=why)
    if purpose in (Purpose.REGION, Purpose.NODE):
        reject_options(ctx, "--context", why=why)
