"""Version 8 of the SQL store: a charge has a device model, and a credit has a reason. Frozen."""

from collections.abc import Callable

from sqlalchemy import Connection

from intertie.billing.charges.schema_2 import STATEMENTS


def add_device_models(connection: Connection, _report: Callable[[int, int], None]) -> None:
    """Copy the tables of charges, because the new columns are a part of their primary keys."""
    for statement in STATEMENTS:
        is_postgres = connection.dialect.name == "postgresql"
        connection.exec_driver_sql(_for_postgres(statement) if is_postgres else statement)


def _for_postgres(statement: str) -> str:
    return statement.replace("WITHOUT ROWID", "").replace(" TEXT", ' TEXT COLLATE "C"')
