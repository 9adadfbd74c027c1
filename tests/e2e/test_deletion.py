"""`task delete` on real processes: what is gone from every disk, and what stays."""

from pathlib import Path

import pytest

from devcluster.layout import JURISDICTION
from intertie.base.clock import SystemIds
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason
from intertie.model.spec import CheckpointSpec, DataItem, Residency
from intertie.model.states import TaskState
from intertie.model.task import Task
from tests.support.canaries import files_with, wait_until_gone
from tests.support.cluster import RealCluster, User

SCRIPT = """echo "log $1"; echo "output $1" > "$INTERTIE_OUTPUT_DIR/own"
    cp shared "$INTERTIE_OUTPUT_DIR/shared"; echo "state $1" > "$INTERTIE_CHECKPOINT_DIR/state" """


async def run_with(user: User, canary: str, directory: Path, **fields: object) -> Task:
    """Run a task with the canary in its command, environment, files and results."""
    (directory / "own").write_text(canary)
    outputs, env = ["own", "shared"], {"CANARY": canary}
    spec = user.spec(SCRIPT, canary, env=env, outputs=outputs, checkpoint=CheckpointSpec())
    (directory / "corpus").mkdir(exist_ok=True)
    (directory / "corpus/large").write_text(canary * 20_000)
    data = (DataItem(name="corpus", uri="file:corpus"),)
    spec = changed(spec, run=changed(spec.run, workdir="."), data=data, **fields)
    spec = await user.client.attach_secrets(spec, {"TOKEN": "a value"})
    task = await user.wait(await user.client.create_task(spec, base=directory))
    assert task.state is TaskState.SUCCEEDED, task.message
    return task


@pytest.mark.parametrize("within", [(), (JURISDICTION,)], ids=["federation", "gateway"])
async def test_delete_removes_everything_except_shared_content(
    cluster: RealCluster, user: User, ids: SystemIds, tmp_path: Path, within: tuple[str, ...]
) -> None:
    first, second, shared = (ids.token_hex(16) for _ in range(3))
    (tmp_path / "shared").write_text(shared)
    task = await run_with(user, first, tmp_path, residency=Residency(within=within))
    array = await run_with(user, second, tmp_path, residency=Residency(within=within), array=2)
    assert files_with(cluster.layout.root, first)

    deleted = cluster.cli("task", "delete", task.id)
    assert (deleted.returncode, deleted.stdout) == (0, f"deleted {task.name}\n"), deleted.stderr
    wait_until_gone(cluster.layout.root, first)
    with pytest.raises(IntertieError) as gone:
        await user.client.get_task(str(task.name))
    assert gone.value.reason is Reason.NOT_FOUND
    member = await user.client.find_task(f"{array.id}[1]")
    await user.client.download_outputs(str(member.name), tmp_path / "out")
    assert (tmp_path / "out" / "shared").read_text() == shared

    with pytest.raises(IntertieError, match="member of an array"):
        await user.client.delete_tasks([str(member.name)])
    await user.client.delete_tasks([str(array.name)])
    wait_until_gone(cluster.layout.root, second)
    wait_until_gone(cluster.layout.root, shared)


async def test_running_task_is_not_deleted(user: User) -> None:
    task = await user.submit("sleep 600")
    with pytest.raises(IntertieError) as refused:
        await user.client.delete_tasks([str(task.name)])
    assert refused.value.reason is Reason.WRONG_STATE
    assert "task cancel" in refused.value.remedy


@pytest.mark.heavy
async def test_unreachable_region_deletes_its_copy_when_it_returns(
    cluster: RealCluster, user: User, ids: SystemIds, tmp_path: Path
) -> None:
    canary = ids.token_hex(16)
    (tmp_path / "shared").write_text("")
    task = await run_with(user, canary, tmp_path)
    cluster.crash("region")
    assert await user.client.delete_tasks([str(task.name)]) == [task.region]
    cluster.crash("federation")
    assert files_with(cluster.layout.process("region"), canary)
    cluster.heal()
    wait_until_gone(cluster.layout.process("region"), canary)
