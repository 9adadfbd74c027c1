"""The routes that a region receives for services, and the load that it reports for them.

proto/intertie/api/federation/v1/service_routes.proto documents every field.
"""

from collections.abc import Mapping
from hashlib import sha256

from intertie.base.values import Value, field
from intertie.model.gateway import Gateway
from intertie.model.service_routes import KeyUsage, ServiceTraffic
from intertie.model.spec import Residency, ServiceAffinity, ServiceProtocol
from intertie.model.token import Token

REPLICA_PREFIX = "replica-"
_HOST_PORTS = range(61_000, 65_536)


def replica_id(task: str, token: Token) -> str:
    """Return the name by which a gateway and a node know one placement of a replica."""
    return REPLICA_PREFIX + sha256(f"{task}@{token}".encode()).hexdigest()[:24]


def host_port(replica: str) -> int:
    """Return the port of a replica that has no network namespace, given its `replica_id`.

    It is above the ephemeral ports of Linux. If it is taken, the replica fails, and its replacement
    gets another one.
    """
    return _HOST_PORTS[int(replica.removeprefix(REPLICA_PREFIX), 16) % len(_HOST_PORTS)]


class ServiceRoute(Value, frozen=True, kw_only=True):
    """How one region serves one service. `peers` is sorted by distance, nearest first."""

    project: str
    name: str
    protocol: ServiceProtocol = ServiceProtocol.HTTP
    idempotent: bool = False
    queue_timeout_ms: int = 0
    request_timeout_ms: int = 0
    key_sha256s: tuple[str, ...] = ()
    peers: tuple[str, ...] = ()
    sources: tuple[str, ...] = ()
    residency: Residency = Residency()
    models: tuple[str, ...] = ()
    affinity: ServiceAffinity = ServiceAffinity.NONE
    key_limits: Mapping[str, int] = field(default_factory=dict)
    public: bool = False
    cors: tuple[str, ...] = ()
    all_paths: bool = False


class ServicePeer(Value, frozen=True, kw_only=True):
    """The gateway of a region that a route names."""

    region: str
    gateway: Gateway
    jurisdiction: str = ""


class ServiceRoutes(Value, frozen=True, kw_only=True):
    """All services that the region serves. Replaces the previous message."""

    routes: tuple[ServiceRoute, ...] = ()
    peers: tuple[ServicePeer, ...] = ()


class ServiceLoad(Value, frozen=True, kw_only=True):
    """Concurrent requests of one service at a region, and the full names of its ready replicas."""

    project: str
    name: str
    in_flight: int = 0
    queued: int = 0
    spilled: int = 0
    ready: tuple[str, ...] = ()
    traffic: ServiceTraffic | None = None
    usage: tuple[KeyUsage, ...] = ()
    websockets: int = 0
    queued_websockets: int = 0


class ServiceLoadReport(Value, frozen=True, kw_only=True):
    """The load of all services at a region. Replaces the previous report."""

    services: tuple[ServiceLoad, ...] = ()
