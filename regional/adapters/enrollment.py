"""Opens the region's CA, which is at hand: its key is the operator's and never leaves this machine.

So a region renews itself and its nodes while the federation is away. Also the region's session in
etcd, by which a second scheduler with its identity is found.
"""

from collections.abc import Callable
from pathlib import Path

from cryptography import x509

from intertie.errors import IntertieError, Reason, error
from intertie.pki.authority import Authority
from intertie.pki.bans import Bans
from intertie.pki.ca_files import load_authority
from intertie.pki.load import IdentityDirectory
from intertie.ports import Clock
from intertie.store.backup.archive import RESTORED
from intertie.store.enrollment.session import Session
from intertie.store.etcd.channels import read_tls
from intertie.store.etcd.client import EtcdClient
from regional.config import Config

SHARD = 8
"""Of the region's store, beside those of runs and of the log."""


def open_authority(directory: Path, identity: IdentityDirectory, region: str) -> Authority:
    """Load the CA and check that it is the one that we serve under.

    Raises:
        IntertieError: CONFIG_INVALID naming the directory.
    """
    authority = load_authority(directory, identity.federation, region)
    trusted = x509.load_pem_x509_certificates(identity.current.trust_pem)
    if authority.root not in trusted:
        raise error(
            Reason.CONFIG_INVALID,
            f"enrollment.ca_dir: the root of {directory} is not the one that we serve under.",
            remedy=f"Use the CA that issued {identity.path}.",
        )
    return authority


def session_of(
    config: Config,
    clock: Clock,
    incarnation: str,
    earlier: tuple[str, ...],
    bans: Bans,
    taken: Callable[[], None],
) -> Session | None:
    """The session of this process, not started; None without etcd."""
    etcd = config.etcd
    if not etcd.endpoints:
        return None
    return Session(
        EtcdClient(etcd.endpoints, tls=read_tls(etcd.ca, etcd.cert, etcd.key)),
        clock,
        f"regions/{config.region}/session",
        incarnation,
        bans=bans,
        earlier=earlier,
        ttl_s=etcd.ttl_seconds,
        taken=taken,
    )


async def outwait(session: Session | None, config: Config) -> None:
    """A restored region cannot tell its crashed self from a rival: it waits before it serves.

    Raises:
        IntertieError: SESSION_TAKEN, the other one lives.
    """
    is_restored = (config.state_dir / RESTORED).exists()
    if session is not None and is_restored and await session.has_rival():
        raise session_taken(config.region)


def session_taken(region: str) -> IntertieError:
    """SESSION_TAKEN."""
    return error(
        Reason.SESSION_TAKEN,
        f"Another live process holds the session of {region}.",
        remedy="Stop one of the two schedulers.",
    )
