"""Apply a commit on an asyncpg connection, inside the caller's transaction.

Fences are checked first, then claims. Claims are inserted in sorted order, so that two commits with
the same claims cannot deadlock.
"""

from collections.abc import Iterable, Mapping, Sequence
from operator import attrgetter
from typing import Any

import asyncpg

from serverlib.model.store import Put, ShardCommit
from serverlib.store.commit import check_fences, claims_of, last_changes
from serverlib.store.sql.postgres.errors import ClaimTakenError
from serverlib.store.sql.postgres.statements import ArrayStatements

_CLAIM = attrgetter("space", "name", "digest", "result", "utc_ms")

Table = Sequence[tuple[Any, ...]]


async def apply(
    connection: asyncpg.Connection, statements: ArrayStatements, commits: Sequence[ShardCommit]
) -> None:
    """Apply the commits. After FencedError or ClaimTakenError, the caller must roll back."""
    heads = await _fence(connection, statements, commits)
    puts, deletes = _rows(commits)
    claims = sorted(map(_CLAIM, claims_of(commits)))
    arguments = (
        *_columns(puts, 6),
        *_columns(deletes, 3),
        *_columns(_events(commits), 5),
        *_columns(list(heads.items()), 2),
        *_columns(claims, 5),
    )
    if await connection.fetchval(statements.write, *arguments) < len(claims):
        raise ClaimTakenError


async def _fence(
    connection: asyncpg.Connection, statements: ArrayStatements, commits: Sequence[ShardCommit]
) -> Mapping[int, int]:
    """Lock the shard rows so that their epochs cannot change, then check the fences.

    Returns the new last sequence number of each shard that has events.
    """
    with_events = {commit.shard for commit in commits if commit.events}
    others = {commit.shard for commit in commits} - with_events
    found: dict[int, tuple[int, int]] = {}
    for sql, shards in (
        (statements.lock_for_append, with_events),
        (statements.lock_shared, others),
    ):
        if shards:
            for shard, epoch, last_seq in await connection.fetch(sql, sorted(shards)):
                found[shard] = (epoch, last_seq)
    last = check_fences(commits, found)
    return {shard: last[shard] for shard in with_events}


def _rows(commits: Sequence[ShardCommit]) -> tuple[Table, Table]:
    """Return the rows to put and the rows to delete, sorted by key."""
    puts: list[tuple[int, str, str, str, str, bytes]] = []
    deletes: list[tuple[int, str, str]] = []
    for (shard, kind, key), change in sorted(last_changes(commits).items()):
        if isinstance(change, Put):
            puts.append((shard, kind, key, change.scope, change.ord, change.body))
        else:
            deletes.append((shard, kind, key))
    return puts, deletes


def _events(commits: Sequence[ShardCommit]) -> Table:
    return [
        (commit.shard, seq, event.key, event.scope, event.body)
        for commit in commits
        for seq, event in enumerate(commit.events, commit.first_seq)
    ]


def _columns(table: Table, count: int) -> Iterable[Sequence[Any]]:
    """Transpose a table into one array per column."""
    return zip(*table, strict=True) if table else ((),) * count
