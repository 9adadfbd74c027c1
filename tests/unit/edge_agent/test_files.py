"""The pool of run directories."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from edge_agent.domain.events import RunKey
from edge_agent.node_disk.directories import TASK_DIRECTORIES, Directories
from edge_agent.node_disk.trees import RunTrees, remove_tree
from intertie.errors import IntertieError
from intertie.model.token import Epoch, Token
from tests.support.waiting import eventually_sync

TASK = "projects/p1/tasks/07-01a22e89-65ab-704c-b12f-be4a9bae32c3"


def key(sub: int = 1) -> RunKey:
    return RunKey(TASK, Token(Epoch(1, 2), sub))


@pytest.fixture
def trees(tmp_path: Path) -> Iterator[RunTrees]:
    directories = Directories(tmp_path, None)
    directories.prepare()
    trees = RunTrees(directories)
    trees.start()
    yield trees
    trees.stop()


def test_run_directories_are_named_by_task_and_token(trees: RunTrees, tmp_path: Path) -> None:
    directories = trees.create(key(), 0)
    root = tmp_path / "runs" / "07-01a22e89-65ab-704c-b12f-be4a9bae32c3-1-2.1"
    assert Path(directories.root) == root
    assert root.stat().st_mode & 0o777 == 0o750
    for name in (*TASK_DIRECTORIES, "logs"):
        assert (root / name).stat().st_mode & 0o777 == 0o700


def test_invalid_task_name_creates_no_directory(trees: RunTrees, tmp_path: Path) -> None:
    with pytest.raises(IntertieError):
        trees.create(RunKey("projects/p/tasks/../../etc", key().token), 0)
    assert not list((tmp_path / "runs").iterdir())


def test_discarded_tree_is_removed(trees: RunTrees, tmp_path: Path) -> None:
    Path(trees.create(key(), 0).scratch, "x").write_text("secret")
    trees.discard(key())
    eventually_sync(lambda: not list((tmp_path / "runs").iterdir()), what="the tree is gone")


def test_trees_of_unknown_runs_are_removed(trees: RunTrees, tmp_path: Path) -> None:
    trees.create(key(1), 0)
    stored = trees.create(key(2), 1)
    trees.discard_unknown([key(2)])
    eventually_sync(lambda: len(list((tmp_path / "runs").iterdir())) == 1)
    assert Path(stored.root).exists()


def test_tree_deeper_than_recursion_limit_is_removed(tmp_path: Path) -> None:
    root = tmp_path / "deep"
    root.mkdir()
    here = os.open(root, os.O_RDONLY)
    for _ in range(3_000):
        os.mkdir("d", dir_fd=here)
        below = os.open("d", os.O_RDONLY, dir_fd=here)
        os.close(here)
        here = below
    os.close(here)
    remove_tree(str(root))
    assert not root.exists()
