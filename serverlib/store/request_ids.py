"""Purge expired request_ids in small batches, so that the store does not grow without limit.

The API guarantees idempotency for seven days. One more day allows for clock differences.
"""

import asyncio

from intertie.base.interfaces import Clock
from serverlib.model.store import Store

KEEP_MS = 8 * 24 * 3_600_000
BATCH_SIZE = 1_000
"""Claims purged per transaction. This takes about as long as a normal commit."""
PAUSE_S = 0.05
"""Pause between batches, so that other users of the store go first."""


class Retention:
    """Purges old claims in one space.

    Do not use it for names that must stay unique forever, such as the record IDs of a metering log.
    """

    def __init__(self, store: Store, clock: Clock, space: str) -> None:
        self._store = store
        self._clock = clock
        self._space = space

    async def sweep(self) -> int:
        """Purge all expired claims and return their number."""
        before_ms = self._clock.now().utc_ms - KEEP_MS
        total = 0
        while True:
            purged = await self._store.purge_claims(self._space, before_ms, limit=BATCH_SIZE)
            assert 0 <= purged <= BATCH_SIZE, "the store must respect the limit"
            total += purged
            if purged < BATCH_SIZE:
                return total
            await asyncio.sleep(PAUSE_S)
