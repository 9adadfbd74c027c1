"""Choose the ports on which the ranks of a gang accept each other's connections.

A rank in a filtered network gets a range of its node's ports, and may connect only to the ranges of
its peers. Ranges are unique per address, since nodes on one machine share their address.
"""

from collections.abc import Iterable, Sequence
from ipaddress import IPv4Address

from serverlib.model.egress import GANG_PORTS, RankEndpoint

MIN_PORTS = 64
"""Enough for a gang whose ranks are all filtered, because only its tunnel uses them."""
PORTS_PER_RANK = 128
PORTS_PER_DEVICE = 512
"""Each device has a process, which has several connections to each of its neighbours."""


def choose_endpoints(
    nodes: Sequence[tuple[str, bool]], devices: int, in_use: Iterable[RankEndpoint]
) -> list[RankEndpoint]:
    """Return the endpoint of each rank, or nothing if no rank can be filtered.

    Args:
        nodes: The address of each rank's node, and whether the node is to filter the rank.
        devices: The number of accelerators of each rank.
        in_use: The endpoints of the placed ranks.
    """
    try:
        loopback = {IPv4Address(address).is_loopback for address, _ in nodes}
    except ValueError:
        return []
    # A node forwards no connections of its own host, so ranks that share one are treated alike.
    unfiltered = {address for address, is_filtered in nodes if not is_filtered}
    nodes = [(address, address not in unfiltered) for address, _ in nodes]
    if len(loopback) > 1 or not any(is_filtered for _, is_filtered in nodes):
        return []
    taken: dict[str, list[RankEndpoint]] = {address: [] for address, _ in nodes}
    for endpoint in in_use:
        if endpoint.has_range and endpoint.address in taken:
            taken[endpoint.address].append(endpoint)
    count = max(PORTS_PER_RANK, PORTS_PER_DEVICE * devices)
    if not unfiltered:
        count = MIN_PORTS
    endpoints = []
    for address, is_filtered in nodes:
        ports = _free_ports(taken[address], count)
        # Without a range, the node uses the host's network if it may, or else refuses the rank.
        endpoint = RankEndpoint(address)
        if is_filtered and len(ports) >= MIN_PORTS:
            endpoint = RankEndpoint(address, ports[0], ports[-1])
            taken[address].append(endpoint)
        endpoints.append(endpoint)
    return endpoints


def _free_ports(taken: Iterable[RankEndpoint], count: int) -> range:
    """Return the first `count` adjacent free ports, or else as many as possible."""
    gaps, start = [], GANG_PORTS.start
    for endpoint in sorted(taken, key=lambda each: each.first_port):
        gaps.append(range(start, endpoint.first_port)[:count])
        start = endpoint.last_port + 1
    return max([*gaps, range(start, GANG_PORTS.stop)[:count]], key=len)
