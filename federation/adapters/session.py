"""A replica's session in etcd, by which others know that it lives; it follows the ban list too."""

from collections.abc import Callable

from federation.adapters.etcd import connect_etcd
from federation.config import Config
from intertie.enrollment.session import Session
from intertie.pki.bans import Bans
from intertie.ports import Clock


def seek_session(
    config: Config,
    clock: Clock,
    bans: Bans,
    incarnation: str,
    *,
    earlier: tuple[str, ...],
    taken: Callable[[], None],
    body: bytes = b"",
) -> Session:
    """Begin to seek it, in the background; see `Session` for the arguments."""
    etcd = config.etcd
    session = Session(
        connect_etcd(config),
        clock,
        f"replicas/{config.replica}/session",
        incarnation,
        bans=bans,
        earlier=earlier,
        ttl_s=etcd.ttl_seconds,
        taken=taken,
        body=body,
    )
    session.start(patiently=not earlier and not config.is_shared)  # it may have been restored
    return session
