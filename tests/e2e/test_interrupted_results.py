"""The files of interrupted runs, as seen from the command line."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest

from intertie.base.values import changed
from intertie.model.spec import CheckpointSpec, DataItem, Gang, OutputSpec
from intertie.model.states import TaskState
from intertie.model.task import Task
from tests.e2e.test_checkpoints import CD, cli, evict, output
from tests.support.cluster import RealCluster, User
from tests.support.waiting import eventually

WAIT = "trap 'exit 143' TERM; echo ready; sleep 600 & wait\n"
SHARDS = f"""
cd "$INTERTIE_OUTPUT_DIR"; rank=$INTERTIE_NODE_RANK
echo $INTERTIE_RUN >> rows-$rank
[ $INTERTIE_RUN = 2 ] && exec mv draft-$rank shard-$rank
echo 1 > draft-$rank; echo 1 > "$INTERTIE_CHECKPOINT_DIR/done-$rank"
{WAIT}"""


def task_file(directory: Path, script: str, **fields: Any) -> Path:
    path = directory / "task.yaml"
    run = {"command": ["/bin/sh", "-c", script]}
    path.write_text(
        json.dumps({"run": run, "resources": {"cpu": 0.1, "memory": "64MiB"}, **fields})
    )
    return path


async def download(cluster: RealCluster, to: Path, *arguments: str) -> tuple[dict[str, str], str]:
    """Return the downloaded files without white space, and the warnings."""
    done = await asyncio.to_thread(cluster.cli, "task", *arguments, "--download", to)
    assert done.returncode == 0, done.stderr
    files = (path for path in to.rglob("*") if path.is_file())
    return {str(p.relative_to(to)): "".join(p.read_text().split()) for p in files}, done.stderr


@pytest.mark.heavy
async def test_an_array_member_keeps_the_work_files_of_its_evicted_run(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    script = f"""
    echo $INTERTIE_RUN >> mlflow.db; sleep 1
    [ $INTERTIE_RUN = 2 ] && exit 0
    {WAIT}"""
    file = task_file(tmp_path, script, name="evicted-member", array=1)
    follow = asyncio.create_task(asyncio.to_thread(cluster.cli, "submit", file, "--follow"))

    async def members() -> list[Task]:
        arrays = [t async for t in user.client.list_tasks() if t.display_name == "evicted-member"]
        return [m for array in arrays async for m in user.client.list_members(array) if m.runs]

    (member,) = await eventually(members)
    await user.wait_for_log(member, b"ready")
    await evict(cluster, member)
    assert "the next run starts from the beginning" in (await follow).stderr
    files, _ = await download(cluster, tmp_path / "all", "outputs", member.group)
    assert files == {"0/mlflow.db": "2"}
    files, _ = await download(cluster, tmp_path / "first", "outputs", member.id, "--run", "1")
    assert files == {"mlflow.db": "1"}


async def test_a_model_that_outputs_misses_can_be_downloaded(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    script = "mkdir out; echo weights > a; ln a out/model"
    task = await user.wait(await user.submit(script, outputs=["outputs"]))
    assert "intertie task checkpoint" in task.message
    files, _ = await download(cluster, tmp_path, "checkpoint", task.id, "--path", "work/out")
    assert files == {"work/out/model": "weights"}


async def test_the_tree_of_a_resumed_gang_is_the_result(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    task = await user.submit(SHARDS, gang=Gang(nodes=2))
    await user.wait_for_log(task, b"ready")
    await eventually(lambda: user.logs(task, rank=1))
    await evict(cluster, task)
    await user.wait(task)
    files, _ = await download(cluster, tmp_path / "out", "outputs", task.id)
    assert files == {"rows-0": "12", "rows-1": "12", "shard-0": "1", "shard-1": "1"} | {
        "_checkpoint/done-0": "1",
        "_checkpoint/done-1": "1",
    }
    saved, _ = await download(cluster, tmp_path / "saved", "checkpoint", task.id, "--run", "1")
    assert {"done-0", "outputs/draft-1"} <= saved.keys()
    source = DataItem(name="in", uri=f"task:{task.id}", path="in")
    found = await output(user, await user.submit("find in/ -type f -printf '%P '", data=(source,)))
    assert sorted(found) == ["rows-0", "rows-1", "shard-0", "shard-1"]


@pytest.mark.heavy
async def test_a_result_has_what_the_last_run_made_of_its_restored_files(
    cluster: RealCluster, user: User
) -> None:
    script = f"""
    [ $INTERTIE_RUN = 2 ] && exec mv out/old out/new
    mkdir -p out/old; touch notes; cd out/old; touch $(seq 600)
    {WAIT}"""
    task = await user.submit(script, checkpoint=CheckpointSpec(ignore=("notes",)))
    await user.wait_for_log(task, b"ready")
    await evict(cluster, task)
    await user.wait(task)
    paths = {each.path async for each in user.client.list_outputs(str(task.name))}
    assert paths == {f"out/new/{n}" for n in range(1, 601)}


@pytest.mark.heavy
async def test_the_user_can_choose_a_torn_snapshot_after_the_task_has_resumed(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    script = """
    case $INTERTIE_RUN in
    1) echo good > last.pt; exit 1;;
    2) printf 'PK\\003\\004half' > last.pt; sleep 1; echo ready; sleep 600;;
    3) cat last.pt; echo new > last.pt;;
    esac
    """
    task = await user.wait(await user.submit(CD + script))
    await user.client.retry_task(str(task.name))
    await user.wait_for_log(task, b"ready")
    await evict(cluster, task)
    assert await output(user, task) == ["good"]
    source = f"{task.id}@2:last-disk"
    assert source in await cli(cluster, "task", "show", task.id)
    assert (await cli(cluster, "task", "events", task.id)).count("CHECKPOINT_TORN") == 1
    assert source in (await asyncio.to_thread(cluster.cli, "task", "wait", task.id)).stderr
    files, _ = await download(cluster, tmp_path / "files", "checkpoint", task.id, "--last-disk")
    assert files == {"last.pt": "PK\x03\x04half"}
    file = task_file(tmp_path, CD + "tail -c 4 last.pt; echo")
    assert await cli(cluster, "submit", file, "--follow", "--resume-from", source) == "half\n"


async def test_a_program_that_cannot_load_its_save_is_shown_the_previous_one(
    cluster: RealCluster, user: User
) -> None:
    spec = user.spec(CD + "cat state; grep -qs 2 state || echo $INTERTIE_RUN > state; exit 1")
    task = await user.wait(await user.create(spec))
    for _ in range(2):
        await user.client.retry_task(str(task.name))
        await user.wait(task)
    assert "--previous-checkpoint" in await cli(cluster, "task", "show", task.id)
    resumed = await user.create(changed(spec, resume_from=f"{task.id}@2:previous"))
    assert await output(user, resumed) == ["1"]


@pytest.mark.heavy
async def test_a_token_in_a_git_remote_is_in_no_snapshot_and_git_works_after_a_resume(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    setup = "git init -q repo; git -C repo remote add origin https://$TOKEN@example.com/repo"
    script = f"""
    cd repo; [ $INTERTIE_RUN = 2 ] && git ls-files && exec git remote
    touch save; git add save
    {WAIT}"""
    spec = user.spec(script, checkpoint=CheckpointSpec())
    spec = changed(spec, run=changed(spec.run, setup=setup))
    task = await user.create(await user.client.attach_secrets(spec, {"TOKEN": "canary-token"}))
    await user.wait_for_log(task, b"ready")
    await evict(cluster, task)
    assert await output(user, task) == ["save", "origin"]
    assert "credential: 'repo/.git/config'" in (await user.wait(task)).message
    await cli(cluster, "task", "checkpoint", task.id, "--run", "1", "--download", tmp_path)
    assert (tmp_path / "work/repo/save").exists()
    assert not (tmp_path / "work/repo/.git/config").exists()


@pytest.mark.heavy
@pytest.mark.parametrize("shared", [None, ()])
async def test_a_gang_can_end_with_rank_0_and_keeps_the_outputs_of_the_others(
    cluster: RealCluster, user: User, tmp_path: Path, shared: tuple[str, ...] | None
) -> None:
    script = f"""
    [ $INTERTIE_NODE_RANK = 0 ] && {{
        echo head; until [ -e $TMPDIR/go ]; do sleep 0.1; done; sleep 1; exit
    }}
    echo 1 > result; {WAIT}"""

    async def end_rank_0(gang: Gang) -> Task:
        task = await user.submit(script, gang=gang, outputs=["result"])
        await user.wait_for_log(task, b"head")
        await eventually(lambda: user.logs(task, rank=1))
        await cli(cluster, "task", "exec", task.id, "--", "sh", "-c", "touch $TMPDIR/go")
        return task

    task = await user.wait(await end_rank_0(Gang(nodes=2, shared=shared, end_with_rank0=True)))
    assert (task.state, task.exit_code) == (TaskState.SUCCEEDED, 0)
    assert (await download(cluster, tmp_path, "outputs", task.id))[0] == {"result": "1"}

    async def names_the_option() -> bool:
        return "gang.end_with_rank0" in await cli(cluster, "task", "show", waiting.id)

    waiting = await end_rank_0(Gang(nodes=2, shared=shared))
    await eventually(names_the_option)


@pytest.mark.heavy
@pytest.mark.parametrize("declared", ["repo", "repo/.git/config"])
async def test_a_token_in_a_git_remote_is_an_output_only_by_its_exact_path(
    user: User, declared: str
) -> None:
    script = "git init -q repo; git -C repo remote add origin https://$TOKEN@example.com/repo"
    spec = changed(user.spec(script), outputs=(OutputSpec(path=declared),))
    task = await user.create(await user.client.attach_secrets(spec, {"TOKEN": "canary-token"}))
    ended = await user.wait(task)
    assert ended.state is TaskState.SUCCEEDED
    paths = [each.path async for each in user.client.list_outputs(str(task.name))]
    if declared == "repo":
        assert "repo/.git/HEAD" in paths
        assert "repo/.git/config" not in paths
        assert "not outputs, to protect a credential: 'repo/.git/config'" in ended.message
    else:
        assert paths == [declared]
