"""The gateway's listener. It is a separate server, so it exposes no service of the pool.

To add a service, give its methods `+gateway_roles` and register it on `GatewayListener.server`.
A handler reads the verified capability with `serverlib.rpc.layers.capability.capability`.
"""

from collections.abc import Callable

from intertie.base.interfaces import Clock, IdSource
from intertie.billing.metering.dsse import StatementKey
from intertie.identity.load import IdentityDirectory
from intertie.identity.spiffe import Role
from intertie.model.gateway import Gateway
from regional.config import Config
from serverlib.identity.bans import Bans
from serverlib.identity.peer_check import PeerCheck
from serverlib.rpc.audit_trail import AuditTrail
from serverlib.rpc.layers.capability import CapabilityLayer
from serverlib.rpc.methods import GATEWAY_RULES, METHODS, STANDARD_METHODS
from serverlib.rpc.server import Server
from serverlib.telemetry.registry import Metrics


class GatewayListener:
    """Serves the gateway if `gateway.listen` is set. Add services to `server` before `start`."""

    def __init__(
        self,
        config: Config,
        identity: IdentityDirectory,
        bans: Bans,
        *,
        clock: Clock,
        ids: IdSource,
        metrics: Metrics,
        trail: AuditTrail,
        grant_keys: Callable[[], tuple[StatementKey, ...]],
    ) -> None:
        self._settings = config.gateway
        self._address = ""
        self._regions_trust_pem = b""
        roles = {**dict.fromkeys(METHODS, frozenset[Role]()), **STANDARD_METHODS}
        scopes = {method: rule.scopes for method, rule in GATEWAY_RULES.items()}
        self.server = Server(
            identity,
            PeerCheck(config.trust_domain, bans),
            clock=clock,
            ids=ids,
            metrics=metrics,
            methods=roles | {method: rule.roles for method, rule in GATEWAY_RULES.items()},
            trail=trail,
            layers=[CapabilityLayer(config.region, grant_keys, scopes, clock)],
        )

    @property
    def advertised(self) -> Gateway | None:
        """What the region advertises to the federation, or None without a gateway."""
        trust_pem = self.server.identity.current.region_trust_pem.decode()
        return Gateway(address=self._address, trust_pem=trust_pem) if self._address else None

    def trust_regions(self, pem: str) -> None:
        """Accept other regions as clients. The federation sends their root with its hello."""
        self._regions_trust_pem = pem.encode()

    async def start(self) -> None:
        """Start serving. Raises PORT_IN_USE or CONFIG_INVALID."""
        if listen := self._settings.listen:
            port = self.server.listen(listen, client_roots=lambda: self._regions_trust_pem)
            await self.server.start()
            self._address = self._settings.advertise or f"{listen.rpartition(':')[0]}:{port}"

    async def stop(self) -> None:
        """Stop serving. Clients resume their streams elsewhere or later."""
        if self._address:
            self._address = ""
            await self.server.stop(0)
