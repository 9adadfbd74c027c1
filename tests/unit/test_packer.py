"""Packing a directory and unpacking it gives the same directory, and moves only what is new."""

import os
import random
from pathlib import Path

import pytest

from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.chunks import CHUNK_BYTES, ZERO_CHUNK
from intertie.model.manifest import Manifest, decode_manifest, encode_manifest
from intertie.model.spec import FileRef
from intertie.tree.contents import TreeContents
from intertie.tree.packer import SMALL_BYTES, Listed, Packer, PackMemo, plan_tree
from intertie.tree.reader import RefusedError, TreeReader, directory_entry
from intertie.tree.sources import Bytes
from intertie.tree.writer import TreeWriter, restore_order


class Store:
    def __init__(self) -> None:
        self.blobs: dict[str, bytes] = {}
        self.memo: PackMemo = {}
        self.sent = 0

    async def send(self, blob: Bytes) -> None:
        self.blobs[blob.sha256] = blob.data
        self.sent += blob.size

    async def read(self, sha256: str, _size: int) -> bytes:
        return self.blobs[sha256]

    async def pack(self, root: Path) -> Manifest:
        self.sent = 0
        plan = plan_tree((Listed(entry, "1") for entry in listing(root)), self.memo)
        self.memo = plan.memo
        tree = await Packer(TreeReader(root), self.send).pack(plan)
        assert self.sent + tree.manifest.size <= plan.new_bytes
        again = {blob.sha256: blob.read(0, blob.size) for blob in tree.sources()[:-1]}
        assert again == {sha256: self.blobs[sha256] for sha256 in tree.blobs}
        return decode_manifest(tree.manifest.data)


def listing(root: Path) -> tuple[FileRef, ...]:
    """List a tree as a snapshot does: each directory has its mode and time."""
    entries = {entry.path: entry for entry in TreeReader(root).scan().entries}
    for directory in filter(Path.is_dir, root.rglob("*")):
        path = directory.relative_to(root).as_posix()
        entries[path] = directory_entry(path, directory.stat())
    return tuple(entries[path] for path in sorted(entries))


async def test_a_tree_comes_back_exactly(tmp_path: Path) -> None:
    source, target = tmp_path / "source", tmp_path / "target"
    (source / "d/empty").mkdir(parents=True)
    target.mkdir()
    for size in (0, 1, SMALL_BYTES, SMALL_BYTES + 1, CHUNK_BYTES, CHUNK_BYTES + 1):
        (source / f"d/{size}").write_bytes(random.Random(size).randbytes(size))
        (source / f"link-{size}").hardlink_to(source / f"d/{size}")
    (source / "symlink").symlink_to("d/1")
    with (source / "sparse").open("wb") as file:
        os.pwrite(file.fileno(), b"data", CHUNK_BYTES + 5000)
        file.truncate(3 * CHUNK_BYTES)
    (source / "d").chmod(0o710)
    store, contents = Store(), TreeContents()
    manifest = await store.pack(source)
    assert Bytes(store.blobs.pop(ZERO_CHUNK)).sha256 == ZERO_CHUNK
    assert min(file.size for file in manifest.files) == SMALL_BYTES + 1

    writer = TreeWriter(target, await contents.add(manifest, store.read))
    await contents.unpack(writer)
    writer.finish()

    assert listing(target) == listing(source)
    assert (target / "sparse").stat().st_blocks * 512 < SMALL_BYTES
    for entry in writer.files:
        data = (source / entry.path).read_bytes()
        assert (target / entry.path).read_bytes() == data
        assert b"".join([piece async for piece in contents.read(entry, 1)]) == data[1:]


async def test_a_new_file_costs_one_bundle(tmp_path: Path) -> None:
    for number in range(100):
        (tmp_path / str(number)).write_bytes(random.Random(number).randbytes(100_000))
    store = Store()
    before = await store.pack(tmp_path)
    (tmp_path / "50a").write_text("new")
    (new,) = set((await store.pack(tmp_path)).bundles) - set(before.bundles)
    assert len(before.bundles) > 2
    assert store.sent == new.size + new.index_size


@pytest.mark.parametrize("size", [1, SMALL_BYTES + 1])
async def test_no_file_may_change_after_it_was_listed(tmp_path: Path, size: int) -> None:
    (tmp_path / "f").write_bytes(b"x" * size)
    plan = plan_tree(map(Listed, listing(tmp_path)))
    (tmp_path / "f").write_bytes(b"x" * (size + 1))
    with pytest.raises(RefusedError, match="'f' changed"):
        await Packer(TreeReader(tmp_path)).pack(plan)


def test_the_order_of_changes_is_kept(tmp_path: Path) -> None:
    times = {"a": 3, "b": 1, "c": 2}
    for name in times:
        (tmp_path / name).touch()
    entries = listing(tmp_path)
    restore_order(tmp_path, plan_tree(Listed(e, ctime_ns=times[e.path]) for e in entries).order)
    a, b, c = ((tmp_path / name).stat().st_ctime_ns for name in times)
    assert b < c < a
    assert listing(tmp_path) == entries


async def test_hostile_manifests_are_refused(tmp_path: Path) -> None:
    (tmp_path / "f").write_text("data")
    store = Store()
    (bundle,) = (await store.pack(tmp_path)).bundles
    huge = FileRef(path="f", sha256=bundle.sha256, size=1 << 60)
    for manifest, message in [
        (Manifest(bundles=(changed(bundle, size=3),)), "its files' size"),
        (Manifest(bundles=(changed(bundle, index_size=1),)), "stated 1 bytes"),
        (Manifest(bundles=(changed(bundle, size=CHUNK_BYTES + 1),)), "sizes up to"),
        (Manifest(bundles=(changed(bundle, index="../x"),)), "needs digests"),
        (Manifest(bundles=(bundle,) * 3), "more than 2 files"),
        (Manifest(files=(huge,)), "not the chunks"),
        (Manifest(order=("../x",)), "relative paths"),
    ]:
        with pytest.raises(IntertieError, match=message):
            await TreeContents().add(decode_manifest(encode_manifest(manifest)), store.read, 2)
