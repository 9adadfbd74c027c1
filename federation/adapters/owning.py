"""Whether we still own the shards, asked of the store itself while nothing else asks it.

Every commit finds out; a replica without commits must find out too, or it would answer reads from a
memory that has stood still since another took over.
"""

import asyncio
from contextlib import suppress

from federation.domain.regions.leases import PlannedStop
from intertie.errors import IntertieError
from intertie.ports import FencedError, ShardCommit, StoreUnavailableError
from intertie.runtime.commit_loop import CommitLoop
from intertie.telemetry.logs import logger

_log = logger(__name__)

EVERY_S = 1.0
EXTEND_S = 2.0
"""How long a planned stop waits for longer leases to be durable."""
_FIRST = 0
"""The shard that a new owner takes first."""


async def ended(pump: CommitLoop, patience_s: float | None) -> None:
    """Return when the pump has stopped; raises what broke it, or why others should own its shards.

    Args:
        pump: started.
        patience_s: how long an owner waits for a silent store before it leaves the shards to a
            replica that the store may answer; None if there is no other.
    """
    waits = [asyncio.ensure_future(pump.wait_stopped())]
    if patience_s is not None:
        waits.append(asyncio.ensure_future(_until_lost(pump, patience_s)))
    try:
        done, _ = await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        for wait in done:
            wait.result()
    finally:
        for wait in waits:
            wait.cancel()
        await asyncio.gather(*waits, return_exceptions=True)


async def extend_leases(pump: CommitLoop) -> None:
    """Before a planned stop: let no `move` run end while we are away. Nothing hinders the stop."""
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
    """Raise that another replica has the shards, or that the store is silent, also amid a call."""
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
        raise StoreUnavailableError(f"no word from the store for {patience_s} s") from silence


async def _check_owner(pump: CommitLoop) -> None:
    head = pump.heads.get(_FIRST)
    if head is None or not pump.is_loaded:
        return  # the pump finds out by itself when it takes its shards again
    try:
        await pump.store.commit([ShardCommit(_FIRST, head.epoch, 0)])
    except FencedError:
        # Unless it was the pump itself that has just taken its shards again.
        if pump.is_loaded and pump.heads[_FIRST].epoch == head.epoch:
            raise
