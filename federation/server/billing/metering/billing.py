"""Keeps the charge store up to date with the mirrored logs, and closes periods."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager

from federation.domain.membership.registry import RegionRecord
from federation.server.billing.closing import Issuer, check_period, close_period, sign_invoices
from federation.server.billing.feed.publisher import FeedPublisher
from federation.server.billing.metering.attribution import ChargeAttributor
from federation.server.billing.metering.imports import InvoiceImporter
from federation.server.billing.metering.logs import MeteringLogs
from federation.server.region.validation import origin_of
from intertie.base.interfaces import Clock
from intertie.base.logs import logger
from intertie.billing.charges.closing import describe_refused
from intertie.billing.charges.rater import Rater
from intertie.billing.charges.store import ChargeStore
from intertie.billing.metering.intervals import month_of
from intertie.billing.metering.log.merkle import CompactRange
from intertie.billing.pricing.charges import ChargeKind
from intertie.errors import IntertieError, Reason, error
from intertie.model.days import day_of
from intertie.model.states import RegionState

RATING_INTERVAL_S = 30.0
_ATTRIBUTED_PAGES = 50
_INNOCENT_REFUSALS = ("after_cancel", "seq_gap", "below_zero", "over_grant")
"""Honest regions have these too. A large `over_grant` is also reported as `inflated`."""
_log = logger(__name__)


class Billing:
    """Runs the rater. `errors` says, by region, why the last attempt to rate its log failed.

    Args:
        store: The charge store.
        feed: Publishes the changes of `store`.
        rater: Rates entries into `store`.
        logs: The mirror.
        regions: Returns all regions that have ever connected.
        is_synced: Whether a region is connected and has sent what a restored store had lost.
        issuer: Signs invoices.
        clock: Dates a close.
        check_writable: Raises STORE_BEHIND if the store is known to have lost changes.
    """

    def __init__(
        self,
        store: ChargeStore,
        feed: FeedPublisher,
        rater: Rater,
        logs: MeteringLogs,
        regions: Callable[[], Iterable[RegionRecord]],
        is_synced: Callable[[RegionRecord], bool],
        issuer: Issuer,
        clock: Clock,
        check_writable: Callable[[], None],
    ) -> None:
        self.store = store
        self.feed = feed
        self.errors: dict[str, IntertieError] = {}
        self._rater = rater
        self._logs = logs
        self._trust_domain = issuer.name
        self._regions, self._is_synced = regions, is_synced
        self.issuer = issuer
        self._clock = clock
        self._check_writable = check_writable
        self._attributor = ChargeAttributor(store, logs, issuer.name)
        self._lock = asyncio.Lock()

    async def catch_up(self) -> None:
        """Rate all cosigned entries. Call this before reading the store for a report."""
        async with self._lock:
            await self._rate_logs()

    @asynccontextmanager
    async def snapshot(self) -> AsyncIterator[None]:
        """Pause rating and closing, so that several queries see the same charges."""
        async with self._lock:
            yield

    @asynccontextmanager
    async def changing(self, *, recheck: bool) -> AsyncIterator[tuple[int, int]]:
        """Catch up and pause rating for a change. Yield the store's version and the UTC time.

        A change that signs a document needs `recheck`, which applies the current limits.
        """
        async with self._lock:
            self._check_writable()
            now_ms = self._clock.now().utc_ms
            await self._rate_logs()
            if recheck:
                await self._rater.recheck()
            yield await self.store.version(), now_ms

    async def sweep(self) -> int:
        """Catch up, and bill what a renewed grant now allows. Runs periodically."""
        async with self._lock:
            await self._rate_logs()
            await self._rater.recheck(only_exceeded=True)
        await self.attribute(_ATTRIBUTED_PAGES)
        return 0

    async def attribute(self, max_pages: int) -> None:
        """Give some older charges their device models (see `ChargeAttributor`)."""
        for _ in range(max_pages):
            async with self._lock:
                if not await self._attributor.run_page():
                    return

    async def close(self, period: str, *, early: bool) -> tuple[int, list[str]]:
        """Close a period (see `close_period`).

        Returns:
            The last serial number before the close, or -1 if nothing was closed, and the warnings.
        """
        async with self.changing(recheck=True) as (version, now_ms):
            serial = await self.store.last_serial()
            closes = await self.store.closes(2)
            is_restored = self.issuer.restored_ms() > (closes[0].closed_ms if closes else 0)
            reissued = []
            if is_restored and closes:  # An import may have returned only some of its invoices.
                check_period(period, month_of(now_ms), early=early)
                reissued = await sign_invoices(self.store, self.issuer, *closes)
                await self.store.add_invoices(version, reissued)
            is_new = await close_period(self.store, period, self.issuer, now_ms, early=early)
        warnings = await self._warnings(period)
        warnings += [f"{each.number} replaces a lost invoice" for each, _ in reissued]
        if is_new and is_restored:
            warnings.append(
                "the federation was restored: lost invoices and credit notes that were not "
                "imported are void, and their usage is invoiced again under new numbers"
            )
        return serial if is_new or reissued else -1, warnings

    async def import_invoice(self, envelope: bytes) -> tuple[str, bool]:
        """Import a document that a restore lost (see `InvoiceImporter.run`)."""
        importer = InvoiceImporter(self.store, self._rater, self._logs, self.issuer)
        async with self.changing(recheck=False) as (version, _):
            result = await importer.run(version, envelope)
            await self._rate_logs()
        return result

    async def forged_usage(self) -> dict[str, set[str]]:
        """Return why records were refused as false since the last close, by member region."""
        members = {record.id for record in self._regions() if not _is_gone(record)}
        found: dict[str, set[str]] = {}
        for region, reason in await self.store.open_findings():
            if reason not in _INNOCENT_REFUSALS and region in members:
                found.setdefault(region, set()).add(reason)
        return found

    async def _rate_logs(self) -> None:
        rated = await self.store.rated()
        for record in [each for each in self._regions() if each.log_vkeys]:
            origin = origin_of(self._trust_domain, record.id)
            tree = rated.get(record.id, CompactRange())
            try:
                async for leaves in self._logs.verified_entries(origin, tree):
                    # A restored federation gets its lost grants back from the region.
                    wait = not _is_gone(record) and not self._is_synced(record)
                    expected_size = tree.size + len(leaves)
                    tree = await self._rater.rate(record.id, tree, leaves, wait=wait)
                    if tree.size < expected_size:
                        break
                self.errors.pop(record.id, None)
            except IntertieError as exc:  # One damaged log must not stop the others.
                self.errors[record.id] = exc
            except (ArithmeticError, AssertionError, LookupError, TypeError, ValueError) as exc:
                # A region writes these entries, so a bug that they trigger must affect only it.
                if record.id not in self.errors:
                    _log.exception("rating failed", region=record.id, index=tree.size)
                message = f"Cannot rate the log of {record.id} after entry {tree.size}: {exc!r}"
                self.errors[record.id] = error(Reason.INTERNAL, message[:300])
        # This comes last, so that usage which an import has rated again is not published twice.
        await self.feed.resync()

    async def _warnings(self, period: str) -> list[str]:
        """Name the regions whose usage is refused or may be missing."""
        refused = [charge async for charge in self.store.totals(period, kinds=[ChargeKind.REFUSED])]
        warnings = describe_refused(refused)
        later = "usage that arrives later goes on the next invoice"
        for record in list(self._regions()):
            name = f"region {record.id}"
            head = await self._logs.head(origin_of(self._trust_domain, record.id))
            if problem := self.errors.get(record.id):
                warnings.append(f"{name}: {problem.reason.value.lower()}: {problem.message}")
            if head.fork and day_of(head.fork_ms) >= period:
                warnings.append(f"{name}: fork: {head.fork}; only the cosigned history is billed")
            if not _is_gone(record):
                if record.log_vkeys and not self._is_synced(record):
                    warnings.append(f"{name}: unreachable: {later}")
            elif day_of(record.state_ms) >= period:
                warnings.append(f"{name}: removed: usage that it never sent is not billed")
        return warnings


def _is_gone(record: RegionRecord) -> bool:
    return record.state in (RegionState.LEFT, RegionState.REMOVED)
