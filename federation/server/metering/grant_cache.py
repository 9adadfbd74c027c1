"""Look up the grants that usage records cite."""

from federation.domain.rows import GRANT
from federation.domain.tasks.ledger import RESERVATION, RESYNCED, SETTLEMENT, Reservation
from intertie.metering.grant import Grant, grant_sha256, parse_grant
from intertie.metering.observation import Observation
from intertie.model.names import shard_of_id
from intertie.ports import Clock, Store
from intertie.store.codec import decoder

MAX_CACHED = 4_096
"""The records of one run are adjacent in a log, so a small cache is enough."""
_decode = decoder(Reservation)


async def observe(store: Store, clock: Clock, grant: Grant, sha256: str) -> Observation | None:
    """Read what the federation has observed of the run under a grant with digest `sha256`."""
    shard = shard_of_id(grant.task)
    settled = (SETTLEMENT, sha256)
    # The settlement is read twice because the run may end between the first two reads.
    for kind, key in (settled, (RESERVATION, sha256), settled, (SETTLEMENT, sha256 + RESYNCED)):
        body = await store.get(shard, kind, key)
        if body is not None:
            return _decode(body).observe(grant, clock.now())
    return None


class GrantCache:
    """Caches grants by digest. Validation results are not cached: each record is checked again.

    Args:
        store: Holds each grant in the shard of its task.
        clock: Limits the billable time of runs that have not ended.
    """

    def __init__(self, store: Store, clock: Clock) -> None:
        self._clock = clock
        self._store = store
        self._cache: dict[tuple[int, str], Observation | None] = {}

    async def find(self, task: str, sha256: str) -> Observation | None:
        """Return the grant with its observation, or None if the task has no such grant."""
        try:
            # The cache key includes the shard. Otherwise a record that cites the grant under the
            # wrong task would cache a miss and hide the grant from valid records.
            key = (shard_of_id(task), sha256)
        except ValueError:  # Not a task ID of this federation.
            return None
        if key in self._cache:
            return self._cache[key]
        body = await self._store.get(key[0], GRANT, sha256)
        grant = None
        if body is not None:
            assert grant_sha256(body) == sha256, "grant does not match its digest"
            grant = await observe(self._store, self._clock, parse_grant(body), sha256)
        if len(self._cache) >= MAX_CACHED:
            del self._cache[next(iter(self._cache))]
        self._cache[key] = grant
        return grant
