"""The conditions of every service: its store, its certificate, its backup, its guard, its alarms.

Each function gives a source (`service.Source`).
"""

import asyncio
import json
from collections.abc import Callable, Iterable
from pathlib import Path

from intertie.model.circuit_breaker import CircuitBreakerStatus
from intertie.model.condition import Condition
from intertie.model.units import format_millis
from intertie.pki.clock_trust import Agreement
from intertie.pki.identity import Identity
from intertie.pki.load import IdentityDirectory
from intertie.ports import Now, Store, StoreUnavailableError
from intertie.runtime.commit_loop import CommitLoop
from intertie.store.backup.save import LAST
from intertie.store.chained import ChainedStore
from intertie.store.sql.archiving import Archived, Archiving
from intertie.telemetry.alarms import ALL, RUNBOOKS
from intertie.telemetry.metrics import ALARMS
from intertie.telemetry.registry import Metrics
from intertie.transport.conditions.service import Source

BACKUP_EVERY_MS = 7 * 86_400_000
_SHOWN = 3
_SECOND_MS, _HOUR_MS, _DAY_MS = 1_000, 3_600_000, 86_400_000


def ago(ms: int) -> str:
    """A duration in whole seconds, or hours, or days: as exact as people need it."""
    for unit_ms in (_DAY_MS, _HOUR_MS, _SECOND_MS):
        if ms >= 2 * unit_ms:
            return format_millis(ms // unit_ms * unit_ms)
    return format_millis(max(0, ms))


def store(id_: str, pump: CommitLoop) -> Source:
    """Whether the store answers, so that anything can be acknowledged."""

    async def ask(_: Now) -> Iterable[Condition]:
        holds = pump.is_loaded
        return [
            Condition(
                subject=id_,
                name="store",
                need="commits",
                have="commits" if holds else "does not answer; it is tried again",
                passed=holds,
                runbook="Store unavailable",
            )
        ]

    return ask


def certificate(id_: str, identity: IdentityDirectory) -> Source:
    """Whether our certificate is renewed in time."""

    async def ask(now: Now) -> Iterable[Condition]:
        return [expiry(id_, identity.current.identity, now)]

    return ask


def clock(id_: str, agreement: Agreement) -> Source:
    """Whether those who call have the time that we have; if not, nobody knows yet who is wrong."""

    async def ask(now: Now) -> Iterable[Condition]:
        found = [
            f"{peer} is {ago(abs(ahead_ms))} {'ahead' if ahead_ms > 0 else 'behind'}"
            for peer, ahead_ms in agreement.differing(now).items()
        ]
        more = f" and {len(found) - _SHOWN} more" if len(found) > _SHOWN else ""
        return [
            Condition(
                subject=id_,
                name="clock",
                need="that of those who call",
                have=", ".join(found[:_SHOWN]) + more if found else "the same",
                passed=not found,
                runbook="Clock skew",
            )
        ]

    return ask


def backup(id_: str, state: Path, store: Store) -> Source:
    """Whether our state can be restored: a late backup, or a database server that archives."""
    kept = store.inner if isinstance(store, ChainedStore) else store

    async def ask(now: Now) -> Iterable[Condition]:
        if isinstance(kept, Archived):
            try:
                return [_archived(id_, await kept.archiving(), now)]
            except StoreUnavailableError:
                return []  # which the condition of the store tells
        made_ms = await asyncio.to_thread(_last_backup, state / LAST)
        age_ms = now.utc_ms - made_ms
        return [
            Condition(
                subject=id_,
                name="backup",
                need=f"one of the last {format_millis(BACKUP_EVERY_MS)}",
                have=f"{ago(age_ms)} old" if made_ms else "none was made",
                passed=made_ms > 0 and age_ms <= BACKUP_EVERY_MS,
                runbook="Backup",
            )
        ]

    return ask


def _archived(id_: str, found: Archiving, now: Now) -> Condition:
    have = f"the last one {ago(now.utc_ms - found.last_ms)} ago" if found.last_ms else "none yet"
    if found.is_failing:
        have = f"it fails; {have}"
    return Condition(
        subject=id_,
        name="backup",
        need="PostgreSQL archives its log",
        have=have if found.is_on else "archive_mode is off",
        passed=found.is_on and not found.is_failing,
        runbook="Backup",
    )


def alarms(id_: str, metrics: Metrics) -> Source:
    """The alarms of this life of the process: one condition for each kind that was raised."""

    async def ask(_: Now) -> Iterable[Condition]:
        counts = [
            (sample.labels["kind"], int(sample.value))
            for family in metrics.registry.collect()
            if family.name == ALARMS.name.removesuffix("_total")
            for sample in family.samples
            if sample.name == ALARMS.name and sample.value
        ]
        raised = [(f"{kind} {count}", RUNBOOKS.get(kind, ALL)) for kind, count in sorted(counts)]
        return [
            Condition(
                subject=id_,
                name="alarms",
                need="none since the start",
                have=have,
                passed=not counts,
                runbook=runbook,
            )
            for have, runbook in raised or [("none", ALL)]
        ]

    return ask


def guard(id_: str, ask_core: Callable[[], CircuitBreakerStatus]) -> Source:
    """Whether the guard against mass expiry lets runs move."""

    async def ask(_: Now) -> Iterable[Condition]:
        found = ask_core()
        return [
            Condition(
                subject=id_,
                name="guard",
                need="moves are not frozen",
                have=f"frozen: {found.reason}; {found.held} held" if found.frozen else "open",
                passed=not found.frozen,
                runbook=RUNBOOKS["guard_frozen"],
            )
        ]

    return ask


def _last_backup(path: Path) -> int:
    try:
        return int(json.loads(path.read_text(encoding="ascii"))["made_ms"])
    except (FileNotFoundError, ValueError, KeyError, TypeError):
        return 0


def expiry(subject: str, identity: Identity, now: Now) -> Condition:
    """Whether a certificate is renewed in time: renewal begins before a third of it is left."""
    life_ms, left_ms = (
        identity.not_after_ms - identity.not_before_ms,
        identity.not_after_ms - now.utc_ms,
    )
    return Condition(
        subject=subject,
        name="certificate",
        need="more than a quarter of its life is left",
        have=f"{ago(left_ms)} of {ago(life_ms)}" if left_ms > 0 else "it has ended",
        passed=left_ms * 4 > life_ms,
        runbook="Certificate expired",
    )
