"""Configure and control the delay proxy of a development cluster.

Each region's federation session and beacon probes pass through the proxy, which adds the latency
between the two locations. The proxy (`devcluster.delay`) is a separate process.
"""

import json
import socket
from dataclasses import replace
from typing import Any

from devcluster.layout import Description, DevRtt, Layout, write_json
from intertie.errors import Reason, error

RESPONSE_TIMEOUT_S = 5.0


def write_delays(layout: Layout, description: Description) -> None:
    """Write the routes and delays that the proxy reads at startup."""
    routes: list[dict[str, str | int]] = [
        {
            "listen": port,
            "target": f"127.0.0.1:{description.replicas[replica].grpc}",
            "origin": region.id,
            "place": description.near,
        }
        for region in description.regions.values()
        for replica, port in region.uplinks.items()
    ]
    routes += [
        {
            "listen": port,
            "target": f"127.0.0.1:{description.regions[place].beacon}",
            "origin": region.id,
            "place": place,
            "udp": True,
        }
        for region in description.regions.values()
        for place, port in region.beacon_routes.items()
    ]
    paths = [
        {"from": origin, "to": place, "delay_ms": rtt.ms / 2, "jitter_ms": rtt.jitter_ms}
        for rtt in description.rtts
        for origin, place in ((rtt.first, rtt.second), (rtt.second, rtt.first))
    ]
    write_json(layout.delays_file, {"routes": routes, "paths": paths})


def write_latencies(layout: Layout, description: Description) -> None:
    """Write upper bounds on round-trip times, which the federation uses until it measures them."""
    pairs = [
        {"from": origin, "to": place, "p95_ms": rtt.ms + 2 * rtt.jitter_ms}
        for rtt in description.rtts
        for origin, place in ((rtt.first, rtt.second), (rtt.second, rtt.first))
    ]
    # A region is a single site, so its latency to itself is zero.
    pairs += [
        {"from": region.id, "to": region.id, "p95_ms": 0.0}
        for region in description.regions.values()
    ]
    write_json(layout.latencies_file, {"type": "intertie.latencies/v1", "pairs": pairs})


def change_rtt(layout: Layout, first: str, second: str, ms: float) -> None:
    """Save a round-trip time for the next start of the proxy and the replica."""
    pair = {first, second}

    def change(description: Description) -> Description:
        old = next((rtt for rtt in description.rtts if {rtt.first, rtt.second} == pair), None)
        jitter_ms = old.jitter_ms if old is not None else 0.0
        new = DevRtt(first, second, ms, jitter_ms, "intertie dev rtt")
        rest = tuple(rtt for rtt in description.rtts if rtt is not old)
        return replace(description, rtts=(*rest, new))

    layout.update(change)


def send_delay_command(layout: Layout, command: dict[str, Any]) -> list[dict[str, Any]]:
    """Send a command to the proxy and return the resulting paths.

    Raises:
        IntertieError: UNREACHABLE if the proxy is not running; INVALID_FIELD if it rejects the
            command.
    """
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(RESPONSE_TIMEOUT_S)
        try:
            connection.connect(str(layout.delay_control))
            connection.sendall(json.dumps(command).encode() + b"\n")
            response = json.loads(connection.makefile().readline())
        except OSError, ValueError:
            raise error(
                Reason.UNREACHABLE,
                "The delay proxy is not responding.",
                remedy="It runs only with several regions: intertie dev up --regions FILE",
            ) from None
    if "error" in response:
        raise error(
            Reason.INVALID_FIELD,
            f"The delay proxy rejected the command: {response['error']}",
            remedy="Use a round-trip time from 0 to 20000 milliseconds.",
        )
    paths: list[dict[str, Any]] = response["paths"]
    return paths
