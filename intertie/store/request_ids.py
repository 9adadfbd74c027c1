"""Forgets request_ids after their time, a few at once, so that a store does not grow for ever.

A repeated request is answered with what it made for at least seven days (contract.md); after that
its id is as good as new. A day is added, for clocks that differ. Must not be given names that are
unique for ever: the rids of a metering log are.
"""

import asyncio

from intertie.ports import Clock, Store

KEEP_MS = 8 * 24 * 3_600_000
STEP = 1_000
"""Claims forgotten in one transaction: others wait no longer than for a commit."""
PAUSE_S = 0.05
"""Between two steps: the store is there for others first."""


class Retention:
    """Forgets one space of claims.

    Args:
        store: where they are.
        clock: what time it is.
        space: of which names.
    """

    def __init__(self, store: Store, clock: Clock, space: str) -> None:
        self._store = store
        self._clock = clock
        self._space = space

    async def sweep(self) -> int:
        """Forget everything that is due, in steps; how many there were."""
        before_ms = self._clock.now().utc_ms - KEEP_MS
        total = 0
        while True:
            gone = await self._store.forget_claims(self._space, before_ms, limit=STEP)
            assert 0 <= gone <= STEP, "a step is bounded"
            total += gone
            if gone < STEP:
                return total
            await asyncio.sleep(PAUSE_S)
