"""The row that ties a store to the keys of one federation."""

from contextlib import suppress

from intertie.base.interfaces import FencedError, StoreUnavailableError
from intertie.errors import Reason, error
from intertie.model.shards import AUDIT_SHARD
from serverlib.model.store import Put, ShardCommit, Store

OWNER_ROW = (AUDIT_SHARD, "owner", "federation")
"""Shard, kind and key. The body is the federation's public key for grants, in hex."""
_MAX_TRIES = 10


async def claim_store(store: Store, public_key: bytes) -> None:
    """Record whose store this is, at the first start.

    Raises:
        IntertieError: CONFIG_INVALID if a federation with other keys has used the store.
        StoreUnavailableError: The row could not be written.
    """
    shard, kind, key = OWNER_ROW
    ours = public_key.hex().encode()
    for _ in range(_MAX_TRIES):
        if (owner := await store.get(*OWNER_ROW)) is not None:
            break
        # The audit shard is the only one that a standby can acquire without fencing the leader.
        head = await store.acquire(shard)
        if await store.get(*OWNER_ROW) is None:  # Acquiring fenced an earlier claimant.
            commit = ShardCommit(shard, head.epoch, head.last_seq + 1, [Put(kind, key, ours)])
            with suppress(FencedError):
                await store.commit([commit])
    else:
        raise StoreUnavailableError("could not record the owner of the store")
    if owner != ours:
        raise error(
            Reason.CONFIG_INVALID,
            f"The store belongs to the federation with the key {owner[:8].decode()}, but grant.key "
            f"in keys_dir is {ours[:8].decode()}.",
            remedy="Check `store`, or copy the keys from another replica or a backup.",
        )
