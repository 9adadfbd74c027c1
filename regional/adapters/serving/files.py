"""Turn routes and replicas into the files of the gateway's HAProxy."""

from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import NamedTuple

from intertie.identity.authority import region_ca_name, user_ca_names
from intertie.identity.load import TlsCredentials
from intertie.identity.serials import SERIAL_DIGITS, credential_of
from intertie.model.spec import ServiceAffinity, ServiceProtocol, ServiceSpec
from regional.adapters.serving.models.endpoints import endpoint_routes, model_lists
from serverlib.haproxy.config import der_pattern, render
from serverlib.haproxy.process import CONFIG
from serverlib.model.service_routes import ServicePeer, ServiceRoute

REPLAY_BYTES = 256 << 10
"""The largest request body that can be sent a second time."""
BODY_TIMEOUT_S = 120
"""The time in which the body of a request for a model must arrive."""
REPLICAS_MAP = "replicas.map"
"""Holds `replica_lists`. Lua cannot list the servers that were added at run time."""
BUCKETS_MAP = "key-buckets.map"
"""The state of the request limits, which must survive a reload."""
Servers = Mapping[tuple[str, str], str]
"""The address and options of each replica, by backend and name."""
_HERE = Path(__file__).parent


class GatewaySettings(NamedTuple):
    """Everything that HAProxy needs, except for the replicas."""

    routes: tuple[ServiceRoute, ...]
    peers: tuple[ServicePeer, ...]
    credentials: TlsCredentials
    regions_trust_pem: str
    banned_ids: frozenset[str]
    banned_serials: frozenset[str]
    public_pem: str = ""
    """The operator's certificate chain and its key, if there is one."""


def service_id(project: str, name: str) -> str:
    """Return the start of the names of a service's backends. A colon and the kind follow it."""
    return f"{project}.{name}"


def replica_backends(address: str, dns_name: str, service: ServiceSpec) -> dict[str, str]:
    """Return a replica's address and options for each kind of backend that lists it.

    `address` is the `ip:port` of its node, and `dns_name` the name in the node's certificate.
    """
    tls = f"crt identity.pem ca-file region.pem verifyhost {dns_name}"
    # A server that is added at run time keeps no idle connections by default.
    reuse = "pool-max-conn -1 pool-purge-delay 30s"
    # A check must connect within `inter`, which takes two round trips. With a high `fall`, an
    # overloaded gateway keeps its replicas.
    check = "check check-ssl inter 2s fastinter 100ms downinter 200ms rise 1 fall 5"
    node = f"{address} ssl {tls}"
    direct = f"{node} {reuse} {check} observe layer4 error-limit 1 on-error mark-down"
    slots = f"maxconn {service.concurrency}"
    if service.protocol is ServiceProtocol.GRPC:
        # With `proto`, the calls of a channel share a connection even during its handshake.
        return {"local": f"{direct} {slots} alpn h2 proto h2 check-alpn http/1.1 check-proto h1"}
    port = address.rpartition(":")[2]
    return {
        "pool": f"{node} pool-max-conn -1 pool-purge-delay 5m",
        "local": f"unix@pools.sock {slots} {reuse} {check} addr {address} port {port} {tls}",
        "sockets": f"{direct} maxconn {service.websockets}",
    }


def replica_lists(routes: Iterable[ServiceRoute], servers: Servers) -> dict[str, str]:
    """Return the names of the replicas, joined by commas, for each backend with affinity."""
    names: dict[str, list[str]] = {
        f"{service_id(route.project, route.name)}:local": []
        for route in routes
        if route.affinity is ServiceAffinity.PROMPT
    }
    for backend, name in sorted(key for key in servers if key[0] in names):
        names[backend].append(name)
    return {backend: ",".join(listed) or "-" for backend, listed in names.items()}


def gateway_files(
    settings: GatewaySettings, ready: Servers, *, fd: int, region: str, trust_domain: str
) -> dict[str, str]:
    """Return the files by name. The `ready` replicas get requests before their first check."""
    routes, credentials = settings.routes, settings.credentials
    peers = {
        peer.region: {
            "region": peer.region,
            "address": peer.gateway.service_address,
            "dns_name": f"scheduler.{peer.region}.{trust_domain}",
            "issuer": region_ca_name(peer.region, trust_domain),
            "pattern": der_pattern(f"spiffe://{peer.region}.{trust_domain}/scheduler"),
        }
        for peer in settings.peers
    }
    services = [
        {
            "id": service_id(route.project, route.name),
            "name": f"{route.project}/{route.name}",
            "route": route,
            "is_grpc": route.protocol is ServiceProtocol.GRPC,
            "peers": [peers[peer] for peer in route.peers],
        }
        for route in routes
    ]
    text = render(
        _HERE / "gateway.cfg.j2",
        fd=fd,
        region=region,
        services=services,
        sources=peers.values(),
        servers=ready,
        replay_bytes=REPLAY_BYTES,
        body_timeout_s=BODY_TIMEOUT_S,
    )
    users = f"spiffe://{trust_domain}/project"
    maps = access_maps(settings) | {REPLICAS_MAP: replica_lists(routes, ready)}
    with_endpoints = [*routes, *endpoint_routes(routes)]
    return {
        CONFIG: text,
        **{path.name: path.read_text(encoding="utf-8") for path in _HERE.rglob("*.lua")},
        **{name: _lines(lines) for name, lines in model_lists(routes).items()},
        **{name: _lines(map(" ".join, values.items())) for name, values in maps.items()},
        "services.acl": _lines(f"{route.project}/{route.name}" for route in with_endpoints),
        "origins.acl": _lines(line for route in with_endpoints for line in _origins(route)),
        "identity.pem": (credentials.cert_pem + credentials.key_pem).decode(),
        "public.pem": settings.public_pem,
        "certificates.list": _certificates(settings, f"scheduler.{region}.{trust_domain}"),
        "region.pem": credentials.region_trust_pem.decode(),
        "callers.pem": credentials.trust_pem.decode() + settings.regions_trust_pem,
        **{f"peer-{peer.region}.pem": peer.gateway.trust_pem for peer in settings.peers},
        "user-issuers.acl": _lines(user_ca_names(trust_domain)),
        "projects.map": _lines(
            f"{der_pattern(f'{users}/{project}/', is_prefix=True)} project:{project}"
            for project in {route.project for route in routes}
        ),
    }


def access_maps(settings: GatewaySettings) -> dict[str, dict[str, str]]:
    """Return the maps that say who may call each service and how often, by file name.

    They can change without a reload. In this order, a new key never works without its limit.
    """
    routes = [*settings.routes, *endpoint_routes(settings.routes)]
    limits = [(route, key, limit) for route in routes for key, limit in route.key_limits.items()]
    return {
        "banned.map": dict.fromkeys(banned_patterns(settings), "1"),
        BUCKETS_MAP: {f"{route.project}:{key}": "0" for route, key, _ in limits},
        "key-intervals.map": {
            f"{route.project}/{route.name}:{key}": str(60_000_000 // limit)
            for route, key, limit in limits
        },
        "callers.map": {line: "1" for route in routes for line in allowed_callers(route)},
    }


def _certificates(settings: GatewaySettings, own_name: str) -> str:
    """Return HAProxy's crt-list. A client that sends no server name gets the first entry."""
    own = f"identity.pem {own_name}\n"
    if not settings.public_pem:
        return own
    return f"public.pem\n{own}"


def _origins(route: ServiceRoute) -> list[str]:
    origins = route.cors or (("*",) if route.public else ())
    return [f"{route.project}/{route.name}:{origin}" for origin in origins]


def banned_patterns(settings: GatewaySettings) -> list[str]:
    """Return texts that occur only in the upper-case hex of a banned certificate."""
    return [*map(der_pattern, settings.banned_ids), *map(_serial_pattern, settings.banned_serials)]


def allowed_callers(route: ServiceRoute) -> list[str]:
    """Return `PROJECT/NAME:CALLER` for each value of txn.caller that may call a service."""
    everyone = ("anonymous",) if route.public else ()
    regions = (f"region:{source}" for source in route.sources)
    callers = (f"project:{route.project}", *route.key_sha256s, *regions, *everyone)
    return [f"{route.project}/{route.name}:{caller}" for caller in callers]


def _serial_pattern(serial: str) -> str:
    """Return the hex of a certificate's version 3 and this serial, which follows it in DER."""
    if credential_of(serial):  # also a prefix, which matches all certificates of the credential
        return f"A00302010202{SERIAL_DIGITS // 2 + 1:02X}00{serial.upper()}"
    size = len(serial) // 2 + (len(serial) % 2 or serial[:1] >= "8")
    return f"A00302010202{size:02X}{serial.upper().zfill(2 * size)}"


def _lines(lines: Iterable[str]) -> str:
    return "".join(f"{line}\n" for line in sorted(set(lines)))
