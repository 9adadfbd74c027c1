"""An operator's egress allow rules, and the endpoints of a gang's ranks (docs/tasks/sandbox.md)."""

import re
from collections.abc import Iterable
from ipaddress import IPv4Address, ip_network

from intertie.base.values import Value

_SYNTAX = re.compile(r"(?:\[(?P<v6>.+)\]|(?P<host>[^:]+))(?::(?P<first>\d+)(?:-(?P<last>\d+))?)?")
_HOST_NAME = re.compile(r"([a-z0-9_-]{1,63}\.)*[a-z][a-z0-9_-]{0,62}")
RENDEZVOUS_PORTS = range(30_000, 32_700)
"""The ports of rank 0 on the host's network. They lie above the ports for single-node tasks and
below Linux's ephemeral ports."""
MASTER_PORTS = RENDEZVOUS_PORTS[: len(RENDEZVOUS_PORTS) // 2]
"""Each has a partner in the other half, on which rank 0 serves the shared directories."""
GANG_PORTS = range(61_000, 65_536)
"""The ports that a node forwards to ranks. They lie above Linux's ephemeral ports, so a connection
that arrives before or after its rank finds no service of the host."""


class RankEndpoint(Value, frozen=True):
    """The IPv4 address of a rank's node, and its ports. All ports mean the host's network."""

    address: str
    first_port: int = 0
    last_port: int = 65_535

    def __str__(self) -> str:
        return f"{self.address}:{self.ports}"

    @property
    def ports(self) -> str:
        """The ports as `FIRST-LAST`, or the only one."""
        if self.first_port == self.last_port:
            return str(self.first_port)
        return f"{self.first_port}-{self.last_port}"

    @property
    def has_range(self) -> bool:
        """Whether the rank has ports of its own, in a filtered network."""
        return self.first_port in GANG_PORTS

    @property
    def is_loopback(self) -> bool:
        """Whether the address is reachable only from its own machine."""
        return self.address.startswith("127.")


def has_overlay(endpoints: Iterable[RankEndpoint]) -> bool:
    """Return whether the ranks of a gang get a private network. All must be filtered for that."""
    return all(endpoint.has_range for endpoint in endpoints)


def parse_rank_endpoint(text: str) -> RankEndpoint:
    """Parse `10.0.0.2:61000-61127`. Raises ValueError."""
    address, _, ports = text.partition(":")
    first, last = map(int, ports.split("-"))
    return RankEndpoint(str(IPv4Address(address)), first, last)


class EgressRule(Value, frozen=True, kw_only=True):
    """Allows a range of ports, on either a `network` in CIDR notation or a named `host`."""

    network: str = ""
    host: str | None = None
    first_port: int = 0
    last_port: int = 65_535


def parse_egress_rule(text: str) -> EgressRule:
    """Parse `10.1.0.0/16`, `s3.example:9000`, `127.0.0.1:5000-5010` or `[fd00::/8]`.

    Raises:
        ValueError: The text is invalid.
    """
    match = _SYNTAX.fullmatch(text.lower())
    problem = f"{text[:80]!r} is not HOST, ADDRESS or CIDR with an optional :PORT or :FIRST-LAST"
    if match is None:
        raise ValueError(f"{problem}; write IPv6 addresses in brackets")
    first, last = int(match["first"] or 0), int(match["last"] or match["first"] or 65_535)
    target = "127.0.0.1" if match["host"] == "localhost" else match["v6"] or match["host"]
    if not first <= last <= 65_535:
        raise ValueError(problem)
    if _HOST_NAME.fullmatch(target):
        return EgressRule(host=target, first_port=first, last_port=last)
    try:
        network = ip_network(target, strict=False)
    except ValueError:
        raise ValueError(problem) from None
    if network.is_loopback and (target != "127.0.0.1" or not match["first"]):
        raise ValueError(f"{text!r}: write the host's loopback as 127.0.0.1:PORT")
    return EgressRule(network=str(network), first_port=first, last_port=last)
