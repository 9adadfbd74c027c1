"""Start a new generation of a restored store.

Epochs of the new generation are higher than all earlier ones, so runs from before the restore are
fenced. All other replicas must be stopped.
"""

import asyncio
import getpass
import os
from collections.abc import Sequence

from federation.adapters.etcd import connect_etcd
from federation.adapters.restore.etcd_monitor import KEY, decode_mark
from federation.config import Config
from federation.domain.membership.registry import RegionRecord
from federation.domain.restore.generation import (
    GENERATION,
    GENERATION_KEY,
    Generation,
    next_generation,
)
from federation.domain.rows import REGION
from intertie.base import lookup
from intertie.base.clock import SystemClock
from intertie.base.codec import decoder, encode
from intertie.base.interfaces import Clock
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.identity.requests import JoinRequest, JoinState
from intertie.model.states import RegionState
from intertie.rules.audit.entry import AuditEntry, AuditEntryKind
from serverlib.enrollment.registry import Registry
from serverlib.model.federation_session import HighWater
from serverlib.model.store import Put, ShardCommit, Store
from serverlib.rpc.log import AuditLog
from serverlib.store.backup.archive import RESTORED
from serverlib.store.durable import sync_directory
from serverlib.store.open import open_store

_log = logger(__name__)
_decode, _record = decoder(Generation), decoder(RegionRecord)


async def start_generation(
    store: Store,
    clock: Clock,
    by: str,
    reason: str,
    high_water: HighWater | None = None,
    joined: Sequence[JoinRequest] = (),
) -> Generation:
    """Commit the next generation. This fences the current owner of shard 0.

    Args:
        store: The restored store.
        clock: Timestamps the generation.
        by: Name of the user who runs the restore.
        reason: Recorded with the generation.
        high_water: The mark saved in etcd. The new generation exceeds it, because the backup may
            predate earlier restores.
        joined: Approved join requests. Regions that joined after the backup are added again, so
            that their tasks are not rescheduled before they resync.
    """
    head = await store.acquire(0)
    body = await store.get(0, GENERATION, GENERATION_KEY)
    before = _decode(body) if body is not None else None
    after = next_generation(before, clock.now().utc_ms, by, reason, high_water)
    puts = [Put(GENERATION, GENERATION_KEY, encode(after))]
    newest = {each.region: each for each in sorted(joined, key=lambda each: each.decided_ms)}
    for region, request in newest.items():
        record = _with_join(await store.get(0, REGION, region), request)
        puts.append(Put(REGION, region, encode(record)))
    await store.commit([ShardCommit(0, head.epoch, head.last_seq + 1, tuple(puts))])
    return after


def _with_join(stored: bytes | None, request: JoinRequest) -> RegionRecord:
    """Return a region's record, updated with an approval that the backup may lack."""
    at_ms = request.decided_ms
    if stored is None:
        return RegionRecord(id=request.region, jurisdiction=request.jurisdiction, joined_ms=at_ms)
    record = _record(stored)
    if record.state is not RegionState.LEFT or at_ms < record.state_ms:
        return record
    return changed(
        record,
        state=RegionState.ACTIVE,
        state_reason="approved",
        state_actor=request.decider,
        state_ms=at_ms,
    )


async def _read_etcd(config: Config, clock: Clock) -> tuple[HighWater | None, list[JoinRequest]]:
    """Return the high-water mark and the approved joins. Raises if etcd is unreachable."""
    etcd = config.etcd
    if not etcd.endpoints:
        return None, []
    client = connect_etcd(config)
    try:
        requests = await Registry(client, clock).requests()
        return decode_mark(await client.get(KEY)), [
            a for a in requests if a.state is JoinState.APPROVED
        ]
    finally:
        await client.close()


def run_restore(config: Config, reason: str) -> int:
    """Run `restore`, and return the number of the new generation. Blocks."""
    return asyncio.run(restore(config, reason)).number


async def restore(config: Config, reason: str) -> Generation:
    """Start a new generation in the configured store, and record it in the audit log."""
    store = open_store(config.store_url, shared=config.is_shared)
    clock = SystemClock()
    by = _user_name()
    marker = config.state_dir / RESTORED
    log = AuditLog(store)
    act = AuditEntry(
        kind=AuditEntryKind.ACTION,
        at_ms=clock.now().utc_ms,
        actor=by,
        action="federation restore",
        reason=reason,
    )
    try:
        high_water, joined = await _read_etcd(config, clock)
        number = await log.append(act)
        outcome = AuditEntry(kind=AuditEntryKind.OUTCOME, at_ms=act.at_ms, of=number)
        try:
            generation = await start_generation(store, clock, by, reason, high_water, joined)
        except IntertieError as exc:
            await log.append(changed(outcome, at_ms=clock.now().utc_ms, outcome=exc.reason.value))
            raise
        subject = f"generations/{generation.number}"
        await log.append(changed(outcome, at_ms=clock.now().utc_ms, outcome="OK", subject=subject))
        if lookup.exists(marker):
            marker.unlink()
            sync_directory(config.state_dir)
        return generation
    finally:
        await store.close()


def _user_name() -> str:
    try:
        return getpass.getuser()
    except KeyError, OSError:  # A container's user may have no name.
        return f"uid {os.getuid()}"


async def finish_restore(config: Config) -> None:
    """Start a new generation if `intertie server backup restore` has left its marker."""
    if await asyncio.to_thread((config.state_dir / RESTORED).exists):
        generation = await restore(config, "first start after `intertie server backup restore`")
        _log.warning("the store was restored from a backup", generation=generation.number)
