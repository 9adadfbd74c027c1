"""Open the enrollment ledger, the ban list and the CA."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from cryptography import x509

from federation.adapters.etcd import connect_etcd
from federation.adapters.restore.etcd_monitor import KEY as HIGH_WATER_KEY
from federation.config import Config
from intertie.base.logs import logger
from intertie.errors import Reason, error
from intertie.identity.authority import Authority, root_pin
from intertie.identity.ca_files import load_authority
from intertie.identity.load import load
from intertie.model.shards import FEDERATION_ENROLLMENT_SHARD
from serverlib.enrollment.bans import BanStore
from serverlib.enrollment.ledger import EnrollmentLedger, StoreLedger
from serverlib.etcd.interface import Membership, WriteKey
from serverlib.identity.bans import Bans
from serverlib.model.store import Delete, ShardCommit, Store
from serverlib.store.ledger_rows import LEDGER_KIND, read_ledger

_KEYS_PER_TXN = 32
"""By default, etcd accepts 128 operations and 1.5 MiB in one transaction."""

_log = logger(__name__)


@dataclass(frozen=True, slots=True)
class EnrollmentBackend:
    """The ledger, the ban list and the optional CA. `close` releases the ledger."""

    ledger: EnrollmentLedger
    bans: BanStore
    authority: Authority | None
    close: Callable[[], Awaitable[None]]


async def open_enrollment(config: Config, store: Store, bans: Bans) -> EnrollmentBackend:
    """Open the ledger in etcd if it is configured, otherwise in the store.

    Raises:
        IntertieError: CONFIG_INVALID, naming the file or the setting.
    """
    authority = await asyncio.to_thread(read_authority, config)
    etcd = config.etcd
    if not etcd.endpoints:
        ledger = StoreLedger(store, FEDERATION_ENROLLMENT_SHARD)
        ban_list = BanStore(ledger, bans)
        await ban_list.load()
        return EnrollmentBackend(ledger, ban_list, authority, _close_nothing)
    client = connect_etcd(config)
    try:
        await _move_ledger(store, client)
    except BaseException:
        await client.close()
        raise
    return EnrollmentBackend(client, BanStore(client, bans), authority, client.close)


async def _move_ledger(store: Store, etcd: Membership) -> None:
    """Move a ledger in the store into etcd, after etcd was turned on or a backup was restored.

    An etcd that the federation has used is newer than those rows, and stays as it is. If this is
    interrupted, the next start repeats it.
    """
    shard = FEDERATION_ENROLLMENT_SHARD
    rows = {row.key: row.body async for row in store.scan(shard, LEDGER_KIND)}
    if not rows:
        return
    existing = await read_ledger(etcd)
    if await etcd.get(HIGH_WATER_KEY) is None and existing.items() <= rows.items():
        writes = [WriteKey(key, value) for key, value in rows.items() if key not in existing]
        for start in range(0, len(writes), _KEYS_PER_TXN):
            await etcd.txn((), tuple(writes[start : start + _KEYS_PER_TXN]), repeatable=True)
        _log.info("moved bans, tokens and identities from the store to etcd", keys=len(rows))
    else:
        _log.warning("etcd has bans, tokens and identities; discarding the older ones in the store")
    head = await store.acquire(shard)
    await store.commit([ShardCommit(shard, head.epoch, 0, [Delete(LEDGER_KIND, k) for k in rows])])


def read_authority(config: Config) -> Authority | None:
    """Load this replica's CA, or return None if none is configured. Raises CONFIG_INVALID."""
    directory = config.enrollment.ca_dir
    if directory is None:
        return None
    authority = load_authority(directory, config.trust_domain)
    own = load(config.identity_path, config.trust_domain)
    if {authority.root, *authority.old_roots}.isdisjoint(
        x509.load_pem_x509_certificates(own.trust_pem)
    ):
        raise error(
            Reason.CONFIG_INVALID,
            (
                f"enrollment.ca_dir: the root CA in {directory} is not the root of this replica's "
                "certificate."
            ),
            remedy=f"Use the CA that issued {config.identity_path}, or an intermediate of "
            "its root.",
            metadata={"pin": root_pin(authority.root)},
        )
    return authority


async def _close_nothing() -> None:
    """Do nothing: the caller of `open_enrollment` closes the store."""
