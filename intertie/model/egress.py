"""The syntax of an operator's egress allow rules (docs/sandbox.md)."""

import re
from ipaddress import ip_network

from intertie.values import Value

_SYNTAX = re.compile(r"(?:\[(?P<v6>.+)\]|(?P<host>[^:]+))(?::(?P<first>\d+)(?:-(?P<last>\d+))?)?")
_HOST_NAME = re.compile(r"([a-z0-9_-]{1,63}\.)*[a-z][a-z0-9_-]{0,62}")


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
