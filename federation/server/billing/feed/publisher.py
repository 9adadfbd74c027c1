"""Appends to the feed in the transaction that changes the charges.

Two things change the charges without entries: a replica of a version without the feed, and the
import of an invoice, which rates the open periods again. The feed then waits, until `resync` has
published the difference between the tables and itself.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from typing import Self

from federation.server.billing.feed.entries import (
    FeedEntry,
    charge_entry,
    closing_entries,
    credit_entry,
)
from federation.server.billing.feed.tables import FeedState, FeedTables, append_writes, payer_feed
from intertie.base.interfaces import Clock
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.billing.charges.database import Write
from intertie.billing.charges.store import ChargeChange, ChargeStore
from intertie.billing.pricing.charges import BILLED, Charge, ChargeKind
from intertie.billing.pricing.invoice import Invoice
from intertie.billing.reports.feed import FeedEntryKind

_RESYNC_ENTRIES = 10_000
"""The size of a commit of `resync`."""
_Sold = tuple[FeedEntry, str]
"""An entry, and the region that has sold it or ""."""
_log = logger(__name__)


class FeedPublisher:
    """Implements `ChargePublisher`. Call one method at a time.

    Args:
        store: The charge store. Its database has the feed's tables.
        clock: Dates the entries.
        restored_ms: Returns the UTC time of the store's last restore, or 0.

    Attributes:
        appended: Set and replaced after each commit with entries.
    """

    def __init__(self, store: ChargeStore, clock: Clock, restored_ms: Callable[[], int]) -> None:
        self.tables = FeedTables(store.database)
        self.restored_ms = restored_ms
        self.appended = asyncio.Event()
        self.store = store
        self._clock = clock
        self._state: FeedState | None = None
        self._sizes: dict[str, int] = {}

    @classmethod
    def attach(cls, store: ChargeStore, clock: Clock, restored_ms: Callable[[], int]) -> Self:
        """Create a publisher, and pass the store's commits through it."""
        publisher = store.publisher = cls(store, clock, restored_ms)
        return publisher

    async def commit(self, version: int, writes: Sequence[Write], change: ChargeChange) -> None:
        """Commit `writes`, together with the entries of their `change`."""
        state = await self._load(version)
        if state is None or state.version != version:
            await self.store.write(version, writes)
            return
        state = changed(state, version=version + 1)
        if change.close is not None:
            state = changed(state, first_open=change.close.next_open)
        if change.documents:
            state = changed(state, last_serial=change.documents[-1].serial)
        entries = await self._entries(change.charges, change.documents)
        await self._append(version, state, entries, writes)

    async def resync(self) -> None:
        """Publish what the feed lacks. A run that is interrupted is completed by the next one."""
        version = await self.store.version()
        state = await self._load(version)
        if state is not None and state.version == version:
            return
        _log.info("comparing the charge feed with the open periods")
        state = changed(state or await self._first_state(), version=-1)
        periods = await self.store.periods_since(state.first_open[0])
        payers = {t.payer for period in periods async for t in self.store.totals(period)}
        prefix = payer_feed("")
        payers |= {feed.removeprefix(prefix) for feed in self._sizes if feed.startswith(prefix)}
        for payer in sorted(payers):
            entries = await self._differences(payer, periods, state.first_open)
            for at in range(0, len(entries), _RESYNC_ENTRIES):
                state = await self._append(version, state, entries[at : at + _RESYNC_ENTRIES])
                version += 1
        async for document, _ in self.store.invoices(after=state.last_serial):
            if document.serial <= state.start_serial and not _is_open_credit(document, state):
                continue
            entries = await self._entries(await self._credited(document), [document])
            state = changed(state, last_serial=document.serial)
            state = await self._append(version, state, entries)
            version += 1
        state = changed(
            state,
            version=version + 1,
            first_open=await self.store.first_open(),
            last_serial=await self.store.last_serial(),
        )
        await self._append(version, state, [])

    async def _load(self, version: int) -> FeedState | None:
        """Return the stored state. Only this replica's own last commit is taken from memory."""
        if self._state is None or self._state.version != version:
            self._sizes = await self.tables.sizes()
            self._state = await self.tables.state()
        return self._state

    async def _append(
        self, version: int, state: FeedState, entries: Sequence[_Sold], writes: Sequence[Write] = ()
    ) -> FeedState:
        state = changed(state, created_ms=max(state.created_ms, self._clock.now().utc_ms))
        if self.restored_ms() > state.series[-1]:
            state = changed(state, series=(*state.series, self.restored_ms()))
        self._state = None  # If the commit fails, the sizes must be read again.
        await self.store.write(version, [*writes, *append_writes(state, self._sizes, entries)])
        self._state = state
        if entries:
            self.appended.set()
            self.appended = asyncio.Event()
        return state

    async def _entries(
        self, charges: Iterable[Charge], documents: Sequence[Invoice]
    ) -> list[_Sold]:
        billed = [c for c in charges if c.kind in BILLED and (c.quantity or c.pricing_nanos)]
        billed = await self._with_log_ranges(billed)
        entries = [(charge_entry(c), c.region) for c in billed if c.part > 0]
        for document in documents:
            own = [credit_entry(c, document) for c in billed if c.part == -document.serial]
            for entry in (*own, *closing_entries(document)):
                seller = "" if document.is_borne_by_federation else entry.charge.region
                entries.append((entry, seller))
        return entries

    async def _with_log_ranges(self, charges: Sequence[Charge]) -> list[Charge]:
        """Give a charge without records, such as a credit, the range of the usage it alters."""
        ranges: dict[object, list[tuple[int, int]]] = {}
        for charge in charges:
            key = _usage_key(charge)
            if charge.task and not charge.records and key not in ranges:
                ranges[key] = await self.store.log_ranges(charge)
        if not ranges:
            return list(charges)
        for charge in charges:  # The store does not have the records of this commit yet.
            if charge.records and _usage_key(charge) in ranges:
                ranges[_usage_key(charge)].append((charge.first_seq, charge.last_seq))
        completed = []
        for charge in charges:
            found = [] if charge.records else ranges.get(_usage_key(charge), [])
            first_seq = min((first for first, _ in found), default=charge.first_seq)
            last_seq = max((last for _, last in found), default=charge.last_seq)
            completed.append(changed(charge, first_seq=first_seq, last_seq=last_seq))
        return completed

    async def _first_state(self) -> FeedState:
        """Start with the open periods, and with the credit notes that belong to them."""
        first_open = await self.store.first_open()
        start_serial = await self.store.last_serial()
        notes = [
            -total.part
            for period in await self.store.periods_since(first_open[0])
            async for total in self.store.totals(period)
            if total.part < 0
        ]
        last_serial = min(notes, default=start_serial + 1) - 1
        return FeedState(-1, first_open, last_serial, start_serial)

    async def _differences(
        self, payer: str, periods: Sequence[str], first_open: tuple[str, int]
    ) -> list[_Sold]:
        """Return the entries that make a payer's feed equal to its hourly charges."""
        missing: dict[object, Charge] = {}

        def add(charge: Charge, sign: int) -> None:
            if charge.part > 0 and (charge.period, charge.part) >= first_open:
                key = (charge.period, charge.part, charge.task, charge.hour_ms, charge.line)
                known = missing.get(key) or changed(charge, quantity=0, pricing_nanos=0)
                quantity = known.quantity + sign * charge.quantity
                nanos = known.pricing_nanos + sign * charge.pricing_nanos
                missing[key] = changed(known, quantity=quantity, pricing_nanos=nanos)

        for period in periods:
            async for charge in self.store.charges(period, payer):
                add(charge, 1)
        async for entry in self.tables.scan(payer_feed(payer)):
            if entry.is_charge:
                add(entry.charge, -1)
        # No limit has refused the usage that an import moves to another invoice.
        moved = FeedEntryKind.CORRECTION
        return [
            (changed(entry, kind=moved) if entry.kind is FeedEntryKind.REFUSED else entry, seller)
            for entry, seller in await self._entries(missing.values(), ())
        ]

    async def _credited(self, document: Invoice) -> list[Charge]:
        """Return the hourly charges of a credit note, and none for an invoice."""
        if document.credit is None:
            return []
        charges = self.store.charges(
            document.close.period, document.payer, kinds=[ChargeKind.CREDIT]
        )
        return [charge async for charge in charges if charge.part == document.close.part]


def _usage_key(charge: Charge) -> tuple[str, ...]:
    return charge.payer, charge.task, charge.region, charge.month, charge.meter


def _is_open_credit(document: Invoice, state: FeedState) -> bool:
    return document.credit is not None and document.close.period >= state.first_open[0]
