"""Find the address and the interface through which other nodes reach this host.

The host's own name does not tell. Debian and Ubuntu map it to 127.0.1.1 in /etc/hosts, and on a
host with several networks it can belong to any of them.
"""

import fcntl
import socket
import struct
from contextlib import suppress
from ipaddress import IPv4Interface, IPv6Address, ip_address

from edge_agent.sandbox.host import read_text

_SIOCGIFADDR, _SIOCGIFNETMASK = 0x8915, 0x891B  # netdevice(7)
_ELSEWHERE = "192.0.2.1"
"""A documentation address, which only the default route leads to."""


def source_address(destination: str) -> str:
    """Return this host's address on the route to an IP address, or "". Sends no packet."""
    try:
        family = socket.AF_INET6 if ip_address(destination).version == 6 else socket.AF_INET
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((destination, 9))
            return str(probe.getsockname()[0])
    except OSError, ValueError:
        return ""


def local_address(host: str) -> str:
    """Return this host's address on the route to a name or an IP address, or "". Blocks.

    A loopback address is returned only for a loopback address or `localhost`. Any other name that
    resolves to one is this host's own, so the result is the address of the default route.
    """
    try:
        found = str(socket.getaddrinfo(host, None, type=socket.SOCK_DGRAM)[0][4][0])
    except OSError, UnicodeError:
        return ""
    if ip_address(found).is_loopback and host not in (found, "localhost"):
        return source_address(_ELSEWHERE) or source_address(found)
    return source_address(found)


def default_address(scheduler: str) -> str:
    """Return the address to advertise, or "" if the region sees the right one. Blocks.

    Args:
        scheduler: The region's `host:port`. If that is a name of this host, the region would see a
            loopback address, at which no other node reaches this one.
    """
    host = scheduler.rpartition(":")[0].strip("[]")
    with suppress(OSError, UnicodeError):
        if ip_address(socket.gethostbyname(host)).is_loopback:
            address = local_address(host)
            return address if address and not ip_address(address).is_loopback else ""
    return ""


def interface_of(address: str) -> str:
    """Return the name of the interface that has an address of this host, or ""."""
    wanted = ip_address(address.partition("%")[0])
    if isinstance(wanted, IPv6Address):
        rows = (line.split() for line in read_text("/proc/net/if_inet6").splitlines())
        return next((row[-1] for row in rows if int(row[0], 16) == int(wanted)), "")
    primary = _primary_addresses()
    exact = [name for name, each in primary.items() if each.ip == wanted]
    secondary = [name for name, each in primary.items() if wanted in each.network]
    return next(iter(exact + secondary), "")


def _primary_addresses() -> dict[str, IPv4Interface]:
    found = {}
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        for _, name in socket.if_nameindex():
            request = struct.pack("40s", name.encode(errors="surrogateescape"))
            with suppress(OSError):  # The interface has no IPv4 address.
                address, mask = (
                    socket.inet_ntoa(fcntl.ioctl(probe, call, request)[20:24])
                    for call in (_SIOCGIFADDR, _SIOCGIFNETMASK)
                )
                found[name] = IPv4Interface(f"{address}/{mask}")
    return found


def with_own_address(hosts: str, hostname: str, address: str) -> str:
    """Return the text of /etc/hosts in which all forms of `hostname` resolve only to `address`."""
    short = hostname.partition(".")[0]
    if short == "localhost":
        return hosts
    own, lines = [], []
    for line in hosts.splitlines():
        target, *names = line.partition("#")[0].split() or [""]
        moved = [name for name in names if name.partition(".")[0] == short]
        kept = [name for name in names if name not in moved]
        own += moved
        if kept:
            lines.append(" ".join([target, *kept]))
    return "\n".join([" ".join([address, *dict.fromkeys([*own, hostname])]), *lines, ""])
