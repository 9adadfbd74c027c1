"""The operator's egress policy: which addresses tasks and staging may connect to. No I/O.

Public addresses are allowed. The host, loopback, private, link-local and metadata addresses are
denied, unless an allow rule names them. So are the host's subnets, the operator's denied ranges
and port 25. Documentation ranges (RFC 5737) count as public. A restricted policy denies public
addresses too, and DNS, through which data could leave.
"""

import functools
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from ipaddress import (
    IPv4Address,
    IPv4Network,
    IPv6Address,
    IPv6Network,
    collapse_addresses,
    ip_address,
    ip_network,
)

from edge_agent.supervisor.container import veth
from serverlib.model.egress import EgressRule

Address = IPv4Address | IPv6Address
IpNetwork = IPv4Network | IPv6Network

SMTP_PORT = 25
DENIED = tuple(
    ip_network(text)
    for text in (
        *("0.0.0.0/8", "127.0.0.0/8", "::/96"),  # this host
        *("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7", "fec0::/10"),  # private
        *("100.64.0.0/10", "198.18.0.0/15"),  # RFC 6598 and RFC 2544, used as private ranges
        *("169.254.0.0/16", "fe80::/10"),  # link-local, with most metadata services
        *("168.63.129.16/32", "192.0.0.0/24"),  # metadata of Azure and Oracle Cloud
        *("224.0.0.0/3", "ff00::/8", "64:ff9b:1::/48"),  # multicast, reserved, local NAT64
    )
)
SUBNET = IPv4Network("169.254.200.0/24")
"""The network between a sandbox and slirp4netns. It cannot collide with an operator's network."""
GATEWAY, NAMESERVER = SUBNET[2], SUBNET[3]
"""slirp4netns forwards these to the host's 127.0.0.1 and to its name server."""
TCP_UDP = "meta l4proto { tcp, udp }"
_TABLE = "inet intertie"
_LOCALHOST = IPv4Address("127.0.0.1")
_NAT64 = IPv6Network("64:ff9b::/96")


@dataclass(frozen=True, slots=True)
class EgressPolicy:
    """The allow rules, with the host's own addresses and the addresses of the rules' host names."""

    rules: tuple[EgressRule, ...] = ()
    host_addresses: frozenset[Address] = frozenset()
    resolved: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    is_restricted: bool = False
    subnets: frozenset[IpNetwork] = frozenset()
    """The public networks to which the host is directly connected."""
    denied: tuple[IpNetwork, ...] = ()
    """The operator's ranges. An allow rule for a wider range does not open them."""
    by_project: Mapping[str, EgressPolicy] = field(default_factory=dict)
    """The policies of projects that may reach more. Read them with `of_project`."""

    def of_project(self, project: str) -> EgressPolicy:
        """Return the policy for the tasks and the staging of a project."""
        own = self.by_project.get(project, self)
        return replace(self, rules=own.rules, resolved=own.resolved)

    def allows(self, address: str, port: int, host: str = "") -> bool:
        """Return whether a connection is allowed. `host` is the name that resolved to `address`.

        Check each address just before connecting to it, and again after every redirect.
        """
        target = ip_address(address.partition("%")[0])
        if isinstance(target, IPv6Address):
            nat64 = IPv4Address(target.packed[-4:]) if target in _NAT64 else None
            target = target.ipv4_mapped or target.sixtofour or nat64 or target
        is_private = any(target in each for each in self._closed().networks)
        if not is_private and not self.is_restricted and port != SMTP_PORT:
            return True
        return any(
            rule.host == host.lower() or self._opens(rule, target)
            for rule in self.rules
            if rule.first_port <= port <= rule.last_port
            if port != SMTP_PORT or rule.first_port
        )

    def _closed(self) -> _ClosedRanges:
        return _closed_ranges(self.host_addresses, self.subnets, self.denied)

    def _opens(self, rule: EgressRule, target: Address) -> bool:
        return any(
            target in network and not any(target in each for each in self._denied_in(network))
            for network in self.networks(rule)
        )

    def _denied_in(self, network: IpNetwork) -> list[IpNetwork]:
        narrower = (each for each in self.denied if each.prefixlen > network.prefixlen)
        return [each for each in narrower if each[0] in network]

    def allows_name(self, host: str, port: int, addresses: Sequence[str]) -> bool:
        """Return whether all addresses of a name are allowed. Without any, it counts as public."""
        if addresses:
            return all(self.allows(address, port, host) for address in addresses)
        return port != SMTP_PORT and (not self.is_restricted or self.names(host, port))

    def names(self, host: str, port: int) -> bool:
        """Return whether a rule allows a server by its name."""
        return any(r.host == host and r.first_port <= port <= r.last_port for r in self.rules)

    def restricted_to(self, servers: EgressPolicy) -> EgressPolicy:
        """Return a policy for only those of some servers that this one allows.

        Each rule of `servers` has one port, and a host name or one address.
        """
        rules = tuple(
            EgressRule(network=str(network), first_port=rule.first_port, last_port=rule.first_port)
            for rule in servers.rules
            for network in servers.networks(rule)
            if self.allows(str(network[0]), rule.first_port, rule.host or "")
        )
        return replace(servers, rules=rules, is_restricted=True)

    def allowed_host_addresses(self) -> list[str]:
        """Return the host's IPv4 addresses that a rule names, except loopback and veth."""
        networks = [network for rule in self.rules for network in self.networks(rule)]
        return sorted(
            str(address)
            for address in self.host_addresses
            if address.version == 4 and not address.is_loopback
            if str(address) != veth.HOST_ADDRESS
            if any(address in network for network in networks)
        )

    def nftables(self, first: Iterable[str] = ()) -> str:
        """Return the policy as nft(8) rules for a sandbox's network namespace, after `first`.

        An allowed port of the host's 127.0.0.1 has the same address inside the sandbox.
        """
        forwarded, allowed = [], []
        for rule in self.rules:
            ports = f"{TCP_UDP} th dport {rule.first_port}"
            if rule.last_port != rule.first_port:  # nftables 0.9.8 refuses a range of one port.
                ports += f"-{rule.last_port}"
            if not rule.first_port:
                ports += f" th dport != {SMTP_PORT}"
            for network in self.networks(rule):
                if network == IPv4Network(_LOCALHOST):
                    forwarded.append(ports)
                elif network.version == 4:
                    but = "".join(f"ip daddr != {each} " for each in self._denied_in(network))
                    allowed.append(f"ip daddr {network} {but}{ports} accept")
        dns = f"ip daddr {NAMESERVER} {TCP_UDP} th dport 53 accept"
        internet = (
            f"{TCP_UDP} th dport {SMTP_PORT} return",
            f"ip daddr != {self._closed().ipv4_set} accept",
        )
        rules = (
            *first,
            *(() if self.is_restricted else ("jump internet",)),
            f"ip daddr {{ 127.0.0.0/8, {veth.NETWORK} }} oif lo accept",
            "ip6 daddr ::1 accept",
            f"ip daddr {SUBNET[100]} accept",
            *(() if self.is_restricted else (dns,)),
            *(f"ip daddr {GATEWAY} {ports} accept" for ports in forwarded),
            f"ip daddr {{ {SUBNET}, {veth.NETWORK}, 0.0.0.0/8, 127.0.0.0/8 }} goto deny",
            *allowed,
            "goto deny",
        )
        deny = ("meta l4proto tcp reject with tcp reset", "reject")
        chains = [
            chain("deny", "", deny),
            chain("internet", "", internet),
            chain("egress", "filter hook output", rules),
        ]
        text = f"table {_TABLE} {{\n{''.join(chains)}}}"
        if forwarded:  # A table of the family `inet` has no NAT before Linux 5.2.
            dnat = (f"ip daddr {_LOCALHOST} {ports} dnat to {GATEWAY}" for ports in forwarded)
            nat = chain("host", "nat hook output", dnat, priority=-100)
            nat += chain("source", "nat hook postrouting", ['oifname "tap0" masquerade'])
            text += f"\ntable ip loopback {{\n{nat}}}"
        return text

    def nftables_update(self) -> str:
        """Return the command that closes the current subnets to a sandbox that already runs."""
        return f"insert rule {_TABLE} internet ip daddr {self._closed().ipv4_set} return"

    def networks(self, rule: EgressRule) -> list[IpNetwork]:
        """Return the networks that a rule names."""
        texts = (rule.network,) if rule.network else self.resolved.get(rule.host or "", ())
        return [ip_network(text) for text in texts]


@dataclass(frozen=True, slots=True)
class _ClosedRanges:
    networks: tuple[IpNetwork, ...]
    ipv4_set: str
    """The merged IPv4 networks, as a set of nft(8)."""


@functools.lru_cache(maxsize=16)
def _closed_ranges(
    host_addresses: frozenset[Address], subnets: frozenset[IpNetwork], denied: tuple[IpNetwork, ...]
) -> _ClosedRanges:
    """Merge the ranges once. Each run needs them, and they change only with the host's network."""
    networks = (*DENIED, *map(ip_network, host_addresses), *subnets, *denied)
    merged = collapse_addresses(each for each in networks if isinstance(each, IPv4Network))
    return _ClosedRanges(networks, f"{{ {', '.join(map(str, merged))} }}")


def chain(name: str, hook: str, rules: Iterable[str], priority: int = 0) -> str:
    """Return a chain of nft(8). `hook` is empty, or its type and hook."""
    lines = [f"type {hook} priority {priority}"] if hook else []
    return f"chain {name} {{\n" + "".join(f"{line}\n" for line in (*lines, *rules)) + "}\n"
