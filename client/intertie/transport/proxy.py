"""Choose the HTTP proxy for a connection (docs/operate/closed-sites.md).

gRPC would read the environment itself, but it proxies loopback too, ignores upper-case variables,
and does not mention the proxy when a connection fails.
"""

import os
import socket
from base64 import b64encode
from collections.abc import Iterable
from contextlib import closing, suppress
from dataclasses import dataclass, field
from ipaddress import ip_address, ip_network
from urllib.parse import unquote_to_bytes, urlsplit

from intertie.errors import IntertieError, Reason, error

_PROXY_VARIABLES = ("grpc_proxy", "https_proxy", "HTTPS_PROXY", "http_proxy")
_BYPASS_VARIABLES = ("no_grpc_proxy", "no_proxy", "NO_PROXY")
_LOCAL = "localhost 127.0.0.0/8 ::1 ::ffff:127.0.0.0/104 0.0.0.0 ::"
_DIRECT_SCHEMES = ("unix:", "unix-abstract:", "ipv4:", "ipv6:")
"""gRPC cannot tunnel to a socket, or to a list of addresses."""


@dataclass(frozen=True, slots=True)
class Proxy:
    """An HTTP CONNECT proxy.

    Args:
        variable: the environment variable that names it.
        address: `host:port`.
        userinfo: `user:password`, percent-encoded; empty if it needs none.
    """

    variable: str
    address: str
    userinfo: str = field(repr=False)

    @property
    def url(self) -> str:
        """The URL, including the password. Never log it."""
        return f"http://{self.userinfo}{'@' if self.userinfo else ''}{self.address}"

    @property
    def headers(self) -> dict[str, str]:
        """The headers of each request to the proxy. Never log them."""
        credentials = b64encode(unquote_to_bytes(self.userinfo)).decode()
        return {"Proxy-Authorization": f"Basic {credentials}"} if credentials else {}

    def connect(self, host: str, port: int, timeout_s: float) -> socket.socket:
        """Return a socket to a server through HTTP CONNECT. Blocks, and raises OSError."""
        from http.client import HTTPConnection, HTTPException  # slow to import

        with closing(HTTPConnection(self.address, timeout=timeout_s)) as tunnel:
            tunnel.set_tunnel(host, port, self.headers)
            try:
                tunnel.connect()
            except HTTPException:
                raise ConnectionError("the proxy's answer is not HTTP") from None
            return tunnel.sock.dup()

    def unreachable(self, target: str, cause: str) -> IntertieError:
        """Return the error for a connection that failed through this proxy."""
        remedy = f"Check the proxy and the server, or add {_host(target)} to no_proxy."
        if not target.endswith(":443"):
            remedy += " Many proxies allow only port 443 (docs/operate/closed-sites.md)."
        return error(
            Reason.UNREACHABLE,
            f"Cannot reach {target} through the proxy {self.address} ({self.variable}): {cause}.",
            remedy=remedy,
        )


def proxy_for(target: str) -> Proxy | None:
    """Return the proxy for `host:port` or a gRPC target, or None for a direct connection.

    Raises:
        IntertieError: CONFIG_INVALID if the variable that applies is not an http:// URL.
    """
    if target.startswith(_DIRECT_SCHEMES) or is_bypassed(target, bypassed_in_environment()):
        return None
    return proxy_in_environment()


def proxy_in_environment() -> Proxy | None:
    """Return the proxy that this process's variables name. Raises CONFIG_INVALID."""
    variable = next(filter(os.environ.get, _PROXY_VARIABLES), None)
    return parse_proxy(os.environ[variable].strip(), variable) if variable else None


def bypassed_in_environment() -> list[str]:
    """Return the entries of `no_proxy` and its variants."""
    listed = " ".join(os.environ.get(name, "") for name in _BYPASS_VARIABLES)
    return list(dict.fromkeys(listed.replace(",", " ").split()))


def parse_proxy(value: str, variable: str) -> Proxy:
    """Parse the value of a variable or setting. Raises CONFIG_INVALID, without quoting it."""
    with suppress(ValueError):
        url = urlsplit(value if "://" in value else f"http://{value}")
        if url.scheme == "http" and url.hostname and value.count("@") == url.netloc.count("@"):
            userinfo, _, address = url.netloc.rpartition("@")
            return Proxy(variable, address if url.port else f"{address}:80", userinfo)
    raise error(
        Reason.CONFIG_INVALID,
        f"{variable} is not of the form http://HOST:PORT; gRPC supports no other proxy.",
        remedy="Set grpc_proxy to such a proxy, or add the server to no_proxy.",
    )


def _host(target: str) -> str:
    address = target.rpartition("/")[2]
    return (address.rpartition(":")[0] or address).strip("[].").lower()


def join_host_port(host: str, port: int) -> str:
    """Return `host:port`, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def is_bypassed(target: str, no_proxy: Iterable[str]) -> bool:
    """Return whether `host:port` is this machine, or matches an entry of `no_proxy`."""
    host = _host(target)
    for entry in (*_LOCAL.split(), *map(str.lower, no_proxy)):
        if entry in ("*", target.lower()) or f".{host}".endswith(f".{entry.lstrip('*.')}"):
            return True
        with suppress(ValueError):
            if ip_address(host) in ip_network(entry, strict=False):
                return True
    return host == socket.gethostname().lower()
