"""A task that succeeds has the result of an undisturbed run, and keeps it."""

import asyncio
import hashlib
import re
import shlex
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from intertie.base.values import changed
from intertie.model.codes import HoldCode
from intertie.model.spec import CheckpointSpec, DataItem, Gang
from intertie.model.states import TaskState
from intertie.model.task import Task
from tests.e2e.test_checkpoints import cli, evict, output
from tests.support.cluster import SMALL, RealCluster, User, connect, last_run
from tests.support.s3_server import S3Server
from tests.support.waiting import eventually

WAIT_IN_RUN_1 = "[ $INTERTIE_RUN != 1 ] || { echo ready; exec sleep 600; }"
CHECKPOINT = '"$INTERTIE_CHECKPOINT_DIR"'
OUT = '"$INTERTIE_OUTPUT_DIR"'
LARGE_DISK = changed(SMALL, disk=1 << 30)


async def result(user: User, task: Task, directory: Path, run: int = 0) -> dict[str, bytes]:
    name = str(task.name)
    outputs = [each async for each in user.client.list_outputs(name, run=run)]
    paths = await user.client.download_outputs(name, directory, outputs)
    return {str(path.relative_to(directory)): path.read_bytes() for path in paths}


async def wait_until_held(
    user: User, task: Task, code: HoldCode = HoldCode.RESULT_NOT_STORED
) -> Task:
    def has_stopped(task: Task) -> bool:
        return task.is_final or task.state is TaskState.HELD

    held = await user.wait_until(task, has_stopped, "the task is held", 120)
    assert held.held is not None, held.state
    assert held.held.code == code, held.message
    return held


@pytest.mark.parametrize("directory", [OUT, "."])
async def test_parts_with_random_names_come_from_one_run(
    cluster: RealCluster, user: User, tmp_path: Path, directory: str
) -> None:
    part = "seq 50 > $(mktemp part-XXXXXX)"
    task = await user.submit(f"cd {directory}; {part}; {WAIT_IN_RUN_1}; {part}")
    await user.wait_for_log(task, b"ready")
    await evict(cluster, task)
    assert (await user.wait(task)).state is TaskState.SUCCEEDED
    files = await result(user, task, tmp_path / "result")
    assert len(b"".join(files.values()).split()) == 100
    assert len(await result(user, task, tmp_path / "first", run=1)) == 1
    source = DataItem(name="in", uri=f"task:{task.id}", path="in")
    assert await output(user, await user.submit("cat in/* | wc -l", data=(source,))) == ["100"]


async def test_all_that_a_task_writes_is_its_result_except_caches_and_environments(
    user: User, tmp_path: Path
) -> None:
    script = f"""
    mkdir -p .cache .triton env/lib __pycache__ .hydra data {CHECKPOINT}/step-1 {OUT}/_checkpoint
    touch .cache/a .triton/a env/pyvenv.cfg env/lib/a __pycache__/a .netrc data/a $TMPDIR/a
    echo 1 > {OUT}/report; echo 2 > report; echo 3 > .hydra/config; echo 6 > env/scores
    echo 4 > {CHECKPOINT}/step-1/model; echo 5 > {OUT}/_checkpoint/own
    """
    task = await user.wait(await user.submit(script, checkpoint=CheckpointSpec(ignore=("data",))))
    assert (task.state, task.message) == (TaskState.SUCCEEDED, "")
    assert await result(user, task, tmp_path) == {
        "report": b"1\n",
        "_work/report": b"2\n",
        "_work/env/scores": b"6\n",
        "_work/.hydra/config": b"3\n",
        "__checkpoint/step-1/model": b"4\n",
        "_checkpoint/own": b"5\n",
    }


async def test_the_next_step_sees_all_of_many_files(user: User) -> None:
    script = "mkdir big small; (cd big; seq 10001 | xargs touch); (cd small; seq 100 | xargs touch)"
    first = await user.submit(script)
    source = DataItem(name="in", uri=f"task:{first.id}", path="in")
    second = await user.submit("find in/ -type f | wc -l", data=(source,))
    await user.wait(second, 120)
    assert await output(user, second) == ["10101"]


async def test_a_resumed_run_gets_back_outputs_that_match_an_ignored_pattern(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    script = f"""
    mkdir -p shards; touch shards/$INTERTIE_RUN.bin cache-$INTERTIE_RUN.bin; {WAIT_IN_RUN_1}
    ls *.bin
    """
    checkpoint = CheckpointSpec(ignore=("*.bin", "shards"))
    task = await user.submit(script, checkpoint=checkpoint, outputs=["shards/*.bin"])
    await user.wait_for_log(task, b"ready")
    await evict(cluster, task)
    assert await output(user, task) == ["cache-2.bin"]
    assert set(await result(user, task, tmp_path)) == {"shards/1.bin", "shards/2.bin"}


async def test_the_next_step_gets_no_intermediate_files_unless_it_names_them(user: User) -> None:
    first = await user.submit(f"seq 100 > all; split -l 50 all {OUT}/part-; seq 7 > {CHECKPOINT}/a")
    data = (
        DataItem(name="parts", uri=f"task:{first.id}", path="parts"),
        DataItem(name="saved", uri=f"task:{first.id}/_checkpoint", path="saved"),
    )
    second = await user.submit("cat parts/* | wc -l; cat saved/* | wc -l", data=data)
    assert await output(user, second) == ["100", "7"]


async def test_a_result_with_a_secret_is_held_until_its_user_accepts_the_rest(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    spec = user.spec("echo $TOKEN > key; echo $TOKEN,1 > rows.csv; echo 1 > report")
    task = await user.create(await user.client.attach_secrets(spec, {"TOKEN": "hunter3hunter3"}))
    held = await wait_until_held(user, task)
    assert held.message.startswith("'rows.csv' has the value of a secret")
    listing, accept = (each.split() for each in re.findall(r"`intertie ([^`]*)`", held.message))
    assert "work/rows.csv" in await cli(cluster, *listing)
    await cli(cluster, *accept)
    assert (await user.wait(task)).state is TaskState.SUCCEEDED
    assert await result(user, task, tmp_path) == {"report": b"1\n"}


async def test_a_gang_whose_result_is_too_large_is_held_and_the_remedy_works(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    task = await user.submit("truncate -s 40M a b; echo 1 > report", gang=Gang(nodes=2))
    held = await wait_until_held(user, task)
    assert "retention.max_bytes" not in held.message
    (command,) = re.findall(r"`intertie (task rerun [^`]*)`", held.message)
    arguments = shlex.split(command.replace("PATH", "report"))
    again = await user.client.get_task((await cli(cluster, *arguments, "-o", "name")).strip())
    assert (await user.wait(again)).state is TaskState.SUCCEEDED
    assert await result(user, again, tmp_path) == {"report": b"1\n"}


@pytest.mark.heavy
@pytest.mark.timeout(300)
async def test_a_result_with_too_many_files_holds_the_task(user: User) -> None:
    spec = user.spec("mkdir many; cd many; seq 100001 | xargs touch")
    task = await user.create(changed(spec, resources=LARGE_DISK))
    assert "more than 100000 files" in (await wait_until_held(user, task)).message


@pytest.mark.timeout(300)
async def test_a_small_store_keeps_results_and_holds_a_task_whose_result_never_fits(
    new_cluster: Callable[[], RealCluster], tmp_path: Path
) -> None:
    cluster = new_cluster()
    cluster.change("region", "retention", max_bytes="64MiB")
    await asyncio.to_thread(cluster.up, 1)

    def writes(size: str, path: str) -> str:
        return f"head -c {size} /dev/urandom > {path}; sha256sum < {path}"

    async with connect(cluster) as user:

        async def delete(task: Task) -> None:
            await cli(cluster, "task", "delete", task.id, "--yes")
            user.names.remove(str(task.name))

        spec = user.spec(writes("70M", f"{CHECKPOINT}/model"))
        too_large = await user.create(changed(spec, resources=LARGE_DISK))
        held = await wait_until_held(user, too_large)
        assert "the files have 70" in held.message
        assert "retention.max_bytes" in held.message

        first = await user.wait(await user.submit(writes("30M", f"{CHECKPOINT}/model")))
        assert (first.state, first.message) == (TaskState.SUCCEEDED, "")
        second = await user.submit(writes("42M", f"{OUT}/rows"))

        async def waits() -> bool:
            task = await user.client.get_task(str(second.name))
            assert not task.is_final, "it has taken the space of the first result"
            return bool(task.runs) and "The store is full" in str(last_run(task).conditions)

        await eventually(waits, what="the wait for space")
        model = (await result(user, first, tmp_path))["_checkpoint/model"]
        assert hashlib.sha256(model).hexdigest() == (await output(user, first))[0]
        await delete(first)
        assert (await user.wait(second, 120)).state is TaskState.SUCCEEDED
        await delete(second)

        # What an evicted run has left must not keep the result out.
        third = await user.submit(f"{writes('40M', f'{OUT}/rows')}; {WAIT_IN_RUN_1}")
        await user.wait_for_log(third, b"ready")
        await evict(cluster, third)
        assert (await user.wait(third, 120)).state is TaskState.SUCCEEDED
        await delete(third)

        # Neither must the task's own snapshot of an earlier save.
        save = writes("40M", f"{CHECKPOINT}/model")
        fourth = await user.submit(f"{save}; until [ -e $TMPDIR/go ]; do sleep 0.1; done; {save}")
        await user.wait_for_log(fourth, b"-")
        await user.client.save_checkpoint(str(fourth.name))
        await cli(cluster, "task", "exec", fourth.id, "--", "sh", "-c", "touch $TMPDIR/go")
        assert (await user.wait(fourth, 120)).state is TaskState.SUCCEEDED
        model = (await result(user, fourth, tmp_path / "fourth"))["_checkpoint/model"]
        assert hashlib.sha256(model).hexdigest() == (await output(user, fourth))[2]


@pytest.mark.timeout(300)
async def test_a_larger_store_and_a_retry_give_a_held_task_its_result(
    new_cluster: Callable[[], RealCluster], tmp_path: Path
) -> None:
    cluster = new_cluster()
    cluster.change("region", "retention", max_bytes="64MiB")
    await asyncio.to_thread(cluster.up, 2)
    async with connect(cluster) as user:

        async def submit(script: str, nodes: int) -> Task:
            spec = user.spec(script, gang=Gang(nodes=nodes) if nodes > 1 else None)
            return await user.create(changed(spec, resources=LARGE_DISK))

        same = await submit(f"seq 5000000 > {OUT}/model", 2)
        assert (await user.wait(same, 120)).state is TaskState.SUCCEEDED, "it is stored once"
        await cli(cluster, "task", "delete", same.id, "--yes")
        user.names.remove(str(same.name))

        gang = await submit(f"head -c 35M /dev/urandom > {OUT}/part-$INTERTIE_NODE_RANK", 2)
        held_gang = await wait_until_held(user, gang)
        assert "of all ranks" in held_gang.message
        single = await submit(f"head -c 70M /dev/urandom > {CHECKPOINT}/model", 1)
        held = [held_gang, await wait_until_held(user, single)]

        cluster.change("region", "retention", max_bytes="1GiB")
        await asyncio.to_thread(cluster.crash, "region")
        await asyncio.to_thread(cluster.up)
        for task, names in zip(held, ({"part-0", "part-1"}, {"_checkpoint/model"}), strict=True):
            assert "retention.max_bytes" in task.message
            (command,) = re.findall(r"`intertie (task retry [^`]*)`", task.message)
            await cli(cluster, *command.split())
            assert (await user.wait(task, 120)).state is TaskState.SUCCEEDED
            assert set(await result(user, task, tmp_path / task.id)) == names


@pytest.mark.heavy
@pytest.mark.timeout(400)
@pytest.mark.parametrize(("directory", "field"), [(OUT, "uri: "), (CHECKPOINT, "checkpoint.uri")])
async def test_a_result_that_never_fits_reaches_a_bucket_with_the_printed_command(
    new_cluster: Callable[[], RealCluster], tmp_path: Path, directory: str, field: str
) -> None:
    with S3Server(tmp_path / "s3") as s3:

        def allow_s3(_: str, tables: dict[str, Any]) -> dict[str, Any]:
            if "sandbox" in tables:
                tables["sandbox"]["allow_egress"].append(s3.address)
            return tables

        cluster = new_cluster()
        cluster.rewire = allow_s3
        cluster.change("region", "retention", max_bytes="64MiB")
        await asyncio.to_thread(cluster.up, 1)
        async with connect(cluster) as user:
            spec = user.spec(f"head -c 70M /dev/urandom > {directory}/model")
            held = await wait_until_held(
                user, await user.create(changed(spec, resources=LARGE_DISK))
            )
            for name, value in s3.env.items():
                (tmp_path / name).write_text(value)
                await cli(cluster, "secret", "set", name, "--from-file", str(tmp_path / name))
            commands = re.findall(r"`intertie (task rerun [^`]*)`", held.message)
            (command,) = (each for each in commands if field in each)
            command = command.replace("PATH", "model").replace("BUCKET/DIR", "bucket/large")
            secrets = f"run.secrets=[{', '.join(s3.env)}]"
            name = await cli(cluster, *shlex.split(command), "--set", secrets, "-o", "name")
            again = await user.wait(await user.client.get_task(name.strip()), 120)
            assert again.state is TaskState.SUCCEEDED, again.message
            assert sum(len(s3.get(key)) for key in s3.keys("large")) >= 70 << 20
