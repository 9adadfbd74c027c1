"""The directory cache: sharing, eviction, pins and restarts."""

import asyncio
import os
import shutil
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from edge_agent.domain.events import RunKey
from edge_agent.node_disk import tree_scan
from edge_agent.node_disk.chunk_cache import ChunkCache, ChunkOwner
from edge_agent.node_disk.directories import LOGS, Directories
from edge_agent.node_disk.directory_cache import DirectoryCache, DirectorySpec
from edge_agent.node_disk.steps import StagingContext
from edge_agent.node_disk.trees import RunTrees, remove_tree
from edge_agent.supervisor.machine.walk import walk
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.token import Epoch, Token
from tests.support.edge_agent import TASK, CoreHarness
from tests.support.waiting import eventually

MIB = 1 << 20
TASK_ID = TASK.rpartition("/")[2]
OTHER_ID = f"{TASK_ID[:-4]}beef"
USER_CACHE = DirectorySpec("run.caches[0]", ["cache"])
LAYER = DirectorySpec("run.image", ["x"], is_sealed=True)


class Node:
    def __init__(self, state: Path) -> None:
        self.directories = Directories(state, None)
        self.directories.prepare()
        self.builds = self._runs = 0
        self.restart("boot-1")

    def restart(self, boot_id: str) -> None:
        self.cache = DirectoryCache(self.directories, 2 * MIB, boot_id)
        self.cache.load()

    def run(self, project: str = "vision", task_id: str = TASK_ID) -> StagingContext:
        self._runs += 1
        task = f"projects/{project}/tasks/{task_id}"
        key = RunKey(task, Token(Epoch(1, 1), self._runs))
        return StagingContext(
            command=changed(
                CoreHarness().command(), task=task, token=key.token, cache_keys={"data[0]": "tag"}
            ),
            directories=RunTrees(self.directories).create(key, 0),
            uid=None,
            progress=lambda _: None,
        )

    async def get(self, run: StagingContext, name: str, *, shared: bool = False) -> Path:
        async def build(directory: Path) -> None:
            self.builds += 1
            await asyncio.to_thread((directory / name).write_bytes, bytes(MIB))

        return await self.cache.get(run, DirectorySpec("data[0]", [name], is_shared=shared), build)


@pytest.fixture
def node(tmp_path: Path) -> Node:
    return Node(tmp_path / "state")


async def test_runs_of_one_project_share_one_build(node: Node) -> None:
    first, second = await asyncio.gather(node.get(node.run(), "x"), node.get(node.run(), "x"))
    assert (first, node.builds) == (second, 1)
    assert await node.get(node.run("speech"), "x") != first


async def test_shared_entry_serves_all_projects(node: Node) -> None:
    paths = {
        await node.get(node.run(project), "x", shared=True) for project in ("vision", "speech")
    }
    assert len(paths) == 1


async def test_only_unpinned_entries_are_evicted_even_after_a_restart(node: Node) -> None:
    old, young = node.run(), node.run()
    kept, evicted = await node.get(old, "x"), await node.get(young, "y")
    node.restart("boot-1")
    with pytest.raises(IntertieError, match=r"data\[0\]: needs 1.0MiB") as caught:
        await node.get(node.run(), "z")
    assert caught.value.reason is Reason.CACHE_FULL
    assert len(list(node.directories.trees.iterdir())) == 2
    remove_tree(young.directories.root)
    await node.get(node.run(), "z")
    assert (kept.exists(), evicted.exists()) == (True, False)


async def test_a_run_may_be_removed_while_its_pins_are_read(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    ended = node.run()
    kept = await node.get(node.run(), "x")
    await node.get(ended, "y")
    logs, scandir = Path(ended.directories.root, LOGS), os.scandir

    def remove_and_scan(path: Any) -> Any:
        if not isinstance(path, int) and Path(path) == logs:
            monkeypatch.undo()
            shutil.rmtree(ended.directories.root)
        return scandir(path)

    monkeypatch.setattr(os, "scandir", remove_and_scan)
    await node.get(node.run(), "z")
    assert (kept.exists(), logs.exists()) == (True, False)


async def test_reboot_keeps_only_synced_entries(node: Node) -> None:
    paths = [await node.get(node.run(), name) for name in "xy"]
    await eventually(lambda: all((p.parent / "synced").exists() for p in paths), 120)
    (paths[1].parent / "synced").unlink()
    node.restart("boot-2")
    assert [path.exists() for path in paths] == [True, False]


@pytest.mark.parametrize("resume", [True, False])
async def test_failed_build_is_kept_only_to_resume(node: Node, resume: bool) -> None:
    found = []

    async def build(directory: Path) -> None:
        found.append((directory / "part").exists())
        (directory / "part").write_text("begun")
        raise error(Reason.UNREACHABLE, "lost")

    for _ in range(2):
        with pytest.raises(IntertieError, match="lost"):
            await node.cache.get(
                node.run(), DirectorySpec("data[0]", ["x"], is_resumable=resume), build
            )
        node.restart("boot-1")
    assert found == [False, resume]
    assert any(node.directories.trees.iterdir()) == resume


async def test_the_build_of_a_deleted_task_goes_with_its_last_run(node: Node) -> None:
    async def build(directory: Path) -> None:
        await asyncio.to_thread((directory / "code").touch)

    builder, user = node.run(), node.run(task_id=OTHER_ID)
    for run in (builder, user):
        path = await node.cache.get(
            run, DirectorySpec("run.python", ["x"], owner=run.command.task), build
        )
    unrelated = await node.get(builder, "y")
    remove_tree(builder.directories.root)
    node.cache.discard([builder.command.task])
    assert path.exists()
    node.restart("boot-1")
    remove_tree(user.directories.root)
    node.cache.discard()
    await eventually(lambda: list(node.directories.trees.iterdir()) == [unrelated.parent])


def test_removal_does_not_follow_a_link_that_a_build_left(tmp_path: Path) -> None:
    (tmp_path / "host").mkdir()
    (tmp_path / "host/key").touch(0o400)
    (tmp_path / "build").symlink_to("host")
    remove_tree(str(tmp_path / "build"))
    assert not (tmp_path / "build").is_symlink()
    assert (tmp_path / "host/key").stat().st_mode & 0o777 == 0o400


async def build_with_packages(
    node: Node, fill: Callable[[Path, Path], Awaitable[None]], task_id: str = TASK_ID
) -> Path:
    """Build a new entry for a run that then ends. `fill` gets the package cache first."""
    run = node.run(task_id=task_id)
    node.builds += 1

    async def build(built: Path) -> None:
        spec = DirectorySpec("run.python", ["packages"], owner=run.command.task, is_private=True)
        async with node.cache.write(run.command, spec) as (path, _):
            await fill(path, built)
            with suppress(IntertieError):
                await node.cache.commit(path, MIB + 1)

    spec = DirectorySpec("run.python", [str(node.builds)], family=["packages"])
    built = await node.cache.get(run, spec, build)
    remove_tree(run.directories.root)
    return built


async def add_package(node: Node, name: str, size: int = 1, task_id: str = TASK_ID) -> list[str]:
    """Add a file to the package cache, and return the names that it had before."""
    found: list[str] = []

    async def fill(path: Path, _: Path) -> None:
        found.extend(await asyncio.to_thread(os.listdir, path))
        (path / name).write_bytes(bytes(size))

    await node.cache.evict(await build_with_packages(node, fill, task_id))
    return sorted(found)


async def link(node: Node, names: str) -> Path:
    """Build an entry with links to cached files of a quarter MiB, one for each letter."""

    async def fill(path: Path, built: Path) -> None:
        for name in names:
            if not (path / name).exists():
                (path / name).write_bytes(bytes(MIB // 4))
            (built / name).hardlink_to(path / name)

    return await build_with_packages(node, fill)


@pytest.mark.parametrize("order", [(0, 1, 2, 3), (3, 2, 1, 0), (2, 0, 3, 1)])
async def test_linked_files_count_once_until_their_last_entry_goes(
    node: Node, order: tuple[int, ...]
) -> None:
    entries = [await link(node, names) for names in ("ab", "c", "bcd")]
    entries += set(node.directories.trees.glob("*/content")).difference(entries)
    node.restart("boot-1")
    for index in order:
        names = {path.name for path in node.directories.trees.glob("*/content/*")}
        assert node.cache.used_bytes() == len(names) * MIB // 4
        await node.cache.evict(entries[index])


async def test_a_build_cannot_hide_data_or_privileges_in_an_earlier_entry(node: Node) -> None:
    async def fill(path: Path, _: Path) -> None:
        (path / "a").write_bytes(bytes(MIB))
        (path / "a").chmod(0o4755)
        (path / "a").unlink()

    earlier = await link(node, "a")
    assert await node.cache.find(node.run(), DirectorySpec("run.python", ["1"]))
    await build_with_packages(node, fill)
    assert node.cache.used_bytes() == MIB
    assert (earlier / "a").stat().st_mode & 0o7777 == 0o755


async def test_only_the_last_unused_entries_stay_linked(node: Node) -> None:
    entries = [await link(node, "a") for _ in range(10)]
    assert [each.exists() for each in entries] == [False] + [True] * 9


async def test_a_package_cache_is_kept_within_its_limit_and_the_caches(node: Node) -> None:
    await add_package(node, "a")
    node.restart("boot-1")
    assert await add_package(node, "large", MIB) == ["a"]
    assert await add_package(node, "b") == []
    await node.get(node.run(), "x")
    await node.get(node.run(), "y")
    assert await add_package(node, "c") == []


async def test_a_crash_removes_a_half_written_version(node: Node) -> None:
    await write_version(node, "a", 1)
    async with node.cache.write(node.run().command, USER_CACHE) as (draft, _):
        assert (draft / "a").exists()
        node.restart("boot-1")
        assert not any(node.directories.trees.iterdir())


async def test_summary_has_what_the_last_builder_of_a_name_uses(node: Node) -> None:
    await node.get(node.run(), "old")
    run = node.run()
    await node.get(run, "new")
    assert node.cache.summary() == {"tag": MIB}
    await node.get(run, "old")
    assert node.cache.summary() == {"tag": 2 * MIB}


async def test_a_package_cache_is_deleted_with_any_of_its_tasks(node: Node) -> None:
    await add_package(node, "a")
    await add_package(node, "b", task_id=OTHER_ID)
    node.cache.discard([node.run().command.task])
    assert await add_package(node, "c") == []

    async def delete_task(path: Path, _: Path) -> None:
        node.cache.discard([node.run().command.task])
        assert (path / "c").exists()

    await build_with_packages(node, delete_task, OTHER_ID)
    await eventually(lambda: not list(node.directories.trees.glob(".*")))
    assert not any(node.directories.trees.glob("*/content/c"))


async def write_version(node: Node, name: str, size: int, task_id: str = TASK_ID) -> None:
    command = node.run(task_id=task_id).command
    async with node.cache.write(command, replace(USER_CACHE, owner=command.task)) as (draft, _):
        (draft / name).unlink(missing_ok=True)
        (draft / name).write_bytes(bytes(size))
        await node.cache.commit(draft, MIB)


async def test_versions_count_shared_files_once_and_share_a_limit(node: Node) -> None:
    await write_version(node, "model", 600_000)
    readers = [node.run() for _ in range(4)]
    for reader in readers:
        await node.cache.find(reader, USER_CACHE)
        await write_version(node, "lock", 1)
    node.restart("boot-1")
    with pytest.raises(IntertieError, match="has space for only"):
        await write_version(node, "model", 600_000)
    # Evicting the first version does not free the file that the others share.
    remove_tree(readers[0].directories.root)
    async with node.cache.write(node.run("speech").command, LAYER) as (other, _):
        await node.cache.reserve(other, MIB, 0)
        with pytest.raises(IntertieError, match="has space for only"):
            await node.cache.reserve(other, MIB + 600_000, 0)


async def test_new_runs_do_not_get_the_version_of_a_deleted_task(node: Node) -> None:
    await write_version(node, "secret", 1)
    reader = node.run(task_id=OTHER_ID)
    old = await node.cache.find(reader, USER_CACHE)
    assert old is not None
    node.cache.discard([node.run().command.task])
    node.restart("boot-1")
    assert await node.cache.find(node.run(task_id=OTHER_ID), USER_CACHE) is None
    await write_version(node, "other", 1, OTHER_ID)
    assert (old[0] / "secret").exists()
    remove_tree(reader.directories.root)
    new = await node.cache.find(node.run(task_id=OTHER_ID), USER_CACHE)
    assert new is not None
    assert [path.name for path in new[0].iterdir()] == ["other"]
    node.cache.discard()
    assert not old[0].exists()


async def sealed_entry(run: StagingContext, cache: DirectoryCache) -> Path:
    async def build(directory: Path) -> None:
        (directory / "file").touch()

    return await cache.get(run, LAYER, build)


async def test_waiters_share_a_check_and_a_later_start_notices_damage(node: Node) -> None:
    run = node.run()
    content = await sealed_entry(run, node.cache)
    with mock.patch.object(tree_scan, "walk", wraps=walk) as scans:
        starts = [node.cache.find(run, LAYER) for _ in range(64)]
        assert all(await asyncio.gather(*starts))
    assert scans.call_count == 2
    (content / "damage").touch()
    assert await node.cache.find(run, LAYER) is None


@pytest.mark.parametrize("damage", [Path.unlink, lambda path: path.write_text("wrong")])
async def test_damaged_entry_is_replaced_once(node: Node, damage: Callable[[Path], object]) -> None:
    first = await node.get(node.run(), "x")
    damage(first / "x")
    second = await node.get(node.run(), "x")
    assert (second / "x").read_bytes() == bytes(MIB)
    assert first.exists()  # Its run still uses it.
    node.restart("boot-1")
    assert (await node.get(node.run(), "x"), node.builds) == (second, 2)


async def test_nothing_is_evicted_for_an_entry_that_cannot_fit(node: Node) -> None:
    async def build(draft: Path) -> None:
        await node.cache.reserve(draft, MIB, missing=1 << 60)

    run = node.run()
    chunks = node.cache.chunks = ChunkCache(node.directories.cache, MIB)
    chunks.put(ChunkOwner(TASK), "0" * 64, b"data")
    await chunks.trim()
    with pytest.raises(IntertieError) as refused:
        await node.cache.get(run, LAYER, build)
    assert refused.value.reason is Reason.CACHE_FULL
    assert chunks.used_bytes
