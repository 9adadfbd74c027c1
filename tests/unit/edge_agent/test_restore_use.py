"""A restore is unused only if the run saves again without having read a restored file."""

import mmap
import os
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from edge_agent.domain.snapshot import ChangedFile
from edge_agent.run_files.checkpoints import restore_use
from edge_agent.run_files.checkpoints.file_times import has_access_times
from edge_agent.run_files.checkpoints.restore_use import (
    MAX_WATCHED,
    RestoreObserver,
    files_to_watch,
)
from edge_agent.run_files.contents.snapshot_tree import SnapshotReader
from intertie.model.spec import FileRef

STARTED_NS = 10**18
RESTORED = ("args.pt", "progress", "step-5.pt", "log.txt", "__pycache__/model.pyc")


def is_unused(
    root: Path,
    program: Callable[[], object],
    saved: str = "step-1.pt",
    *,
    has_quota: bool = False,
    saved_ns: int = 9 * STARTED_NS,
) -> bool:
    if not has_access_times(root):
        pytest.skip("the file system has no access times")
    for name in RESTORED:
        (root / name).parent.mkdir(exist_ok=True)
        (root / name).write_text("old")
        os.utime(root / name, ns=(1, 1))
    paths = files_to_watch([FileRef(path=name, size=3) for name in RESTORED])
    observer = RestoreObserver(SnapshotReader(root), paths, STARTED_NS, 0 if has_quota else 1000)
    entry = FileRef(path=saved, size=3, mtime_ns=saved_ns)
    written = {saved: ChangedFile(entry=entry, inode=1, ctime_ns=STARTED_NS)}
    with closing(observer):
        program()
        reason = observer.check(written, has_saved=True)
        assert not observer.check(written, has_saved=True), "it reports once"
    return bool(reason)


@pytest.mark.parametrize("has_quota", [False, True])
@pytest.mark.parametrize(
    ("read", "expected"), [("step-5.pt", False), ("progress", False), (RESTORED[-1], True)]
)
def test_any_file_but_code_counts(
    tmp_path: Path, read: str, expected: bool, has_quota: bool
) -> None:
    assert is_unused(tmp_path, (tmp_path / read).read_bytes, has_quota=has_quota) == expected


def test_a_mapping_counts(tmp_path: Path) -> None:
    def load() -> None:
        with (tmp_path / "step-5.pt").open("rb") as file:
            mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ).close()

    assert not is_unused(tmp_path, load)


def test_the_read_of_a_snapshot_does_not_count(tmp_path: Path) -> None:
    entry = FileRef(path="step-5.pt", size=3)
    assert is_unused(tmp_path, lambda: SnapshotReader(tmp_path).read(entry, 0, 3))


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

    assert is_unused(tmp_path, rotate, has_quota=has_quota) == expected


@pytest.mark.parametrize(
    ("saved", "expected"), [("args.pt", False), ("log.txt", False), ("step-5-v1.pt", True)]
)
def test_only_a_successor_of_the_last_save_is_a_save(
    tmp_path: Path, saved: str, expected: bool
) -> None:
    assert is_unused(tmp_path, lambda: None, saved) == expected


@pytest.mark.parametrize(
    ("saved", "expected"),
    [("step-6.pt", False), ("step-5.pt", True), ("step-4.pt", True), ("step-1767225600.pt", True)],
)
def test_a_program_may_resume_from_the_names_of_its_files(
    tmp_path: Path, saved: str, expected: bool
) -> None:
    assert is_unused(tmp_path, lambda: None, saved) == expected


@pytest.mark.parametrize(("read", "expected"), [("log.txt", True), ("step-5.pt", False)])
def test_after_the_last_save_only_a_read_of_a_save_counts(
    tmp_path: Path, read: str, expected: bool
) -> None:
    assert is_unused(tmp_path, (tmp_path / read).read_bytes, saved_ns=STARTED_NS) == expected


@pytest.mark.parametrize(
    ("restored", "deleted", "saved", "expected"),
    [
        (["lr1-s1.npy", "lr1-s2.npy"], [], "lr2-s1.npy", False),
        (["seed1/model.pt"], [], "seed2/model.pt", False),
        (["3.pt", "4.pt"], ["3.pt"], "5.pt", False),
        (["version_0/last.ckpt"], [], "version_1/last.ckpt", True),
        (["2027-01-05/10-00/a.pt"], [], "2027-01-05/11-00/a.pt", True),
    ],
)
def test_which_names_continue_a_series(
    tmp_path: Path, restored: list[str], deleted: list[str], saved: str, expected: bool
) -> None:
    if not has_access_times(tmp_path):
        pytest.skip("the file system has no access times")
    for name in restored:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text("old")
        os.utime(tmp_path / name, ns=(1, 1))
    entry = FileRef(path=saved, size=3, mtime_ns=STARTED_NS)
    written = {saved: ChangedFile(entry=entry, inode=1, ctime_ns=STARTED_NS)}
    with closing(RestoreObserver(SnapshotReader(tmp_path), restored, STARTED_NS, 1000)) as observer:
        for name in deleted:
            (tmp_path / name).unlink()
        assert bool(observer.check(written, has_saved=True)) == expected


def test_a_higher_number_proves_nothing_if_all_restored_saves_are_gone(tmp_path: Path) -> None:
    assert is_unused(tmp_path, (tmp_path / "step-5.pt").unlink, "step-6.pt")


def test_nothing_is_noticed_without_access_times(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(restore_use, "has_access_times", lambda _directory: False)
    assert not is_unused(tmp_path, lambda: None)


def test_too_many_files_are_not_watched() -> None:
    files = [FileRef(path=f"{number}.pt", size=1) for number in range(MAX_WATCHED + 1)]
    assert len(files_to_watch(files[1:])) == MAX_WATCHED
    assert not files_to_watch(files)
