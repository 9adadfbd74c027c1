"""Turn routes and replicas into the files of the gateway's HAProxy."""

from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import NamedTuple

from intertie.base.values import changed
from intertie.identity.authority import region_ca_name, user_ca_names
from intertie.identity.load import TlsCredentials
from intertie.identity.serials import SERIAL_DIGITS, credential_of
from intertie.model.service_routes import ServicePeer, ServiceRoute
from intertie.model.spec import ServiceAffinity, ServiceProtocol, ServiceSpec
from regional.adapters.serving.models.endpoints import endpoint_routes, model_lists
from serverlib.haproxy.config import der_pattern, render
from serverlib.haproxy.process import CONFIG

REPLAY_BYTES = 256 << 10
"""The largest request body that can be sent a second time."""
REPLICAS_MAP = "replicas.map"
"""Holds `replica_lists`. Lua cannot list the servers that were added at run time."""
BUCKETS_MAP = "key-buckets.map"
"""The state of the request limits, which must survive a reload."""
Servers = Mapping[tuple[str, str], str]
"""The address and options of each replica, by backend and name."""
_HERE = Path(__file__).parent


class GatewaySettings(NamedTuple):
    """Everything that HAProxy reads only when it loads its configuration."""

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


def replica_options(address: str, dns_name: str, service: ServiceSpec) -> str:
    """Return the options of a replica on the node with this `ip:port` and certificate name."""
    # A check must connect within `inter`, which takes two round trips. With a high `fall`, an
    # overloaded gateway keeps its replicas.
    alpn = " alpn h2 check-alpn http/1.1" if service.protocol is ServiceProtocol.GRPC else ""
    return (
        f"{address} ssl crt identity.pem ca-file region.pem verifyhost {dns_name}{alpn} "
        # A server that is added at run time keeps no idle connections by default.
        f"maxconn {service.concurrency} pool-max-conn -1 pool-purge-delay 30s "
        "check check-ssl inter 2s fastinter 100ms downinter 200ms rise 1 fall 5 "
        "observe layer4 error-limit 1 on-error mark-down"
    )


def replica_backends(address: str, dns_name: str, service: ServiceSpec) -> dict[str, str]:
    """Return `replica_options` for each kind of backend that lists the replica."""
    options = {"local": replica_options(address, dns_name, service)}
    if service.protocol is ServiceProtocol.HTTP:
        sockets = changed(service, concurrency=service.websockets)
        options["sockets"] = replica_options(address, dns_name, sockets)
    return options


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
    )
    users = f"spiffe://{trust_domain}/project"
    return {
        CONFIG: text,
        **{path.name: path.read_text(encoding="utf-8") for path in _HERE.rglob("*.lua")},
        **{name: _lines(lines) for name, lines in model_lists(routes).items()},
        **_access_files([*routes, *endpoint_routes(routes)]),
        REPLICAS_MAP: _lines(map(" ".join, replica_lists(routes, ready).items())),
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
        "banned.acl": _lines(banned_patterns(settings)),
    }


def _access_files(routes: list[ServiceRoute]) -> dict[str, str]:
    """Return the files that say who may call each service, and how often."""
    limits = [(route, key, limit) for route in routes for key, limit in route.key_limits.items()]
    return {
        "services.acl": _lines(f"{route.project}/{route.name}" for route in routes),
        "callers.acl": _lines(line for route in routes for line in allowed_callers(route)),
        "origins.acl": _lines({line for route in routes for line in _origins(route)}),
        "key-intervals.map": _lines(
            f"{route.project}/{route.name}:{key} {60_000_000 // limit}"
            for route, key, limit in limits
        ),
        BUCKETS_MAP: _lines(f"{route.project}:{key} 0" for route, key, _ in limits),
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
