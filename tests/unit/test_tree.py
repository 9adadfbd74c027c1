"""Trees are copied exactly, and reading and writing stay inside the root."""

import hashlib
import os
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from pathlib import Path

import pytest

from intertie.errors import IntertieError
from intertie.model.spec import FileRef
from intertie.sdk.metering.directory import LogDirectory
from intertie.tree.download import download_tree
from intertie.tree.packer import Listed, Packer, plan_tree
from intertie.tree.reader import RefusedError, TreeReader
from intertie.tree.writer import PARTIAL_FILES, TreeWriter
from tests.support.trees import describe, make_tree


def file(path: str, hardlink: str = "") -> FileRef:
    return FileRef(path=path, size=4, sha256=hashlib.sha256(b"peer").hexdigest(), hardlink=hardlink)


async def peer(_: FileRef, _offset: int) -> AsyncGenerator[bytes, None]:
    yield b"peer"


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    root = tmp_path / "checkout"
    for directory in (root / ".git/hooks", root / "src", tmp_path / "outside"):
        directory.mkdir(parents=True)
    for name in (".git/config", "src/main.py", "../outside/secret"):
        (root / name).write_text("mine")
    (root / "away").symlink_to("../outside")
    (root / "secret").symlink_to("../outside/secret")
    return root


async def test_download_preserves_tree_and_is_repeatable(tmp_path: Path) -> None:
    tree = TreeReader(make_tree(tmp_path / "from"))
    packed = await Packer(tree).pack(plan_tree(map(Listed, tree.scan().entries)))

    async def read(entry: FileRef, offset: int) -> AsyncGenerator[bytes, None]:
        yield tree.read(entry, offset, entry.size)

    for _ in range(2):
        warnings = await download_tree(tmp_path / "to", packed.entries(), read)
        assert describe(tmp_path / "to") == describe(tree.root)
        assert warnings == ["symbolic links point outside the download: 'etc' -> '/etc'"]


def test_special_and_foreign_files_are_reported(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / "other").touch()
    listing = TreeReader(tmp_path, os.geteuid() + 1).scan()
    assert listing.entries == ()
    assert listing.skipped == ("'other' is not the task's own file", "'pipe' is a named pipe")


@pytest.mark.parametrize("path", ["secret", "away/secret", "pipe", "src"])
def test_a_file_replaced_after_the_scan_is_not_read(checkout: Path, path: str) -> None:
    os.mkfifo(checkout / "pipe")
    with pytest.raises((OSError, RefusedError)):
        TreeReader(checkout).read(file(path), 0, 4)


def test_the_writer_does_not_follow_a_link(checkout: Path) -> None:
    with pytest.raises(NotADirectoryError):
        TreeWriter(checkout, [FileRef(path="away/x", directory=True)]).finish()


@pytest.mark.parametrize(
    "path",
    ["../x", "/x", "away/x", "planted/x", ".git/config", ".git/hooks/x", "src/.GIT/config", "src"],
)
async def test_force_does_not_allow_a_dangerous_path(checkout: Path, path: str) -> None:
    before = describe(checkout.parent)
    entries = [file("fine"), FileRef(path="planted", symlink="../outside"), file(path)]
    with pytest.raises(IntertieError):
        await download_tree(checkout, entries, peer, force=True)
    assert describe(checkout.parent) == before


@pytest.mark.parametrize("path", ["src/main.py", "secret", ".envrc", ".vscode/tasks.json"])
async def test_overwriting_and_hidden_paths_need_force(checkout: Path, path: str) -> None:
    before = describe(checkout)
    with pytest.raises(IntertieError, match="Nothing was written"):
        await download_tree(checkout, [file("fine"), file(path)], peer)
    assert describe(checkout) == before
    await download_tree(checkout, [file(path)], peer, force=True)
    assert (checkout / path).read_text() == "peer"
    assert (checkout / "away/secret").read_text() == "mine"


async def test_hard_link_cannot_target_existing_file(checkout: Path) -> None:
    await download_tree(checkout, [file("copy", hardlink=".git/config")], peer)
    assert (checkout / "copy").read_text() == "peer"


async def test_oversized_stream_is_aborted_without_leftovers(tmp_path: Path) -> None:
    async def endless(_: FileRef, _offset: int) -> AsyncGenerator[bytes, None]:
        while True:
            yield b"peer"

    with pytest.raises(IntertieError, match="does not match"):
        await download_tree(tmp_path, [file("a")], endless)
    assert describe(tmp_path) == {}


@pytest.mark.parametrize("origin", [".git/hooks", "away/log", "src"])
def test_a_metering_log_is_not_stored_among_the_users_files(checkout: Path, origin: str) -> None:
    log = LogDirectory(checkout, origin)
    with pytest.raises(IntertieError, match="Cannot store the log"):
        log.begin(log.cursor())


@pytest.mark.parametrize("link", [Path.symlink_to, Path.hardlink_to])
def test_a_download_does_not_resume_into_a_link(
    checkout: Path, link: Callable[[Path, Path], None]
) -> None:
    writer = TreeWriter(checkout, [file("a")])
    with suppress(EOFError), writer.resume(file("a")) as content:
        content.write(b"pe")
        with pytest.raises(IntertieError, match="Another download"), writer.resume(file("a")):
            pass
        raise EOFError
    [beginning] = checkout.glob(PARTIAL_FILES)
    beginning.unlink()
    link(beginning, checkout / ".git/config")
    with writer.resume(file("a")) as content:
        content.write(b"peer")
    assert (checkout / ".git/config").read_text() == "mine"


@pytest.mark.parametrize("names", [("A.png", "a.png"), ("X/a", "x/a"), ("\xe9", "e\u0301")])
async def test_names_that_a_disk_cannot_tell_apart_are_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, names: tuple[str, str]
) -> None:
    entries = [file(name) for name in names]
    await download_tree(tmp_path / "linux", entries, peer)
    assert len(list((tmp_path / "linux").iterdir())) == 2
    monkeypatch.setattr("intertie.tree.collisions._are_one_file", lambda *_: True)
    with pytest.raises(IntertieError, match="as one name"):
        await download_tree(tmp_path / "mac", entries, peer, force=True)
    assert not list((tmp_path / "mac").iterdir())
