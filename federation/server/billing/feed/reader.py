"""Reads a feed from a cursor, and tells a reader what a restore has lost.

A cursor names the last entry that its reader has, with that entry's stamp. If the feed has the
entry, reading continues. If a restore has lost it, the entries up to its stamp are those that the
reader and the feed still share. Only the reader knows the amounts of the rest, so it may continue
only if it has promised to take them back; a `void` event names them. Any other cursor is an error.
"""

import re
from collections.abc import AsyncIterator, Sequence

from federation.server.billing.closing import Issuer
from federation.server.billing.feed.entries import cloud_event, entry_data
from federation.server.billing.feed.publisher import FeedPublisher
from federation.server.billing.feed.tables import FeedPosition, FeedRow, region_feed
from intertie.billing.reports.feed import (
    PAGE_ENTRIES,
    PAYLOAD_TYPE,
    READ_AGAIN,
    FeedEntryKind,
    FeedEvent,
    page_payload,
)
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.formats.text import format_time

MAX_PAGE_BYTES = 1 << 20
"""Labels can make entries large. This keeps a page well below gRPC's message limit."""
_POSITION = r"[0-9]{1,18}\.[0-9]{1,14}\.[0-9]{1,14}"
_CURSOR = re.compile(rf"([!-~]{{1,400}})#({_POSITION})(?:-({_POSITION}))?")
"""The feed, the last valid entry and, directly after a void, the last lost entry."""
_IF_RESTORED = (
    "If the federation's store was restored with other tools, start its new generation "
    "(docs/operate/runbooks.md#a-restored-store), and keep the cursor. "
)
_START_AGAIN = (
    "Otherwise remove the entries of this feed from your books, and read it again without a cursor."
)


class FeedReader:
    """Reads one feed. `feed` is its name, such as `payer_feed("acme")`."""

    def __init__(self, publisher: FeedPublisher, issuer: Issuer, feed: str) -> None:
        self._publisher = publisher
        self._tables = publisher.tables
        self._issuer = issuer
        self._feed = feed
        self._source = f"intertie://{issuer.name}/{feed}"

    async def pages(
        self,
        cursor: str,
        *,
        follow: bool = False,
        skip_expired: bool = False,
        accept_void: bool = False,
    ) -> AsyncIterator[tuple[bytes, str]]:
        """Yield the envelope of each page after a cursor, and the cursor after that page.

        A page is read when the previous one is taken, so a slow reader needs no buffer.

        Raises:
            IntertieError: INVALID_FIELD, OFFSET_MISMATCH, CURSOR_EXPIRED, ENTRIES_LOST or LOG_FORK,
                as described in feed_service.proto.
        """
        at, lost = self._parse(cursor) if cursor else (FeedPosition(), None)
        if skip_expired and not cursor:
            at, _ = await self._tables.bounds(self._feed)
        while True:
            appended = self._publisher.appended
            rows = await self._rows_after(at)
            if rows is None:
                lost = at
                at = await self._last_shared(lost)
                if not accept_void:
                    raise self._lost(at, lost)
                yield self._sign([self._void(at, lost)]), self._format(at, lost)
            elif rows:
                if lost is not None:
                    self._refuse_returned(rows[0].position, lost)
                envelope, at = self.page(rows)
                yield envelope, self._format(at)
            elif follow:
                await appended.wait()
            else:
                return

    def page(self, rows: Sequence[FeedRow]) -> tuple[bytes, FeedPosition]:
        """Sign as many rows as fit into a page. Return the envelope and the last position in it."""
        with_labels = not self._feed.startswith(region_feed(""))
        lines = []
        size = 0
        for row in rows:
            at = row.position
            data = entry_data(row.entry, self._issuer.name, with_labels=with_labels)
            kind = row.entry.kind
            event = cloud_event(self._source, row.id, at.sequence, kind, at.created_ms, data)
            lines.append(page_payload([event]))
            size += len(lines[-1])
            if size > MAX_PAGE_BYTES:
                break
        return self._issuer.signer.sign(PAYLOAD_TYPE, b"".join(lines)), at

    async def _rows_after(self, at: FeedPosition) -> list[FeedRow] | None:
        """Return the next entries, or None if `at` is not a position of this history."""
        rows = await self._tables.rows(self._feed, at.sequence, PAGE_ENTRIES + 1)
        if rows and rows[0].position == at:
            return rows[1:]
        # The bounds are read second, so they include an expiry that has removed rows just now.
        expired, _ = await self._tables.bounds(self._feed)
        if at.sequence < expired.sequence:
            raise self._expired(at, expired)
        return rows[:PAGE_ENTRIES] if at == expired else None

    async def _last_shared(self, lost: FeedPosition) -> FeedPosition:
        """Return the last position that a reader whose cursor is not in this history shares."""
        state = await self._tables.state()
        shared = await self._tables.last_before(self._feed, lost)
        expired, size = await self._tables.bounds(self._feed)
        is_restored = lost.series < self._publisher.restored_ms()
        if not is_restored and lost.sequence > size:
            message = f"cursor: it is at entry {lost.sequence}, but {self._source} has {size}."
            raise error(Reason.OFFSET_MISMATCH, message, remedy=_IF_RESTORED + _START_AGAIN)
        if shared is None and (
            expired.series > lost.series or expired.created_ms > lost.created_ms
        ):
            raise self._expired(FeedPosition(), expired)
        shared = shared or expired
        # An unknown series began with the restore of another backup. Its entries are not
        # comparable with ours by their time.
        is_known = lost.series in (state.series if state else (0,))
        if not is_restored or not is_known or shared.sequence >= lost.sequence:
            message = f"cursor: its entry {lost.sequence} is of another history of {self._source}."
            raise error(Reason.LOG_FORK, message, remedy=_IF_RESTORED + _START_AGAIN)
        return shared

    def _refuse_returned(self, following: FeedPosition, lost: FeedPosition) -> None:
        """Refuse a voided entry that the restore of a newer backup has brought back.

        The reader knows its ID, so it would drop the entry as a repetition.
        """
        if following.series <= lost.series and following.created_ms <= lost.created_ms:
            message = (
                f"cursor: entry {following.sequence} of {self._source} was voided, and another "
                "restore has brought it back."
            )
            raise error(Reason.LOG_FORK, message, remedy=_IF_RESTORED + _START_AGAIN)

    def _lost(self, shared: FeedPosition, lost: FeedPosition) -> IntertieError:
        return error(
            Reason.ENTRIES_LOST,
            f"cursor: a restore of the federation has lost entries {shared.sequence + 1} to "
            f"{lost.sequence} of {self._source}. Their usage is published again under new IDs.",
            remedy="If you have saved them, pass that file to intertie bill feed as --out, which "
            f"reverses them. A gRPC client that reverses them sets accept_void. {READ_AGAIN}",
        )

    def _void(self, shared: FeedPosition, lost: FeedPosition) -> FeedEvent:
        restored_ms = self._publisher.restored_ms()
        data = {
            "ChargeDescription": "A restore has lost the entries after this sequence",
            "x_ValidUntil": format_time(shared.created_ms, precise=True),
            "x_LostUntil": format_time(lost.created_ms, precise=True),
        }
        id_ = f"void-{restored_ms}-{shared.sequence}-{lost.created_ms}"
        kind = FeedEntryKind.VOID
        return cloud_event(self._source, id_, shared.sequence, kind, restored_ms, data)

    def _sign(self, events: Sequence[FeedEvent]) -> bytes:
        return self._issuer.signer.sign(PAYLOAD_TYPE, page_payload(events))

    def _expired(self, at: FeedPosition, expired: FeedPosition) -> IntertieError:
        return error(
            Reason.CURSOR_EXPIRED,
            f"cursor: entries {at.sequence + 1} to {expired.sequence} of {self._source} have "
            f"expired. They were published up to {format_time(expired.created_ms)}.",
            remedy="Take their amounts from the invoices (intertie bill invoice), or from feed/ in "
            "the federation's archive. Then read with a new cursor file and --skip-expired.",
        )

    def _format(self, *positions: FeedPosition) -> str:
        texts = (f"{at.sequence}.{at.series}.{at.created_ms}" for at in positions)
        return f"{self._source}#{'-'.join(texts)}"

    def _parse(self, cursor: str) -> tuple[FeedPosition, FeedPosition | None]:
        match = _CURSOR.fullmatch(cursor)
        if match is None:
            remedy = "Pass the cursor of the last page unchanged."
            raise invalid("cursor", f"{cursor[:80]!r} is not a cursor of a feed", remedy=remedy)
        if match[1] != self._source:
            remedy = "Read with the identity, payer and region that the cursor was issued for."
            raise invalid("cursor", f"belongs to {match[1]}, not to {self._source}", remedy=remedy)
        return _position(match[2]), _position(match[3]) if match[3] else None


def _position(text: str) -> FeedPosition:
    return FeedPosition(*map(int, text.split(".")))
