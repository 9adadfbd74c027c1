"""Files flow from a workspace to tasks, and from tasks to a workspace."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from intertie.base.clock import SystemIds
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.spec import DataItem, FileRef, Placement, Residency, RunSpec, TaskSpec
from intertie.model.states import TaskState
from intertie.sdk.calls.homes import select_shared
from tests.e2e.test_copies import EAST, WEST, destroy, federation
from tests.e2e.test_workspaces import FILL, Lab
from tests.support.cluster import SMALL, RealCluster, User


@pytest.fixture
async def lab(user: User) -> AsyncIterator[Lab]:
    yield Lab(user.client)
    await user.client.delete_workspace("lab")


def reader(uri: str, script: str = "cat data/d/code") -> TaskSpec:
    run = RunSpec(command=("sh", "-ec", script))
    return TaskSpec(run=run, resources=SMALL, data=(DataItem(name="d", uri=uri),))


async def test_a_task_gets_a_directory_as_it_was_at_the_submission(
    cluster: RealCluster, user: User, lab: Lab, caplog: pytest.LogCaptureFixture
) -> None:
    await lab.create()
    await lab.run("mkdir src; echo one > src/code; echo $((6*7))-private > private")
    await lab.run("cp private src/.env; ln -s ../private src/link")
    request_id = SystemIds().uuid7()
    spec = reader("task:lab/src", "cat data/d/code; ls -A data/d")
    task = await user.client.create_task(spec, request_id=request_id)
    assert (await user.client.create_task(spec, request_id=request_id)).id == task.id
    await lab.run("echo two > src/code")

    assert await user.logs(await user.wait(task)) == b"one\ncode\nlink\n"
    assert (task.waits_for, task.producers) == ((), ())
    for notice in ("'src/.env'", "'link' -> '../private'"):
        assert notice in caplog.text
    blobs = cluster.layout.process("federation").rglob("blobs/**/*")
    uploaded = [blob.read_bytes() for blob in blobs if blob.is_file()]
    assert any(b"../private" in data for data in uploaded)
    assert not any(b"42-private" in data for data in uploaded)


@pytest.mark.parametrize("target", ["/etc", "..", ".", "/intertie/checkpoint", "link", "missing"])
def test_a_link_shares_only_a_path_within_the_home(target: str) -> None:
    home = [FileRef(path="link", symlink=target), FileRef(path="etc", directory=True)]
    with pytest.raises(IntertieError, match="has no 'link'"):
        select_shared(home, "link", "data[0].uri")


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
    for uri, problem in (
        ("task:lab", "name a directory"),
        ("task:lab/typo", "has no 'typo'"),
        ("task:lab/${INTERTIE_RANK}", "cannot have a variable"),
    ):
        with pytest.raises(IntertieError, match=problem):
            await user.create(reader(uri))
    steps = {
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


@pytest.mark.heavy
@pytest.mark.parametrize("is_restricted", [False, True])
async def test_a_workspace_reads_outputs_and_gets_others_at_a_start(
    cluster: RealCluster, user: User, lab: Lab, is_restricted: bool
) -> None:
    area = cluster.description.regions["region"].jurisdiction
    fit = "echo {} > $INTERTIE_OUTPUT_DIR/model"
    first = await user.wait(await user.client.create_task(user.spec(fit.format("one"), name="fit")))
    data = reader("task:fit/model").data
    await lab.create(data=data, residency=Residency(within=(area,) * is_restricted))
    assert await lab.run('cp "$INTERTIE_DATA_D" kept; cat kept') == b"one\n"

    await user.wait(await user.submit(fit.format("two"), name="fit"))
    if is_restricted:
        await lab.stop()
    inputs = "data=[{name: d, uri: 'task:fit/model'}, {name: e, uri: 'task:fit'}]"
    refused = cluster.cli("workspace", "start", "lab", "--set", inputs.replace("fit'", "lab/kept'"))
    assert "Only a new task" in refused.stderr
    started = cluster.cli("workspace", "start", "lab", "--set", inputs, "--set=run.env.TEAM=x")
    assert started.returncode == 0, started.stderr
    if not is_restricted:
        await lab.stop()
        await lab.start()
    assert await lab.run('cat "$INTERTIE_DATA_D" "$INTERTIE_DATA_E/model"') == b"two\ntwo\n"
    assert await lab.run("echo $TEAM") == b"x\n"
    await user.client.delete_tasks([str(first.name)])


@pytest.mark.heavy
async def test_a_service_reads_a_step_by_name_but_is_no_input_itself(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    for text in ("worse", "better"):
        script = f"echo {text} > $INTERTIE_OUTPUT_DIR/best"
        await user.wait(await user.submit(script, name="evaluate"))
    file = tmp_path / "service.yaml"
    file.write_text("""
name: best
kind: service
run: {shell: true, command: "grep better data/d && exec python3 -m http.server 8000"}
resources: {cpu: 0.5, memory: 128MiB, disk: 64MiB}
service: {port: 8000}
data: [{name: d, uri: "task:evaluate/best"}]
""")
    deployed = cluster.cli("service", "deploy", file)
    assert deployed.returncode == 0, deployed.stderr
    for uri in ("task:best", "task:best/model"):
        with pytest.raises(IntertieError, match="best is a service"):
            await user.create(reader(uri))
    await user.client.delete_service("best")


@pytest.mark.heavy
@pytest.mark.timeout(600)
async def test_another_region_gets_the_directory_but_not_from_an_unreachable_home() -> None:
    async with federation(WEST, EAST) as (cluster, user):
        lab = Lab(user.client)
        workspace = await lab.create(placement=Placement(only=("west",)))
        await lab.run("mkdir src; echo one > src/code")
        spec = changed(reader("task:lab/src"), placement=Placement(only=("east",)))
        assert await user.logs(await user.wait(await user.create(spec))) == b"one\n"

        await lab.run("echo two > src/code")
        await asyncio.to_thread(destroy, cluster, "west")
        await user.wait_until(workspace.task, lambda t: t.state is TaskState.UNKNOWN, "a loss", 120)
        for each in (spec, changed(spec, data=(), resume_from="lab")):
            with pytest.raises(IntertieError, match="may have old files"):
                await user.create(each)
