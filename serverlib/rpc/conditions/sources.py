"""Conditions that every service reports: store, certificate, clock, backup, alarms and breaker."""

import asyncio
import shutil
from collections.abc import Callable, Iterable
from pathlib import Path

from intertie.base.interfaces import Now, StoreUnavailableError
from intertie.base.values import changed
from intertie.identity.identity import Identity
from intertie.identity.load import IdentityDirectory
from intertie.identity.profile import LEAF_TTL_MS
from intertie.model.circuit_breaker import CircuitBreakerStatus
from intertie.model.condition import Condition
from intertie.model.grid import GridData
from intertie.model.restore import CONFIRM_COMMAND, RestorePause
from intertie.model.units import (
    DAY_MS,
    HOUR_MS,
    SECOND_MS,
    format_millis,
)
from intertie.transport.versions import are_compatible, software
from serverlib.identity.clock_trust import ClockTrust
from serverlib.model.store import Store
from serverlib.rpc.conditions.service import Source
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.store.backup.record import BackupRecord, read_record
from serverlib.store.backup.schedule import SLOW_MS, BackupSchedule
from serverlib.store.chained import ChainedStore
from serverlib.store.durable import database_reserve_bytes
from serverlib.store.sql.archiving import Archived, Archiving
from serverlib.telemetry.alarms import DEFAULT_RUNBOOK, QUARANTINE_ALARMS, RUNBOOKS
from serverlib.telemetry.metrics import ALARMS
from serverlib.telemetry.registry import Metrics

BACKUP_EVERY_MS = 7 * 86_400_000
_MAX_LISTED = 3


def format_age(ms: int) -> str:
    """Format a duration, rounded down to seconds, hours or days."""
    for unit_ms in (DAY_MS, HOUR_MS, SECOND_MS):
        if ms >= 2 * unit_ms:
            return format_millis(ms // unit_ms * unit_ms)
    return format_millis(max(0, ms))


def store(id_: str, commit_loop: CommitLoop) -> Source:
    """Return a source that checks whether the store is available."""

    async def check(_: Now) -> Iterable[Condition]:
        is_available = commit_loop.is_loaded
        return [
            Condition(
                subject=id_,
                name="store",
                need="writable",
                have="writable" if is_available else "unavailable; retrying",
                passed=is_available,
                runbook="Store unavailable",
            )
        ]

    return check


def certificate(id_: str, identity: IdentityDirectory) -> Source:
    """Return a source that checks whether the certificate is being renewed in time."""

    async def check(now: Now) -> Iterable[Condition]:
        return [expiry(id_, identity.latest().identity, now)]

    return check


def clock(id_: str, clock_trust: ClockTrust) -> Source:
    """Return a source that checks for clock skew. It cannot determine which clock is wrong."""

    async def check(now: Now) -> Iterable[Condition]:
        observed = [
            f"{peer} is {format_age(abs(ahead_ms))} {'ahead' if ahead_ms > 0 else 'behind'}"
            for peer, ahead_ms in clock_trust.skewed_peers(now).items()
        ]
        more = f" and {len(observed) - _MAX_LISTED} more" if len(observed) > _MAX_LISTED else ""
        return [
            Condition(
                subject=id_,
                name="clock",
                need="in sync with peers",
                have=", ".join(observed[:_MAX_LISTED]) + more if observed else "in sync",
                passed=not observed,
                runbook="Clock skew",
            )
        ]

    return check


def backup(id_: str, schedule: BackupSchedule, store: Store) -> Source:
    """Return a source that checks for a recent backup. PostgreSQL's WAL archiving counts as one."""
    backend = store.inner if isinstance(store, ChainedStore) else store
    options = schedule.config.backup

    async def check(now: Now) -> Iterable[Condition]:
        record = await asyncio.to_thread(read_record, schedule.config.state_dir)
        if options.url:
            max_age_ms = options.every + max(options.every, SLOW_MS)
            recent = _recent(id_, schedule.succeeded_ms, max_age_ms, schedule.failure, now)
            return [_with_place(recent, record)]
        max_age_ms = record.max_age_ms or BACKUP_EVERY_MS
        recent = _recent(id_, record.created_ms, max_age_ms, record.failure, now)
        recent = _with_place(recent, record)
        if recent.passed or not isinstance(backend, Archived):
            return [recent]
        try:
            return [_archived(id_, await backend.archiving(), now)]
        except StoreUnavailableError:
            return []  # the store condition reports this

    return check


def _recent(id_: str, created_ms: int, max_age_ms: int, failure: str, now: Now) -> Condition:
    age_ms = now.utc_ms - created_ms
    have = f"{format_age(age_ms)} old" if created_ms else "no backup yet"
    return Condition(
        subject=id_,
        name="backup",
        need=f"newer than {format_millis(max_age_ms)}",
        have=f"{have}; the last attempt failed: {failure}" if failure else have,
        passed=created_ms > 0 and age_ms <= max_age_ms and not failure,
        runbook="No recent backup",
    )


def _with_place(recent: Condition, record: BackupRecord) -> Condition:
    if not (record.is_on_same_disk and recent.passed):
        return recent
    have = f"{recent.have}, but on the same disk as the server"
    return changed(recent, have=have, is_warning=True)


def _archived(id_: str, status: Archiving, now: Now) -> Condition:
    have = (
        f"last archived {format_age(now.utc_ms - status.last_ms)} ago"
        if status.last_ms
        else "none yet"
    )
    if status.is_failing:
        have = f"failing; {have}"
    return Condition(
        subject=id_,
        name="backup",
        need="PostgreSQL WAL archiving",
        have=have if status.is_on else "archive_mode is off",
        passed=status.is_on and not status.is_failing,
        runbook="No recent backup",
    )


def version(subject: str, found: str, detail: str = "") -> Condition:
    """Check that this process supports a member's version. `detail` follows the version."""
    return Condition(
        subject=subject,
        name="version",
        need=f"at most one release from {software()}",
        have=f"{found or 'unknown'} {detail}".strip(),
        passed=are_compatible(found, software()),
        runbook="Versions are too far apart",
    )


def disk(id_: str, state: Path) -> Source:
    """Return a source that checks for free space in the state directory."""

    async def check(_: Now) -> Iterable[Condition]:
        usage = await asyncio.to_thread(shutil.disk_usage, state)
        # Blobs may take everything but the reserve, and the database then grows into it.
        needed_bytes = database_reserve_bytes(usage.total) // 2
        return [
            Condition(
                subject=id_,
                name="disk",
                need=f"at least {needed_bytes >> 20}MiB free",
                have=f"{usage.free >> 20}MiB free",
                passed=usage.free >= needed_bytes,
                runbook="Store unavailable",
            )
        ]

    return check


def alarms(id_: str, metrics: Metrics) -> Source:
    """Return a source with one condition for each kind of alarm raised since startup."""

    async def check(_: Now) -> Iterable[Condition]:
        counts = [
            (sample.labels["kind"], int(sample.value))
            for family in metrics.registry.restricted_registry([ALARMS.name]).collect()
            for sample in family.samples
            if sample.name == ALARMS.name and sample.value
        ]
        raised = [
            (f"{kind} {count}", RUNBOOKS.get(kind, DEFAULT_RUNBOOK))
            for kind, count in sorted(counts)
            if kind not in QUARANTINE_ALARMS
        ]
        return [
            Condition(
                subject=id_,
                name="alarms",
                need="none since startup",
                have=have,
                passed=not raised,
                runbook=runbook,
            )
            for have, runbook in raised or [("none", DEFAULT_RUNBOOK)]
        ]

    return check


def circuit_breaker(id_: str, get_status: Callable[[], CircuitBreakerStatus]) -> Source:
    """Return a source that checks whether the circuit breaker has paused rescheduling."""

    async def check(_: Now) -> Iterable[Condition]:
        observed = get_status()
        return [
            Condition(
                subject=id_,
                name="circuit breaker",
                need="rescheduling is not paused",
                have=f"paused: {observed.reason}; {observed.held} held"
                if observed.is_open
                else "not paused",
                passed=not observed.is_open,
                runbook=RUNBOOKS["rescheduling_paused"],
            )
        ]

    return check


def restore_pause(id_: str, get_pause: Callable[[], RestorePause]) -> Source:
    """Return a source that fails while a restore awaits its confirmation."""

    async def check(now: Now) -> Iterable[Condition]:
        pause = get_pause()
        paused = Condition(
            subject=id_,
            name="restore",
            need=f"confirmed with `{CONFIRM_COMMAND}`",
            have=f"paused for {format_age(now.utc_ms - pause.since_ms)} after a restore from a "
            "backup; no task starts",
            passed=False,
            runbook="A restored server is paused",
        )
        return [paused] if pause.is_paused else []

    return check


def expiry(subject: str, identity: Identity, now: Now) -> Condition:
    """Check a certificate's remaining lifetime. Renewal starts while at least a third remains."""
    # A certificate that was renewed after an outage keeps the start time of the expired one.
    ttl_ms = min(identity.not_after_ms - identity.not_before_ms, max(LEAF_TTL_MS.values()))
    remaining_ms = identity.not_after_ms - now.utc_ms
    return Condition(
        subject=subject,
        name="certificate",
        need="more than a quarter of its lifetime remains",
        have=f"{format_age(remaining_ms)} of {format_age(ttl_ms)}"
        if remaining_ms > 0
        else "expired",
        passed=remaining_ms * 4 > ttl_ms,
        runbook="Certificate expired",
    )


def grid_conditions(subject: str, grid: GridData | None, now: Now) -> Iterable[Condition]:
    """Check a region's grid feed, if it has one."""
    if grid is not None:
        yield Condition(
            subject=subject,
            name="grid data",
            need="a current, plausible value",
            have=grid.describe(now.utc_ms),
            passed=grid.at(now.utc_ms) is not None,
            runbook="No grid data",
        )
