"""Makes the gRPC server of a replica, whether it owns the shards or stands by; without services."""

from federation.config import Config
from intertie.audit.trail import Trail
from intertie.pki.bans import Bans
from intertie.pki.check import PeerCheck
from intertie.pki.load import IdentityDirectory
from intertie.ports import Clock, IdSource
from intertie.telemetry.registry import Metrics
from intertie.transport.layers.rate_limit import Limits
from intertie.transport.server import Server, ServerOptions


def open_server(
    config: Config, bans: Bans, clock: Clock, ids: IdSource, metrics: Metrics, trail: Trail
) -> Server:
    """A server that has not started yet."""
    limits = config.limits
    return Server(
        IdentityDirectory(config.identity, config.trust_domain),
        PeerCheck(config.trust_domain, bans),
        clock=clock,
        ids=ids,
        metrics=metrics,
        options=ServerOptions(limits=Limits(limits.calls_per_second, limits.burst, limits.streams)),
        trail=trail,
    )
