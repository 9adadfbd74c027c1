"""The queries that the SQLite and PostgreSQL stores have in common."""

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Any

from intertie.base.interfaces import StoredEvent
from serverlib.model.store import Row
from serverlib.store.sql.statements import Statements

SCAN_PAGE_ROWS = 1000


class SqlStore[S: Statements](ABC):
    """Implements the reads and purges of a `Store`. Subclasses run the SQL."""

    _statements: S

    @abstractmethod
    async def _fetch(self, sql: str, *arguments: int | str) -> list[Any]:
        """Return all rows of a query."""

    @abstractmethod
    async def _delete(self, sql: str, *arguments: int | str) -> int:
        """Run a DELETE statement and return the number of deleted rows."""

    async def get(self, shard: int, kind: str, key: str) -> bytes | None:
        """See `Store.get`."""
        rows = await self._fetch(self._statements.get, shard, kind, key)
        return rows[0][0] if rows else None

    async def get_many(self, shard: int, kind: str, keys: Sequence[str]) -> Mapping[str, bytes]:
        """See `Store.get_many`."""
        count = 1 << len(keys).bit_length()  # Few sizes, so that few statements are prepared.
        padding = [""] * (count - len(keys))
        rows = await self._fetch(self._statements.get_many(count), shard, kind, *keys, *padding)
        return {row[0]: row[1] for row in rows}

    async def scan(self, shard: int, kind: str, *, after: str = "") -> AsyncIterator[Row]:
        """See `Store.scan`. Reads in pages, so no snapshot stays open."""
        sql = self._statements.scan(from_start=not after)
        while True:
            page = await self._fetch(sql, shard, kind, after, SCAN_PAGE_ROWS)
            for rows in page:
                yield Row(*rows)
            if len(page) < SCAN_PAGE_ROWS:
                return
            sql, after = self._statements.scan(from_start=False), page[-1][2]

    async def stored_kinds(self, shard: int, kinds: Sequence[str]) -> Sequence[str]:
        """See `Store.stored_kinds`."""
        if not kinds:
            return []
        arguments: list[int | str] = []
        for kind in kinds:
            arguments += [shard, kind]
        (found,) = await self._fetch(self._statements.have_rows(len(kinds)), *arguments)
        return [kind for kind, has_rows in zip(kinds, found, strict=True) if has_rows]

    async def count_rows(self, kinds: tuple[str, str], scope: str) -> int:
        """See `Store.count_rows`."""
        rows = await self._fetch(self._statements.count_rows, *kinds, scope)
        return int(rows[0][0])

    async def list_rows(
        self,
        kind: str,
        scope: str,
        *,
        after: str = "",
        before: str = "",
        limit: int,
        descending: bool = False,
    ) -> Sequence[Row]:
        """See `Store.list_rows`."""
        sql = self._statements.list_rows(bounded=bool(before), descending=descending)
        bounds = (after, before) if before else (after,)
        rows = await self._fetch(sql, kind, scope, *bounds, limit)
        return [Row(*row) for row in rows]

    async def events(
        self, shard: int, after: int, *, limit: int, key: str | None = None
    ) -> Sequence[StoredEvent]:
        """See `Store.events`."""
        fetch, statements = self._fetch, self._statements
        if key is None:
            rows = await fetch(statements.events, shard, after, limit)
        else:
            rows = await fetch(statements.events_of_key, shard, key, after, limit)
        return [StoredEvent(*event) for event in rows]

    async def last_seq(self, shard: int) -> int:
        """See `Store.last_seq`."""
        rows = await self._fetch(self._statements.read_head, shard)
        return int(rows[0][1]) if rows else 0

    async def purge_claims(self, space: str, before_utc_ms: int, *, limit: int) -> int:
        """See `Store.purge_claims`."""
        return await self._delete(self._statements.purge_claims, space, before_utc_ms, limit)

    async def purge_events(self, shard: int, through: int, *, limit: int) -> int:
        """See `Store.purge_events`."""
        return await self._delete(self._statements.purge_events, shard, through, limit)
