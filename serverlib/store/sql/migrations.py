"""Bring an SQL store to the newest version. Each step is committed with its version number.

One version covers all tables of a database, also those of charges and of the feed, and the JSON in
their rows. So a kill loses only the work of the current step, which the next start repeats.
"""

from collections.abc import Callable, Mapping

from sqlalchemy import Connection, inspect, select, update

from intertie.base.logs import logger
from intertie.errors import Reason, error
from serverlib.migrations import Migrations
from serverlib.store.sql import migration_6, migration_7, migration_8, schema_1

SqlStep = Callable[[Connection, Callable[[int, int], None]], None]
"""Gets an open transaction, and a function to which it reports its finished and total rows."""

MIGRATIONS = Migrations[SqlStep](
    oldest=5,
    steps=(
        migration_6.move_locations,
        migration_7.create_charge_tables,
        migration_8.add_device_models,
    ),
)

MOVED_TO = "moved_to"
"""A row of `meta` in an SQLite file that was moved to PostgreSQL. It names the database."""
INCOMPLETE = "incomplete"
"""A row of `meta` in a database that a migration or a restore has not finished filling."""

_ROWS_PER_LOG_LINE = 10_000
_log = logger(__name__)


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


def migrate(connection: Connection, migrations: Migrations[SqlStep], location: str) -> None:
    """Create the tables of an empty database, and run the missing steps.

    Raises:
        IntertieError: STATE_DIR_OLDER, STATE_DIR_NEWER or WRONG_STATE. The database is unchanged.
    """
    with connection.begin():
        is_new = not inspect(connection).has_table(schema_1.meta.name)
        if is_new:
            schema_1.create_tables(connection)
        meta = {row.name: row.value for row in connection.execute(select(schema_1.meta))}
    check_usable(meta, location)
    is_version = schema_1.meta.c.name == schema_1.VERSION
    for version, step in migrations.pending(int(meta[schema_1.VERSION]), location).items():
        if not is_new:
            _log.info("migrating the store", store=location, to_version=version)
        with connection.begin():
            step(connection, _ProgressLog(version).report)
            connection.execute(update(schema_1.meta).where(is_version).values(value=str(version)))


class _ProgressLog:
    def __init__(self, version: int) -> None:
        self._version = version
        self._logged_rows = 0

    def report(self, rows: int, total: int) -> None:
        if rows >= self._logged_rows + _ROWS_PER_LOG_LINE:
            self._logged_rows = rows
            _log.info("migrating the store", to_version=self._version, rows=rows, total=total)
