"""A PostgreSQL server in a directory of its own, on a loopback port.

It is started and signalled by handle, and dies with whoever started it. PostgreSQL refuses to run
as root, so as root it runs as the user `postgres` (or `nobody`) and owns its directory. Nothing
here is async; waiting takes 0.1 to 2 s.
"""

import contextlib
import os
import pwd
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from intertie.devcluster.ports import free_ports
from intertie.errors import Reason, error

START_S = 30.0
USER = "intertie"
_USERS = ("postgres", "nobody")
_DEBIAN = Path("/usr/lib/postgresql")


def postgres_programs() -> Path | None:
    """Where initdb and postgres are, if installed (Debian: `postgresql`, not on the PATH)."""
    versions = sorted(_DEBIAN.glob("*/bin/initdb"), key=lambda path: float(path.parts[-3]))
    if versions:
        return versions[-1].parent
    found = shutil.which("initdb")
    return Path(found).resolve().parent if found is not None else None


class PostgresServer:
    """One server. It keeps its data and its port over restarts.

    Args:
        directory: made if missing; every directory above must be open to the server's user.
        fsync: whether commits reach the disk; off is quicker, and enough to lose no commit when
            only processes are killed.
        settings: further lines of postgresql.conf.
        port: on loopback; 0 takes a free one.
        password: of its only user; without one everybody on this machine is let in.
    """

    def __init__(
        self,
        directory: Path,
        *,
        fsync: bool = False,
        settings: Sequence[str] = (),
        port: int = 0,
        password: str = "",
    ) -> None:
        programs = postgres_programs()
        assert programs is not None, (
            "PostgreSQL is not installed (Debian: apt-get install postgresql)"
        )
        self.directory = directory
        self._programs = programs
        self._fsync = fsync
        self._settings = settings
        self._port = port or free_ports(1)[0]
        self._password = password
        self._process: subprocess.Popen[bytes] | None = None

    def url(self, database: str = "postgres") -> str:
        """How the store reaches a database of it."""
        secret = f":{self._password}" if self._password else ""
        return f"postgresql://{USER}{secret}@127.0.0.1:{self._port}/{database}"

    @property
    def port(self) -> int:
        """On loopback."""
        return self._port

    def start(self) -> None:
        """Make the data directory if there is none, start, and wait until it serves."""
        assert self._process is None, "it runs already"
        self.prepare()
        with (self.directory / "postgres.log").open("ab") as output:
            self._process = subprocess.Popen(
                [*_dying_with_us(), *self.command()[len(_as_other_user()) :]],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                cwd=self.directory,
                env={"PATH": os.environ.get("PATH", ""), "LC_ALL": "C"},
            )
        _wait_until(self._has_started, f"PostgreSQL in {self.directory} to start")

    def prepare(self) -> None:
        """Make the data directory if there is none.

        Raises:
            IntertieError: CONFIG_INVALID, saying why the server's user cannot.
        """
        data = self.directory / "data"
        if not data.exists():
            self._make(data)

    def command(self) -> list[str]:
        """How it is started, for those who keep its process themselves."""
        data = str(self.directory / "data")
        return [*_as_other_user(), str(self._programs / "postgres"), "-D", data]

    def _has_started(self) -> bool:
        """Whether it takes connections; fails if it has ended."""
        assert self._process is not None, "not started"
        assert self._process.poll() is None, self.log()
        return self.is_ready()

    def is_ready(self) -> bool:
        """Whether it takes connections."""
        return is_taking_connections(self._port)

    def empty(self) -> None:
        """Drop all that the default database holds; quicker than a new one for each test."""
        self.sql("DROP SCHEMA public CASCADE; CREATE SCHEMA public")

    def create_database(self, name: str) -> str:
        """Make an empty database; returns its URL."""
        self.sql(f'CREATE DATABASE "{name}"')
        return self.url(name)

    def sql(self, statement: str, database: str = "postgres") -> str:
        """Run one statement as the superuser; returns what it prints, unaligned."""
        command = [
            str(self._programs / "psql"),
            *("-X", "-q", "-A", "-t", "-v", "ON_ERROR_STOP=1", "-c", statement),
            self.url(database),
        ]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def make_standby(self, directory: Path) -> "PostgresServer":
        """A second server that follows this one; from now on no commit returns without it.

        It is started, and serves as soon as `sql("SELECT pg_promote()")` is run on it.
        """
        standby = PostgresServer(directory, fsync=self._fsync)
        standby.own_directory()
        source = f"host=127.0.0.1 port={self._port} user={USER} application_name=standby"
        data = directory / "data"
        self._run(
            "pg_basebackup", "-D", str(data), "-R", "-X", "stream", "-c", "fast", "-d", source
        )
        with (data / "postgresql.conf").open("a", encoding="utf-8") as configuration:
            configuration.write(f"port = {standby.port}\n")
        standby.start()
        self.sql("ALTER SYSTEM SET synchronous_standby_names = '*'")
        self.sql("SELECT pg_reload_conf()")
        following = "SELECT 1 FROM pg_stat_replication WHERE sync_state = 'sync'"
        _wait_until(lambda: self.sql(following), "the standby to become synchronous")
        return standby

    def kill(self) -> None:
        """End at once, as a power cut does to the process; the next start recovers."""
        self._end(signal.SIGQUIT)

    def stop(self) -> None:
        """End in good order, with open sessions cut; idempotent."""
        self._end(signal.SIGINT)

    def log(self) -> str:
        """What it wrote."""
        return (self.directory / "postgres.log").read_text("utf-8", "replace")

    def _end(self, number: signal.Signals) -> None:
        if self._process is None:
            return
        process, self._process = self._process, None
        process.send_signal(number)
        try:
            process.wait(timeout=10)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()

    def own_directory(self) -> None:
        """Make the directory and give it to the server's user."""
        self.directory.mkdir(parents=True, exist_ok=True)
        user = _other_user()
        if user is not None:
            os.chown(self.directory, user.pw_uid, user.pw_gid)

    def _run(self, program: str, *arguments: str) -> None:
        command = [*_as_other_user(), str(self._programs / program), *arguments]
        done = subprocess.run(
            command, capture_output=True, text=True, check=False, cwd=self.directory
        )
        if done.returncode != 0:
            raise error(
                Reason.CONFIG_INVALID,
                f"{program} failed in {self.directory}: {done.stderr.strip()}",
                remedy="Use a directory that is open to the user whom PostgreSQL runs as.",
            )

    def _make(self, data: Path) -> None:
        self.own_directory()
        kind = ["-U", USER, "-E", "UTF8", "--locale=C", "-N"]
        if not self._password:
            self._run("initdb", "-D", str(data), *kind, "-A", "trust")
        else:
            secret = self.directory / "password"
            secret.touch(mode=0o600)
            secret.write_text(self._password, encoding="ascii")
            user = _other_user()
            if user is not None:
                os.chown(secret, user.pw_uid, user.pw_gid)
            try:
                kind += ["-A", "scram-sha-256", f"--pwfile={secret}"]
                self._run("initdb", "-D", str(data), *kind)
            finally:
                secret.unlink()
        lines = [
            "listen_addresses = '127.0.0.1'",
            f"port = {self._port}",
            "unix_socket_directories = ''",
            f"fsync = {'on' if self._fsync else 'off'}",
            f"full_page_writes = {'on' if self._fsync else 'off'}",
            *self._settings,
        ]
        with (data / "postgresql.conf").open("a", encoding="utf-8") as configuration:
            configuration.write("\n".join(lines) + "\n")


def is_taking_connections(port: int) -> bool:
    """Whether a server on this loopback port takes connections."""
    programs = postgres_programs()
    assert programs is not None, "not installed"
    asked = [str(programs / "pg_isready"), "-q", "-h", "127.0.0.1", "-p", str(port)]
    return subprocess.run(asked, check=False).returncode == 0


@contextlib.contextmanager
def running_postgres(
    *, fsync: bool = False, settings: Sequence[str] = ()
) -> Iterator[PostgresServer]:
    """A server in a temporary directory that serves for as long as the context is open."""
    with tempfile.TemporaryDirectory(prefix="intertie-postgres-") as name:
        server = PostgresServer(Path(name), fsync=fsync, settings=settings)
        try:
            server.start()
            yield server
        finally:
            server.stop()


def _wait_until(condition: Callable[[], object], description: str) -> None:
    deadline = time.perf_counter() + START_S
    while not condition():
        if time.perf_counter() >= deadline:
            raise TimeoutError(f"timed out after {START_S} s waiting for {description}")
        time.sleep(0.01)


def _other_user() -> pwd.struct_passwd | None:
    """Whom the server runs as, if not as ourselves."""
    if os.geteuid() != 0:
        return None
    known = {user.pw_name: user for user in pwd.getpwall()}
    return next(known[name] for name in _USERS if name in known)


def _as_other_user() -> Sequence[str]:
    user = _other_user()
    if user is None:
        return []
    ids = [f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups"]
    return ["setpriv", *ids]


def _dying_with_us() -> Sequence[str]:
    """A prefix by which the kernel stops the server when the process that started it dies."""
    prefix = list(_as_other_user()) or (["setpriv"] if shutil.which("setpriv") else [])
    return [*prefix, "--pdeathsig", "QUIT"] if prefix else []
