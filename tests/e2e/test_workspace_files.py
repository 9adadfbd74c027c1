"""Files flow from a workspace to tasks, and from tasks to a workspace."""

from collections.abc import AsyncIterator

import pytest

from intertie.base.clock import SystemIds
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.spec import DataItem, Residency, RunSpec, TaskSpec
from tests.e2e.test_workspaces import FILL, Lab
from tests.support.cluster import SMALL, RealCluster, User


@pytest.fixture
async def lab(user: User) -> AsyncIterator[Lab]:
    yield Lab(user.client)
    await user.client.delete_workspace("lab")


def reader(uri: str, script: str = "cat data/d/code") -> TaskSpec:
    run = RunSpec(command=("sh", "-ec", script))
    return TaskSpec(run=run, resources=SMALL, data=(DataItem(name="d", uri=uri),))


async def test_a_task_gets_a_directory_as_it_was_at_the_submission(user: User, lab: Lab) -> None:
    await lab.create()
    await lab.run("mkdir src; echo one > src/code; echo key > private")
    request_id = SystemIds().uuid7()
    task = await user.client.create_task(reader("task:lab/src"), request_id=request_id)
    await lab.run("echo two > src/code")
    repeated = await user.client.create_task(reader("task:lab/src"), request_id=request_id)

    assert repeated.id == task.id
    assert await user.logs(await user.wait(task)) == b"one\n"
    copy = await user.client.find_task("lab.files")
    assert [file.path async for file in user.client.list_outputs(str(copy.name))] == ["src/code"]
    assert copy.checkpoint is not None
    assert copy.checkpoint.is_inherited, "the home must not be stored again"


@pytest.mark.heavy
async def test_resuming_from_a_workspace_runs_its_newest_code(user: User, lab: Lab) -> None:
    workspace = await lab.create()
    await lab.run("echo old > code")
    await user.client.save_checkpoint(str(workspace.task.name))
    for text in ("running", "stopping"):
        await lab.run(f"echo {text} > code")
        if text == "stopping":
            await user.client.stop_workspace("lab")
        task = await user.submit("cat $INTERTIE_CHECKPOINT_DIR/code", resume_from="lab")
        assert await user.logs(await user.wait(task)) == f"{text}\n".encode()


@pytest.mark.heavy
async def test_a_pipeline_reads_a_stopped_and_restricted_home(
    cluster: RealCluster, user: User, lab: Lab
) -> None:
    inside = Residency(within=(cluster.description.regions["region"].jurisdiction,))
    await lab.create(residency=inside)
    await lab.run(f"{FILL}\nmkdir 'a b'; echo zero > 'a b/0'; ln -s ~/empty link")
    await lab.stop()
    for uri, problem in (("task:lab", "name a directory"), ("task:lab/typo", "has no 'typo'")):
        with pytest.raises(IntertieError, match=problem):
            await user.create(reader(uri))
    steps = {
        "task:lab/a b/${INTERTIE_ARRAY_INDEX}": "grep zero data/d",
        "task:lab/a b/0": "grep zero data/d",
        "task:lab/link": "test -s data/d/hard; test -d data/d/inner",
        "task:lab/large": "test $(wc -c < data/d) = 9000000",
        "task:lab/read-only": "test -f data/d/f",
    }
    specs = [changed(reader(*s), name=f"step{i}", array=1) for i, s in enumerate(steps.items())]
    for task in await user.client.create_pipeline(specs):
        ended = await user.wait(task)
        assert ended.state == "SUCCEEDED", ended.message
        assert ended.spec is not None
        assert ended.spec.residency == inside
