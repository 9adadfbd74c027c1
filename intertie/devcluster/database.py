"""The PostgreSQL of a development federation: one server on loopback, with a password of its own.

With fsync, as in production. Must not be used beyond this machine.
"""

import secrets

from intertie.devcluster.layout import Description, Layout
from intertie.devcluster.postgres import PostgresServer, postgres_programs
from intertie.errors import Reason, error

NAME = "postgres"


def server(layout: Layout, description: Description) -> PostgresServer:
    """The server; `prepare` makes its files. CONFIG_INVALID if PostgreSQL is not installed."""
    if postgres_programs() is None:
        raise error(
            Reason.CONFIG_INVALID,
            "PostgreSQL is not installed.",
            remedy="Install it: apt-get install postgresql",
        )
    return PostgresServer(
        layout.process(NAME) / "server",
        fsync=True,
        port=description.postgres,
        password=_password(layout),
    )


def _password(layout: Layout) -> str:
    """Made once; only our own user may read it."""
    path = layout.identities / "postgres.password"
    if not path.exists():
        path.touch(mode=0o600)
        path.write_text(secrets.token_hex(16), encoding="ascii")
    return path.read_text(encoding="ascii")
