"""An uploaded directory cannot make the client run a command through git."""

import os
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from intertie.model.spec import RunSpec, TaskSpec
from intertie.sdk.calls.packing import pack
from intertie.sdk.git import tracked_files
from tests.support.sweeps import commit_all

SPEC = TaskSpec(run=RunSpec(command=("true",), workdir="."))


def git(directory: Path, *arguments: str) -> str:
    return subprocess.check_output(["git", "-C", str(directory), *arguments], text=True).strip()


def make_repository(directory: Path) -> None:
    for name in ("a.py", "sub/b.py"):
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text("1")
    commit_all(directory)


def arm_filter(repository: Path, command: str) -> None:
    """`git status` runs a filter for a file whose time has changed."""
    git(repository, "config", "filter.x.clean", command)
    (repository / ".gitattributes").write_text("* filter=x\n")
    os.utime(repository / "a.py", (1, 1))


def arm_monitor(repository: Path, command: str) -> None:
    git(repository, "config", "core.fsmonitor", command)


def arm_fetch(repository: Path, command: str) -> None:
    """`git ls-files` expands a sparse index, and fetches a tree that is missing for that."""
    tree = git(repository, "rev-parse", "HEAD:sub")
    git(repository, "sparse-checkout", "set", "--cone", "--sparse-index", "other")
    (repository / ".git/objects" / tree[:2] / tree[2:]).unlink()
    git(repository, "config", "remote.origin.url", ".")
    git(repository, "config", "remote.origin.promisor", "true")
    git(repository, "config", "remote.origin.uploadpack", command)


@pytest.mark.parametrize("arm", [arm_filter, arm_monitor, arm_fetch])
@pytest.mark.parametrize("is_bare", [False, True])
def test_packing_runs_nothing_from_a_repository(
    tmp_path: Path, arm: Callable[[Path, str], None], is_bare: bool
) -> None:
    marker, upload = tmp_path / "ran", tmp_path / "project/outputs"
    make_repository(tmp_path / "project")
    make_repository(upload)
    arm(upload, f"touch {marker}; false")
    if is_bare:  # A download writes no `.git`, but it does write `HEAD`, `config` and `objects/`.
        git(upload, "config", "core.worktree", str(upload))
        shutil.copytree(upload / ".git", upload, dirs_exist_ok=True)
        shutil.rmtree(upload / ".git")
    pack(SPEC, upload)
    assert not marker.exists()


@pytest.mark.parametrize(
    "setup",
    [
        "update-index --split-index",
        "update-index --index-version 4",
        "sparse-checkout set --cone --sparse-index other",
    ],
)
@pytest.mark.parametrize("algorithm", ["sha1", "sha256"])
def test_each_form_of_the_index_is_read(tmp_path: Path, setup: str, algorithm: str) -> None:
    git(tmp_path, "init", "-q", f"--object-format={algorithm}")
    make_repository(tmp_path)
    git(tmp_path, *setup.split())
    assert tracked_files(tmp_path) == ["a.py", "sub/b.py"]


def test_a_linked_work_tree_has_its_own_index(tmp_path: Path) -> None:
    make_repository(tmp_path / "main")
    git(tmp_path / "main", "worktree", "add", "-q", "../linked")
    git(tmp_path / "linked", "rm", "-q", "a.py")
    assert tracked_files(tmp_path / "linked") == ["sub/b.py"]


@pytest.mark.timeout(30)
@pytest.mark.parametrize("name", ["HEAD", "config", "index", "refs/heads/work", "info/exclude"])
def test_packing_goes_on_if_a_file_of_git_is_a_fifo(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    if "/" in name:
        monkeypatch.setattr("intertie.sdk.git.TIMEOUT_S", 1)
    make_repository(tmp_path)
    git(tmp_path, "checkout", "-qb", "work")
    (tmp_path / ".git/info").mkdir(exist_ok=True)
    (tmp_path / ".git" / name).unlink(missing_ok=True)
    os.mkfifo(tmp_path / ".git" / name)
    (tree,) = pack(SPEC, tmp_path).spec.run.files
    assert tree.size >= 2
