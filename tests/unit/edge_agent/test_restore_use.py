"""A run is warned only if it saves again without having read a restored file."""

import mmap
import os
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from edge_agent.domain.snapshot import ChangedFile
from edge_agent.run_files.snapshot_tree import SnapshotReader
from edge_agent.snapshots import restore_use
from edge_agent.snapshots.file_times import has_access_times
from edge_agent.snapshots.restore_use import MAX_WATCHED, RestoreObserver, files_to_watch
from intertie.model.spec import FileRef

STARTED_NS = 10**18
RESTORED = ("args.pt", "progress", "step-5.pt", "log.txt", "__pycache__/model.pyc")


def warns(
    root: Path, program: Callable[[], object], saved: str = "step-1.pt", *, has_quota: bool = False
) -> bool:
    if not has_access_times(root):
        pytest.skip("the file system has no access times")
    for name in RESTORED:
        (root / name).parent.mkdir(exist_ok=True)
        (root / name).write_text("old")
        os.utime(root / name, ns=(1, 1))
    paths = files_to_watch([FileRef(path=name, size=3) for name in RESTORED])
    observer = RestoreObserver(SnapshotReader(root), paths, STARTED_NS, has_quota=has_quota)
    entry = FileRef(path=saved, size=3, mtime_ns=STARTED_NS)
    written = {saved: ChangedFile(entry=entry, inode=1, ctime_ns=STARTED_NS)}
    with closing(observer):
        program()
        warning = observer.check(written, may_warn=True)
        assert not observer.check(written, may_warn=True), "it warns once"
    return bool(warning)


@pytest.mark.parametrize("has_quota", [False, True])
@pytest.mark.parametrize(
    ("read", "expected"), [("step-5.pt", False), ("progress", False), (RESTORED[-1], True)]
)
def test_any_file_but_code_counts(
    tmp_path: Path, read: str, expected: bool, has_quota: bool
) -> None:
    assert warns(tmp_path, (tmp_path / read).read_bytes, has_quota=has_quota) == expected


def test_a_mapping_counts(tmp_path: Path) -> None:
    def load() -> None:
        with (tmp_path / "step-5.pt").open("rb") as file:
            mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ).close()

    assert not warns(tmp_path, load)


def test_the_read_of_a_snapshot_does_not_count(tmp_path: Path) -> None:
    entry = FileRef(path="step-5.pt", size=3)
    assert warns(tmp_path, lambda: SnapshotReader(tmp_path).read(entry, 0, 3))


@pytest.mark.parametrize(
    ("reads", "has_quota", "expected"),
    [(True, False, False), (False, False, True), (True, True, False)],
)
def test_a_deleted_save_still_shows_its_use(
    tmp_path: Path, reads: bool, has_quota: bool, expected: bool
) -> None:
    def rotate() -> None:
        if reads:
            (tmp_path / "step-5.pt").read_bytes()
        (tmp_path / "step-5.pt").unlink()

    assert warns(tmp_path, rotate, has_quota=has_quota) == expected


@pytest.mark.parametrize(
    ("saved", "expected"), [("args.pt", False), ("log.txt", False), ("step-5-v1.pt", True)]
)
def test_only_a_successor_of_the_last_save_is_a_save(
    tmp_path: Path, saved: str, expected: bool
) -> None:
    assert warns(tmp_path, lambda: None, saved) == expected


def test_no_warning_without_access_times(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(restore_use, "has_access_times", lambda _directory: False)
    assert not warns(tmp_path, lambda: None)


def test_too_many_files_are_not_watched() -> None:
    files = [FileRef(path=f"{number}.pt", size=1) for number in range(MAX_WATCHED + 1)]
    assert len(files_to_watch(files[1:])) == MAX_WATCHED
    assert not files_to_watch(files)
