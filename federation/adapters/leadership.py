"""Detect loss of leadership, and extend leases before a planned stop.

Every commit checks the shard epoch. An idle leader must check it too, or it would serve stale reads
after another replica has taken over.
"""

import asyncio
from contextlib import suppress

from federation.domain.events import PlannedStop
from intertie.base.background import wait_first
from intertie.base.interfaces import FencedError, StoreUnavailableError
from intertie.base.logs import logger
from intertie.errors import IntertieError
from serverlib.model.store import ShardCommit
from serverlib.runtime.commit_loop import CommitLoop

_log = logger(__name__)

POLL_INTERVAL_S = 1.0
EXTEND_TIMEOUT_S = 2.0
"""How long a planned stop waits for the extended leases to be committed."""
_FIRST_SHARD = 0
"""The shard that a new leader acquires first."""


async def wait_stopped(commit_loop: CommitLoop, store_timeout_s: float | None) -> None:
    """Wait until the commit loop stops or leadership is lost, and raise the cause.

    Args:
        commit_loop: The running commit loop.
        store_timeout_s: Time without a response from the store after which the leader steps down.
            None for a single replica.
    """
    if store_timeout_s is None:
        await commit_loop.wait_stopped()
    else:
        await wait_first(commit_loop.wait_stopped(), _poll_store(commit_loop, store_timeout_s))


async def extend_leases(commit_loop: CommitLoop) -> None:
    """Extend the regions' leases so that `move` runs survive a planned stop. Only logs errors."""
    try:
        async with asyncio.timeout(EXTEND_TIMEOUT_S):
            extended = await commit_loop.call(
                lambda correlation_id: PlannedStop(correlation_id=correlation_id)
            )
    except (TimeoutError, IntertieError) as exc:
        _log.warning("leases not extended", error=str(exc))
    else:
        _log.info("leases extended", regions=extended)


async def _poll_store(commit_loop: CommitLoop, store_timeout_s: float) -> None:
    """Poll the store. Raise when this replica is fenced or the store times out."""
    loop = asyncio.get_running_loop()
    try:
        async with asyncio.timeout(store_timeout_s) as timeout:
            while True:
                await asyncio.sleep(POLL_INTERVAL_S)
                with suppress(StoreUnavailableError):
                    await commit_loop.store.last_seq(_FIRST_SHARD)
                    timeout.reschedule(loop.time() + store_timeout_s)
                    await _check_epoch(commit_loop)
    except TimeoutError as exc:
        raise StoreUnavailableError(f"no response from the store for {store_timeout_s} s") from exc


async def _check_epoch(commit_loop: CommitLoop) -> None:
    head = commit_loop.heads.get(_FIRST_SHARD)
    if head is None or not commit_loop.is_loaded:
        return  # The commit loop detects fencing when it reacquires its shards.
    try:
        await commit_loop.store.commit([ShardCommit(_FIRST_SHARD, head.epoch, 0)])
    except FencedError:
        # Ignore the error if the commit loop itself has just reacquired the shard.
        if commit_loop.is_loaded and commit_loop.heads[_FIRST_SHARD].epoch == head.epoch:
            raise
