"""`intertie server federation migrate` leaves at most one usable store, whenever it is killed."""

import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from devcluster.postgres import LocalPostgres
from intertie.errors import IntertieError
from serverlib.store.lock import StateDirLock
from tests.support.server_files import ServerFiles
from tests.support.server_user import forbid_root_in_directories_of

ROWS = {f"key {n} é": bytes([n % 256]) * (n % 50) for n in range(6_000)}
KILLED_MOVE = """
import os, pathlib, signal, sys
from intertie.base.clock import SystemIds
from serverlib.store.move import move_to_postgres
from serverlib.store.sql.postgres import transfer

source, url, moment = sys.argv[1:]
load = transfer.load

def reach(name):
    if name == moment:
        os.kill(os.getpid(), signal.SIGKILL)

def load_and_die(*arguments, on_progress, on_copied):
    def copied():
        reach("copied")
        on_copied()
        reach("retired")

    return load(*arguments, on_progress=on_progress, on_copied=copied)

transfer.load = load_and_die
move_to_postgres(pathlib.Path(source), url, SystemIds(), lambda table, _: reach(table))
reach("opened")
"""


@pytest.fixture
def server(tmp_path: Path) -> ServerFiles:
    files = ServerFiles.create(tmp_path / "fed")
    files.put(ROWS)
    return files


def migrate(server: ServerFiles, url: str, *, fails: bool = False) -> str:
    return server.cli("federation", "migrate", "--config", server.file, "--to", url, fails=fails)


@pytest.mark.parametrize(
    "moment",
    ["rows", *(pytest.param(m, marks=pytest.mark.heavy) for m in ("copied", "retired", "opened"))],
)
def test_killed_migration_can_be_repeated(
    server: ServerFiles, postgres_url: str, moment: str
) -> None:
    sqlite_url, expected = server.config.store_url, dict(ROWS)
    source = server.config.state_dir / "store.sqlite"
    killed = subprocess.run(
        [sys.executable, "-c", KILLED_MOVE, source, postgres_url, moment], check=False
    )
    assert killed.returncode == -signal.SIGKILL

    if moment != "opened":
        with pytest.raises(IntertieError, match="has not finished"):
            server.rows(postgres_url)
    if moment in ("rows", "copied"):
        expected["later"] = b"the old store still serves"
        server.put(expected)
    else:
        with pytest.raises(IntertieError, match="Repeat `intertie server federation migrate`"):
            server.rows()

    for _ in range(2):
        migrate(server, postgres_url)
        assert server.config.store == postgres_url
        assert server.rows() == expected
    with pytest.raises(IntertieError, match="was moved to"):
        server.rows(sqlite_url)


def test_refused_migration_changes_nothing(
    server: ServerFiles, postgres: LocalPostgres, postgres_url: str, tmp_path: Path
) -> None:
    other = ServerFiles.create(tmp_path / "other")
    other.configure({"store": postgres_url})
    other.put({"theirs": b""})
    running = StateDirLock(server.config.state_dir)
    assert "is used by process" in migrate(server, postgres_url, fails=True)
    running.release()

    assert "already holds the state" in migrate(server, postgres_url, fails=True)
    assert "does not exist" in migrate(server, postgres.url("missing"), fails=True)
    assert "127.0.0.1:1/a" in migrate(server, "postgresql://127.0.0.1:1/a", fails=True)
    assert "must be postgresql://" in migrate(server, "mysql://db/a", fails=True)

    assert server.rows() == ROWS
    assert other.rows() == {"theirs": b""}


@pytest.mark.heavy
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change owners")
def test_root_migrates_saves_and_restores_as_the_servers_user(
    postgres: LocalPostgres, postgres_url: str
) -> None:
    user = 4321
    with tempfile.TemporaryDirectory() as name:
        host = Path(name)
        host.chmod(0o755)
        old, new = ServerFiles.create(host / "old"), ServerFiles(host / "new")
        old.put(ROWS)
        new.directory.mkdir()
        (host / "contexts.toml").unlink()  # Root's context is older than the handover.
        subprocess.run(["chown", "-R", str(user), old.directory, new.directory], check=True)
        with forbid_root_in_directories_of(user):
            migrate(old, postgres_url)
            old.save(host / "fed.tar")
            postgres.empty()
            new.restore(host / "fed.tar")
        assert {path.stat().st_uid for path in host.glob("*/**/*")} == {user}
        assert new.rows(postgres_url) == ROWS
