"""Schema migrations: a list of steps, each committed together with its version number.

The first step creates `FIRST_VERSION` in an empty database, and each later step adds one. The
version also covers the JSON in row bodies. Never edit a step after it was released.
"""

from collections.abc import Callable, Mapping, Sequence

from sqlalchemy import Connection, insert, inspect, select, update

from intertie.errors import Reason, check_format_version, error
from serverlib.store.sql import migration_6, schema_1

Migration = Callable[[Connection], None]

FIRST_VERSION = 5
"""The schema of Intertie 0.6. Earlier ones are not migrated (ADR 71)."""

MOVED_TO = "moved_to"
"""A row of `meta` in an SQLite file that was moved to PostgreSQL. It names the database."""
INCOMPLETE = "incomplete"
"""A row of `meta` in a database that a migration or a restore has not finished filling."""

_VERSION = "schema_version"


def _create_tables(connection: Connection) -> None:
    if connection.dialect.name == "postgresql":
        schema_1.rows_listed.dialect_options["postgresql"]["where"] = schema_1.LISTED
    schema_1.metadata.create_all(connection)
    connection.execute(insert(schema_1.meta).values(name=_VERSION, value="0"))


MIGRATIONS: tuple[Migration, ...] = (_create_tables, migration_6.migrate_rows)


def schema_version(connection: Connection) -> int:
    """Return the stored schema version, or 0 for an empty database."""
    if not inspect(connection).has_table(schema_1.meta.name):
        return 0
    value: str = connection.execute(
        select(schema_1.meta.c.value).where(schema_1.meta.c.name == _VERSION)
    ).scalar_one()
    return int(value)


def check_usable(meta: Mapping[str, str], location: str) -> None:
    """Raise WRONG_STATE if the rows of `meta` say that no server may use this store."""
    if MOVED_TO in meta:
        raise error(
            Reason.WRONG_STATE,
            f"{location} was moved to the PostgreSQL database {meta[MOVED_TO]}.",
            remedy="Repeat `intertie server federation migrate`, which finishes the move and sets "
            "`store`.",
        )
    if INCOMPLETE in meta:
        raise error(
            Reason.WRONG_STATE,
            f"{location} is the target of a migration or a restore that has not finished.",
            remedy="Repeat that command.",
        )


def migrate(connection: Connection, migrations: Sequence[Migration], location: str) -> None:
    """Run the missing steps. `location` names the database in errors.

    Raises:
        IntertieError: STATE_DIR_OLDER, STATE_DIR_NEWER or WRONG_STATE. The database is unchanged.
    """
    stored_version = schema_version(connection)
    meta = connection.execute(select(schema_1.meta)).all() if stored_version else ()
    connection.rollback()
    if stored_version:
        check_usable({row.name: row.value for row in meta}, location)
        newest = FIRST_VERSION + len(migrations) - 1
        check_format_version(location, stored_version, oldest=FIRST_VERSION, newest=newest)
    for version, step in enumerate(migrations, start=FIRST_VERSION):
        if version <= stored_version:
            continue
        with connection.begin():
            step(connection)
            connection.execute(
                update(schema_1.meta)
                .where(schema_1.meta.c.name == _VERSION)
                .values(value=str(version))
            )
