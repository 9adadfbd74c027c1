"""Detect loss of leadership, and extend leases before a planned stop.

Every commit checks the shard epoch. An idle leader must check it too, or it would serve stale reads
after another replica has taken over.
"""

import asyncio
from contextlib import suppress

from federation.domain.regions.leases import PlannedStop
from intertie.errors import IntertieError
from intertie.ports import FencedError, ShardCommit, StoreUnavailableError
from intertie.runtime.background import wait_first
from intertie.runtime.commit_loop import CommitLoop
from intertie.telemetry.logs import logger

_log = logger(__name__)

EVERY_S = 1.0
EXTEND_S = 2.0
"""How long a planned stop waits for the extended leases to be committed."""
_FIRST = 0
"""The shard that a new leader acquires first."""


async def ended(pump: CommitLoop, patience_s: float | None) -> None:
    """Wait until the commit loop stops or leadership is lost, and raise the cause.

    Args:
        pump: The running commit loop.
        store_timeout_s: Time without a response from the store after which the leader steps down.
            None for a single replica.
    """
    if patience_s is None:
        await pump.wait_stopped()
    else:
        await wait_first(pump.wait_stopped(), _until_lost(pump, patience_s))


async def extend_leases(pump: CommitLoop) -> None:
    """Extend the regions' leases so that `move` runs survive a planned stop. Only logs errors."""
    try:
        async with asyncio.timeout(EXTEND_S):
            extended = await pump.call(
                lambda correlation_id: PlannedStop(correlation_id=correlation_id)
            )
    except (TimeoutError, IntertieError) as problem:
        _log.warning("leases not extended", why=str(problem))
    else:
        _log.info("leases extended", regions=extended)


async def _until_lost(pump: CommitLoop, patience_s: float) -> None:
    """Poll the store. Raise when this replica is fenced or the store times out."""
    loop = asyncio.get_running_loop()
    try:
        async with asyncio.timeout(patience_s) as patience:
            while True:
                await asyncio.sleep(EVERY_S)
                with suppress(StoreUnavailableError):
                    await pump.store.last_seq(_FIRST)
                    patience.reschedule(loop.time() + patience_s)
                    await _check_owner(pump)
    except TimeoutError as silence:
        raise StoreUnavailableError(f"no response from the store for {patience_s} s") from silence


async def _check_owner(pump: CommitLoop) -> None:
    head = pump.heads.get(_FIRST)
    if head is None or not pump.is_loaded:
        return  # The commit loop detects fencing when it reacquires its shards.
    try:
        await pump.store.commit([ShardCommit(_FIRST, head.epoch, 0)])
    except FencedError:
        # Ignore the error if the commit loop itself has just reacquired the shard.
        if pump.is_loaded and pump.heads[_FIRST].epoch == head.epoch:
            raise
