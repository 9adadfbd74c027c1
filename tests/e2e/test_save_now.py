"""`task checkpoint --save` stores the current files, long before the interval has passed."""

import asyncio
import json
from pathlib import Path

import pytest

from intertie.errors import IntertieError, Reason
from intertie.model.spec import Gang, RunSpec, TaskSpec
from tests.support.cluster import SMALL, RealCluster, User


async def write(user: User, name: str, text: str, rank: int = 0) -> None:
    script = f'cd "$INTERTIE_CHECKPOINT_DIR"; printf {text} > state-{rank}'
    outputs = [each async for each in user.client.exec(name, ["sh", "-c", script], rank=rank)]
    assert outputs[-1].exit_code == 0, outputs


async def saved_sizes(user: User, name: str) -> list[int]:
    await user.client.save_checkpoint(name, timeout_s=60)
    files = (await user.client.get_checkpoint(name)).files
    return [file.size for file in files if file.path.startswith("state-")]


@pytest.mark.parametrize("nodes", [1, 2])
@pytest.mark.heavy
async def test_all_ranks_are_saved(user: User, nodes: int) -> None:
    task = await user.submit("sleep 600", **({"gang": Gang(nodes=nodes)} if nodes > 1 else {}))
    name = str(task.name)
    await user.wait_running(task)
    with pytest.raises(IntertieError, match="nothing to save"):
        await user.client.save_checkpoint(name, timeout_s=60)
    for text in ("a", "bb"):
        await asyncio.gather(*(write(user, name, text, rank) for rank in range(nodes)))
        assert await saved_sizes(user, name) == [len(text)] * nodes
    assert await saved_sizes(user, name) == [2] * nodes
    with pytest.raises(IntertieError) as caught:
        await user.client.save_checkpoint(name, timeout_s=0.01)
    assert caught.value.reason is Reason.WAIT_TIMED_OUT
    await user.clear()
    with pytest.raises(IntertieError, match="is not running"):
        await user.client.save_checkpoint(name)


async def test_a_workspace_is_saved(cluster: RealCluster, user: User, tmp_path: Path) -> None:
    await user.client.create_workspace(TaskSpec(name="notes", run=RunSpec(), resources=SMALL))
    try:
        name = str((await user.client.wait_for_workspace("notes")).task.name)
        await write(user, name, "new")
        save = ("task", "checkpoint", "--save")
        done = await asyncio.to_thread(cluster.cli, *save, "notes", "--download", tmp_path)
        assert done.returncode == 0, done.stderr
        assert (tmp_path / "state-0").read_text() == "new"
        done = await asyncio.to_thread(cluster.cli, *save, "notes", "-o", "json")
        assert json.loads(done.stdout)["task"] == name
    finally:
        await user.client.delete_workspace("notes")
