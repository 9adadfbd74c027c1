"""The private network of a gang whose ranks are all filtered (docs/tasks/sandbox.md). No I/O.

The ranks share a VXLAN network (RFC 7348), so each has an address of its own and all ports. The
tunnel's socket is on the host, at the first port of the rank's range. The other ports of the range
are its source ports, by which its peers know it.
"""

import zlib
from dataclasses import dataclass

from edge_agent.sandbox.egress import chain
from edge_agent.supervisor.container.veth import HOST_ADDRESS, OVERLAY_INTERFACE, OverlaySpec
from serverlib.model.egress import RankEndpoint

_NETWORK = "169.254.201"
"""A /24, which has space for the largest gang."""


@dataclass(frozen=True, slots=True)
class Overlay:
    """The endpoints of all ranks, the rank that this sandbox runs, and the rendezvous port."""

    endpoints: tuple[RankEndpoint, ...]
    rank: int
    master_port: int

    @property
    def address(self) -> str:
        """The address of this rank."""
        return _address(self.rank)

    @property
    def addresses(self) -> tuple[str, ...]:
        """The addresses of all ranks."""
        return tuple(_address(rank) for rank in range(len(self.endpoints)))

    @property
    def master(self) -> str:
        """The rendezvous `host:port`."""
        return f"{_address(0)}:{self.master_port}"

    @property
    def hosts(self) -> list[str]:
        """The lines of /etc/hosts for all ranks."""
        return [f"{_address(rank)} rank-{rank}" for rank in range(len(self.endpoints))]

    @property
    def sysctl(self) -> dict[str, str]:
        """A rank needs no settings."""
        return {}

    @property
    def interface(self) -> str:
        """The interface that collective libraries must use."""
        return OVERLAY_INTERFACE

    @property
    def egress(self) -> list[str]:
        """The rules that the rank has in addition to the egress policy."""
        return [f'ip daddr {_NETWORK}.0/24 oifname {{ "lo", "{OVERLAY_INTERFACE}" }} accept']

    @property
    def host_chains(self) -> str:
        """The chains for the host. They close the tunnel's socket to all but the ranks.

        Linux short-circuits a tunnel to its own host, which fails between namespaces. A rank
        therefore sends such packets to the address of its veth pair, and the host takes them back.
        """
        own = self.endpoints[self.rank]
        # One set of addresses with port ranges would need Linux 5.6.
        ranks = [
            f"ip saddr {HOST_ADDRESS if each.is_loopback else each.address} "
            f"udp sport {each.ports} accept"
            for each in self.endpoints
        ]
        guard = f"udp dport {own.first_port} goto ranks"
        # nftables cannot correct the checksum of a tunnel. Zero means that there is none.
        rewrite = f"ip daddr set {HOST_ADDRESS} udp checksum set 0"
        back = f"ip daddr $address udp sport {own.ports} {rewrite}"
        chains = chain("ranks", "", [*ranks, "drop"])
        chains += chain("overlay", "filter hook input", [guard])
        if sum(each.address == own.address for each in self.endpoints) > 1:
            chains += chain("neighbours", "route hook output", [back], priority=-300)
        return chains

    def describe(self, bridge: str) -> OverlaySpec:
        """Return how to create the tunnel. `bridge` is the path of bridge(8)."""
        own, device = self.endpoints[self.rank], f"dev {OVERLAY_INTERFACE}"
        # The interface of an earlier run on these ports stays until its last connection times out,
        # and two cannot have the same ID.
        name = " ".join(map(str, (self.master_port, *self.endpoints)))
        options = (
            f"id {zlib.crc32(name.encode()) % (1 << 24)} nolearning "
            f"local {HOST_ADDRESS if own.is_loopback else own.address} "
            f"dstport {own.first_port} srcport {own.first_port + 1} {own.last_port}"
        )
        setup = [
            f"address add {self.address}/24 {device}",
            f"link set {OVERLAY_INTERFACE} address {_mac(self.rank)} up",
        ]
        peers = []
        for rank, peer in enumerate(self.endpoints):
            if rank != self.rank:
                target = "$address" if peer.address == own.address else peer.address
                setup.append(f"neighbour add {_address(rank)} lladdr {_mac(rank)} {device}")
                peers.append(f"fdb add {_mac(rank)} {device} dst {target} port {peer.first_port}")
        return OverlaySpec(bridge, options, "\n".join(setup), "\n".join(peers))


def _address(rank: int) -> str:
    return f"{_NETWORK}.{rank + 1}"


def _mac(rank: int) -> str:
    return f"02:01:00:00:00:{rank + 1:02x}"
