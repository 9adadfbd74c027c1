"""The routes that the federation last sent. They are saved, so they survive its outage."""

import re
import ssl
from pathlib import Path
from typing import NamedTuple

import msgspec

from intertie.base import lookup
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.identity.files import write_private
from intertie.model.names import MODEL, PROJECT, REGION, SERVICE
from intertie.model.validate.services import CORS_ORIGIN
from serverlib.model.service_routes import ServicePeer, ServiceRoute, ServiceRoutes

_ADDRESS = re.compile(r"([A-Za-z0-9][A-Za-z0-9.-]{0,252}|\[[0-9A-Fa-f:.]{2,45}\]):([0-9]{1,5})")
_SHA256 = re.compile(r"[0-9a-f]{64}")

_log = logger(__name__)


class _Saved(NamedTuple):
    routes: ServiceRoutes
    regions_trust_pem: str


class StoredRoutes:
    """Keeps the valid routes in `current`, and in a file of the state `directory`."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / "service-routes.json"
        self.current = ServiceRoutes()
        self.regions_trust_pem = ""
        """The root that certifies all regions."""

    def load(self) -> None:
        """Read what an earlier process saved."""
        if lookup.exists(self._path):
            saved: _Saved = msgspec.json.decode(self._path.read_bytes(), type=_Saved)
            self.current, self.regions_trust_pem = saved

    def update(self, message: ServiceRoutes, regions_trust_pem: str) -> None:
        """Apply and save routes. An invalid entry is left out, so that it affects no other."""
        routes = [route for route in message.routes if _is_valid_route(route)]
        peers = [valid for peer in message.peers if (valid := _valid_peer(peer))]
        stored = ServiceRoutes(routes=tuple(routes), peers=tuple(peers))
        is_new = stored != self.current or (routes and regions_trust_pem != self.regions_trust_pem)
        self.current, self.regions_trust_pem = stored, regions_trust_pem
        try:
            if is_new:
                write_private(self._path, msgspec.json.encode((stored, regions_trust_pem)))
        except OSError as exc:
            _log.error("cannot save the routes of services", error=str(exc))


def _is_valid_route(route: ServiceRoute) -> bool:
    names = PROJECT.fullmatch(route.project) and SERVICE.fullmatch(route.name)
    origins = all(map(CORS_ORIGIN.fullmatch, route.cors))
    models = all(map(MODEL.fullmatch, route.models))
    limits = all(key in route.key_sha256s and limit > 0 for key, limit in route.key_limits.items())
    if names and models and limits and origins and all(map(_SHA256.fullmatch, route.key_sha256s)):
        return True
    _log.error("ignored an invalid route", service=f"{route.project}/{route.name}"[:120])
    return False


def _valid_peer(peer: ServicePeer) -> ServicePeer | None:
    """Check what the peer itself chose, and rewrite its CA so that HAProxy can read it."""
    address = _ADDRESS.fullmatch(peer.gateway.service_address)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        context.load_verify_locations(cadata=peer.gateway.trust_pem)
        pem = "".join(map(ssl.DER_cert_to_PEM_cert, context.get_ca_certs(binary_form=True)))
    except ssl.SSLError, ValueError, TypeError:
        pem = ""
    if pem and address and 0 < int(address[2]) < 1 << 16 and REGION.fullmatch(peer.region):
        return changed(peer, gateway=changed(peer.gateway, trust_pem=pem))
    _log.error("ignored a peer with an invalid address or CA", peer=peer.region[:80])
    return None
