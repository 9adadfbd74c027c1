"""The SQLite store. Statements run on one writer thread and a few reader threads."""

import asyncio
import sqlite3
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from typing import Any

from intertie.ports import Claim, Row, ShardCommit, ShardHead, StoredEvent
from intertie.store.lock import StateDirLock
from intertie.store.sql import bulk
from intertie.store.sql.commit import check_claims, check_fences, claims_of, fenced_error
from intertie.store.sql.sqlite import SqliteDatabase
from intertie.store.sql.threads import Readers, Writer, transaction

SCAN_PAGE_ROWS = 1000


class SqliteStore:
    """Implements `intertie.ports.Store` on a database file that only this process uses.

    A cancelled `commit` may still be applied, because the writer thread is not interrupted.
    """

    def __init__(self, database: SqliteDatabase, lock: StateDirLock) -> None:
        self._lock = lock
        self._statements = database.statements
        self._writer = Writer(database)
        self._readers = Readers(database)

    async def acquire(self, shard: int, expected_epoch: int = 0) -> ShardHead:
        """See `Store.acquire`."""

        def bump(connection: sqlite3.Connection) -> ShardHead:
            with transaction(connection) as cursor:
                epoch, last_seq = self._head(connection, shard) or (0, 0)
                if expected_epoch not in (0, epoch):
                    raise fenced_error(ShardCommit(shard, expected_epoch, 0), epoch, last_seq)
                cursor.execute(self._statements.bump_epoch, (shard,))
                return ShardHead(shard, epoch + 1, last_seq)

        return await self._writer.run(bump)

    async def commit(self, commits: Sequence[ShardCommit]) -> None:
        """See `Store.commit`."""

        def run(connection: sqlite3.Connection) -> None:
            try:
                connection.execute(bulk.COMMIT, bulk.commit_arguments(commits))
            except sqlite3.IntegrityError:
                # Find the cause in the same job, before another write can change it.
                self._raise_cause(connection, commits)
                raise

        await self._writer.run(run)

    def _raise_cause(self, connection: sqlite3.Connection, commits: Sequence[ShardCommit]) -> None:
        """Raise the FencedError or ConflictError that caused a commit to fail."""
        shards = {commit.shard for commit in commits}
        heads = {shard: self._head(connection, shard) for shard in shards}
        check_fences(commits, {shard: head for shard, head in heads.items() if head is not None})
        claims = claims_of(commits)
        names = bulk.encode_rows((claim.space, claim.name) for claim in claims)
        check_claims(claims, _by_name(connection.execute(bulk.READ_CLAIMS, (names,))))

    def _head(self, connection: sqlite3.Connection, shard: int) -> tuple[int, int] | None:
        found: tuple[int, int] | None
        found = connection.execute(self._statements.read_head, (shard,)).fetchone()
        return found

    async def get(self, shard: int, kind: str, key: str) -> bytes | None:
        """See `Store.get`."""
        found = await self._readers.fetch(self._statements.get, (shard, kind, key))
        return found[0][0] if found else None

    async def scan(self, shard: int, kind: str) -> AsyncIterator[Row]:
        """See `Store.scan`: by pages, so no reader holds a snapshot while the caller works."""
        sql, after = self._statements.scan(from_start=True), ""
        while True:
            page = await self._readers.fetch(sql, (shard, kind, after, SCAN_PAGE_ROWS))
            for found in page:
                yield Row(*found)
            if len(page) < SCAN_PAGE_ROWS:
                return
            sql, after = self._statements.scan(from_start=False), page[-1][2]

    async def count_rows(self, kinds: tuple[str, str], scope: str) -> int:
        """See `Store.count_rows`."""
        found = await self._readers.fetch(self._statements.count_rows, (*kinds, scope))
        return int(found[0][0])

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
        found = await self._readers.fetch(sql, (kind, scope, *bounds, limit))
        return [Row(*row) for row in found]

    async def events(
        self, shard: int, after: int, *, limit: int, key: str | None = None
    ) -> Sequence[StoredEvent]:
        """See `Store.events`."""
        if key is None:
            found = await self._readers.fetch(self._statements.events, (shard, after, limit))
        else:
            arguments = (shard, key, after, limit)
            found = await self._readers.fetch(self._statements.events_of_key, arguments)
        return [StoredEvent(*event) for event in found]

    async def last_seq(self, shard: int) -> int:
        """See `Store.last_seq`."""
        found = await self._readers.fetch(self._statements.read_head, (shard,))
        return found[0][1] if found else 0

    async def claims(self, names: Sequence[tuple[str, str]]) -> Mapping[tuple[str, str], Claim]:
        """See `Store.claims`."""
        return _by_name(await self._readers.fetch(bulk.READ_CLAIMS, (bulk.encode_rows(names),)))

    async def purge_claims(self, space: str, before_utc_ms: int, *, limit: int) -> int:
        """See `Store.purge_claims`: the oldest first."""
        return await self._delete(self._statements.purge_claims, space, before_utc_ms, limit)

    async def purge_events(self, shard: int, through: int, *, limit: int) -> int:
        """See `Store.purge_events`."""
        return await self._delete(self._statements.purge_events, shard, through, limit)

    async def _delete(self, sql: str, *arguments: int | str) -> int:
        """Run a statement that deletes; how many rows there were."""

        def delete(connection: sqlite3.Connection) -> int:
            with transaction(connection) as cursor:
                cursor.execute(sql, arguments)
                return cursor.rowcount

        return await self._writer.run(delete)

    async def close(self) -> None:
        """See `Store.close`. Waits for running statements."""
        await asyncio.to_thread(self._close)

    def _close(self) -> None:
        self._readers.close()
        self._writer.close()
        self._lock.release()


def _by_name(rows: Iterable[Sequence[Any]]) -> Mapping[tuple[str, str], Claim]:
    return {(row[0], row[1]): Claim(*row) for row in rows}
