"""Moves the oldest entries of the feed to the archive (docs/billing/retention.md)."""

import json
from itertools import takewhile

from federation.server.billing.closing import Issuer
from federation.server.billing.feed.publisher import FeedPublisher
from federation.server.billing.feed.reader import FeedReader
from federation.server.billing.feed.tables import FEDERATION_FEED, FeedRow
from intertie.base.interfaces import Clock
from intertie.billing.metering.dsse import payload_of
from intertie.billing.pricing.invoice import PeriodClose, serial_of
from intertie.billing.reports.feed import FeedEntryKind, saved_page
from serverlib.blobs.archive import Archive


class FeedExpiry:
    """Expires entries in order, so that the rest of each feed has no gap.

    Args:
        publisher: Holds the feed.
        issuer: Signs the archived pages.
        clock: Tells the age of an entry.
        retention_ms: The minimum age of an expired entry. A reader may be this far behind.
    """

    def __init__(
        self, publisher: FeedPublisher, issuer: Issuer, clock: Clock, retention_ms: int
    ) -> None:
        self.store = publisher.store
        self._tables = publisher.tables
        self._reader = FeedReader(publisher, issuer, FEDERATION_FEED)
        self._issuer = issuer
        self._clock = clock
        self._retention_ms = retention_ms

    async def run(self, archive: Archive, close: PeriodClose) -> int:
        """Expire the old entries that a close covers, and return their number.

        The caller has archived the logs of that close.
        """
        state = await self._tables.state()
        # An import may have returned the close without some of its invoices.
        is_restored = self._issuer.restored_ms() > close.closed_ms
        if state is None or state.first_open < close.next_open or is_restored:
            return 0
        oldest_kept_ms = self._clock.now().utc_ms - self._retention_ms

        def may_expire(row: FeedRow) -> bool:
            charge = row.entry.charge
            if charge.part > 0:
                is_closed = (charge.period, charge.part) < close.next_open
            else:  # The close has archived the logs that an earlier credit note cites.
                is_closed = row.position.created_ms <= close.closed_ms
            return is_closed and row.position.created_ms < oldest_kept_ms

        count = 0
        while rows := list(takewhile(may_expire, await self._tables.rows(FEDERATION_FEED, 1))):
            envelope, last = self._reader.page(rows)
            first = rows[0].position.sequence
            files = [(f"feed/{first:020}.jsonl", saved_page(payload_of(envelope), envelope))]
            closes = [row.entry for row in rows if row.entry.kind is FeedEntryKind.CLOSE]
            files += [await self._invoice_file(each.columns["InvoiceId"]) for each in closes]
            await archive.put(files)
            await self._tables.expire(last.sequence)
            count += last.sequence - first + 1
        return count

    async def _invoice_file(self, number: str) -> tuple[str, bytes]:
        """Return a document as `intertie bill invoice NUMBER -o json` prints it."""
        _, envelope = await anext(self.store.invoices(after=serial_of(number) - 1))
        document = {"invoice": json.loads(payload_of(envelope)), "envelope": json.loads(envelope)}
        return f"invoices/{number}.json", json.dumps(document).encode()
