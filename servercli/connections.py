"""`intertie server agent connections`: search a node's connection log."""

from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from intertie.base import lookup
from intertie.base.clock import SystemClock
from intertie.cli.options import Format, Output
from intertie.cli.printing import Column, View, print_notice
from intertie.errors import Reason, error, invalid
from intertie.formats.text import format_time
from intertie.formats.times import parse_time
from servercli.server_files import ConfigFile
from serverlib.telemetry.connection_log import (
    DIRECTORY,
    ConnectionGap,
    ConnectionRecord,
    read_connections,
)

_GAPS = {
    ConnectionGap.AGENT_STARTED: "the agent started; it recorded nothing while it was down",
    ConnectionGap.OVERLOAD: "the node opened more connections than the agent could record",
    ConnectionGap.RUN_LIMIT: "{run} contacted too many destinations to record all of this minute",
    ConnectionGap.DAMAGED: "the next record is damaged",
}
_COLUMNS: tuple[Column[ConnectionRecord], ...] = (
    Column("TIME", lambda each: format_time(each.utc_ms)),
    Column("DESTINATION", lambda each: f"{each.address}:{each.port}/{each.protocol}"),
    Column("RUN", lambda each: each.run),
)


def connections(
    address: Annotated[str, typer.Argument(help="An IPv4 address or range.")],
    config: ConfigFile,
    since: Annotated[str, typer.Option(metavar="TIME", help="A time in UTC, or an age.")] = "",
    until: Annotated[str, typer.Option(metavar="TIME", help="A time in UTC, or an age.")] = "",
    output: Output = Format.TABLE,
) -> None:
    """List the runs of this node that opened a connection to an address. Needs `sandbox.veth`.

    Example: intertie server agent connections 203.0.113.7 --config config.toml --since 2d
    """
    from intertie.identity.sudo import ServerUser
    from intertie.sdk.membership.config_file import read_config

    try:
        network = IPv4Network(address, strict=False)
    except ValueError:
        raise invalid("ADDRESS", "must have the form 203.0.113.7 or 203.0.113.0/24") from None
    state_dir = Path(read_config(config).get("state_dir", ""))
    if not lookup.is_dir(state_dir / DIRECTORY):
        remedy = "Only agents with veth have one. See sandbox_link in intertie server agent doctor."
        raise error(Reason.NOT_FOUND, f"--config: {config} has no connection log.", remedy=remedy)
    now_ms = SystemClock().now().utc_ms
    # A record stands for all connections in the rest of its minute.
    since_ms = parse_time(since, "--since", now_ms) // 60_000 * 60_000 if since else 0
    until_ms = parse_time(until, "--until", now_ms) if until else now_ms
    found = []
    gaps = []
    previous_ms = 0
    with ServerUser(config, state_dir) as user:
        for record in user.iterate(read_connections, state_dir):
            if not previous_ms and record.utc_ms > since_ms:
                print_notice(f"The log begins at {format_time(record.utc_ms)}.")
            elif record.gap and previous_ms <= until_ms and record.utc_ms >= since_ms:
                gaps.append(record)
                cause = _GAPS[record.gap].format(run=record.run)
                print_notice(f"warning: {format_time(record.utc_ms)}: {cause}")
            previous_ms = record.utc_ms
            is_in_time = since_ms <= record.utc_ms <= until_ms
            if is_in_time and record.address and IPv4Address(record.address) in network:
                found.append(record)
    extra = {"gaps": msgspec.to_builtins(gaps)}
    view = View("connections", _COLUMNS, lambda each: each.run, msgspec.to_builtins, extra)
    view.print_list(found, output)
