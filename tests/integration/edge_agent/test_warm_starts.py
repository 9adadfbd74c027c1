"""A real agent fetches only what has changed, and the task sees the files of a cold start."""

import asyncio
import random
import subprocess
from pathlib import Path
from typing import Any

import pytest

from edge_agent.node_disk import chunk_cache
from intertie.model.chunks import CHUNK_BYTES
from intertie.model.spec import DataItem, WorkspaceSpec
from intertie.model.task import CheckpointRef
from serverlib.model.agent_session import PurgeCache
from tests.support.edge_agent_harness import Agent, Site, use_store
from tests.support.stored_trees import put_tree
from tests.support.waiting import eventually

DESCRIBE = (
    "export LC_ALL=C; find d/ -printf '%p %y %l\\n' | sort; "
    "find d/ -type f -printf '%p %T@ %n\\n' | sort; find d/ -type f -exec cksum {} + | sort"
)
FILL = (
    "mkdir -p d/empty; head -c 17000000 /dev/urandom > d/large; ln d/large d/hard; ln -s x d/link; "
    "head -c 500000 /dev/urandom | split -b 5000 - d/small"
)
WAIT = "trap 'save; exit 0' TERM; echo ready; sleep 600 & wait"
EDIT = "echo new | dd of=d/large conv=notrunc; rm d/smallaa; echo new > d/added"


def large_files(directory: Path) -> list[Path]:
    return [path for path in directory.rglob("*") if path.lstat().st_size > 100_000]


def damage(directory: Path) -> None:
    for path in large_files(directory):
        path.chmod(0o644)
        with path.open("r+b") as file:
            file.write(b"rot")


@pytest.mark.parametrize(
    "workspace",
    [None, pytest.param(WorkspaceSpec(), marks=pytest.mark.heavy)],
    ids=["checkpoint", "home"],
)
async def test_a_restore_downloads_only_what_the_node_lacks(
    site: Site, agent: Agent, tmp_path: Path, workspace: WorkspaceSpec | None
) -> None:
    traffic = await use_store(site, str(tmp_path / "store"), tmp_path)
    numbers = iter(range(1, 10))

    async def run(
        task: str, start: CheckpointRef | None, code: str = ":"
    ) -> tuple[Any, bytes, int]:
        """Return the last snapshot, the files and the bytes downloaded."""
        traffic.clear()
        directory = "$HOME" if workspace else "$INTERTIE_CHECKPOINT_DIR"
        # A stopped run that has rewritten only some files would count as an unfinished save.
        ending = "echo ready; save" if code == EDIT else WAIT
        command = site.command(
            f'cd "{directory}"; save() {{ {code}; {DESCRIBE}; }}; {ending}',
            shell=True,
            task=task,
            n=next(numbers),
            checkpoint=start,
            checkpoint_interval_ms=3_600_000,
            workspace=workspace,
        )
        site.region.send("n1", command)
        if ending == WAIT:
            await site.wait_output("n1", command, b"ready")
            site.region.stop_run("n1", command, notice_ms=60_000)
        await site.region.ended(command)
        downloaded = traffic["out"]
        await eventually(lambda: not any(agent.live.directories.runs.iterdir()))
        return site.region.record(command).checkpoint, await site.output(command), downloaded

    task, other = site.task(), site.task().replace("projects/", "projects/other")
    first, written, _ = await run(task, None, FILL)
    assert b"17000000 d/large" in written
    _, restored, downloaded = await run(task, first)
    assert restored == written
    assert downloaded < 10_000

    # Another project shares nothing, so it stands for a run on another node.
    second, edited, downloaded = await run(other, first, EDIT)
    assert downloaded > 17_000_000
    _, restored, downloaded = await run(task, second)
    assert restored == edited
    assert CHUNK_BYTES < downloaded < CHUNK_BYTES + 600_000
    cache = agent.live.directories.cache
    own = cache.glob(f"*{task.rpartition('/')[2]}*")
    assert sum(path.stat().st_size for path in own) < 18_000_000, "old chunks are dropped"

    damage(cache)
    _, restored, downloaded = await run(task, second)
    assert restored == edited
    assert downloaded > 17_000_000

    site.region.send("n1", PurgeCache(tasks=(task, other)))
    await eventually(lambda: not any(cache.iterdir()))


@pytest.mark.heavy
async def test_an_input_is_updated_from_its_last_version(site: Site, tmp_path: Path) -> None:
    agent = site.agent()
    await agent.up()
    traffic = await use_store(site, str(tmp_path / "store"), tmp_path)
    data = tmp_path / "d"
    (data / "empty").mkdir(parents=True)
    rng = random.Random(1)
    for number in range(200):
        (data / str(number)).write_bytes(rng.randbytes(50_000 if number else 5_000_000))
    (data / "hard").hardlink_to(data / "1")
    (data / "link").symlink_to("1")

    async def downloaded_bytes() -> int:
        digest = await put_tree(site.region.blobs.put, data)
        item = DataItem(name="d", uri=f"sha256:{digest}/", size=15_000_000, path="d")
        traffic.clear()
        command = site.command(DESCRIBE, shell=True, data=(item,))
        site.region.send("n1", command)
        local = await asyncio.to_thread(
            subprocess.check_output, ["sh", "-c", DESCRIBE], cwd=tmp_path
        )
        assert await site.output(command) == local
        return traffic["out"]

    assert await downloaded_bytes() > 14_000_000
    (data / "77").unlink()
    assert await downloaded_bytes() < 5_000_000
    damage(agent.live.directories.cache)
    (data / "77").write_text("new")
    assert await downloaded_bytes() > 14_000_000


async def test_a_crash_within_a_save_leaves_the_last_good_one_on_a_slow_disk(
    site: Site, agent: Agent, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(chunk_cache, "_MAX_UNWRITTEN_BYTES", 1)
    traffic = await use_store(site, str(tmp_path / "store"), tmp_path)
    task, saved = site.task(), None
    scripts = ("head -c 17000000 /dev/urandom > m", r"printf 'PK\3\4' > m", ":")
    for n, script in enumerate(scripts, 1):
        code = f"cd $INTERTIE_CHECKPOINT_DIR; {script}; exit 1"
        command = site.command(code, shell=True, task=task, n=n, checkpoint=saved)
        site.region.send("n1", command)
        assert (await site.region.ended(command)).resumed_step == min(n - 1, 1)
        saved = saved or site.region.record(command).checkpoint
        assert traffic["out"] < 10_000
