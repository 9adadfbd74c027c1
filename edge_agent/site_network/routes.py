"""Decide whether and how the agent connects to a server for a task. No I/O."""

from collections.abc import Sequence
from dataclasses import dataclass
from http import HTTPStatus

from edge_agent.sandbox.egress import EgressPolicy
from intertie.model.site_network import SiteNetwork
from intertie.transport.proxy import Proxy, is_bypassed, join_host_port, parse_proxy

_DISTRIBUTIONS = (".debian.org", ".ubuntu.com")
"""apt uses plain HTTP, and no tenant decides what these names resolve to."""
_BY_NAME = "the operator can add it to sandbox.allow_egress, or set network.trust_proxy_dns"


class RouteError(Exception):
    """A server was not reached. A task may read the message, and gets `status`."""

    def __init__(self, message: str, status: int = HTTPStatus.BAD_GATEWAY) -> None:
        super().__init__(message)
        self.status = status


class ProxyRefusedError(RouteError):
    """The site's proxy works, but cannot or may not reach this server."""


@dataclass(frozen=True, slots=True)
class ServerRoute:
    """The addresses or the name to try in turn, through `proxy` or directly."""

    hosts: Sequence[str]
    port: int
    proxy: Proxy | None
    addresses: Sequence[str] = ()
    """What the node has resolved, for its log."""


def choose_route(
    network: SiteNetwork,
    policy: EgressPolicy | None,
    host: str,
    port: int,
    addresses: Sequence[str],
    *,
    is_tunnel: bool,
) -> ServerRoute:
    """Apply the egress policy to a server, whose name has these `addresses` on the node.

    A tenant's name server can give the proxy another answer than the node. So the proxy gets the
    checked address, unless the operator trusts the name. Plain HTTP cannot do without the name.

    Raises:
        RouteError: The policy denies the server, or cannot be applied to it.
    """
    target = join_host_port(host, port)
    is_direct = not network.proxy or is_bypassed(target, network.no_proxy)
    proxy = None if is_direct else parse_proxy(network.proxy, "network.proxy")
    if policy is None:
        return ServerRoute((host,), port, proxy)
    if not policy.allows_name(host, port, addresses):
        message = f"the node's egress policy denies {target}; see sandbox.allow_egress"
        raise RouteError(message, HTTPStatus.FORBIDDEN)
    # The proxy's own loopback is not the one that the operator has allowed.
    if proxy is None or any(is_bypassed(join_host_port(each, port), ()) for each in addresses):
        return ServerRoute(addresses, port, None)
    is_known = host in addresses or host.endswith(_DISTRIBUTIONS) or policy.names(host, port)
    if is_known or network.trust_proxy_dns:
        return ServerRoute((host,), port, proxy)
    if not addresses:
        raise RouteError(f"the node cannot resolve {host}; if the name is right, {_BY_NAME}")
    if not is_tunnel:
        raise RouteError(f"use HTTPS for {target}; otherwise {_BY_NAME}", HTTPStatus.FORBIDDEN)
    return ServerRoute(addresses, port, proxy)
