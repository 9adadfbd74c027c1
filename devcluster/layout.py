"""The state directory of a development cluster and the file that describes the cluster.

Ports are chosen once and saved, so a killed process restarts at the same address. Only the
telemetry port changes, if another program has taken it.
"""

import fcntl
import json
import re
import socket
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any, Self

import msgspec

from devcluster.plan import ClusterPlan, RegionPlan
from devcluster.ports import free_port
from intertie.errors import Reason, error
from serverlib.migrations import JsonStep, Migrations

REGION = "suzhou-core"
JURISDICTION = "CN/CN-JS/suzhou-park"
TRUST_DOMAIN = "intertie.example"
PROJECT = "demo"
HOSTS = ("127.0.0.1", "localhost")
MIGRATIONS = Migrations[JsonStep](oldest=5)
"""The steps of the description. Each process migrates its own state."""
ETCD_MEMBERS = 3
"""Size of etcd in a cluster with several replicas. It tolerates the loss of one member."""


@dataclass(frozen=True, slots=True)
class Ports:
    """Loopback ports of one process."""

    grpc: int
    telemetry: int


@dataclass(frozen=True, slots=True)
class DevRtt:
    """The round-trip time between two regions, and the source of that figure."""

    first: str
    second: str
    ms: float
    jitter_ms: float
    source: str


@dataclass(frozen=True, slots=True)
class Agent:
    """An agent. `site` is the region's jurisdiction or a location within it."""

    ports: Ports
    site: str


@dataclass(frozen=True, slots=True)
class DevRegion:
    """A region of the cluster.

    Attributes:
        uplinks: Delay proxy port for each federation replica. Multi-region clusters only.
        beacon: Port that echoes latency probes. 0 disables it.
        beacon_routes: Delay proxy port for each other region's beacon. Multi-region only.
        join: Enrollment port for nodes.
        gateway: Port of the gateway. 0 disables it.
        services: Port at which the gateway serves services. 0 disables it.
        joins: The region joins later with a token.
        is_pending: The region has not joined yet.
    """

    id: str
    jurisdiction: str
    ports: Ports
    agents: dict[str, Agent]
    place: str = ""
    coordinates: tuple[float, float] | None = None
    uplinks: Mapping[str, int] = field(default_factory=dict)
    beacon: int = 0
    beacon_routes: Mapping[str, int] = field(default_factory=dict)
    join: int = 0
    gateway: int = 0
    services: int = 0
    joins: bool = False
    is_pending: bool = False


@dataclass(frozen=True, slots=True)
class Description:
    """The topology and ports of a development cluster, stored in `dev.json`.

    Attributes:
        etcd: Client, peer and health ports of the first etcd member.
        federation: Ports of the first replica.
        regions: Regions by process name.
        near: The region where the replicas are located. Empty without a delay proxy.
        rtts: Round-trip times between regions. Empty without a delay proxy.
        readers: Location from which logs and outputs are read, by project or `admin/NAME`.
        join: Enrollment port of the first replica.
        standbys: Ports of the other replicas, by process name.
        standby_joins: Enrollment ports of the other replicas.
        consoles: Console port of each replica and region, by process name.
        postgres: PostgreSQL port. 0 selects SQLite.
        etcd_others: Ports of the other etcd members, by process name.
        fake_gpus: Simulated devices, such as `H100:8`, or a list that the agents take in turn.
        real_devices: The number of this machine's accelerators. The first agent offers them.
        allow_egress: The user's additions to `sandbox.allow_egress` of every agent.
        host_paths: The user's additions to `sandbox.host_paths` of every agent.
        timeout_scale: The factor of all leases and timeouts in the configuration files.
    """

    etcd: tuple[int, int, int]
    federation: Ports
    regions: dict[str, DevRegion]
    near: str = ""
    rtts: tuple[DevRtt, ...] = ()
    readers: Mapping[str, str] = field(default_factory=dict)
    join: int = 0
    consoles: Mapping[str, int] = field(default_factory=dict)
    standbys: Mapping[str, Ports] = field(default_factory=dict)
    standby_joins: Mapping[str, int] = field(default_factory=dict)
    postgres: int = 0
    etcd_others: Mapping[str, tuple[int, int, int]] = field(default_factory=dict)
    fake_gpus: str = ""
    real_devices: int = 0
    allow_egress: tuple[str, ...] = ()
    host_paths: tuple[str, ...] = ()
    timeout_scale: int = 1
    format: int = MIGRATIONS.newest

    @property
    def replicas(self) -> Mapping[str, Ports]:
        """Ports of all replicas, by process name."""
        return {"federation": self.federation, **self.standbys}

    @property
    def joins(self) -> Mapping[str, int]:
        """Enrollment ports by replica name."""
        return {"federation": self.join, **self.standby_joins}

    @property
    def etcds(self) -> Mapping[str, tuple[int, int, int]]:
        """Ports of all etcd members, by process name."""
        return {"etcd": self.etcd, **self.etcd_others}

    @property
    def endpoints(self) -> list[str]:
        """The gRPC addresses of the replicas."""
        return [f"127.0.0.1:{ports.grpc}" for ports in self.replicas.values()]

    @property
    def region(self) -> Ports:
        """Ports of the first region."""
        return next(iter(self.regions.values())).ports

    @property
    def present(self) -> dict[str, DevRegion]:
        """The regions that have joined, by process name."""
        return {name: region for name, region in self.regions.items() if not region.is_pending}

    @property
    def agents(self) -> dict[str, Ports]:
        """Ports of all agents by name, in region order."""
        per_region = (region.agents for region in self.regions.values())
        return {name: agent.ports for agents in per_region for name, agent in agents.items()}

    @property
    def servers(self) -> dict[str, Ports]:
        """Ports of all replicas, regions and agents, by process name."""
        regions = {name: region.ports for name, region in self.regions.items()}
        return {**self.replicas, **regions, **self.agents}

    def with_telemetry(self, name: str, port: int) -> Description:
        """Return a copy with a different telemetry port for one process."""
        ports = replace(self.servers[name], telemetry=port)
        if name == "federation":
            return replace(self, federation=ports)
        if name in self.standbys:
            return replace(self, standbys={**self.standbys, name: ports})
        if name in self.regions:
            region = replace(self.regions[name], ports=ports)
            return replace(self, regions={**self.regions, name: region})
        home, owning_region = next((n, r) for n, r in self.regions.items() if name in r.agents)
        agents = {**owning_region.agents, name: replace(owning_region.agents[name], ports=ports)}
        return replace(self, regions={**self.regions, home: replace(owning_region, agents=agents)})

    @property
    def jurisdiction(self) -> str:
        """The jurisdiction of the replicas, and of users that are not listed in `readers`."""
        first = next(iter(self.regions.values()))
        return (self.regions[self.near] if self.near else first).jurisdiction

    @property
    def local_users(self) -> dict[str, str]:
        """With several regions: the name of one user in each region, and its jurisdiction."""
        regions = self.regions if self.is_delayed else {}
        return {f"user-{name}": region.jurisdiction for name, region in regions.items()}

    def fake_gpus_of(self, agent: str) -> str:
        """Return the simulated devices of an agent, or "" if it has none."""
        choices = self.fake_gpus.split(",")
        return choices[list(self.agents).index(agent) % len(choices)].removesuffix("none")

    def region_of(self, agent: str) -> DevRegion:
        """Return the region that an agent belongs to."""
        return next(region for region in self.regions.values() if agent in region.agents)

    @property
    def is_delayed(self) -> bool:
        """Whether traffic between regions passes through the delay proxy."""
        return bool(self.near)


@dataclass(frozen=True, slots=True)
class Layout:
    """The paths within a state directory."""

    root: Path

    @property
    def description_file(self) -> Path:
        """The cluster description."""
        return self.root / "dev.json"

    @property
    def processes_file(self) -> Path:
        """The table of started processes."""
        return self.root / "processes.json"

    @property
    def delays_file(self) -> Path:
        """The routes and delays of the proxy between the regions."""
        return self.root / "delays.json"

    @property
    def prices_file(self) -> Path:
        """The price list of the federation."""
        return self.root / "prices.json"

    def grid_file(self, region: str) -> Path:
        """Return the path of a region's grid feed, which may not exist."""
        return self.root / "grid" / f"{region}.json"

    def region_prices_file(self, region: str) -> Path:
        """Return the path of a region's own price list, which may not exist."""
        return self.root / "prices" / f"{region}.json"

    @property
    def latencies_file(self) -> Path:
        """The configured round-trip times, read by the federation."""
        return self.root / "latencies.json"

    @property
    def delay_control(self) -> Path:
        """The control socket of the delay proxy."""
        return self.root / "delay.sock"

    @property
    def context_file(self) -> Path:
        """The client configuration file."""
        return self.root / "context.toml"

    @property
    def ca(self) -> Path:
        """The root CA of the federation."""
        return self.root / "ca" / "root"

    @property
    def signer(self) -> Path:
        """The intermediate CA that issues certificates during enrollment."""
        return self.root / "ca" / "signer"

    @property
    def etcd_ca(self) -> Path:
        """The CA for etcd connections."""
        return self.root / "ca" / "etcd"

    def regional_ca(self, region: str) -> Path:
        """Return the directory of a region's CA."""
        return _joined_or_earlier(self.joined(region) / "ca", self.root / "ca" / region)

    def scheduler_identity(self, region: str, process: str) -> Path:
        """Return the identity directory of a region's scheduler."""
        return _joined_or_earlier(self.joined(region) / "identity", self.identity(process))

    def operator_identity(self, region: str, process: str) -> Path:
        """Return the identity directory of a region's operator."""
        name = "operator" if process == "region" else f"operator-{process}"
        return _joined_or_earlier(self.joined(region) / "operator", self.identity(name))

    def agent_identity(self, region: str, agent: str) -> Path:
        """Return the identity directory of an agent."""
        return _joined_or_earlier(self.joined(region) / agent / "identity", self.identity(agent))

    def process(self, name: str) -> Path:
        """Return the directory with a process's state, configuration and log."""
        return self.root / name

    @property
    def identities(self) -> Path:
        """The private directory with the identities of replicas, people and etcd."""
        return self.root / "identities"

    def identity(self, name: str) -> Path:
        """Return the identity directory of a replica, a person or etcd."""
        return self.identities / name

    def joined(self, region: str) -> Path:
        """Return the directory that joining has filled for a region, and for each of its nodes."""
        return self.root / "joined" / region

    def config(self, name: str) -> Path:
        """Return the configuration file of a process."""
        return self.process(name) / "config.toml"

    def generated(self, name: str) -> Path:
        """Return the file with a process's settings as generated, without the user's changes."""
        return self.process(name) / "generated.toml"

    def log(self, name: str) -> Path:
        """Return the log file of a process."""
        return self.process(name) / "log.jsonl"

    def save(self, description: Description) -> None:
        """Write the description."""
        write_json(self.description_file, asdict(description))

    def update(self, change: Callable[[Description], Description]) -> None:
        """Change the description under a file lock, because other commands may run concurrently."""
        with self.description_file.with_suffix(".lock").open("ab") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            before = self.load()
            if (after := change(before)) != before:
                self.save(after)

    def load(self) -> Description:
        """Read the description. Raise NOT_FOUND if there is none."""
        try:
            raw = json.loads(self.description_file.read_text(encoding="utf-8"))
        except FileNotFoundError:
            raise error(
                Reason.NOT_FOUND,
                f"{self.root} contains no development federation.",
                remedy="Start one with: intertie dev up",
            ) from None
        for version, step in MIGRATIONS.pending(raw["format"], str(self.root)).items():
            step(raw)
            raw["format"] = version
        return msgspec.convert(raw, Description)

    @classmethod
    def at(cls, path: Path) -> Self:
        """Return the layout rooted at the absolute form of `path`."""
        return cls(path.expanduser().resolve())


def _joined_or_earlier(joined: Path, earlier: Path) -> Path:
    """Find a member's files. Until 0.7, most members did not join, and had them elsewhere."""
    return earlier if earlier.exists() and not joined.exists() else joined


def write_json(path: Path, value: object) -> None:
    """Replace a file atomically, so that a running process never reads a part of it."""
    temporary = path.with_name(f".{path.name}.{threading.get_native_id()}")
    temporary.write_text(json.dumps(value, indent=2) + "\n", encoding="utf-8")
    temporary.replace(path)


def describe(agents: int, *, replicas: int = 1, postgres: bool = False) -> Description:
    """Describe a new single-region cluster, choosing free ports."""
    assert postgres or replicas == 1, "several replicas require PostgreSQL"
    members = {
        f"agent-{n}": Agent(Ports(0, free_port()), JURISDICTION) for n in range(1, agents + 1)
    }
    return Description(
        etcd=_etcd_ports(),
        federation=_server_ports(),
        regions={
            "region": DevRegion(
                REGION,
                JURISDICTION,
                _server_ports(),
                members,
                beacon=free_port(udp=True),
                join=free_port(),
                gateway=free_port(),
                services=free_port(),
            )
        },
        join=free_port(),
        **_shared(replicas, ["region"], postgres=postgres),
    )


def describe_plan(plan: ClusterPlan, *, replicas: int = 1, postgres: bool = False) -> Description:
    """Describe a new multi-region cluster. Each region's process is named after the region."""
    assert postgres or replicas == 1, "several replicas require PostgreSQL"
    shared = _shared(replicas, [each.id for each in plan.region], postgres=postgres)
    names = ["federation", *shared["standbys"]]
    return Description(
        etcd=_etcd_ports(),
        federation=_server_ports(),
        regions={region.id: _planned(region, plan, names) for region in plan.region},
        near=plan.federation,
        readers=plan.readers,
        join=free_port(),
        rtts=tuple(
            DevRtt(first, second, rtt.ms, rtt.jitter_ms, rtt.source)
            for (first, second), rtt in plan.round_trips().items()
        ),
        **shared,
    )


def with_free_telemetry(description: Description, name: str) -> Description:
    """Return the description, with a new telemetry port for `name` if its port is in use.

    Only the telemetry port can change, because other processes are configured with the other ports.
    """
    if _is_free(description.servers[name].telemetry):
        return description
    known = {int(number) for number in re.findall(r"\d+", json.dumps(asdict(description)))}
    port = free_port()
    while port in known:
        port = free_port()
    return description.with_telemetry(name, port)


def _is_free(port: int) -> bool:
    with socket.socket() as listener, suppress(OSError):
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # as the servers do
        listener.bind(("127.0.0.1", port))
        return True
    return False


def _shared(replicas: int, regions: Sequence[str], *, postgres: bool) -> dict[str, Any]:
    """Allocate ports for consoles, standby replicas, PostgreSQL and additional etcd members."""
    members = range(2, ETCD_MEMBERS + 1) if replicas > 1 else ()
    standbys = [f"federation-{n}" for n in range(2, replicas + 1)]
    return {
        "standbys": {name: _server_ports() for name in standbys},
        "standby_joins": {name: free_port() for name in standbys},
        "postgres": free_port() if postgres else 0,
        "etcd_others": {f"etcd-{n}": _etcd_ports() for n in members},
        "consoles": {name: free_port() for name in ("federation", *standbys, *regions)},
    }


def _planned(region: RegionPlan, plan: ClusterPlan, replicas: Sequence[str]) -> DevRegion:
    members = {
        f"{region.id}-{n + 1}": Agent(Ports(0, free_port()), region.site(n))
        for n in range(region.agents)
    }
    return DevRegion(
        id=region.id,
        jurisdiction=region.jurisdiction,
        ports=_server_ports(),
        agents=members,
        place=region.place,
        coordinates=region.coordinates,
        uplinks={replica: free_port() for replica in replicas},
        beacon=free_port(udp=True),
        beacon_routes={to.id: free_port(udp=True) for to in plan.region if to.id != region.id},
        join=free_port(),
        gateway=free_port() if region.gateway else 0,
        services=free_port() if region.gateway else 0,
        joins=region.later,
        is_pending=region.later,
    )


def _server_ports() -> Ports:
    return Ports(free_port(), free_port())


def _etcd_ports() -> tuple[int, int, int]:
    return free_port(), free_port(), free_port()
