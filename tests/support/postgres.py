"""Temporary PostgreSQL servers and standbys for tests and benchmarks.

With INTERTIE_TEST_PGBOUNCER set, `running_postgres` puts each server behind PgBouncer.
"""

import contextlib
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from devcluster.ports import free_ports
from devcluster.postgres import (
    USER,
    LocalPostgres,
    _die_with_parent,
    _wait_until,
    is_accepting_connections,
)

IS_POOLED = bool(os.environ.get("INTERTIE_TEST_PGBOUNCER"))
_PGBOUNCER = """\
[databases]
* = host=127.0.0.1 port={server}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
logfile = pgbouncer.log
auth_type = trust
auth_file = users
pool_mode = session
default_pool_size = 60
; Tests restart the server, and the default would keep it out of use for 15 seconds.
server_login_retry = 0
"""


class PooledPostgres(LocalPostgres):
    """A server whose `port` and `url` are those of a PgBouncer, which outlives its restarts."""

    _pooler_port = 0

    @property
    def port(self) -> int:
        """PgBouncer's loopback port."""
        return self._pooler_port

    def url(self, database: str = "postgres") -> str:
        """Return the URL of a database at PgBouncer."""
        return super().url(database).replace(f":{self._port}/", f":{self.port}/")

    def sql(self, statement: str, database: str = "postgres") -> str:
        """Run a statement on the server itself, as its administrator would."""
        return LocalPostgres(self.directory, port=self._port).sql(statement, database)

    @contextlib.contextmanager
    def pooler(self) -> Iterator[None]:
        """Run PgBouncer in session mode."""
        program = shutil.which("pgbouncer", path=f"{os.environ['PATH']}:/usr/sbin")
        assert program, "PgBouncer is not installed: run make test-all"
        (self._pooler_port,) = free_ports(1)
        files = {
            "pgbouncer.ini": _PGBOUNCER.format(server=self._port, port=self.port),
            "users": f'"{USER}" ""\n"app" ""\n',
        }
        for name, text in files.items():
            (self.directory / name).write_text(text)
            (self.directory / name).chmod(0o644)
        command = [*_die_with_parent(), program, "--quiet", "pgbouncer.ini"]
        with subprocess.Popen(command, cwd=self.directory) as process:
            try:
                _wait_until(lambda: is_accepting_connections(self.port), "PgBouncer to start")
                yield
            finally:
                process.kill()


@contextlib.contextmanager
def running_postgres(
    *, fsync: bool = False, settings: Sequence[str] = ()
) -> Iterator[LocalPostgres]:
    """Run a server in a temporary directory for the duration of the context."""
    with tempfile.TemporaryDirectory(prefix="intertie-postgres-") as name:
        kind = PooledPostgres if IS_POOLED else LocalPostgres
        server = kind(Path(name), fsync=fsync, settings=settings)
        try:
            server.start()
            with contextlib.ExitStack() as stack:
                if isinstance(server, PooledPostgres):
                    stack.enter_context(server.pooler())
                yield server
        finally:
            server.stop()


def make_standby(primary: LocalPostgres, directory: Path) -> LocalPostgres:
    """Start a synchronous standby of a server. From then on, every commit waits for it.

    To promote the standby, call `sql("SELECT pg_promote()")` on it.
    """
    standby = LocalPostgres(directory, fsync=primary._fsync)
    standby.create_directory()
    source = f"host=127.0.0.1 port={primary._port} user={USER} application_name=standby"
    data = directory / "data"
    primary._run("pg_basebackup", "-D", str(data), "-R", "-X", "stream", "-c", "fast", "-d", source)
    with (data / "postgresql.conf").open("a", encoding="utf-8") as configuration:
        configuration.write(f"port = {standby.port}\n")
    standby.start()
    primary.sql("ALTER SYSTEM SET synchronous_standby_names = '*'")
    primary.sql("SELECT pg_reload_conf()")
    following = "SELECT 1 FROM pg_stat_replication WHERE sync_state = 'sync'"
    _wait_until(lambda: primary.sql(following), "the standby to become synchronous")
    return standby
