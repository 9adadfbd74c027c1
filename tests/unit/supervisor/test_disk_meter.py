"""How the disk scan counts hard links and sparse files."""

import os
from pathlib import Path

import pytest

from edge_agent.supervisor.machine import quota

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
