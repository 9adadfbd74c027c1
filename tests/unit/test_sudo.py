"""A service's user cannot direct a command that runs with sudo at other files."""

import asyncio
import hashlib
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from typer.testing import CliRunner

from intertie.cli.app import app
from intertie.errors import IntertieError
from intertie.identity.files import make_private_directory
from intertie.identity.sudo import ServerUser, owner_of_path
from servercli.lab import backups, reconcile
from servercli.lab.steps import LabSettings
from servercli.uninstall import uninstall
from serverlib.store.backup.record import read_record
from serverlib.store.backup.restore import restore
from serverlib.store.lock import LOCK_NAME, StateDirLock
from serverlib.store.open import open_store
from serverlib.store.ownership import OWNER_FILE
from tests.support import server_user as children
from tests.support.server_files import ServerFiles
from tests.support.server_user import forbid_root_in_directories_of

USER = 4321
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can change owners")


@pytest.fixture
def victim(tmp_path: Path) -> Path:
    path = tmp_path / "usr" / "bin" / "program"
    path.parent.mkdir(parents=True)
    path.write_text("intact")
    return path


@pytest.fixture
def config(tmp_path: Path) -> Path:
    """Return the configuration of a node whose state directory is a link to `usr`."""
    path = tmp_path / "n1" / "config.toml"
    path.parent.mkdir()
    path.with_name("state").symlink_to(tmp_path / "usr")
    path.write_text(f"""
        node = "n1"
        region = "eu"
        trust_domain = "example.org"
        scheduler = "127.0.0.1:1"
        state_dir = "{path.parent}/state"
        identity_dir = "{path.parent}/identity"
        sandbox.veth = false
    """)
    return path


def test_a_lock_is_not_written_through_a_link(tmp_path: Path, victim: Path) -> None:
    (tmp_path / LOCK_NAME).symlink_to(victim)
    with pytest.raises(OSError, match="symbolic links"):
        StateDirLock(tmp_path)
    assert victim.read_text() == "intact"


@needs_root
def test_a_swapped_parent_does_not_give_a_directory_away(
    config: Path, victim: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    os.chown(config.parent, USER, USER)
    created = config.with_name("bin")
    real_open = os.open

    def open_while_swapped(path: Path, flags: int) -> int:
        return real_open(victim.parent if path == created else path, flags)

    with monkeypatch.context() as patch:
        patch.setattr(os, "open", open_while_swapped)
        make_private_directory(created)
    assert victim.parent.stat().st_uid == 0


@needs_root
@pytest.mark.parametrize("name", ["config.toml", "state"])
def test_root_does_not_uninstall_another_users_node(
    config: Path, victim: Path, host: Path, name: str
) -> None:
    config = Path(shutil.copy(config, host))
    os.lchown(config if name == "config.toml" else victim.parents[2] / "n1" / name, USER, USER)
    with pytest.raises(IntertieError, match=f"user with ID {USER}"):
        uninstall(config, yes=True)
    assert victim.exists()


def test_uninstall_keeps_a_directory_that_no_agent_has_used(config: Path, victim: Path) -> None:
    uninstall(config, yes=True)
    assert victim.exists()
    assert not config.exists()


@needs_root
def test_a_restore_writes_only_where_the_directorys_owner_can(tmp_path: Path) -> None:
    backup = ServerFiles.create(tmp_path / "old").save(tmp_path / "fed.tar")["location"]
    with tempfile.TemporaryDirectory() as parent:
        Path(parent).chmod(0o755)
        home = Path(parent, "home")
        target = Path(parent, "target")
        for path in (home, target):
            path.mkdir(mode=0o755)
        (home / "link").symlink_to(target)
        for path in (home, home / "link"):
            os.lchown(path, USER, USER)

        for directory in (home / "link", home / "link" / "fed"):
            with pytest.raises(IntertieError, match=f"user with ID {USER}"):
                restore(backup, directory)
        assert not list(target.iterdir())

        restore(backup, home / "fed")  # Only root can read the backup.
        assert (home / "fed" / "config.toml").exists()
        assert {path.lstat().st_uid for path in home.rglob("*")} == {USER}


@pytest.fixture
def host() -> Iterator[Path]:
    """Return a directory of root that the server's user can enter."""
    with tempfile.TemporaryDirectory() as directory:
        Path(directory).chmod(0o755)
        yield Path(directory)


@pytest.fixture
def state(host: Path) -> Path:
    path = host / "state"
    path.mkdir()
    _give_away(path)
    return path


def _give_away(*trees: Path) -> None:
    for tree in trees:
        for path in (tree, *tree.rglob("*")):
            os.lchown(path, USER, USER)


def _federation(host: Path, *, is_confined: bool) -> ServerFiles:
    """The user owns the whole server, or, as in a lab, only its state and its identity."""
    files = ServerFiles.create(host / "fed")
    files.put({"a": b"1"})
    if not is_confined:
        _give_away(files.directory)
        return files
    files.directory.chmod(0o755)
    _give_away(files.directory / "state", files.directory / "identity")
    return files


@needs_root
@pytest.mark.parametrize("is_confined", [True, pytest.param(False, marks=pytest.mark.heavy)])
def test_no_command_works_there_as_root(host: Path, is_confined: bool) -> None:
    """Add each command that uses a server's files."""
    files = _federation(host, is_confined=is_confined)
    directory = files.directory
    (host / "contexts.toml").unlink()  # Root's context is older than the handover.
    replica = "spiffe://intertie.example/federation/fed-1"
    (host / "restored").mkdir()
    _give_away(host / "restored")
    with forbid_root_in_directories_of(USER):
        backup = files.save(host / "fed.tar")["location"]
        ServerFiles(host / "restored").restore(backup)
        files.cli("support-bundle", "--config", files.file, "--out", host / "support.tar.gz")
        for words in (
            ("admin", "ca", "issue", directory / "ca", directory / "identity", replica),
            ("admin", "ca", "rotate", directory / "root"),
            ("auth", "set-address", "localhost", "b.net", "--dir", directory),
        ):
            environment = {"INTERTIE_CONFIG": str(host / "none.toml")}
            result = CliRunner().invoke(app, list(map(str, words)), env=environment)
            assert result.exit_code == 0, result.output
        files.cli("uninstall", "--config", files.file, "--yes")
    for tree in (directory / "state", directory / "identity", host / "restored"):
        assert {path.lstat().st_uid for path in tree.rglob("*")} == {USER}
    assert read_record(directory / "state").location == backup
    assert ServerFiles(host / "restored").rows() == {"a": b"1"}


@needs_root
def test_no_step_of_a_lab_works_there_as_root(host: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("INTERTIE_CONFIG", str(host / "contexts.toml"))
    lab = LabSettings(
        directory=host, name="eu", host="a.net", jurisdiction="DE", port_offset=0, is_first=False
    )
    state = host / "region" / "state"
    digest = hashlib.sha256(bytes(3 << 20)).hexdigest()
    blob = state / "blobs" / "projects" / "p" / digest[:2] / digest
    blob.parent.mkdir(parents=True)
    blob.write_bytes(bytes(3 << 20))
    (state / "blobs" / OWNER_FILE).touch()
    state.with_name("identity").mkdir()
    lab.config("region").write_text(f"""
        region = "eu"
        jurisdiction = "DE"
        trust_domain = "example.org"
        state_dir = "{state}"
        identity_dir = "{state.with_name("identity")}"
    """)
    asyncio.run(open_store(f"sqlite:///{state}/store.sqlite").close())
    _give_away(state, state.with_name("identity"))
    with forbid_root_in_directories_of(USER):
        reconcile._link_installers(lab)
        backups.back_up(lab, str(host / "backups"), with_files=True)
        with pytest.raises(IntertieError, match="belongs to the user of a server"):
            backups.back_up(lab, str(state / "backups"))
    assert {path.lstat().st_uid for path in state.rglob("*")} == {USER}
    assert max(path.stat().st_size for path in host.glob("backups/*-files/*/*")) > 3 << 20


@needs_root
def test_the_watch_notices_root(state: Path) -> None:
    with pytest.raises(AssertionError, match="lock"), forbid_root_in_directories_of(USER):
        StateDirLock(state).release()


@needs_root
def test_a_backup_gets_nothing_that_the_server_cannot_read(host: Path) -> None:
    files = _federation(host, is_confined=True)
    secret = files.directory / "keys" / "grant.key"
    planted = files.directory / "state" / "planted"
    command = ("backup", "save", host / "fed.tar", "--config", files.file, "--allow-unencrypted")
    for plant in (planted.symlink_to, planted.hardlink_to):
        plant(secret)
        assert f"user with ID {USER}" in files.cli(*command, fails=True)
        planted.unlink()
    planted.touch()
    os.truncate(planted, shutil.disk_usage(host).total + 1)
    assert "No space left" in files.cli(*command, fails=True)
    assert not (host / "fed.tar").exists()


@needs_root
@pytest.mark.parametrize("is_confined", [True, pytest.param(False, marks=pytest.mark.heavy)])
def test_only_the_owner_of_a_whole_server_gets_its_backup(state: Path, is_confined: bool) -> None:
    files = _federation(state.parent, is_confined=is_confined)
    files.cli(
        "backup", "save", state, "--config", files.file, "--allow-unencrypted", fails=is_confined
    )
    assert [path.stat().st_uid for path in state.iterdir()] == ([] if is_confined else [USER])


@needs_root
def test_a_server_of_root_in_a_users_directory_is_saved_after_the_remedy(host: Path) -> None:
    files = ServerFiles.create(host / "fed")
    files.put({"a": b"1"})
    for path in (files.directory, files.directory / "state"):
        os.chown(path, USER, USER)
    refusal = files.cli(
        "backup",
        "save",
        host / "fed.tar",
        "--config",
        files.file,
        "--allow-unencrypted",
        fails=True,
    )
    remedy = ("chown", "-R", "root:", str(files.directory))
    assert " ".join(remedy) in " ".join(refusal.split())
    subprocess.run(remedy, check=True)
    files.save(host / "fed.tar")


@needs_root
def test_uninstall_creates_nothing_through_a_link(host: Path, state: Path) -> None:
    (host / "etc").mkdir()
    (state / "store.sqlite").symlink_to(host / "etc" / "nologin")
    config = host / "config.toml"
    config.write_text(f"""
        region = "eu"
        jurisdiction = "DE"
        trust_domain = "example.org"
        state_dir = "{state}"
    """)
    with pytest.raises(IntertieError, match="cannot be read"):
        uninstall(config, yes=True)
    assert not list((host / "etc").iterdir())
    (state / "store.sqlite").unlink()
    uninstall(config, yes=True)


@needs_root
def test_a_link_of_root_does_not_hide_the_user_who_can_move_it(state: Path) -> None:
    (state / "keys").symlink_to("/etc")
    assert owner_of_path(state / "keys" / "ssl") == (USER, USER)
    (state.parent / "link").symlink_to(state)
    assert owner_of_path(state.parent / "link" / "missing") == (USER, USER)
    assert owner_of_path(state.parent) is None


@needs_root
@pytest.mark.alone
def test_only_a_child_without_progress_is_killed(state: Path) -> None:
    os.mkfifo(state / "fifo", 0o644)
    with ServerUser(state, idle_limit_s=children.IDLE_LIMIT_S) as user:
        assert user.call(children.work_for_long) == [USER] * 3
        with pytest.raises(OSError, match="Not a regular file"):
            user.open(state / "fifo", state.parent)
        with pytest.raises(IntertieError, match="no progress"):
            user.call(children.stop_itself)


@needs_root
def test_root_accepts_only_the_declared_plain_data(state: Path) -> None:
    with ServerUser(state) as user:
        assert user.call(children.echo_name, "a/b.pem") == "a/b.pem"
        for name in ("a/../../b", "/etc/passwd", 1):
            with pytest.raises(IntertieError, match="invalid answer"):
                user.call(children.echo_name, name)
