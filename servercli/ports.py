"""The ports that a firewall must open for a federation replica, a region or a node."""

import os
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from intertie.model.site_network import default_data_port
from intertie.model.unix_accounts import TRUST_NOTICE
from intertie.sdk.membership.endpoints import host_of, port_of
from serverlib.model.egress import GANG_PORTS, RENDEZVOUS_PORTS


@dataclass(frozen=True, slots=True, kw_only=True)
class InboundPort:
    """A port such as `7171` or a range such as `61000-65535`, and who connects to it."""

    ports: str
    protocol: str
    peers: str
    purpose: str


# The setting, the protocol, who connects, and why.
_Listeners = Sequence[tuple[str, str, str, str]]
_FEDERATION: _Listeners = (
    ("listen", "tcp", "regions and users", "API"),
    ("enrollment.listen", "tcp", "regions and users", "joining and login"),
    ("console.listen", "tcp", "browsers", "console"),
)
_REGION: _Listeners = (
    ("listen", "tcp", "your nodes and operators", "API"),
    ("enrollment.listen", "tcp", "your nodes and operators", "joining"),
    ("beacon.listen", "udp", "users and other regions", "beacon"),
    ("gateway.listen", "tcp", "users and other regions", "gateway"),
    ("gateway.services_listen", "tcp", "callers and other regions", "services (HAProxy)"),
    ("console.listen", "tcp", "browsers", "console"),
)
_LOCAL_CONSOLE = ("console.listen", "127.0.0.1")
_NEEDED_BY = {
    "gateway": "tasks whose data must bypass the federation",
    "beacon": "tasks that limit measured latency",
}
_NODE: _Listeners = (("services.listen", "tcp", "the region's scheduler", "services (HAProxy)"),)


def federation_ports(settings: Mapping[str, Any]) -> list[InboundPort]:
    """Return the inbound ports of a replica with these settings, which have dotted names."""
    return _listening(settings, _FEDERATION)


def region_ports(settings: Mapping[str, Any]) -> list[InboundPort]:
    """Return the inbound ports of a region with these settings, which have dotted names."""
    ports = _listening(settings, _REGION)
    if port := settings.get("data_port", default_data_port(settings.get("listen", ""))):
        peers = "your nodes and other regions" if settings.get("gateway.listen") else "your nodes"
        ports.append(InboundPort(ports=str(port), protocol="tcp", peers=peers, purpose="data"))
    return ports


def node_ports(settings: Mapping[str, Any]) -> list[InboundPort]:
    """Return the inbound ports of an agent that runs as this user. Only root can use veth."""
    ranges = []
    if settings.get("sandbox.veth", True) and os.geteuid() == 0:
        ranges += [(GANG_PORTS, "tcp", "gangs"), (GANG_PORTS, "udp", "gangs")]
    if settings.get("sandbox.gang_host_network") or settings.get("sandbox.network") == "host":
        # Gloo and NCCL listen on ephemeral ports, which lie between the two ranges.
        host_ports = range(RENDEZVOUS_PORTS.start, GANG_PORTS.start)
        ranges.append((host_ports, "tcp", "gangs on the host's network"))
    return _listening(settings, _NODE) + [
        InboundPort(
            ports=f"{ports[0]}-{ports[-1]}", protocol=protocol, peers="other nodes", purpose=purpose
        )
        for ports, protocol, purpose in ranges
    ]


def describe_ports(ports: Sequence[InboundPort]) -> list[str]:
    """Return lines for the user."""
    if not ports:
        return ["no inbound port needs to be open"]
    return [
        "open these inbound ports:",
        *(f"  {f'{p.ports}/{p.protocol}':<15}  {p.purpose}, from {p.peers}" for p in ports),
    ]


def describe_access(settings: Mapping[str, Any], directory: Path) -> list[str]:
    """Return lines that say where others reach a region, and what it does not get."""
    command = shlex.join(("intertie", "join", "--dir", str(directory)))
    lines = []
    for name, tasks in _NEEDED_BY.items():
        if listen := settings.get(f"{name}.listen"):
            address = settings.get(f"{name}.advertise") or listen
            lines.append(f"{tasks} need the {name} at {address}; `intertie status` checks it")
        else:
            lines.append(f"without a {name}, the region gets no {tasks}: {command} --{name}")
    return lines + describe_accounts(settings)


def describe_accounts(settings: Mapping[str, Any]) -> list[str]:
    """Return a warning if a region's settings map members to Unix accounts."""
    has_accounts = any(name.startswith("accounts.") for name in settings)
    return [f"warning: [accounts] is set: {TRUST_NOTICE}"] if has_accounts else []


def _listening(settings: Mapping[str, Any], listeners: _Listeners) -> list[InboundPort]:
    return [
        InboundPort(ports=port_of(settings[name]), protocol=protocol, peers=peers, purpose=purpose)
        for name, protocol, peers, purpose in listeners
        if settings.get(name) and (name, host_of(settings[name])) != _LOCAL_CONSOLE
    ]
