"""The jurisdictions of all replicas that share a store.

They are kept in the store, not in etcd sessions: a replica that is down now can return, become the
leader and load every task.
"""

from federation.config import Config
from intertie.base.interfaces import FencedError, StoreUnavailableError
from intertie.model.shards import AUDIT_SHARD
from serverlib.model.store import Put, ShardCommit, Store

_KIND = "replica"
_MAX_TRIES = 10


async def register_location(store: Store, config: Config) -> None:
    """Record this replica's jurisdiction. Call it before serving.

    Raises:
        StoreUnavailableError: the record could not be written.
    """
    body = config.jurisdiction.encode()
    if await store.get(AUDIT_SHARD, _KIND, config.replica) == body:
        return
    row = Put(_KIND, config.replica, body)
    for _ in range(_MAX_TRIES):
        # The audit shard is the only one that a standby can acquire without fencing the leader.
        head = await store.acquire(AUDIT_SHARD)
        try:
            await store.commit([ShardCommit(AUDIT_SHARD, head.epoch, head.last_seq + 1, [row], ())])
        except FencedError:
            continue
        return
    raise StoreUnavailableError("could not record the jurisdiction of this replica")


async def read_locations(store: Store, config: Config) -> dict[str, str]:
    """Return the jurisdiction path by replica ID; empty for a replica that declares none."""
    own = {config.replica: config.jurisdiction}
    if not config.is_shared:
        return own
    rows = store.scan(AUDIT_SHARD, _KIND)
    retired = config.replicas.retired
    return {row.key: row.body.decode() async for row in rows if row.key not in retired} | own
