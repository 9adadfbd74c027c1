"""A service's user cannot direct a command that runs with sudo at other files."""

import os
import tempfile
from pathlib import Path

import pytest

from intertie.errors import IntertieError
from intertie.identity.files import make_private_directory
from serverlib.cli.uninstall import uninstall
from serverlib.store.backup.restore import restore
from serverlib.store.lock import LOCK_NAME, StateDirLock
from tests.support.server_files import ServerFiles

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
def test_root_does_not_uninstall_another_users_node(config: Path, victim: Path, name: str) -> None:
    os.lchown(config.with_name(name), USER, USER)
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
