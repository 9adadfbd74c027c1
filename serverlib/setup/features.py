"""Translate the optional features of a region or a node into settings.

Settings have dotted names, as `config_file.read_config` returns them. A feature that is None or
empty stays as it is. Only a new region has defaults: see `MemberFeatures.for_new_region`.
"""

import os
import socket
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from ipaddress import ip_address
from pathlib import Path
from typing import Any

from intertie.base import lookup
from intertie.base.programs import find_program
from intertie.errors import invalid
from intertie.identity.authority import is_address
from intertie.identity.hosts import check_host_syntax
from intertie.model.position import parse_position
from intertie.model.unix_accounts import NODE_OPTION, volume_path_error
from intertie.sdk.membership.endpoints import check_endpoint, host_of, port_of
from serverlib.setup.selftest import host_problems, veth_problem

REGION_PORT = 7171
BEACON_PORT = 7173
GATEWAY_PORT = 7174
SERVICES_PORT = 7175
REPLICAS_PORT = 7176
_TCP_LISTENERS = ("listen", "enrollment.listen", "gateway.listen", "gateway.services_listen")


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberFeatures:
    """The options of `intertie join` that turn features on or off."""

    gateway: bool | None = None
    gateway_listen: str = ""
    gateway_advertise: str = ""
    beacon: bool | None = None
    beacon_listen: str = ""
    beacon_advertise: str = ""
    coordinates: str = ""
    services: bool | None = None
    services_listen: str = ""
    try_services: bool = False
    gangs: bool = False
    gang_host_network: bool | None = None
    address: str = ""
    allow_accounts: tuple[str, ...] = ()
    """Directories to add to `account_directories`, or only `none` to empty that."""

    def check(self) -> None:
        """Raise INVALID_FIELD for options that contradict each other, or cannot work here."""
        for option, address, switch in (
            ("--gateway-listen", self.gateway_listen, self.gateway),
            ("--gateway-advertise", self.gateway_advertise, self.gateway),
            ("--beacon-listen", self.beacon_listen, self.beacon),
            ("--beacon-advertise", self.beacon_advertise, self.beacon),
            ("--services-listen", self.services_listen, self.services),
        ):
            if address and switch is False:
                raise invalid(option, f"cannot be combined with --no-{option.split('-')[2]}.")
            if address:
                check_endpoint(address, option)
        if self.gateway_advertise and _is_wildcard(self.gateway_advertise):
            raise invalid("--gateway-advertise", "must be an address that others can connect to.")
        if self.beacon_advertise and _is_wildcard(self.beacon_advertise):
            raise invalid("--beacon-advertise", "must be an address that others can connect to.")
        if self.coordinates and parse_position(self.coordinates) is None:
            problem = f"{self.coordinates[:60]!r} is not latitude,longitude in degrees."
            raise invalid("--coordinates", problem, remedy="For Frankfurt, pass 50.11,8.68.")
        if self.address:
            check_host_syntax(self.address, "--address")
        if self.allows_accounts:
            self._check_accounts()
        if self._serves and self.gateway is False:
            raise invalid("--services", "needs the gateway.", remedy="Omit --no-gateway.")
        if self._serves and not find_program("haproxy"):
            remedy = "Run `apt-get install haproxy`. Its system service is not needed."
            raise invalid("--services", "needs HAProxy, which is not installed.", remedy=remedy)

    @property
    def allows_accounts(self) -> bool:
        """Whether the options let the region run tasks as Unix accounts."""
        return self.allow_accounts not in ((), ("none",))

    def _check_accounts(self) -> None:
        for directory in self._account_directories():
            if problem := volume_path_error(directory):
                raise invalid(NODE_OPTION, f"{problem}.", remedy="Name another directory.")
            if not lookup.is_dir(Path(directory)):
                problem = f"{directory} is not a directory that root can reach."
                raise invalid(NODE_OPTION, problem, remedy="Mount it first.")
        if os.geteuid() != 0:
            raise invalid(NODE_OPTION, "needs an agent that is root.", remedy="Join as root.")
        if problem := host_problems()["sandbox"]:
            raise invalid(NODE_OPTION, f"needs a sandbox: {problem}.")

    def _account_directories(self) -> list[str]:
        """The agent trusts no link, so a directory that is one is also listed by its real path."""
        given = [each.rstrip("/") or "/" for each in self.allow_accounts]
        return [*given, *map(os.path.realpath, given)]

    def for_new_region(
        self, current: Mapping[str, Any], warn: Callable[[str], None]
    ) -> MemberFeatures:
        """Return these features with the gateway and the beacon on, unless options decide that.

        One that cannot work with the region's first settings stays off, and `warn` gets the reason.
        """

        def can_open(name: str, port: int) -> bool:
            listen = _listen(current, f"{name}.listen", port)
            advertise = self.gateway_advertise or _advertise(current, name, listen)
            problem = _address_problem(name, advertise, current)
            problem = problem or port_problem(name, listen, current)
            if problem:
                warn(f"warning: the {name} stays off. {problem}")
            return not problem

        gateway, beacon = self.gateway, self.beacon
        if gateway is None and not self._opens_gateway:
            gateway = can_open("gateway", GATEWAY_PORT)
        if beacon is None and not self._opens_beacon:
            beacon = can_open("beacon", BEACON_PORT)
        return replace(self, gateway=gateway, beacon=beacon)

    def region_settings(self, current: Mapping[str, Any]) -> dict[str, object]:
        """Return the settings to write, given a region's current ones.

        Raises:
            IntertieError: INVALID_FIELD if two listeners would have the same port.
        """
        settings: dict[str, object] = {}
        if self.gateway is False:
            settings |= _cleared(current, "gateway.listen", "gateway.advertise")
        elif self._opens_gateway:
            listen = self.gateway_listen or _listen(current, "gateway.listen", GATEWAY_PORT)
            advertise = self.gateway_advertise or _advertise(current, "gateway", listen)
            settings |= {"gateway.listen": listen, "gateway.advertise": advertise}
        if self.gateway is False or self.services is False:
            settings |= _cleared(current, "gateway.services_listen", "gateway.services_advertise")
        elif self._serves:
            default = _listen(current, "gateway.services_listen", SERVICES_PORT)
            settings["gateway.services_listen"] = self.services_listen or default
        if self.beacon is False:
            settings |= _cleared(current, "beacon.listen", "beacon.advertise")
        elif self._opens_beacon or (self.gateway_advertise and current.get("beacon.listen")):
            listen = self.beacon_listen or _listen(current, "beacon.listen", BEACON_PORT)
            settings["beacon.listen"] = listen
            settings["beacon.advertise"] = self._beacon_address(current, listen)
        if self.coordinates:
            settings["coordinates"] = self.coordinates
        _check_distinct_ports({**current, **settings})
        return settings

    def node_settings(self, current: Mapping[str, Any]) -> dict[str, object]:
        """Return the settings to write, given a node's current ones.

        Raises:
            IntertieError: INVALID_FIELD if this machine cannot run what was asked for.
        """
        settings: dict[str, object] = {}
        if self.services is False:
            settings |= _cleared(current, "services.listen")
        elif self._serves:
            if host_problems()["sandbox"] and not current.get("services.without_sandbox"):
                raise invalid("--services", f"needs a sandbox: {host_problems()['sandbox']}.")
            default = _listen(current, "services.listen", REPLICAS_PORT)
            settings["services.listen"] = self.services_listen or default
        if self.address:
            settings["address"] = self.address
        if self.allows_accounts:
            listed = [*current.get("account_directories", ()), *self._account_directories()]
            settings["account_directories"] = list(dict.fromkeys(listed))
        elif self.allow_accounts and current.get("account_directories"):
            settings["account_directories"] = []
        if self.gang_host_network is not None:
            settings["sandbox.gang_host_network"] = self.gang_host_network
        if self.gangs and not veth_problem():
            settings["sandbox.veth"] = True
        elif self.gangs and not {**current, **settings}.get("sandbox.gang_host_network"):
            raise invalid(
                "--gangs",
                f"this node cannot give a gang a private network: {veth_problem()}.",
                remedy="Fix that, or add --gang-host-network. Any gang can then reach this "
                "machine's loopback and your private network (docs/tasks/sandbox.md).",
            )
        return settings

    def _beacon_address(self, current: Mapping[str, Any], listen: str) -> str:
        """Return the address to advertise. It follows the gateway's host, unless it has its own."""
        if self.beacon_advertise:
            return self.beacon_advertise
        address = _advertise(current, "beacon", listen)
        has_own_host = host_of(address) != host_of(_advertise(current, "gateway", listen))
        if self.gateway_advertise and not has_own_host:
            return f"{host_of(self.gateway_advertise)}:{port_of(address)}"
        return address

    @property
    def _opens_gateway(self) -> bool:
        return bool(self.gateway or self.gateway_listen or self.gateway_advertise or self._serves)

    @property
    def _opens_beacon(self) -> bool:
        return bool(self.beacon or self.beacon_listen or self.beacon_advertise)

    @property
    def _serves(self) -> bool:
        return bool(self.services or self.services_listen)


def _cleared(current: Mapping[str, Any], *names: str) -> dict[str, object]:
    return {name: "" for name in names if current.get(name)}


def _listen(current: Mapping[str, Any], name: str, port: int) -> str:
    """Return the configured address, or else `port` on the interface of the main listener.

    The port moves with that of the main listener, so that regions can share a machine.
    """
    if main_port := int(port_of(current.get("listen", "")) or 0):
        port += main_port - REGION_PORT
    interface = host_of(current.get("listen", "")) or "0.0.0.0"  # noqa: S104 - peers are remote
    return str(current.get(name) or f"{interface}:{port}")


def _advertise(current: Mapping[str, Any], section: str, listen: str) -> str:
    """Return the address to advertise. A configured host, or a forwarded port, is kept."""
    old = str(current.get(f"{section}.advertise", ""))
    if old and port_of(old) != port_of(current.get(f"{section}.listen", "")):
        return old
    known = [old, current.get("gateway.advertise"), *current.get("enrollment.endpoints", ())]
    return f"{host_of(next(filter(None, known), listen))}:{port_of(listen)}"


def _address_problem(name: str, advertise: str, current: Mapping[str, Any]) -> str:
    """Return why others could not use an advertised address, or an empty string."""
    is_remote = not all(map(_is_loopback, current["federation.endpoints"]))
    if _is_wildcard(advertise) or (is_remote and _is_loopback(advertise)):
        return f"Others cannot reach {host_of(advertise)}. Set --{name}-advertise HOST:PORT."
    return ""


def port_problem(name: str, listen: str, current: Mapping[str, Any]) -> str:
    """Return why the `gateway` or `beacon` could not listen at an address, or an empty string."""
    kind = socket.SOCK_DGRAM if name == "beacon" else socket.SOCK_STREAM
    remedy = f"Choose another with --{name}-listen HOST:PORT."
    if kind == socket.SOCK_STREAM and listen == current.get("enrollment.listen"):
        return f"{listen} is the port of --join-listen. {remedy}"
    family = socket.AF_INET6 if listen.startswith("[") else socket.AF_INET
    try:
        with socket.socket(family, kind) as listener:
            # As the servers do, ignore TCP connections that are closing.
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, kind == socket.SOCK_STREAM)
            listener.bind((host_of(listen).strip("[]"), int(port_of(listen))))
    except (OSError, OverflowError) as exc:
        return f"{listen} cannot be used: {getattr(exc, 'strerror', None) or exc}. {remedy}"
    return ""


def _is_wildcard(address: str) -> bool:
    return host_of(address) in ("0.0.0.0", "[::]")  # noqa: S104 - compared, not bound


def _is_loopback(address: str) -> bool:
    host = host_of(address).strip("[]")
    return ip_address(host).is_loopback if is_address(host) else host == "localhost"


def _check_distinct_ports(settings: Mapping[str, Any]) -> None:
    used: dict[str, str] = {}
    for name in _TCP_LISTENERS:
        address = settings.get(name, "")
        if port_of(address) not in ("", "0") and used.setdefault(address, name) != name:
            remedy = "Choose another port."
            raise invalid(name, f"{address} is also used by {used[address]}.", remedy=remedy)
