"""A file that cannot be looked up is not taken for a missing one."""

import errno
import os
from pathlib import Path

import pytest

from intertie.base import lookup
from intertie.errors import IntertieError
from intertie.sdk.metering.directory import CHECKPOINT, list_logs
from servercli.lab.backups import _own_files
from servercli.lab.steps import is_unused
from servercli.lab.stored_files import _list_blobs
from serverlib.store.ownership import OWNER_FILE


def break_directory(monkeypatch: pytest.MonkeyPatch, directory: Path) -> None:
    scandir = os.scandir

    def fail(path: str) -> object:
        if Path(path) == directory:
            raise OSError(errno.EIO, "the disk has failed", path)
        return scandir(path)

    monkeypatch.setattr(os, "scandir", fail)


def test_a_missing_path_is_absent(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    for path in (tmp_path / "missing", tmp_path / "file" / "below"):
        assert not lookup.exists(path)
        assert lookup.entries(path) == []


def test_a_directory_that_cannot_be_listed_fails_the_backup_of_a_lab(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    blob = tmp_path / "projects" / "vision" / "ab" / ("ab" * 32)
    blob.parent.mkdir(parents=True)
    blob.touch()
    (tmp_path / OWNER_FILE).touch()
    assert list(_list_blobs(tmp_path)) == [OWNER_FILE, str(blob.relative_to(tmp_path))]
    break_directory(monkeypatch, blob.parent)
    with pytest.raises(OSError, match="the disk has failed"):
        list(_list_blobs(tmp_path))


def test_a_backup_does_not_leave_out_settings_that_cannot_be_listed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "lab.toml").touch()
    assert _own_files(tmp_path) == [tmp_path / "lab.toml"]
    break_directory(monkeypatch, tmp_path)
    with pytest.raises(OSError, match="the disk has failed"):
        _own_files(tmp_path)


def test_a_log_that_cannot_be_listed_is_not_left_out_of_a_verification(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for region in ("east", "west"):
        (tmp_path / region / "metering").mkdir(parents=True)
        (tmp_path / region / "metering" / CHECKPOINT).touch()
    assert [log.origin for log in list_logs(tmp_path)] == ["east/metering", "west/metering"]
    break_directory(monkeypatch, tmp_path / "west")
    with pytest.raises(IntertieError, match="west may hold a log, but cannot be read"):
        list_logs(tmp_path)


def test_a_directory_that_cannot_be_listed_is_not_unused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert is_unused(tmp_path)
    break_directory(monkeypatch, tmp_path)
    with pytest.raises(OSError, match="the disk has failed"):
        is_unused(tmp_path)
