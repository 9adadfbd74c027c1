"""Generate the configuration files of a development cluster from its description.

A region or an agent gets the settings that joining wrote, with those for development on top. Paths
are always set here, so that the directory can be moved.
"""

import json
import os
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import tomli_w

from devcluster import database, sandbox, timing
from devcluster.identities import replica_id
from devcluster.layout import PROJECT, TRUST_DOMAIN, Description, DevRegion, Layout, Ports
from devcluster.plan import ClusterPlan, PricesPlan
from devcluster.processes import interpreter
from edge_agent.devices.inventory import NodeDevices
from intertie.base.text_input import decode_text
from intertie.errors import Reason, error
from intertie.identity.files import write_private
from intertie.model.units import parse_bytes
from intertie.sdk.membership.config_file import CONFIG_FILE
from serverlib.setup.node_setup import find_private_path
from serverlib.setup.selftest import host_problems

Value = str | int | float | bool | list[str] | dict[str, str] | dict[str, list[str]]
Table = Mapping[str, Value]

PRICES = PricesPlan(device_hour="1.20", core_hour="0.04", gib_hour="0.005")
"""The federation's default prices."""
AGENT_CPU = "2"
AGENT_MEMORY = "4GiB"
AGENT_DISK = "8GiB"
"""A default workspace takes half of a node, so the tasks that it submits fit beside it."""
FIRST_UID = 61_000
UIDS_PER_AGENT = 500


def federation(
    layout: Layout, description: Description, name: str = "federation"
) -> dict[str, Table]:
    """Return the configuration of a federation replica."""
    ports = description.replicas[name]
    place = description.jurisdiction
    local_users = {f"{PROJECT}/{user}": at for user, at in description.local_users.items()}
    readers = {PROJECT: place, "admin/dev": place, **local_users, **description.readers}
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
            "allow_simulated_devices": True,
            **({"latencies_file": str(layout.latencies_file)} if description.is_delayed else {}),
            **_shared(layout, description),
        },
        **_replicas(description, ports),
        "readers": readers,
        "console": {"listen": f"127.0.0.1:{description.consoles[name]}"},
        "archive": {"url": str(layout.root / "archive")},
        "settlement": {"fee_percent": "5"},
        "region_prices": _region_prices(layout, description),
        **_federation_enrollment(layout, description, name),
        "timing": timing.scale_durations(timing.FEDERATION, description.timeout_scale),
        "etcd": _etcd(layout, description),
    }


def write_prices(layout: Layout, plan: ClusterPlan | None) -> None:
    """Write the price lists of the federation and its regions, keeping existing files."""
    _write_list(layout.prices_file, "dev-1", PRICES)
    for region_info in plan.region if plan is not None else ():
        if region_info.prices is not None:
            path = layout.region_prices_file(region_info.id)
            path.parent.mkdir(mode=0o700, exist_ok=True)
            _write_list(path, f"dev-{region_info.id}-1", region_info.prices)


def write_grid_feeds(layout: Layout, plan: ClusterPlan | None) -> None:
    """Write the grid feeds of the regions, keeping existing files."""
    for region_info in plan.region if plan is not None else ():
        path = layout.grid_file(region_info.id)
        if region_info.grid is not None and not path.exists():
            path.parent.mkdir(mode=0o700, exist_ok=True)
            path.write_text(region_info.grid.model_dump_json() + "\n", encoding="utf-8")


def _grid(feed: Path) -> dict[str, Table]:
    """Only the user updates the feed, so its value must last."""
    return {"grid": {"source": str(feed), "max_age": "8760h"}} if feed.exists() else {}


def _write_list(path: Path, version: str, prices: PricesPlan) -> None:
    if path.exists():
        return
    text = json.dumps(prices.to_price_list(version).to_fields(), indent=2)
    path.write_text(text + "\n", encoding="utf-8")


def _region_prices(layout: Layout, description: Description) -> Table:
    files = {
        region_info.id: layout.region_prices_file(region_info.id)
        for region_info in description.regions.values()
    }
    return {region: str(path) for region, path in files.items() if path.exists()}


def region(layout: Layout, description: Description, name: str) -> dict[str, Table]:
    """Return the configuration of a region."""
    region_info = description.regions[name]
    joined = _joined_settings(layout, layout.joined(region_info.id), name)
    uplinks = [f"127.0.0.1:{port}" for port in region_info.uplinks.values()]
    ca_dir = str(layout.regional_ca(region_info.id))
    return {
        **joined,
        "": {
            **joined[""],
            "coordinates": ",".join(str(degrees) for degrees in region_info.coordinates or ()),
            "state_dir": str(layout.process(name)),
            "identity_dir": str(layout.scheduler_identity(region_info.id, name)),
            "metrics_port": region_info.ports.telemetry,
        },
        "federation": {**joined["federation"], "endpoints": uplinks or description.endpoints},
        "enrollment": {**joined["enrollment"], "ca_dir": ca_dir},
        "timing": timing.scale_durations(timing.REGION, description.timeout_scale),
        "log": {"heartbeat": "10s"},
        "gateway": {**_gateway(region_info), "public_services": True},
        "console": {"listen": f"127.0.0.1:{description.consoles[name]}"},
        **_grid(layout.grid_file(region_info.id).absolute()),
        **_beacon(region_info, description.timeout_scale),
    }


def _joined_settings(layout: Layout, directory: Path, name: str) -> dict[str, Table]:
    """Read the settings that joining wrote into `directory`, by table.

    A member that was set up by 0.7 without joining has the same ones among its generated settings.
    """
    file = directory / CONFIG_FILE
    settings = _read(file if file.exists() else layout.generated(name))
    # The cluster decides itself whether there are such tables.
    kept = {key: value for key, value in settings.items() if key not in ("grid", "network")}
    tables = {key: value for key, value in kept.items() if isinstance(value, dict)}
    return {"": {key: value for key, value in kept.items() if key not in tables}, **tables}


def _gateway(region_info: DevRegion) -> Table:
    ports = {"listen": region_info.gateway, "services_listen": region_info.services}
    return {
        name: f"127.0.0.1:{port}" if port and region_info.gateway else ""
        for name, port in ports.items()
    }


def _shared(layout: Layout, description: Description) -> Table:
    """Return the store, key and blob settings that all replicas share."""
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
    """Return a replica's enrollment settings. They list all replicas, since any may lead."""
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


def _beacon(region_info: DevRegion, scale: int) -> dict[str, Table]:
    """Return a region's beacon address and its proxied routes to the other beacons."""
    if not region_info.beacon:
        return {}
    via = {region: f"127.0.0.1:{port}" for region, port in region_info.beacon_routes.items()}
    # Frequent probes only help to follow `dev rtt`, which needs several regions.
    durations = timing.scale_durations(timing.BEACON, scale) if via else {}
    listen = f"127.0.0.1:{region_info.beacon}"
    return {"beacon": {"listen": listen, "window": 20, **durations, "via": via}}


def agent(layout: Layout, description: Description, name: str) -> dict[str, Table]:
    """Return the configuration of an agent, with its own capacity and range of user IDs."""
    number = list(description.agents).index(name)
    region = description.region_of(name)
    joined = _joined_settings(layout, layout.joined(region.id) / name, name)
    return {
        **joined,
        "": {
            **joined[""],
            "site": region.agents[name].site,
            "state_dir": str(layout.process(name)),
            "identity_dir": str(layout.agent_identity(region.id, name)),
            "metrics_port": description.agents[name].telemetry,
            "task_path": str(Path(interpreter()).parent),
            "uid_base": first_uid(number),
            "uid_count": UIDS_PER_AGENT,
            "fake_gpus": description.fake_gpus_of(name),
        },
        "topology": _topology(list(region.agents).index(name)) if description.fake_gpus else {},
        "capacity": _capacity(description, number),
        "timing": timing.scale_durations(timing.AGENT, description.timeout_scale),
        # The agents share one host, whose load says nothing about one of them.
        "telemetry": {"host": False, "probe_cache": str(layout.root / "probes")},
        "task": {"low_weight": False},  # The tasks are the developer's own work.
        "services": {"listen": "127.0.0.1:0", "without_sandbox": True},
        "network": sandbox.network(),
        "sandbox": sandbox.settings(description.allow_egress, description.host_paths),
    }


def _capacity(description: Description, number: int) -> Table:
    """Return small limits, except for the agent that has the real devices."""
    if number or not description.real_devices:
        return {"cpu": AGENT_CPU, "memory": AGENT_MEMORY, "disk": AGENT_DISK}
    total = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    # One part stays for each other agent, and one for the services.
    reserved = parse_bytes(AGENT_MEMORY) * len(description.agents)
    return {"memory": f"{max(total // 2, total - reserved) >> 20}MiB"}


def environment(description: Description, name: str) -> Mapping[str, str]:
    """Return a process's extra variables. They hide real devices from all but the first agent."""
    if name not in description.agents or description.fake_gpus_of(name):
        return {}
    is_first = name == next(iter(description.agents))
    # An agent with the simulated devices `none` must not offer the real ones instead.
    if not description.fake_gpus and (is_first or not description.real_devices):
        return {}
    return NodeDevices.hidden().variables((), sandboxed=False)


def _topology(position: int) -> Table:
    """Return a simulated place in the network: two agents per rack, and two racks per block."""
    return {
        "rack": f"r{position // 2 + 1}",
        "block": f"b{position // 4 + 1}",
        "fabric": "simulated",
        "network_bandwidth": 400,
        "storage_bandwidth": 10,
    }


def first_uid(number: int) -> int:
    """Return the first user ID for an agent's tasks. 0 runs tasks as the current user."""
    return 0 if shared_user_reason() else FIRST_UID + number * UIDS_PER_AGENT


def shared_user_reason() -> str:
    """Return why tasks must run as the current user, or an empty string if they need not."""
    if os.geteuid() != 0:
        return "only root can run each task as a separate user"
    if not host_problems()["sandbox"]:
        return host_problems()["installation"]
    if private := find_private_path(Path(interpreter()).resolve()):
        return f"other users cannot reach {interpreter()}: {private} is private"
    return ""


def has_sandbox() -> bool:
    """Return whether the tasks of a development cluster run in a sandbox."""
    return not (host_problems()["sandbox"] or host_problems()["installation"])


def isolation_warning() -> str:
    """Return what this machine cannot isolate and why, or an empty string."""
    limits = host_problems()["limits"]
    notes = (_sandbox_warning(), limits and f"Limits are weak. {limits[0].upper()}{limits[1:]}.")
    return " ".join(filter(None, notes))


def _sandbox_warning() -> str:
    problems = host_problems()
    reason = problems["sandbox"] or problems["installation"]
    if not reason:
        effects = {"network": "Tasks use this machine's network", "images": "Images cannot run"}
        return " ".join(
            f"{text}: {problems[key]}." for key, text in effects.items() if problems[key]
        )
    missing = (
        f"There is no sandbox: {reason}. Images do not work, and services must listen on $PORT."
    )
    if not (why := shared_user_reason()):
        return (
            f"{missing} Tasks see this machine's files, processes and network, and cannot use "
            "`run.python`."
        )
    return (
        f"{missing} Tasks run as your user, because {why}. They can read, modify and kill anything "
        "that you can, including the federation's keys. Run only tasks that you trust."
    )


def write(layout: Layout, name: str, tables: Mapping[str, Table]) -> None:
    """Write the configuration file of a process, and keep what the user has changed in it.

    A copy of the generated settings shows what those changes are. Comments are kept as long as the
    generated settings stay the same.

    Raises:
        IntertieError: CONFIG_INVALID if the user's file is not valid TOML.
    """
    settings = {**tables[""], **{key: table for key, table in tables.items() if key}}
    path = layout.config(name)
    copy = layout.generated(name)
    path.parent.mkdir(mode=0o711, parents=True, exist_ok=True)
    path.parent.chmod(0o711)  # An agent needs this mode, whatever the umask is.
    base, current = (_read(copy), _read(path)) if path.exists() and copy.exists() else ({}, {})
    if (merged := _merge(base, current, settings)) != current:
        write_private(path, tomli_w.dumps(merged).encode())
    if settings != base:
        write_private(copy, tomli_w.dumps(settings).encode())


def _read(path: Path) -> dict[str, Any]:
    try:
        return tomllib.loads(decode_text(path.read_bytes(), str(path)))
    except (UnicodeDecodeError, tomllib.TOMLDecodeError) as exc:
        remedy = "Fix the file, or delete it to get the generated settings again."
        raise error(Reason.CONFIG_INVALID, f"{path}: {exc}.", remedy=remedy) from None


def _merge(
    base: Mapping[str, Any], edited: Mapping[str, Any], new: Mapping[str, Any]
) -> dict[str, Any]:
    """Apply the differences between `base` and `edited` to `new`."""
    merged = {key: value for key, value in new.items() if key in edited or key not in base}
    for key, value in edited.items():
        if value == base.get(key):
            continue
        is_table = isinstance(value, dict) and isinstance(new.get(key), dict)
        merged[key] = _merge(base.get(key, {}), value, new[key]) if is_table else value
    return merged


def _etcd(layout: Layout, description: Description) -> Table:
    identity = layout.identity("etcd-client")
    return {
        "endpoints": [f"127.0.0.1:{client}" for client, _, _ in description.etcds.values()],
        "ca": str(identity / "trust.pem"),
        "cert": str(identity / "cert.pem"),
        "key": str(identity / "key.pem"),
        "ttl_seconds": timing.ETCD_TTL_S * description.timeout_scale,
    }
