"""Where a development federation keeps its things: one state directory, one file that describes it.

Ports are chosen by the kernel once and then kept, so that a process can be killed and started again
under the same address; only that for health and metrics changes where another program took it.
Must not start anything.
"""

import json
import random
import re
import socket
from collections.abc import Collection, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any, Self

from intertie.devcluster.plan import Plan, RegionPlan
from intertie.errors import Reason, error

REGION = "suzhou-core"
JURISDICTION = "CN/CN-JS/suzhou-park"
TRUST_DOMAIN = "intertie.example"
PROJECT = "demo"
FORMAT = 2
ETCD_MEMBERS = 3
"""Where there are several replicas: one may fail, as of the replicas."""
FIRST_PORT, LAST_PORT = 10_000, 32_768


@dataclass(frozen=True, slots=True)
class Ports:
    """Loopback ports of one process."""

    grpc: int
    telemetry: int


@dataclass(frozen=True, slots=True)
class Rtt:
    """A round trip between two regions, and where its figure is from."""

    first: str
    second: str
    ms: float
    jitter_ms: float
    source: str


@dataclass(frozen=True, slots=True)
class Agent:
    """One agent of a region; `site` is the region's jurisdiction or a place below it."""

    ports: Ports
    site: str


@dataclass(frozen=True, slots=True)
class Region:
    """One region.

    `uplinks` are where it finds each replica, beyond the delay proxy; `beacon` is where it echoes
    probes, and `doors` where it reaches the beacons of others, beyond the proxy too. All are of
    several regions only. `join` is for nodes that join by a token. A region that `joins` does so
    itself by a token, and is away until it has. `reads` are the regions whose blob roots it may
    read.
    """

    id: str
    jurisdiction: str
    ports: Ports
    agents: dict[str, Agent]
    place: str = ""
    coordinates: tuple[float, float] | None = None
    uplinks: Mapping[str, int] = field(default_factory=dict)
    beacon: int = 0
    doors: Mapping[str, int] = field(default_factory=dict)
    join: int = 0
    joins: bool = False
    is_away: bool = False
    reads: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Description:
    """What a development federation consists of; kept in `dev.json`.

    `regions` is by the name of the region's process. `near` is the region beside which the replica
    stands, `rtts` are round trips by pair; both are empty where nothing is delayed. `readers` says
    where people read logs and outputs: by project, or by `admin/NAME`. `join` is the port of the
    first replica for those who join by a token; 0 if nobody can. `standbys` are further replicas,
    `standby_joins` their ports for joining, `postgres` that of their store; SQLite if 0. Of etcd
    `etcd` is the first member, `etcd_others` are the further ones by the names of their processes;
    the ports are for clients, peers and health.
    """

    etcd: tuple[int, int, int]
    federation: Ports
    regions: dict[str, Region]
    near: str = ""
    rtts: tuple[Rtt, ...] = ()
    readers: Mapping[str, str] = field(default_factory=dict)
    join: int = 0
    standbys: Mapping[str, Ports] = field(default_factory=dict)
    standby_joins: Mapping[str, int] = field(default_factory=dict)
    postgres: int = 0
    etcd_others: Mapping[str, tuple[int, int, int]] = field(default_factory=dict)
    format: int = FORMAT

    @property
    def replicas(self) -> Mapping[str, Ports]:
        """Ports of all replicas by the names of their processes."""
        return {"federation": self.federation, **self.standbys}

    @property
    def joins(self) -> Mapping[str, int]:
        """Ports for joining by the names of the replicas; empty if nobody can."""
        return {"federation": self.join, **self.standby_joins} if self.join else {}

    @property
    def etcds(self) -> Mapping[str, tuple[int, int, int]]:
        """Ports of all members of etcd by the names of their processes."""
        return {"etcd": self.etcd, **self.etcd_others}

    @property
    def endpoints(self) -> list[str]:
        """Where the replicas are called."""
        return [f"127.0.0.1:{ports.grpc}" for ports in self.replicas.values()]

    @property
    def region(self) -> Ports:
        """Ports of the first region."""
        return next(iter(self.regions.values())).ports

    @property
    def present(self) -> dict[str, Region]:
        """The regions that are not away, by the name of their process."""
        return {name: region for name, region in self.regions.items() if not region.is_away}

    @property
    def agents(self) -> dict[str, Ports]:
        """Ports of all agents by name, region after region."""
        every = (region.agents for region in self.regions.values())
        return {name: agent.ports for agents in every for name, agent in agents.items()}

    @property
    def servers(self) -> dict[str, Ports]:
        """Ports of all replicas, regions and agents by the names of their processes."""
        regions = {name: region.ports for name, region in self.regions.items()}
        return {**self.replicas, **regions, **self.agents}

    def with_telemetry(self, name: str, port: int) -> "Description":
        """The same with another port for the health and metrics of a server."""
        ports = replace(self.servers[name], telemetry=port)
        if name == "federation":
            return replace(self, federation=ports)
        if name in self.standbys:
            return replace(self, standbys={**self.standbys, name: ports})
        if name in self.regions:
            region = replace(self.regions[name], ports=ports)
            return replace(self, regions={**self.regions, name: region})
        home, own = next((n, r) for n, r in self.regions.items() if name in r.agents)
        agents = {**own.agents, name: replace(own.agents[name], ports=ports)}
        return replace(self, regions={**self.regions, home: replace(own, agents=agents)})

    @property
    def jurisdiction(self) -> str:
        """Where the replica is, and people unless `readers` says otherwise."""
        first = next(iter(self.regions.values()))
        return (self.regions[self.near] if self.near else first).jurisdiction

    def region_of(self, agent: str) -> Region:
        """The region of an agent."""
        return next(region for region in self.regions.values() if agent in region.agents)

    @property
    def is_delayed(self) -> bool:
        """Whether a delay proxy stands between the regions."""
        return bool(self.near)


@dataclass(frozen=True, slots=True)
class Layout:
    """The directories below a state directory."""

    root: Path

    @property
    def description_file(self) -> Path:
        """What the federation consists of."""
        return self.root / "dev.json"

    @property
    def processes_file(self) -> Path:
        """Which processes run."""
        return self.root / "processes.json"

    @property
    def delays_file(self) -> Path:
        """The routes and delays of the proxy between the regions."""
        return self.root / "delays.json"

    @property
    def prices_file(self) -> Path:
        """The price list of the federation."""
        return self.root / "prices.json"

    def region_prices_file(self, region: str) -> Path:
        """The price list of a region, if it has its own."""
        return self.root / "prices" / f"{region}.json"

    @property
    def latencies_file(self) -> Path:
        """The round trips as the federation is told them."""
        return self.root / "latencies.json"

    @property
    def delay_control(self) -> Path:
        """The socket by which delays change while the proxy runs."""
        return self.root / "delay.sock"

    @property
    def context_file(self) -> Path:
        """The client's contexts."""
        return self.root / "context.toml"

    @property
    def ca(self) -> Path:
        """The root CA of the federation."""
        return self.root / "ca" / "root"

    @property
    def signer(self) -> Path:
        """The CA below the root that certifies those who join."""
        return self.root / "ca" / "signer"

    @property
    def etcd_ca(self) -> Path:
        """The CA of etcd's own connections."""
        return self.root / "ca" / "etcd"

    def regional_ca(self, region: str) -> Path:
        """The CA of a region."""
        return self.root / "ca" / region

    def process(self, name: str) -> Path:
        """The directory of one process: state, configuration, log."""
        return self.root / name

    @property
    def identities(self) -> Path:
        """All identities; only our own user may look."""
        return self.root / "identities"

    def identity(self, name: str) -> Path:
        """The identity of a process or person."""
        return self.identities / name

    def joined(self, region: str) -> Path:
        """What a region was given that joined by a token: CA, identities, a directory per agent."""
        return self.root / "joined" / region

    def config(self, name: str) -> Path:
        """The configuration of a process."""
        return self.process(name) / "config.toml"

    def log(self, name: str) -> Path:
        """The log of a process."""
        return self.process(name) / "log.jsonl"

    def save(self, description: Description) -> None:
        """Write the description."""
        text = json.dumps(asdict(description), indent=2)
        self.description_file.write_text(text + "\n", encoding="utf-8")

    def load(self) -> Description:
        """Read the description; NOT_FOUND if there is none."""
        try:
            raw = json.loads(self.description_file.read_text(encoding="utf-8"))
        except FileNotFoundError:
            raise error(
                Reason.NOT_FOUND,
                f"{self.root} holds no development federation.",
                remedy="Start one with: intertie dev up",
            ) from None
        if raw["format"] > FORMAT:
            raise error(
                Reason.STATE_DIR_NEWER,
                f"{self.root} was made by a newer version (format {raw['format']}).",
                remedy="Use that version, or another --state directory.",
            )
        return _description(raw)

    @classmethod
    def at(cls, path: Path) -> Self:
        """The layout below a path, made absolute."""
        return cls(path.expanduser().resolve())


def describe(
    agents: int, rng: random.Random | None = None, *, replicas: int = 1, postgres: bool = False
) -> Description:
    """A new federation of one region with free ports."""
    assert postgres or replicas == 1, "several replicas share a PostgreSQL"
    with ExitStack() as stack:
        ports = _Free(stack, rng)
        members = {
            f"agent-{n}": Agent(Ports(0, ports.take()), JURISDICTION) for n in range(1, agents + 1)
        }
        return Description(
            etcd=ports.three(),
            federation=ports.pair(),
            regions={
                "region": Region(REGION, JURISDICTION, ports.pair(), members, join=ports.take())
            },
            join=ports.take(),
            **_shared(ports, replicas, postgres=postgres),
        )


def describe_plan(
    plan: Plan, rng: random.Random | None = None, *, replicas: int = 1, postgres: bool = False
) -> Description:
    """A new federation of several regions; processes have the names of their regions."""
    assert postgres or replicas == 1, "several replicas share a PostgreSQL"
    with ExitStack() as stack:
        ports = _Free(stack, rng)
        shared = _shared(ports, replicas, postgres=postgres)
        names = ["federation", *shared["standbys"]]
        return Description(
            etcd=ports.three(),
            federation=ports.pair(),
            regions={region.id: _planned(region, plan, names, ports) for region in plan.region},
            near=plan.federation,
            readers=plan.readers,
            join=ports.take(),
            rtts=tuple(
                Rtt(first, second, rtt.ms, rtt.jitter_ms, rtt.source)
                for (first, second), rtt in plan.round_trips().items()
            ),
            **shared,
        )


def with_free_telemetry(description: Description, name: str) -> Description:
    """The description itself, or one with a new port for a server whose own is taken.

    Nobody but `dev` knows the port for health and metrics; the others are known to other processes.
    """
    if _is_free(description.servers[name].telemetry):
        return description
    known = {int(number) for number in re.findall(r"\d+", json.dumps(asdict(description)))}
    with ExitStack() as stack:
        return description.with_telemetry(name, _Free(stack, None, known).take())


def _is_free(port: int) -> bool:
    with socket.socket() as listener, suppress(OSError):
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # as the servers do
        listener.bind(("127.0.0.1", port))
        return True
    return False


def _shared(ports: "_Free", replicas: int, *, postgres: bool) -> dict[str, Any]:
    """What several replicas have beside the first one: their store, and an etcd of three."""
    members = range(2, ETCD_MEMBERS + 1) if replicas > 1 else ()
    standbys = [f"federation-{n}" for n in range(2, replicas + 1)]
    return {
        "standbys": {name: ports.pair() for name in standbys},
        "standby_joins": {name: ports.take() for name in standbys},
        "postgres": ports.take() if postgres else 0,
        "etcd_others": {f"etcd-{n}": ports.three() for n in members},
    }


def _planned(region: RegionPlan, plan: Plan, replicas: Sequence[str], ports: "_Free") -> Region:
    members = {
        f"{region.id}-{n + 1}": Agent(Ports(0, ports.take()), region.site(n))
        for n in range(region.agents)
    }
    return Region(
        id=region.id,
        jurisdiction=region.jurisdiction,
        ports=ports.pair(),
        agents=members,
        place=region.place,
        coordinates=region.coordinates,
        uplinks={replica: ports.take() for replica in replicas},
        beacon=ports.take(udp=True),
        doors={to.id: ports.take(udp=True) for to in plan.region if to.id != region.id},
        join=ports.take(),
        joins=region.later,
        is_away=region.later,
        reads=region.reads,
    )


class _Free:
    """Free ports, all held until the end of `stack`, so that no two are the same.

    They are below those that the system gives to outgoing connections: one of these could take the
    port of a process that was killed, before it is started again.
    """

    def __init__(
        self, stack: ExitStack, rng: random.Random | None, known: Collection[int] = ()
    ) -> None:
        self._stack = stack
        self._candidates = [p for p in range(FIRST_PORT, _first_given_port()) if p not in known]
        (rng or random.SystemRandom()).shuffle(self._candidates)

    def take(self, *, udp: bool = False) -> int:
        """One, for connections or for datagrams."""
        kind = socket.SOCK_DGRAM if udp else socket.SOCK_STREAM
        while True:
            port = self._candidates.pop()
            listener = self._stack.enter_context(socket.socket(type=kind))
            with suppress(OSError):
                listener.bind(("127.0.0.1", port))
                return port

    def pair(self) -> Ports:
        """Both of one process."""
        return Ports(self.take(), self.take())

    def three(self) -> tuple[int, int, int]:
        """Those of etcd."""
        return self.take(), self.take(), self.take()


def _description(raw: Mapping[str, Any]) -> Description:
    return Description(
        etcd=tuple(raw["etcd"]),
        federation=Ports(**raw["federation"]),
        regions={name: _region(value) for name, value in _regions(raw).items()},
        near=raw.get("near", ""),
        rtts=tuple(Rtt(**value) for value in raw.get("rtts", ())),
        readers=raw.get("readers", {}),
        join=raw.get("join", 0),
        standbys={name: Ports(**value) for name, value in raw.get("standbys", {}).items()},
        standby_joins=raw.get("standby_joins", {}),
        postgres=raw.get("postgres", 0),
        etcd_others={name: tuple(ports) for name, ports in raw.get("etcd_others", {}).items()},
    )


def _regions(raw: Mapping[str, Any]) -> Mapping[str, Any]:
    """The regions; format 1 had a single one, without its names."""
    if raw["format"] > 1:
        return dict(raw["regions"])
    agents = {name: {"ports": ports, "site": JURISDICTION} for name, ports in raw["agents"].items()}
    return {
        "region": {
            "id": REGION,
            "jurisdiction": JURISDICTION,
            "ports": raw["region"],
            "agents": agents,
        }
    }


def _region(raw: Mapping[str, Any]) -> Region:
    agents = {
        name: Agent(Ports(**agent["ports"]), agent["site"]) for name, agent in raw["agents"].items()
    }
    where = raw.get("coordinates")
    return Region(
        id=raw["id"],
        jurisdiction=raw["jurisdiction"],
        ports=Ports(**raw["ports"]),
        agents=agents,
        place=raw.get("place", ""),
        coordinates=(where[0], where[1]) if where else None,
        uplinks=raw.get("uplinks", {"federation": raw["uplink"]} if raw.get("uplink") else {}),
        beacon=raw.get("beacon", 0),
        doors=raw.get("doors", {}),
        join=raw.get("join", 0),
        joins=raw.get("joins", False),
        is_away=raw.get("is_away", False),
        reads=tuple(raw.get("reads", ())),
    )


def _first_given_port() -> int:
    """The first port that the system gives to outgoing connections by itself."""
    try:
        first, _ = Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()
    except OSError:
        return LAST_PORT
    return min(max(int(first), FIRST_PORT + 1_000), LAST_PORT)
