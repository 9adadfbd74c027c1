"""The store works behind PgBouncer in session mode."""

import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from devcluster.ports import free_ports
from devcluster.postgres import USER, LocalPostgres, _die_with_parent, is_accepting_connections
from serverlib.store.sql.postgres.server import PostgresServer
from tests.support.waiting import eventually_sync

PGBOUNCER = shutil.which("pgbouncer") or ""
CONFIG = """\
[databases]
* = host=127.0.0.1 port={server} user={user}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
auth_type = any
pool_mode = session
"""

pytestmark = [pytest.mark.heavy, pytest.mark.skipif(not PGBOUNCER, reason="no PgBouncer")]


@pytest.fixture
def pooled_url(postgres: LocalPostgres, postgres_url: str) -> Iterator[str]:
    (port,) = free_ports(1)
    with tempfile.NamedTemporaryFile(suffix=".ini") as file:
        config = Path(file.name)
        config.write_text(CONFIG.format(server=postgres.port, user=USER, port=port))
        config.chmod(0o644)
        with subprocess.Popen([*_die_with_parent(), PGBOUNCER, config]) as process:
            try:
                eventually_sync(lambda: is_accepting_connections(port))
                yield postgres_url.replace(f":{postgres.port}/", f":{port}/")
            finally:
                process.kill()


async def test_migrated_connection_has_the_stores_settings(pooled_url: str) -> None:
    server = PostgresServer(pooled_url)
    server.migrate()
    connection = await server.connect()
    try:
        assert await connection.fetchval("SHOW idle_in_transaction_session_timeout") == "5s"
        assert await connection.fetchval("SHOW jit") == "off"
    finally:
        await connection.close()
