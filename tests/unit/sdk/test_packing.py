"""Packing a spec, which replaces local paths with digests."""

import hashlib
import os
import random
from pathlib import Path
from unittest.mock import patch

import pytest

from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.chunks import CHUNK_BYTES
from intertie.model.inputs import uploaded_trees
from intertie.model.spec import DataItem, FileRef, RunSpec, TaskSpec
from intertie.sdk import digest_cache
from intertie.sdk.calls.packing import pack
from intertie.sdk.calls.upload import read_if_small
from tests.support.stored_trees import read_tree
from tests.support.waiting import eventually_sync


def make_task(**run: object) -> TaskSpec:
    return TaskSpec(run=RunSpec(command=("true",), **run))  # type: ignore[arg-type] # as RunSpec has it


async def test_workdir_becomes_one_tree(tmp_path: Path) -> None:
    (tmp_path / "work").mkdir()
    (tmp_path / "work" / "b.py").write_text("b")
    (tmp_path / "work" / "a.sh").write_text("a")
    packed = pack(make_task(workdir="work"), tmp_path)
    assert packed.spec.run.workdir == ""
    blobs = {hashlib.sha256(data).hexdigest(): data for data in read_if_small(packed.blobs) or ()}

    async def read(sha256: str, _size: int) -> bytes:
        return blobs[sha256]

    (tree,) = packed.spec.run.files
    assert await read_tree(read, tree.sha256) == {"a.sh": b"a", "b.py": b"b"}
    assert pack(packed.spec, tmp_path).spec == packed.spec


def test_a_changed_large_file_has_one_new_chunk(tmp_path: Path) -> None:
    (tmp_path / "work").mkdir()
    (tmp_path / "work/model").write_bytes(random.Random(1).randbytes(CHUNK_BYTES + 1))
    data = (DataItem(name="a", uri="file:work"), DataItem(name="b", uri="file:work/model"))
    spec = changed(make_task(workdir="work"), data=data)
    before = {ref.sha256 for ref in pack(spec, tmp_path).blobs}
    with (tmp_path / "work/model").open("ab") as file:
        file.write(b"x")
    after = pack(spec, tmp_path)
    known = before | uploaded_trees(after.spec)
    assert {ref.size for ref in after.blobs if ref.sha256 not in known} == {2}


@pytest.mark.parametrize("path", ["data", "data/d"])
def test_an_input_may_not_replace_an_uploaded_file(tmp_path: Path, path: str) -> None:
    (tmp_path / "data").touch()
    item = DataItem(name="d", uri="s3://bucket/d", path=path)
    with pytest.raises(IntertieError, match=r"data\[0\]\.path"):
        pack(changed(make_task(workdir="."), data=(item,)), tmp_path)


def test_listed_file_overrides_workdir_file(
    tmp_path: Path,
) -> None:
    (tmp_path / "work").mkdir()
    (tmp_path / "work" / "x").write_text("old")
    (tmp_path / "x").write_text("new")
    packed = pack(make_task(workdir="work", files=(FileRef(path="x"),)), tmp_path)
    (ref,) = packed.spec.run.files
    assert ref.sha256 == hashlib.sha256(b"new").hexdigest()


def test_file_with_digest_is_not_uploaded(tmp_path: Path) -> None:
    ref = FileRef(path="weights", sha256="ab" * 32, size=5)
    packed = pack(make_task(files=(ref,)), tmp_path)
    assert packed.spec.run.files == (ref,)
    assert packed.blobs == {}


def test_missing_file_error_names_field(tmp_path: Path) -> None:
    with pytest.raises(IntertieError, match=r"run\.files\[0\]\.path"):
        pack(make_task(files=(FileRef(path="nowhere"),)), tmp_path)


def test_path_outside_directory_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(IntertieError, match=r"\.\."):
        pack(make_task(files=(FileRef(path="../secret"),)), tmp_path)


def test_local_data_becomes_blob_with_size(tmp_path: Path) -> None:
    (tmp_path / "corpus.bin").write_bytes(b"words")
    here = DataItem(name="corpus", uri="file:corpus.bin", at=("eu",))
    there = DataItem(name="base", uri=f"sha256:{'ab' * 32}", size=7)
    packed = pack(changed(make_task(), data=(here,), model_weights=(there,)), tmp_path)
    digest = hashlib.sha256(b"words").hexdigest()
    assert packed.spec.data == (changed(here, uri=f"sha256:{digest}", size=5),)
    assert packed.spec.model_weights == (there,)
    assert [(ref.sha256, Path(str(file)).name) for ref, file in packed.blobs.items()] == [
        (digest, "corpus.bin")
    ]


def test_missing_local_data_error_names_field(tmp_path: Path) -> None:
    item = DataItem(name="corpus", uri="file:corpus.bin")
    with pytest.raises(IntertieError, match=r"data\[0\]\.uri"):
        pack(changed(make_task(), data=(item,)), tmp_path)


def test_unchanged_files_are_not_read_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    (tmp_path / "work").mkdir()
    for number in range(300):
        (tmp_path / f"work/{number}").write_text(f"{number:04}")
    spec = changed(make_task(workdir="work"), data=(DataItem(name="d", uri="file:work"),))

    def reads_files() -> bool:
        with patch("os.pread", wraps=os.pread) as read:
            warm = pack(spec, tmp_path).spec
        with patch.dict(os.environ, XDG_CACHE_HOME=os.devnull):
            assert warm == pack(spec, tmp_path).spec
        return read.called

    monkeypatch.setattr(digest_cache, "RECENT_NS", 10**15)
    assert [reads_files(), reads_files()] == [True, True], "recent files are not remembered"
    monkeypatch.setattr(digest_cache, "RECENT_NS", 20_000_000)
    eventually_sync(lambda: not reads_files())
    file = tmp_path / "work/7"
    before = file.stat()
    file.write_text("same")
    os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert reads_files()
    eventually_sync(lambda: not reads_files())
    for index in (tmp_path / "cache/intertie/digests").iterdir():
        index.write_bytes(index.read_bytes().replace(b"a", b"b"))
    assert reads_files()
