"""The routes and rules of a sandbox that uses veth and NAT (docs/tasks/sandbox.md). No I/O.

The egress filter stays in the sandbox's namespace, where no change on the host can remove it.
slirp4netns still carries the traffic to the host itself: its resolver, its loopback and its allowed
addresses. Through the veth pair, nothing on the host can be reached.

The ranks of a gang normally share a private network (`overlay.py`). A rank on the host's network
cannot join one. Its filtered peers then have their node's address, because Gloo and NCCL publish
the address and port of a listening socket. The kernel takes these ports from a range that the node
forwards to the rank.
"""

from dataclasses import dataclass

from edge_agent.sandbox.egress import GATEWAY, TCP_UDP, EgressPolicy, chain
from edge_agent.sandbox.overlay import Overlay
from edge_agent.supervisor.container.veth import HOST_ADDRESS, PREFIX, VethSpec
from serverlib.model.egress import GANG_PORTS, RankEndpoint

MAX_CONNECTIONS = 16_384
MAX_NEW_PER_S = 500
"""These keep one sandbox from filling the host's connection tracking table."""
_BURST_BYTES = 128 << 10
"""With segmentation offload, one packet has up to 64 KiB."""
_INTERFACE, _GANG_INTERFACE = "eth0", "gang0"
"""The supervisor meters only the first, because traffic between ranks is not egress."""
_SOURCE_PORTS = f"32768-{GANG_PORTS.start - 1}"
"""Other ranks know a rank by its source port, so no other task may leave the node with one."""


@dataclass(frozen=True, slots=True)
class MixedGang:
    """The endpoints of a gang with a rank on a host's network, and the rank of this sandbox."""

    endpoints: tuple[RankEndpoint, ...]
    rank: int

    @property
    def own(self) -> RankEndpoint:
        """The endpoint of this rank."""
        return self.endpoints[self.rank]

    @property
    def peers(self) -> list[tuple[str, str]]:
        """The address and ports of each other rank, as they appear on the veth pair."""
        return [
            (HOST_ADDRESS if each.address == self.own.address else each.address, each.ports)
            for rank, each in enumerate(self.endpoints)
            if rank != self.rank
        ]

    @property
    def hosts(self) -> list[str]:
        """The lines of /etc/hosts for all ranks."""
        return [f"{each.address} rank-{rank}" for rank, each in enumerate(self.endpoints)]

    @property
    def sysctl(self) -> dict[str, str]:
        """The first port is left out, because it is the rendezvous port of rank 0."""
        return {
            "net.ipv4.ip_local_port_range": f"{self.own.first_port + 1} {self.own.last_port}",
            "net.ipv4.tcp_max_tw_buckets": "0",  # Closed connections would soon hold all ports.
        }

    @property
    def interface(self) -> str:
        """The interface that collective libraries must use."""
        return "lo" if self.own.is_loopback else _GANG_INTERFACE

    @property
    def egress(self) -> list[str]:
        """The rules that the rank has in addition to the egress policy."""
        peers = (f"ip daddr {at} {TCP_UDP} th dport {ports} accept" for at, ports in self.peers)
        return ["ct state established accept", f"ip daddr {self.own.address} oif lo accept", *peers]


def describe_veth(ip: str, policy: EgressPolicy, gang: MixedGang | None = None) -> VethSpec:
    """Return how to connect a sandbox. `ip` is the path of ip(8)."""
    interface = _GANG_INTERFACE if gang else _INTERFACE
    node = gang.own.address if gang and not gang.own.is_loopback else ""
    setup = [
        *([f"address add {node} dev {interface}"] if node else []),
        f"address add $address peer {HOST_ADDRESS} dev {interface}",
        f"link set {interface} up",
        f"route replace default via {HOST_ADDRESS} src {node or '$address'}",
        *(f"route add {address} via {GATEWAY}" for address in policy.allowed_host_addresses()),
    ]
    rules = f"table ip veth {{\n{_sandbox_chains(interface, gang)}}}"
    peers = _other_hosts(gang) if gang else ()
    return VethSpec(ip, interface, _host_chains(gang), "\n".join(setup), rules, peers=peers)


def _other_hosts(gang: Overlay | MixedGang) -> list[str]:
    """Return none if two ranks share this host, because their traffic has the default MTU."""
    addresses = [each.address for each in gang.endpoints]
    own = addresses.pop(gang.rank)
    return [] if own in addresses else addresses


def with_overlay(spec: VethSpec, overlay: Overlay, bridge: str) -> VethSpec:
    """Add the private network of a gang. `bridge` is the path of bridge(8)."""
    # Ray and others take the source address of the default route as their own.
    route = f"route replace default via {HOST_ADDRESS} src {overlay.address}"
    return spec._replace(
        host_chains=spec.host_chains + overlay.host_chains,
        setup=f"{spec.setup}\n{route}",
        rules=f"{spec.rules}\ntable ip veth {{\n{_source_nat(spec.interface)}}}",
        overlay=overlay.describe(bridge),
        peers=_other_hosts(overlay),
    )


def with_bandwidth_limit(spec: VethSpec, bytes_per_s: int) -> VethSpec:
    """Limit the traffic of all sandboxes together, in each direction.

    The table of each sandbox counts the packets of all. Equal limits in series act as one, so
    there is no shared table that would need an owner.
    """
    limit = f"limit rate over {bytes_per_s} bytes/second burst {_BURST_BYTES} bytes drop"
    rules = [
        f'iifname "{PREFIX}*" oifname != "{PREFIX}*" {limit}',
        f'oifname "{PREFIX}*" iifname != "{PREFIX}*" {limit}',
    ]
    added = chain("bandwidth", "filter hook forward", rules)
    return spec._replace(host_chains=spec.host_chains + added)


def with_connection_log(spec: VethSpec, group: int) -> VethSpec:
    """Send the headers of each new connection that the guard passes to a netlink log group."""
    rule = f'iifname "$link" log group {group} snaplen 64 queue-threshold 1'
    added = chain("connections", "nat hook prerouting", [rule], priority=-115)
    return spec._replace(host_chains=spec.host_chains + added)


def _source_nat(interface: str) -> str:
    return chain("outbound", "nat hook postrouting", [f'oifname "{interface}" snat to $address'])


def _host_chains(gang: MixedGang | None) -> str:
    """Use only NAT chains. They see just the first packet of a connection, so they cost little."""
    guard = [
        "ip daddr $address drop",
        'iifname != "$link" accept',
        "ip saddr != $address drop",
        f"limit rate over {MAX_NEW_PER_S}/second burst {MAX_CONNECTIONS} packets drop",
        f"ct count over {MAX_CONNECTIONS} drop",
    ]
    inbound = []
    outbound = ['iifname != "$link" accept', f'oifname "{PREFIX}*" snat to {HOST_ADDRESS}']
    for address, ports in gang.peers if gang else ():
        assert gang is not None, "only a gang has peers"
        to_rank = f"{TCP_UDP} th sport {ports} th dport {gang.own.ports} dnat to $address"
        to_peer = f"ip daddr {address} {TCP_UDP} th dport {ports}"
        if address == HOST_ADDRESS:
            guard.append(f"{to_peer} accept")
            inbound.append(f'iifname "{PREFIX}*" ip daddr {HOST_ADDRESS} {to_rank}')
        else:
            inbound.append(f"ip saddr {address} fib daddr type local {to_rank}")
            outbound.append(f"{to_peer} masquerade to :{gang.own.ports}")
    guard.append("fib daddr type != unicast drop")
    outbound += [f"{TCP_UDP} masquerade to :{_SOURCE_PORTS}", "masquerade"]
    # These priorities come before those of Docker and Kubernetes, which are -100 and 100.
    return (
        chain("guard", "nat hook prerouting", guard, priority=-120)
        + chain("inbound", "nat hook prerouting", inbound, priority=-110)
        + chain("outbound", "nat hook postrouting", outbound, priority=90)
    )


def _sandbox_chains(interface: str, gang: MixedGang | None) -> str:
    ingress = [f'iifname != "{interface}" accept']
    if gang is None:
        # The host drops the connections of others, so only its own are left. Tracking connections
        # here too would cost CPU for each packet.
        from_host = f"ip saddr {HOST_ADDRESS} meta l4proto != icmp drop"
        new = "tcp flags & (syn | ack) == syn drop"
        return chain("ingress", "filter hook input", [*ingress, from_host, new])
    ingress.append("ct state established,related accept")
    own = gang.own
    from_peers = []
    to_neighbours = []
    for address, ports in gang.peers:
        from_peers.append(f"ip saddr {address} {TCP_UDP} th sport {ports} accept")
        if address == HOST_ADDRESS:
            match = f"ip daddr {own.address} {TCP_UDP} th dport {ports}"
            to_neighbours.append(f"{match} dnat to {HOST_ADDRESS}")
    inbound = f'iifname "{interface}" {TCP_UDP} th dport {own.ports} dnat to {own.address}'
    return (
        chain("ingress", "filter hook input", [*ingress, *from_peers, "drop"])
        + chain("inbound", "nat hook prerouting", [inbound], priority=-100)
        + chain("neighbours", "nat hook output", to_neighbours, priority=-100)
        + _source_nat(interface)
    )
