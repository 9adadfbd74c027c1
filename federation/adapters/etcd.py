"""Connect a replica to etcd. Write access to etcd gives administrator rights (ADR 11)."""

import asyncio
from collections.abc import Callable
from ipaddress import ip_address

from cryptography import x509

from federation.adapters.replica_session import ReplicaSession
from federation.config import Config
from intertie.base.background import cancel_and_wait
from intertie.base.interfaces import Clock
from intertie.base.logs import logger
from intertie.errors import IntertieError, Reason, error
from intertie.identity.authority import is_address, is_issued_by
from intertie.identity.load import load
from serverlib.config import EtcdSection
from serverlib.etcd.channels import Tls, read_tls
from serverlib.etcd.client import EtcdClient
from serverlib.etcd.interface import Membership
from serverlib.identity.bans import Bans

RELOAD_S = 10.0
_REMEDY = (
    "Give etcd its own CA and set etcd.ca, etcd.cert and etcd.key "
    "(docs/operate/production.md#create-certificates-for-etcd)."
)

_log = logger(__name__)


def connect_etcd(config: Config) -> EtcdClient:
    """Return a client that follows renewals of its certificate files. The caller closes it.

    Raises:
        IntertieError: CONFIG_INVALID if the configuration shows that members can access etcd.
    """
    if (tls := checked_tls(config)) is not None:
        return _ReloadingClient(config.etcd, tls)
    _log.warning("etcd is used without TLS: every local process can administer the federation")
    return EtcdClient(config.etcd.endpoints)


def checked_tls(config: Config) -> Tls | None:
    """Return the certificates for etcd, if there are any. Raises as `connect_etcd`."""
    etcd = config.etcd
    tls = read_tls(etcd.ca, etcd.cert, etcd.key)
    if tls is not None:
        _check_separate_ca(config, tls)
        return tls
    for endpoint in etcd.endpoints:
        host = endpoint.rpartition(":")[0].strip("[]")
        if host != "localhost" and not (is_address(host) and ip_address(host).is_loopback):
            raise _invalid(f"etcd.endpoints: {endpoint} is not on loopback, so it requires TLS.")
    return None


def _check_separate_ca(config: Config, tls: Tls) -> None:
    own = load(config.identity_path, config.trust_domain)
    issuers = x509.load_pem_x509_certificates(own.cert_pem + own.trust_pem + own.region_trust_pem)
    for field, pem in (("etcd.ca", tls.root), ("etcd.cert", tls.certificate)):
        try:
            certificates = x509.load_pem_x509_certificates(pem)
        except ValueError as exc:
            raise _invalid(f"{field}: the file holds no certificate in PEM.") from exc
        if any(is_issued_by(cert, issuer) for cert in certificates for issuer in issuers):
            raise _invalid(
                f"{field}: comes from the federation's CA, so etcd would also accept the"
                " certificates of users or regions."
            )


def _invalid(message: str) -> IntertieError:
    return error(Reason.CONFIG_INVALID, message, remedy=_REMEDY)


class _ReloadingClient(EtcdClient):
    """Reconnects when the certificate files change; gRPC cannot reload a client certificate."""

    def __init__(self, etcd: EtcdSection, tls: Tls) -> None:
        super().__init__(etcd.endpoints, tls=tls)
        self._reloader = asyncio.create_task(self._reload(etcd, tls), name="etcd certificate")

    async def close(self) -> None:
        await cancel_and_wait(self._reloader)
        await super().close()

    async def _reload(self, etcd: EtcdSection, current: Tls) -> None:
        previous: Tls | None = current
        while True:
            await asyncio.sleep(RELOAD_S)
            try:
                latest = read_tls(etcd.ca, etcd.cert, etcd.key)
            except IntertieError as exc:
                _log.warning("etcd certificate not reloaded", error=str(exc))
                continue
            # Key and certificate are replaced one after the other: wait for two equal reads.
            if latest is not None and latest == previous and latest != current:
                current = latest
                await self.replace_tls(latest)
            previous = latest


class Compactor:
    """Compacts the history of etcd, which by default keeps every revision until it is full."""

    def __init__(self, etcd: Membership) -> None:
        self._etcd = etcd
        self._revision = 0

    async def sweep(self) -> int:
        """Discard the history before the previous sweep, so that watches can resume. Returns 0."""
        previous, self._revision = self._revision, (await self._etcd.list("replicas/")).revision
        if 0 < previous <= self._revision:  # A restored etcd is at a lower revision.
            await self._etcd.compact(previous)
        return 0


def start_etcd_session(
    config: Config,
    clock: Clock,
    bans: Bans,
    incarnation: str,
    *,
    earlier: tuple[str, ...],
    on_taken: Callable[[], None],
    body: bytes = b"",
) -> ReplicaSession:
    """Register this replica in etcd and watch the ban list."""
    etcd = config.etcd
    session = ReplicaSession(
        connect_etcd(config),
        clock,
        f"replicas/{config.replica}/session",
        incarnation,
        bans=bans,
        earlier=earlier,
        ttl_s=etcd.ttl_seconds,
        on_taken=on_taken,
        body=body,
    )
    # A replica that remembers no earlier incarnation may replace one that has just died.
    session.start(wait_for_expiry=not earlier)
    return session
