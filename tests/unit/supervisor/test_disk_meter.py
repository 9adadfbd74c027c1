"""How the disk scan counts links, sparse files, and trees that try to hide from it."""

import os
import resource
import subprocess
from itertools import count
from pathlib import Path

import pytest

from edge_agent.node_disk.trees import remove_tree
from edge_agent.supervisor.machine import quota, walk

SIZE = 1 << 20


def measured(*roots: Path) -> int:
    *_, total = quota.scan(tuple(map(str, roots)))
    return total


@pytest.fixture
def run(tmp_path: Path) -> Path:
    run = tmp_path / "run"
    run.mkdir()
    return run


def write(path: Path) -> None:
    with path.open("wb") as file:
        file.write(b"x" * SIZE)
        os.fsync(file.fileno())  # blocks are allocated when they are written


def test_hard_linked_file_counts_once(run: Path) -> None:
    write(run / "file")
    before = measured(run)
    for number in range(20):
        os.link(run / "file", run / f"name{number}")
    assert SIZE <= before <= measured(run) < before + SIZE // 2


def test_links_outside_run_do_not_reduce_usage(run: Path, tmp_path: Path) -> None:
    write(run / "file")
    before = measured(run)
    for number in range(20):
        os.link(run / "file", tmp_path / f"outside{number}")
    assert measured(run) == before


def test_file_linked_in_two_run_directories_counts_once(run: Path, tmp_path: Path) -> None:
    write(run / "file")
    other = tmp_path / "other"
    other.mkdir()
    os.link(run / "file", other / "file")
    assert measured(run, other) == measured(run)


def test_links_beyond_tracking_limit_count_separately(
    run: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(quota, "MAX_TRACKED_LINKS", 0)
    write(run / "file")
    os.link(run / "file", run / "name")
    assert measured(run) >= 2 * SIZE


def test_sparse_file_and_missing_directory_count_as_empty(run: Path) -> None:
    with (run / "sparse").open("wb") as file:
        file.truncate(SIZE)
    assert measured(run) < SIZE
    assert measured(run / "gone") == 0


def nest(root: Path, name: str, depth: int) -> int:
    """Create nested directories, and return a descriptor of a large file in the deepest."""
    here = os.open(root, os.O_RDONLY)
    for _ in range(depth):
        os.mkdir(name, dir_fd=here)
        below = os.open(name, os.O_RDONLY, dir_fd=here)
        os.close(here)
        here = below
    file = os.open("file", os.O_WRONLY | os.O_CREAT, dir_fd=here)
    os.close(here)
    os.posix_fallocate(file, 0, 16 * SIZE)
    return file


@pytest.mark.parametrize(("name", "depth"), [("x" * 250, 20), ("d", 1_200)])
def test_deep_trees_are_measured_and_removed_with_few_descriptors(
    run: Path, name: str, depth: int
) -> None:
    for branch in "ab":
        (run / branch).mkdir()
        os.close(nest(run / branch, name, depth))
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    opened = len(list(Path("/proc/self/fd").iterdir()))
    resource.setrlimit(resource.RLIMIT_NOFILE, (opened + 100, limits[1]))
    try:
        assert measured(run) >= 32 * SIZE
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        remove_tree(str(run))
    assert not run.exists()


def test_a_deleted_file_counts_even_if_its_path_is_too_long(run: Path) -> None:
    file = nest(run, "x" * 250, 20)
    remove_tree(str(run))
    try:
        assert max(quota.scan((), pids=[os.getpid()])) >= 16 * SIZE
    finally:
        os.close(file)


def test_extended_attributes_count(run: Path) -> None:
    (run / "file").touch()
    write(run / "other")
    before = measured(run)
    try:
        os.setxattr(run / "file", "user.data", bytes(3_000))
    except OSError:
        pytest.skip("the file system has no extended attributes")
    assert measured(run) == before + (run / "file").stat().st_blocks * 512


def result_of(meter: quota.DiskMeter) -> quota.DiskMeasurement:
    while (result := meter.step(meter.due_at, lambda: meter.due_at)) is None:
        pass
    return result


def test_empty_files_count_and_the_scan_ends_at_the_limit(run: Path) -> None:
    for number in range(3 * quota.ENTRIES_PER_SLICE):
        (run / str(number)).touch()
    result = result_of(quota.DiskMeter((str(run),), SIZE, 0))
    assert SIZE < result.used_bytes < measured(run)


@pytest.mark.parametrize("is_directory", [True, False])
def test_entries_that_are_renamed_after_the_listing_are_found(
    run: Path, is_directory: bool
) -> None:
    for name in "ab":
        if is_directory:
            (run / name).mkdir()
        write(run / name / "file" if is_directory else run / name)
    steps = quota.scan((str(run),))
    next(steps), next(steps)
    for name in "ab":
        (run / name).rename(run / f"{name}2")
    assert max(steps) == measured(run)


def test_a_scan_that_never_catches_a_directory_fails(run: Path) -> None:
    (run / "0").mkdir()
    steps = walk.walk(str(run))

    def rename_after_each_step() -> None:
        for number, _ in zip(count(), steps):
            (run / str(number)).rename(run / str(number + 1))

    with pytest.raises(walk.WalkError, match="renamed faster"):
        rename_after_each_step()


def test_a_tree_that_is_deleted_during_the_scan_is_no_error(run: Path) -> None:
    for name in "abc":
        (run / name / "below").mkdir(parents=True)
    steps = walk.walk(str(run))
    next(filter(None, steps))
    remove_tree(str(run))
    assert not any(steps)


def test_the_scan_does_not_leave_the_tree_with_a_moved_directory(run: Path, tmp_path: Path) -> None:
    depth = walk.OPEN_LEVELS + 5
    os.close(nest(run, "d", depth))
    steps = walk.walk(str(run))
    next(status for status in steps if status and status.st_size == 16 * SIZE)
    run.joinpath(*"d" * depth).rename(tmp_path / "outside")
    with pytest.raises(walk.WalkError, match="moved"):
        list(steps)


def test_the_meter_reports_a_scan_that_keeps_failing(
    run: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(walk, "MAX_PENDING", 1)
    (run / "a" / "b").mkdir(parents=True)
    assert "more than 1 directories" in result_of(quota.DiskMeter((str(run),), SIZE, 0)).error


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")
def test_a_tree_of_any_depth_gets_its_owner_but_no_target_of_a_link(tmp_path: Path) -> None:
    root, outside = tmp_path / "root", tmp_path / "outside"
    root.mkdir()
    outside.mkdir()
    fd = os.open(root, os.O_RDONLY)
    for _ in range(1_100):  # beyond both PATH_MAX and Python's recursion limit
        os.mkdir("deep", dir_fd=fd)
        parent, fd = fd, os.open("deep", os.O_RDONLY, dir_fd=fd)
        os.close(parent)
    os.symlink(outside, "link", dir_fd=fd)
    os.close(fd)
    try:
        walk.chown_tree(str(root), 12_345, 12_345)
        assert [status.st_uid for status in walk.walk(str(root)) if status] == [12_345] * 1_101
        assert outside.stat().st_uid == 0
    finally:
        subprocess.run(["rm", "-rf", root], check=True)
