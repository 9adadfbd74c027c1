"""Version 7 of the SQL store: it includes the tables of charges and of the feed. Frozen.

Earlier releases created them outside the migrations, so a federation's store has some or all.
"""

from collections.abc import Callable

from sqlalchemy import Connection

from intertie.billing.charges.schema_1 import STATEMENTS


def create_charge_tables(connection: Connection, _report: Callable[[int, int], None]) -> None:
    """Create the tables that are missing. They stay empty in a region."""
    for statement in STATEMENTS:
        is_postgres = connection.dialect.name == "postgresql"
        connection.exec_driver_sql(_for_postgres(statement) if is_postgres else statement)


def _for_postgres(statement: str) -> str:
    return statement.replace("WITHOUT ROWID", "").replace(" TEXT", ' TEXT COLLATE "C"')
