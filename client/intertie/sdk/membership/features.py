"""Translate the optional features of a region or a node into settings.

Settings have dotted names, as `config_file.read_config` returns them. A feature that is None or
empty stays as it is.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from intertie.base.programs import find_program
from intertie.errors import invalid
from intertie.identity.hosts import check_host_syntax
from intertie.sdk.membership.selftest import host_problems, veth_problem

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
    services: bool | None = None
    services_listen: str = ""
    try_services: bool = False
    gangs: bool = False
    gang_host_network: bool | None = None
    address: str = ""

    def check(self) -> None:
        """Raise INVALID_FIELD for options that contradict each other, or cannot work here."""
        for option, address, switch in (
            ("--gateway-listen", self.gateway_listen, self.gateway),
            ("--gateway-advertise", self.gateway_advertise, self.gateway),
            ("--services-listen", self.services_listen, self.services),
        ):
            if address and switch is False:
                raise invalid(option, f"cannot be combined with --no-{option.split('-')[2]}.")
            if address:
                check_endpoint(address, option)
        if self.address:
            check_host_syntax(self.address, "--address")
        if self._serves and self.gateway is False:
            raise invalid("--services", "needs the gateway.", remedy="Omit --no-gateway.")
        if self._serves and not find_program("haproxy"):
            remedy = "Run `apt-get install haproxy`. Its system service is not needed."
            raise invalid("--services", "needs HAProxy, which is not installed.", remedy=remedy)

    def region_settings(self, current: Mapping[str, Any]) -> dict[str, object]:
        """Return the settings to write, given a region's current ones.

        Raises:
            IntertieError: INVALID_FIELD if two listeners would have the same port.
        """
        settings: dict[str, object] = {}
        if self.gateway is False:
            settings |= _cleared(current, "gateway.listen", "gateway.advertise")
        elif self.gateway or self.gateway_listen or self.gateway_advertise or self._serves:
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
        elif self.beacon:
            listen = _listen(current, "beacon.listen", BEACON_PORT)
            advertise = _advertise(current, "beacon", listen)
            settings |= {"beacon.listen": listen, "beacon.advertise": advertise}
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

    @property
    def _serves(self) -> bool:
        return bool(self.services or self.services_listen)


def check_endpoint(address: str, option: str) -> None:
    """Raise INVALID_FIELD for `option` unless the address is HOST:PORT."""
    found = re.fullmatch(r"(?:[\w.-]+|\[[0-9a-fA-F:.]+\]):(\d{1,5})", address, re.ASCII)
    if found is None or int(found[1]) >= 1 << 16:
        raise invalid(option, f"{address[:80]!r} is not HOST:PORT.")


def host_of(address: str) -> str:
    """Return the host of HOST:PORT."""
    return address.rpartition(":")[0]


def port_of(address: str) -> str:
    """Return the port of HOST:PORT."""
    return address.rpartition(":")[2]


def _cleared(current: Mapping[str, Any], *names: str) -> dict[str, object]:
    return {name: "" for name in names if current.get(name)}


def _listen(current: Mapping[str, Any], name: str, port: int) -> str:
    """Return the configured address, or else `port` on the interface of the main listener."""
    interface = host_of(current.get("listen", "")) or "0.0.0.0"  # noqa: S104 - peers are remote
    return str(current.get(name) or f"{interface}:{port}")


def _advertise(current: Mapping[str, Any], section: str, listen: str) -> str:
    """Return the address to advertise. A configured host, or a forwarded port, is kept."""
    old = str(current.get(f"{section}.advertise", ""))
    if old and port_of(old) != port_of(current.get(f"{section}.listen", "")):
        return old
    known = [old, current.get("gateway.advertise"), *current.get("enrollment.endpoints", ())]
    return f"{host_of(next(filter(None, known), listen))}:{port_of(listen)}"


def _check_distinct_ports(settings: Mapping[str, Any]) -> None:
    used: dict[str, str] = {}
    for name in _TCP_LISTENERS:
        address = settings.get(name, "")
        if port_of(address) not in ("", "0") and used.setdefault(address, name) != name:
            remedy = "Choose another port."
            raise invalid(name, f"{address} is also used by {used[address]}.", remedy=remedy)
