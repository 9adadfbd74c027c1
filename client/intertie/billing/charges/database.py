"""A connection for SQL that both SQLite and PostgreSQL accept, and its SQLite implementation.

Parameters are written `$1`. `exact_add(a, b)` adds two integers of any size that are stored as
text, because SQLite turns a sum beyond 64 bits into a float. In a query, `exact_sum(column)` is the
aggregate of such integers.
"""

import asyncio
import re
import sqlite3
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Protocol, TypeVar

from intertie.base.interfaces import StoreUnavailableError
from intertie.base.sqlite_errors import translate_errors

Write = tuple[str, Sequence[Sequence[object]]]
"""A statement, and the parameters of each of its executions."""
EXACT_SUM = re.compile(r"exact_sum\((\w+)\)")
T = TypeVar("T")


class Database(Protocol):
    """Runs SQL. Both queries and writes raise StoreUnavailableError if they fail."""

    async def fetch(self, sql: str, *parameters: object) -> Sequence[Any]:
        """Return all rows of a query."""
        ...

    async def write(self, writes: Sequence[Write]) -> None:
        """Run the writes in one durable transaction."""
        ...

    async def close(self) -> None:
        """Close the connection."""
        ...


class SqliteConnection:
    """A `Database` in a file. Its statements run in one thread of an `executor_type`."""

    def __init__(
        self, path: str, executor_type: type[ThreadPoolExecutor] = ThreadPoolExecutor
    ) -> None:
        self._path = path
        self._thread = executor_type(1, thread_name_prefix="charges")
        self._connection = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
        self._connection.create_function("exact_add", 2, lambda a, b: str(int(a) + int(b)))
        self._connection.create_function("sum_of_list", 1, _sum_of_list)

    async def fetch(self, sql: str, *parameters: object) -> Sequence[Any]:
        """Return all rows of a query."""
        # An aggregate in Python would take the interpreter's lock once for each row.
        sql = EXACT_SUM.sub(r"sum_of_list(group_concat(\1))", sql).replace("$", "?")
        return await self._run(lambda: self._connection.execute(sql, parameters).fetchall())

    async def write(self, writes: Sequence[Write]) -> None:
        """Run the writes in one durable transaction."""

        def commit() -> None:
            with self._connection as connection:
                connection.execute("PRAGMA synchronous=FULL")
                connection.execute("BEGIN IMMEDIATE")
                for sql, rows in writes:
                    connection.executemany(sql.replace("$", "?"), rows)

        await self._run(commit)

    async def close(self) -> None:
        """Close the connection."""
        await self._run(self._connection.close)
        self._thread.shutdown()

    async def _run(self, job: Callable[[], T]) -> T:
        with translate_errors(self._path):
            try:
                return await asyncio.wrap_future(self._thread.submit(job))
            except sqlite3.IntegrityError as conflict:
                raise conflict_error(conflict) from conflict


def _sum_of_list(integers: str) -> str:
    return str(sum(map(int, integers.split(","))))


def conflict_error(cause: BaseException) -> StoreUnavailableError:
    """Return the error for a violated constraint."""
    return StoreUnavailableError(f"another replica has changed the charges: {cause}")
