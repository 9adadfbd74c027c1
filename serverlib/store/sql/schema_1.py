"""The SQL tables of version 5. Frozen: a change goes into a new step of the migrations.

Text is compared bytewise (BINARY in SQLite, "C" in PostgreSQL). For UTF-8 this matches the order of
Python's `str`, so all stores sort the same way.
"""

from sqlalchemy import (
    BigInteger,
    Column,
    Connection,
    Index,
    Integer,
    LargeBinary,
    MetaData,
    Table,
    Text,
    insert,
    text,
)

VERSION = "schema_version"
"""The row of `meta` that has the version of the database."""
_TEXT = Text().with_variant(Text(collation="C"), "postgresql")

metadata = MetaData()

meta = Table(
    "meta",
    metadata,
    Column("name", _TEXT, primary_key=True),
    Column("value", _TEXT, nullable=False),
    sqlite_with_rowid=False,
)

shards = Table(
    "shards",
    metadata,
    Column("shard", Integer, primary_key=True, autoincrement=False),
    Column("epoch", BigInteger, nullable=False),
    Column("last_seq", BigInteger, nullable=False),
    sqlite_with_rowid=False,
)

# Bodies are hundreds of bytes and keys are random, so inserts into a rowid table are 10-20% faster
# than WITHOUT ROWID.
rows = Table(
    "rows",
    metadata,
    Column("shard", Integer, primary_key=True, autoincrement=False),
    Column("kind", _TEXT, primary_key=True),
    Column("key", _TEXT, primary_key=True),
    Column("scope", _TEXT, nullable=False),
    Column("ord", _TEXT, nullable=False),
    Column("body", LargeBinary, nullable=False),
)

# A partial index: rows without `ord` (metering leaves, tiles) are never listed.
LISTED = text("ord <> ''")
rows_listed = Index(
    "rows_listed",
    rows.c.kind,
    rows.c.scope,
    rows.c.ord,
    rows.c.shard,
    rows.c.key,
    sqlite_where=LISTED,  # `create_tables` sets this for PostgreSQL, whose dialect takes 3 MiB
)

events = Table(
    "events",
    metadata,
    Column("shard", Integer, primary_key=True, autoincrement=False),
    Column("seq", BigInteger, primary_key=True, autoincrement=False),
    Column("key", _TEXT, nullable=False),
    Column("scope", _TEXT, nullable=False),
    Column("body", LargeBinary, nullable=False),
)
events_of_key = Index("events_of_key", events.c.shard, events.c.key, events.c.seq)

claims = Table(
    "claims",
    metadata,
    Column("space", _TEXT, primary_key=True),
    Column("name", _TEXT, primary_key=True),
    Column("digest", _TEXT, nullable=False),
    Column("result", _TEXT, nullable=False),
    Column("utc_ms", BigInteger, nullable=False),
    sqlite_with_rowid=False,
)
claims_by_age = Index("claims_by_age", claims.c.space, claims.c.utc_ms)


def create_tables(connection: Connection) -> None:
    """Fill an empty database."""
    if connection.dialect.name == "postgresql":
        rows_listed.dialect_options["postgresql"]["where"] = LISTED
    metadata.create_all(connection)
    connection.execute(insert(meta).values(name=VERSION, value="5"))
