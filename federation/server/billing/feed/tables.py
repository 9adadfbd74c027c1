"""The SQL tables of the feed.

`feed_entries` has one row per entry. The row has a number in each of the feeds that show it: that
of the federation, of its payer, and of the region that has sold it. `feeds` holds the size of each
feed, and `feed_state` how far the charge tables are published. `charges.schema_1` defines them.
"""

from collections.abc import AsyncIterator, Iterable, Sequence

from federation.server.billing.feed.entries import FeedEntry
from intertie.base.codec import decoder, encode
from intertie.base.values import Value
from intertie.billing.charges.database import Database, Write
from intertie.billing.reports.feed import PAGE_ENTRIES

_ADD_ENTRY = "INSERT INTO feed_entries VALUES ($1, $2, $3, $4, $5, $6, $7, $8)"
_PUT_SIZE = "INSERT INTO feeds VALUES ($1, $2, '') ON CONFLICT (name) DO UPDATE SET size = $2"
_PUT_STATE = "INSERT INTO feed_state VALUES (1, $1) ON CONFLICT (id) DO UPDATE SET body = $1"

FEDERATION_FEED = "feed"


def payer_feed(payer: str) -> str:
    """Return the name of a payer's feed."""
    return f"feed/payer/{payer}"


def region_feed(region: str) -> str:
    """Return the name of the feed of a region's sales."""
    return f"feed/region/{region}"


class FeedPosition(Value, frozen=True):
    """An entry's number in one feed, and its stamp. A restore reuses numbers, but never stamps.

    Attributes:
        sequence: Counts from 1. It is 0 before the first entry.
        series: The UTC time of the last restore before the entry, or 0.
        created_ms: The UTC time of its commit. It never decreases within a feed.
    """

    sequence: int = 0
    series: int = 0
    created_ms: int = 0


class FeedState(Value, frozen=True):
    """How far the charge tables are published.

    Attributes:
        version: The version of the charge tables whose changes are all in the feed, or -1.
        first_open: The first period and part that were open at that version.
        last_serial: The last invoice or credit note that was published, or precedes the feed.
        start_serial: The last one that was issued before the feed started.
        series: Each `FeedPosition.series` of this history, oldest first.
        created_ms: That of the newest entry.
    """

    version: int
    first_open: tuple[str, int]
    last_serial: int
    start_serial: int
    series: tuple[int, ...] = (0,)
    created_ms: int = 0


class FeedRow(Value, frozen=True):
    """An entry, with its ID and its position in the feed that was read."""

    id: str
    position: FeedPosition
    entry: FeedEntry


_decode_entry = decoder(FeedEntry)
_decode_state = decoder(FeedState)
_decode_position = decoder(FeedPosition)


class FeedTables:
    """Reads the tables and prepares writes. Methods raise StoreUnavailableError."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def state(self) -> FeedState | None:
        """Return the state, or None if the feed has not started."""
        rows = await self._database.fetch("SELECT body FROM feed_state")
        return _decode_state(rows[0][0].encode()) if rows else None

    async def sizes(self) -> dict[str, int]:
        """Return the number of the last entry of each feed that has had one."""
        return dict(map(tuple, await self._database.fetch("SELECT name, size FROM feeds")))

    async def bounds(self, feed: str) -> tuple[FeedPosition, int]:
        """Return the position of a feed's last expired entry, and the number of its last entry."""
        rows = await self._database.fetch("SELECT expired, size FROM feeds WHERE name = $1", feed)
        expired, size = rows[0] if rows else ("", 0)
        return _decode_position(expired.encode()) if expired else FeedPosition(), size

    async def rows(self, feed: str, first: int, limit: int = PAGE_ENTRIES) -> list[FeedRow]:
        """Return entries of a feed in order, from the number `first` on."""
        column, where, values = _selection(feed)
        sql = (
            f"SELECT n, {column}, series, created_ms, body FROM feed_entries"  # noqa: S608 - constants
            f" WHERE {column} >= $1 {where} ORDER BY {column} LIMIT {limit}"
        )
        return [
            FeedRow(
                f"{created_ms}-{n}",
                FeedPosition(sequence, series, created_ms),
                _decode_entry(body.encode()),
            )
            for n, sequence, series, created_ms, body in await self._database.fetch(
                sql, first, *values
            )
        ]

    async def scan(self, feed: str) -> AsyncIterator[FeedEntry]:
        """Stream the entries of a feed that have not expired."""
        first = 1
        while rows := await self.rows(feed, first):
            for row in rows:
                yield row.entry
            first = rows[-1].position.sequence + 1

    async def last_before(self, feed: str, stamp: FeedPosition) -> FeedPosition | None:
        """Return the last stored position of a feed that is not newer than a stamp."""
        column, where, values = _selection(feed)
        at = len(values) + 2
        sql = (
            f"SELECT {column}, series, created_ms FROM feed_entries WHERE series <= $1 {where}"  # noqa: S608 - constants
            f" AND created_ms <= ${at} ORDER BY {column} DESC LIMIT 1"
        )
        rows = await self._database.fetch(sql, stamp.series, *values, stamp.created_ms)
        return FeedPosition(*rows[0]) if rows else None

    async def expire(self, last: int) -> None:
        """Delete the entries up to a number in the federation's feed."""
        sql = (
            "SELECT n, payer, payer_n, region, region_n, series, created_ms FROM feed_entries"
            " WHERE n <= $1 ORDER BY n"
        )
        expired = {}
        for n, payer, payer_n, region, region_n, *stamp in await self._database.fetch(sql, last):
            expired[FEDERATION_FEED] = FeedPosition(n, *stamp)
            expired[payer_feed(payer)] = FeedPosition(payer_n, *stamp)
            expired[region_feed(region)] = FeedPosition(region_n, *stamp)
        rows = [(feed, encode(position).decode()) for feed, position in expired.items()]
        await self._database.write(
            [
                ("UPDATE feeds SET expired = $2 WHERE name = $1", rows),
                ("DELETE FROM feed_entries WHERE n <= $1", [(last,)]),
            ]
        )


def append_writes(
    state: FeedState, sizes: dict[str, int], entries: Iterable[tuple[FeedEntry, str]]
) -> list[Write]:
    """Return the writes that store `state` and append entries with its stamp.

    Args:
        state: The state after the commit.
        sizes: The result of `FeedTables.sizes`. It is updated.
        entries: Each entry, with the region that has sold it or "".
    """
    grown: set[str] = set()

    def take_number(feed: str) -> int:
        grown.add(feed)
        sizes[feed] = sizes.get(feed, 0) + 1
        return sizes[feed]

    rows = [
        (
            take_number(FEDERATION_FEED),
            entry.charge.payer,
            take_number(payer_feed(entry.charge.payer)),
            seller,
            take_number(region_feed(seller)) if seller else 0,
            state.series[-1],
            state.created_ms,
            encode(entry).decode(),
        )
        for entry, seller in entries
    ]
    return [
        (_ADD_ENTRY, rows),
        (_PUT_SIZE, [(feed, sizes[feed]) for feed in grown]),
        (_PUT_STATE, [(encode(state).decode(),)]),
    ]


def _selection(feed: str) -> tuple[str, str, Sequence[str]]:
    """Return the column with a feed's numbers, and a condition on `$2` with its value."""
    if feed == FEDERATION_FEED:
        return "n", "", ()
    _, owner, name = feed.split("/", 2)
    assert owner in ("payer", "region"), f"unknown feed {feed}"
    return f"{owner}_n", f"AND {owner} = $2", (name,)
