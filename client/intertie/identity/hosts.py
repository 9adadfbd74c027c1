"""Validate the extra host names in a region's name constraint.

A DNS constraint also permits all subdomains. A name that is too broad would let the region's CA
issue certificates for the federation's servers.
"""

import re
from collections.abc import Sequence

from intertie.errors import invalid
from intertie.identity.authority import is_address

MAX_HOSTS = 16
_LABEL = "[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
_HOST = re.compile(rf"(?=.{{1,253}}$){_LABEL}(?:\.{_LABEL})*")


def check_host_syntax(host: str, field: str, remedy: str = "") -> None:
    """Raise INVALID_FIELD for `field` unless a certificate can name the host."""
    if not is_address(host) and _HOST.fullmatch(host) is None:
        problem = f"{host[:80]!r} is not a lower-case host name or an IP address."
        raise invalid(field, problem, remedy=remedy)


def check_hosts(hosts: Sequence[str], trust_domain: str) -> None:
    """Reject malformed hosts, and hosts that overlap the federation's trust domain.

    Raises:
        IntertieError: INVALID_FIELD for `hosts`.
    """
    if len(hosts) > MAX_HOSTS:
        raise invalid("hosts", f"has {len(hosts)} entries; {MAX_HOSTS} are allowed.")
    for host in hosts:
        if is_address(host):
            continue
        check_host_syntax(host, "hosts")
        if f".{trust_domain}".endswith(f".{host}") or host.endswith(f".{trust_domain}"):
            raise invalid(
                "hosts",
                f"{host} would let the region issue certificates for the federation's names.",
                remedy="Remove it; the region's own names are always permitted.",
            )
