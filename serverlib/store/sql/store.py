"""The SQLite store. Statements run on one writer thread and a few reader threads."""

import asyncio
import sqlite3
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from serverlib.model.store import NameClaim, ShardCommit, ShardHead
from serverlib.store.commit import check_claims, check_fences, claims_of, fenced_error
from serverlib.store.lock import StateDirLock
from serverlib.store.sql import bulk
from serverlib.store.sql.base import SqlStore
from serverlib.store.sql.sqlite import SqliteDatabase
from serverlib.store.sql.statements import Statements
from serverlib.store.sql.threads import Readers, Writer, transaction


class SqliteStore(SqlStore[Statements]):
    """Implements `serverlib.model.store.Store` on a database file that only this process uses.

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
        cursor = connection.execute(self._statements.read_head, (shard,))
        found: tuple[int, int] | None = cursor.fetchone()
        return found

    async def _fetch(self, sql: str, *arguments: int | str) -> list[Any]:
        return await self._readers.fetch(sql, arguments)

    async def claims(self, names: Sequence[tuple[str, str]]) -> Mapping[tuple[str, str], NameClaim]:
        """See `Store.claims`."""
        return _by_name(await self._readers.fetch(bulk.READ_CLAIMS, (bulk.encode_rows(names),)))

    async def _delete(self, sql: str, *arguments: int | str) -> int:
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


def _by_name(rows: Iterable[Sequence[Any]]) -> Mapping[tuple[str, str], NameClaim]:
    return {(row[0], row[1]): NameClaim(*row) for row in rows}
