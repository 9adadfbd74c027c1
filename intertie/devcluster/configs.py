"""The configuration files of a development federation, from its description.

Leases are short, so that what a person tries out (kill a node, watch the move) takes seconds. The
values are written as a person would write them; each service checks its own file.
"""

import json
import os
import re
from collections.abc import Mapping
from pathlib import Path

from intertie.devcluster import database
from intertie.devcluster.identities import operator, replica_id
from intertie.devcluster.layout import PROJECT, TRUST_DOMAIN, Description, Layout, Ports, Region
from intertie.devcluster.plan import Plan, PricesPlan
from intertie.devcluster.processes import interpreter
from intertie.sdk.membership.node_setup import closed_to_others

Value = str | int | float | bool | list[str]
Table = Mapping[str, Value]

BEACON: Mapping[str, Value] = {
    "interval": "250ms",
    "timeout": "2500ms",
    "window": 20,
    "max_age": "1m",
}
"""Probes so often that a change is seen within seconds, and one slow answer of a busy machine is no
p95; the longest round trip of a plan is in time.
"""
PRICES = PricesPlan(device_hour="1.20", core_hour="0.04", gib_hour="0.005")
"""Of the federation."""
BARE = re.compile(r"[A-Za-z0-9_-]+")
"""A key that TOML takes without quotes."""
AGENT_CPU = "2"
AGENT_MEMORY = "2GiB"
AGENT_DISK = "4GiB"
FIRST_UID = 61_000
UIDS_PER_AGENT = 500


def federation(
    layout: Layout, description: Description, name: str = "federation"
) -> dict[str, Table]:
    """Of one replica."""
    ports = description.replicas[name]
    place = description.jurisdiction
    readers = {PROJECT: place, "admin/dev": place, **description.readers}
    return {
        "": {
            "state_dir": str(layout.process(name)),
            "replica": replica_id(name),
            "trust_domain": TRUST_DOMAIN,
            "listen": f"127.0.0.1:{ports.grpc}",
            "metrics_port": ports.telemetry,
            "identity_dir": str(layout.identity(name)),
            "jurisdiction": place,
            "prices_file": str(layout.prices_file),
            **({"latencies_file": str(layout.latencies_file)} if description.is_delayed else {}),
            **_shared(layout, description),
        },
        **_replicas(description, ports),
        "readers": readers,
        "region_prices": _region_prices(layout, description),
        **_federation_enrollment(layout, description, name),
        "timing": {
            "heartbeat": "1s",
            "lease": "20s",
            "unknown_after": "3s",
            "summary_max_age": "10s",
        },
        "etcd": _etcd(layout, description),
    }


def write_prices(layout: Layout, plan: Plan | None) -> None:
    """Write the price lists of a new federation and of its regions; what is there stays."""
    _write_list(layout.prices_file, "dev-1", PRICES)
    for own in plan.region if plan is not None else ():
        if own.prices is not None:
            path = layout.region_prices_file(own.id)
            path.parent.mkdir(mode=0o700, exist_ok=True)
            _write_list(path, f"dev-{own.id}-1", own.prices)


def _write_list(path: Path, version: str, prices: PricesPlan) -> None:
    if path.exists():
        return
    text = json.dumps(prices.listed(version).to_fields(), indent=2)
    path.write_text(text + "\n", encoding="utf-8")


def _region_prices(layout: Layout, description: Description) -> Table:
    files = {own.id: layout.region_prices_file(own.id) for own in description.regions.values()}
    return {region: str(path) for region, path in files.items() if path.exists()}


def region(layout: Layout, description: Description, name: str) -> dict[str, Table]:
    """Of one region; the federation must have made its keys."""
    keys = layout.process("federation") / "keys"
    own = description.regions[name]
    return {
        "": {
            "region": own.id,
            "jurisdiction": own.jurisdiction,
            "coordinates": ",".join(str(degrees) for degrees in own.coordinates or ()),
            "trust_domain": TRUST_DOMAIN,
            "state_dir": str(layout.process(name)),
            "identity_dir": str(region_identity(layout, own, name)),
            "listen": f"127.0.0.1:{own.ports.grpc}",
            "metrics_port": own.ports.telemetry,
        },
        "federation": {
            "endpoints": [f"127.0.0.1:{port}" for port in own.uplinks.values()]
            or description.endpoints,
            "grant_keys": [_line(keys / "grant.pub")],
            "witnesses": [_line(keys / "witness.vkey")],
        },
        "timing": {
            "agent_lease": "10s",
            "heartbeat": "1s",
            "kill": "2s",
            "notice": "2s",
            "unknown_after": "3s",
            "summary_interval": "1s",
        },
        "log": {"heartbeat": "10s"},
        "peer_blobs": {peer: str(layout.process(peer) / "blobs") for peer in own.reads},
        **_beacon(own),
        **_region_enrollment(layout, own),
    }


def region_identity(layout: Layout, own: Region, name: str) -> Path:
    """Where the identity of a region's scheduler is."""
    return layout.joined(own.id) / "identity" if own.joins else layout.identity(name)


def agent_identity(layout: Layout, own: Region, agent: str) -> Path:
    """Where the identity of an agent is."""
    return layout.joined(own.id) / agent / "identity" if own.joins else layout.identity(agent)


def operator_identity(layout: Layout, own: Region, name: str) -> Path:
    """Where the identity of a region's operator is."""
    return layout.joined(own.id) / "operator" if own.joins else layout.identity(operator(name))


def _shared(layout: Layout, description: Description) -> Table:
    """What the replicas have in common."""
    if not description.postgres:
        return {}
    first = layout.process("federation")
    shared: Table = {"keys_dir": str(first / "keys"), "blobs": str(first / "blobs")}
    return {"store": database.server(layout, description).url(), **shared}


def _replicas(description: Description, ports: Ports) -> dict[str, Table]:
    if not description.standbys:
        return {}
    return {"replicas": {"address": f"127.0.0.1:{ports.grpc}"}}


def _federation_enrollment(layout: Layout, description: Description, name: str) -> dict[str, Table]:
    """Where people join at this replica; they are told of all, for whichever owns the shards."""
    if name not in description.joins:
        return {}
    listen = f"127.0.0.1:{description.joins[name]}"
    join_endpoints = [f"127.0.0.1:{port}" for port in description.joins.values()]
    return {
        "enrollment": {
            "ca_dir": str(layout.signer),
            "listen": listen,
            "endpoints": description.endpoints,
            "join_endpoints": join_endpoints,
        }
    }


def _region_enrollment(layout: Layout, own: Region) -> dict[str, Table]:
    if not own.join:
        return {}
    ca = layout.joined(own.id) / "ca" if own.joins else layout.regional_ca(own.id)
    return {"enrollment": {"ca_dir": str(ca), "listen": f"127.0.0.1:{own.join}"}}


def _beacon(own: Region) -> dict[str, Table]:
    """Where a region is probed, and how it reaches the beacons of others."""
    if not own.beacon:
        return {}
    return {
        "beacon": {"listen": f"127.0.0.1:{own.beacon}", **BEACON},
        "beacon.via": {region: f"127.0.0.1:{port}" for region, port in own.doors.items()},
    }


def agent(layout: Layout, description: Description, name: str) -> dict[str, Table]:
    """Of one agent. Each has its share of this machine and its own range of user ids."""
    number = list(description.agents).index(name)
    region = description.region_of(name)
    return {
        "": {
            "node": name,
            "region": region.id,
            "trust_domain": TRUST_DOMAIN,
            "site": region.agents[name].site,
            "scheduler": f"127.0.0.1:{region.ports.grpc}",
            "state_dir": str(layout.process(name)),
            "identity_dir": str(agent_identity(layout, region, name)),
            "renew": region.joins,
            "metrics_port": description.agents[name].telemetry,
            "task_path": str(Path(interpreter()).parent),
            "uid_base": first_uid(number),
            "uid_count": UIDS_PER_AGENT,
        },
        "capacity": {"cpu": AGENT_CPU, "memory": AGENT_MEMORY, "disk": AGENT_DISK},
        "timing": {"kill": "2s"},
    }


def first_uid(number: int) -> int:
    """The first user id of an agent's tasks; 0 = tasks run as our own user."""
    return 0 if why_one_user() else FIRST_UID + number * UIDS_PER_AGENT


def why_one_user() -> str:
    """Why tasks run as our own user; empty if each has a user of its own."""
    if os.geteuid() != 0:
        return "only root can give each task a user of its own"
    if closed := closed_to_others(Path(interpreter()).resolve()):
        return f"other users cannot reach {interpreter()}: {closed} is private"
    return ""


def isolation() -> str:
    """What people should know of the users that tasks run as; empty if nothing."""
    why = why_one_user()
    if not why:
        return ""
    return (
        f"Tasks run as the user that you are, for {why}. They can read, change and end whatever "
        "you can, the federation's keys among it: run only tasks that you trust."
    )


def write(layout: Layout, name: str, tables: Mapping[str, Table]) -> None:
    """Write the file of a process."""
    lines = []
    for table, values in tables.items():
        if table:
            lines.append(f"\n[{table}]")
        # JSON's strings, numbers, booleans and arrays of strings are TOML's too.
        lines.extend(f"{_key(key)} = {json.dumps(value)}" for key, value in values.items())
    path = layout.config(name)
    path.parent.mkdir(mode=0o711, parents=True, exist_ok=True)
    path.touch(mode=0o600)
    path.write_text("\n".join(lines) + "\n", encoding="utf-8")


def _key(name: str) -> str:
    """A name as a key of TOML."""
    return name if BARE.fullmatch(name) else json.dumps(name)


def _etcd(layout: Layout, description: Description) -> Table:
    identity = layout.identity("etcd-client")
    return {
        "endpoints": [f"127.0.0.1:{client}" for client, _, _ in description.etcds.values()],
        "ca": str(identity / "trust.pem"),
        "cert": str(identity / "cert.pem"),
        "key": str(identity / "key.pem"),
    }


def _line(path: Path) -> str:
    return path.read_text(encoding="ascii").strip()
