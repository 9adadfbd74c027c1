"""A file that cannot be looked up is not taken for a missing one."""

import errno
import os
from pathlib import Path

import pytest

from intertie.base import lookup
from servercli.lab.stored_files import _list_blobs
from serverlib.store.ownership import OWNER_FILE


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
    scandir = os.scandir

    def fail_at_the_blob(path: str) -> object:
        if Path(path) == blob.parent:
            raise OSError(errno.EIO, "the disk has failed")
        return scandir(path)

    monkeypatch.setattr(os, "scandir", fail_at_the_blob)
    with pytest.raises(OSError, match="the disk has failed"):
        list(_list_blobs(tmp_path))
