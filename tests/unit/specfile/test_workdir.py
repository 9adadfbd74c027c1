"""Selecting the files of a work directory."""

import hashlib
import logging
import os
import random
import subprocess
from pathlib import Path

import pytest

from intertie.errors import CallerError, Reason
from intertie.model.spec import FileRef
from intertie.model.validate.limits import MAX_FILES_BYTES
from intertie.sdk import workdir
from intertie.sdk.digest_cache import DigestCache
from intertie.sdk.workdir import list_directory, pack_entries
from intertie.tree.reader import TreeReader


def make(directory: Path, *names: str) -> None:
    for name in names:
        path = directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(name)


def pack_directory(directory: Path) -> tuple[TreeReader, list[FileRef]]:
    cache = DigestCache(directory, "run.workdir")
    with list_directory(directory, "run.workdir", cache) as (tree, entries):
        return tree, pack_entries(tree, entries, "run.workdir", cache).entries()


def packed(directory: Path) -> list[str]:
    return [ref.path for ref in pack_directory(directory)[1]]


def refused(directory: Path) -> str:
    with pytest.raises(CallerError) as caught:
        pack_directory(directory)
    assert caught.value.fields[0].field == "run.workdir"
    return str(caught.value)


def test_files_are_listed_in_order_with_digest_size_and_mode(tmp_path: Path) -> None:
    make(tmp_path, "b/c.py", "a.py")
    (tmp_path / "a.py").chmod(0o700)
    tree, (first, second) = pack_directory(tmp_path)
    first_path = tree.root / first.path
    assert (first.path, first.mode, second.path, second.mode) == ("a.py", 0o700, "b/c.py", 0o644)
    assert first.sha256 == hashlib.sha256(b"a.py").hexdigest()
    assert first.size == 4
    assert first_path.read_bytes() == b"a.py"


def test_ignore_file_uses_gitignore_syntax(tmp_path: Path) -> None:
    make(tmp_path, "a.log", "keep.log", "data/x", "data/y", "build/z", "src/build/w", "src/a.py")
    (tmp_path / ".intertieignore").write_text(
        "# text\n*.log\n!keep.log\n/build/\ndata/*\n!data/x\n"
    )
    assert packed(tmp_path) == [
        ".intertieignore",
        "data/x",
        "keep.log",
        "src/a.py",
        "src/build/w",
    ]


def git(directory: Path, *arguments: str) -> list[str]:
    return subprocess.check_output(["git", *arguments], cwd=directory, text=True).split("\0")[:-1]


PATTERNS = (
    "a|a/|/a|b|b/|a/b|a/*|a/**|**/b|a/**/x.log|*|*/|**|*.log|/*.log|*/x.log|?.log|[a-b]|[!a]|.*|"
    "b/**/|x.log  |\\#1|#1|*[[:digit:]]| a|**/a/*|/*"
)


@pytest.mark.parametrize("seed", range(30))
def test_selection_matches_git_ls_files(tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    directories = ["w/", "w/a/", "w/b/", "w/a/b/", "w/a/b/a/"]
    files = [directory + name for directory in directories for name in ("x.log", ".rc", "#1")]
    make(tmp_path, *files, "w/b/a")
    git(tmp_path, "init", "-q")
    git(tmp_path, "add", *rng.sample(files, 2))
    for file in (".git/info/exclude", *(f"{d}.gitignore" for d in ("", *directories))):
        chosen = rng.sample(PATTERNS.split("|"), rng.randrange(4))
        (tmp_path / file).write_text("".join(f"{rng.choice(['', '!'])}{p}\r\n" for p in chosen))
    listed = git(tmp_path / "w", "ls-files", "-zco", "--exclude-standard")
    assert packed(tmp_path / "w") == sorted(listed)


def test_intertieignore_replaces_the_gitignore_of_its_directory(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    make(tmp_path, ".env", ".venv/x", "sub/.env", "sub/a", "sub/b", "sub/.git/x", "__pycache__/x")
    (tmp_path / ".gitignore").write_text(".env\n.venv\n.*ignore\n")
    (tmp_path / "sub/.gitignore").write_text("a\n")
    (tmp_path / "sub/.intertieignore").write_text("b\n!*/\n")
    assert packed(tmp_path) == ["sub/a"]
    assert all(name in caplog.text for name in ("'.env'", "'.venv/'", "'sub/b'", "'sub/.git/'"))
    (tmp_path / "sub/.intertieignore").write_text("b\n!.git/\n")
    assert packed(tmp_path) == ["sub/.git/x", "sub/a"]


def test_credentials_and_environments_stay_local_unless_named(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    make(tmp_path, ".env", ".env.example", "a/.ssh/key", "a/b", "env/pyvenv.cfg", "envs/maze.py")
    assert packed(tmp_path) == [".env.example", "a/b", "envs/maze.py"]
    assert "credentials (use run.secrets): '.env', 'a/.ssh/'" in caplog.text
    assert "(use run.python): 'env/'" in caplog.text
    (tmp_path / ".intertieignore").write_text(".intertieignore\n!*/\n!a/**\n!.env\n")
    assert packed(tmp_path) == [".env", ".env.example", "a/b", "envs/maze.py"]


def test_an_input_leaves_out_only_credentials(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    make(tmp_path, ".env", ".git/HEAD", ".git/config", "maze.env")
    with list_directory(tmp_path, "data[0].uri", DigestCache(tmp_path, "data")) as (_, entries):
        assert [entry.path for entry in entries] == [".git/HEAD", "maze.env"]
    assert "'.env', '.git/config'" in caplog.text


def test_the_warnings_may_go_to_a_file_of_the_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    make(tmp_path, ".env", "nohup.out")
    with (tmp_path / "nohup.out").open("a") as file:
        handlers = [logging.StreamHandler(file)]
        monkeypatch.setattr(logging.getLogger("intertie.files"), "handlers", handlers)
        tree, entries = pack_directory(tmp_path)
    assert "'.env'" in (tmp_path / "nohup.out").read_text()
    assert tree.read_bundle(entries) == b"nohup.out"


def test_ignored_directory_can_be_workdir(tmp_path: Path) -> None:
    make(tmp_path, "build/a")
    git(tmp_path, "init", "-q")
    (tmp_path / ".gitignore").write_text("*\n")
    assert packed(tmp_path / "build") == ["a"]


def test_links_are_not_followed_and_skipped_files_are_reported(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    make(tmp_path, "a")
    (tmp_path / "inside").symlink_to(tmp_path / "a")
    (tmp_path / "outside").symlink_to("/etc/passwd")
    os.mkfifo(tmp_path / "pipe")
    assert [ref.symlink for ref in pack_directory(tmp_path)[1]] == ["", "a", "/etc/passwd"]
    assert "their targets: 'outside' -> '/etc/passwd'" in caplog.text
    assert "'pipe' is a named pipe" in caplog.text


def test_non_directory_is_rejected(tmp_path: Path) -> None:
    make(tmp_path, "a")
    assert "is not a directory" in refused(tmp_path / "a")
    assert "is not a directory" in refused(tmp_path / "none")


def test_binary_ignore_file_is_rejected(tmp_path: Path) -> None:
    (tmp_path / ".intertieignore").write_bytes(".env".encode("utf-16-le"))  # without a mark
    assert ".intertieignore cannot be read" in refused(tmp_path)


def test_file_count_and_size_limits_are_enforced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    make(tmp_path, "a", "b", "c")
    monkeypatch.setattr(workdir, "MAX_FILES", 2)
    with pytest.raises(CallerError, match="more than 2 files") as caught:
        pack_directory(tmp_path)
    assert caught.value.reason is Reason.TOO_LARGE
    with (tmp_path / "big").open("wb") as file:
        file.truncate(MAX_FILES_BYTES + 1)
    monkeypatch.setattr(workdir, "MAX_FILES", 10)
    with pytest.raises(CallerError, match="more than 1 TiB"):
        pack_directory(tmp_path)


@pytest.mark.parametrize("field", ["run.workdir", "data[0].uri"])
def test_a_file_that_cannot_be_uploaded_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, field: str
) -> None:
    make(tmp_path, "part-0", "part-1")
    monkeypatch.setattr(os, "access", lambda name, *_, **__: name != "part-1")  # Root reads all.
    with (
        pytest.raises(CallerError, match="'part-1' cannot be read") as caught,
        list_directory(tmp_path, field, DigestCache(tmp_path, field)),
    ):
        pass
    assert caught.value.fields[0].field == field
