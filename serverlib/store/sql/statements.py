"""SQL statements shared by both databases, built with SQLAlchemy Core and compiled once.

The stores run the SQL text directly on the driver, because SQLAlchemy's execution layer costs more
than the SQLite query itself. Bulk writes are in `bulk` (SQLite) and `postgres.statements`.
"""

from functools import lru_cache
from importlib import import_module

from sqlalchemy import (
    BindParameter,
    ClauseElement,
    ColumnElement,
    Dialect,
    Integer,
    bindparam,
    delete,
    exists,
    func,
    literal_column,
    select,
    tuple_,
)

from serverlib.store.sql.schema_1 import claims, events, rows, shards

# A literal offset. Otherwise the SQLite dialect adds a bound parameter that PostgreSQL lacks.
_NO_OFFSET = literal_column("0", Integer)


class Statements:
    """SQL text for one dialect. The comment above each statement lists its arguments."""

    def __init__(self, dialect: Dialect) -> None:
        assert dialect.positional, "the store binds by position"
        self._dialect = dialect
        # Import only the dialect in use, because PostgreSQL's takes 3 MiB.
        self._upsert = import_module(f"sqlalchemy.dialects.{dialect.name}").insert
        self.scan = lru_cache(maxsize=None)(self._scan)
        self.get_many = lru_cache(maxsize=None)(self._get_many)
        self.have_rows = lru_cache(maxsize=None)(self._have_rows)
        self.list_rows = lru_cache(maxsize=None)(self._list_rows)
        shard = shards.c.shard == bindparam("of_shard")
        # (shard)
        self.read_head = self._text(select(shards.c.epoch, shards.c.last_seq).where(shard))
        # (shard)
        self.bump_epoch = self._text(
            self._upsert(shards)
            .values(
                shard=bindparam("shard"), epoch=literal_column("1"), last_seq=literal_column("0")
            )
            .on_conflict_do_update(
                index_elements=[shards.c.shard],
                set_={"epoch": shards.c.epoch + literal_column("1")},
            )
        )
        self._compile_reads()
        self._compile_retention()

    def _compile_reads(self) -> None:
        # (shard, kind, key)
        self.get = self._text(
            select(rows.c.body).where(*_of_kind(), rows.c.key == bindparam("of_key"))
        )
        # (kind, other kind, scope)
        self.count_rows = self._text(
            select(func.count()).where(
                rows.c.kind.in_([bindparam("of_kind"), bindparam("or_kind")]),
                rows.c.scope == bindparam("of_scope"),
                literal_column("ord <> ''"),
            )
        )
        of_shard = events.c.shard == bindparam("of_shard")
        after = events.c.seq > bindparam("after")
        # (shard, after seq, limit)
        self.events = self._text(
            select(events)
            .where(of_shard, after)
            .order_by(events.c.seq)
            .limit(bindparam("at_most"))
            .offset(_NO_OFFSET)
        )
        # (shard, key, after seq, limit)
        self.events_of_key = self._text(
            select(events)
            .where(of_shard, events.c.key == bindparam("of_key"), after)
            .order_by(events.c.seq)
            .limit(bindparam("at_most"))
            .offset(_NO_OFFSET)
        )

    def _compile_retention(self) -> None:
        old = (
            select(claims.c.space, claims.c.name)
            .where(claims.c.space == bindparam("of_space"), claims.c.utc_ms < bindparam("before"))
            .order_by(claims.c.utc_ms, claims.c.name)
            .limit(bindparam("at_most"))
            .offset(_NO_OFFSET)
        )
        # (space, before, limit): the oldest first
        self.purge_claims = self._text(
            delete(claims).where(tuple_(claims.c.space, claims.c.name).in_(old))
        )
        past = events.alias("past")  # an alias keeps the subquery from being correlated
        due = (
            select(past.c.shard, past.c.seq)
            .where(
                past.c.shard == bindparam("of_shard"),
                past.c.seq <= bindparam("through"),
                shards.c.shard == past.c.shard,
                past.c.seq < shards.c.last_seq,
            )
            .order_by(past.c.seq)
            .limit(bindparam("at_most"))
            .offset(_NO_OFFSET)
        )
        # (shard, through, limit): the oldest first, never the newest of the shard
        self.purge_events = self._text(
            delete(events).where(tuple_(events.c.shard, events.c.seq).in_(due))
        )

    def _scan(self, *, from_start: bool) -> str:
        """(shard, kind, key, limit). The key itself is included only with `from_start`."""
        key: BindParameter[str] = bindparam("from_key")
        return self._text(
            select(rows)
            .where(*_of_kind(), rows.c.key >= key if from_start else rows.c.key > key)
            .order_by(rows.c.key)
            .limit(bindparam("at_most"))
            .offset(_NO_OFFSET)
        )

    def _get_many(self, count: int) -> str:
        """(shard, kind, and `count` keys)"""
        is_wanted = rows.c.key.in_([bindparam(f"key_{number}") for number in range(count)])
        return self._text(select(rows.c.key, rows.c.body).where(*_of_kind(), is_wanted))

    def _have_rows(self, count: int) -> str:
        """(shard, kind), `count` times. Returns one row, with a boolean for each pair."""
        columns = [
            exists().where(
                rows.c.shard == bindparam(f"shard_{index}"),
                rows.c.kind == bindparam(f"kind_{index}"),
            )
            for index in range(count)
        ]
        return self._text(select(*columns))

    def _list_rows(self, *, bounded: bool, descending: bool) -> str:
        """(kind, scope, after, [before,] limit)."""
        conditions = [
            rows.c.kind == bindparam("of_kind"),
            rows.c.scope == bindparam("of_scope"),
            literal_column("ord <> ''"),  # lets SQLite use the partial index
            rows.c.ord > bindparam("after"),
        ]
        if bounded:
            conditions.append(rows.c.ord < bindparam("before"))
        order = [rows.c.ord, rows.c.shard, rows.c.key]
        return self._text(
            select(rows)
            .where(*conditions)
            .order_by(*[column.desc() if descending else column for column in order])
            .limit(bindparam("at_most"))
            .offset(_NO_OFFSET)
        )

    def _text(self, statement: ClauseElement) -> str:
        return str(statement.compile(dialect=self._dialect))


def _of_kind() -> tuple[ColumnElement[bool], ColumnElement[bool]]:
    return rows.c.shard == bindparam("of_shard"), rows.c.kind == bindparam("of_kind")
