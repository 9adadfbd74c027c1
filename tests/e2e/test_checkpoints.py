"""Checkpoint directories survive evictions, failures and resubmission, on real processes."""

import asyncio
import hashlib
import json
import os
import shutil
from pathlib import Path

import pytest

from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.formats.specfile import parse_spec
from intertie.model.lending import Quantity
from intertie.model.money import Money
from intertie.model.retry import RetryLimits
from intertie.model.spec import (
    Budget,
    CheckpointSpec,
    Estimate,
    Residency,
)
from intertie.model.states import FailureClass, Outcome, TaskState
from intertie.model.task import Task
from intertie.sdk.pool import PoolClient
from tests.support.cluster import LARGE, RealCluster, User
from tests.support.waiting import eventually

CD = 'cd "$INTERTIE_CHECKPOINT_DIR"\n'
OFTEN = CheckpointSpec(interval=200, settle=300)


async def evict(cluster: RealCluster, task: Task) -> None:
    async with PoolClient.from_context("dev", config=cluster.layout.context_file) as pool:
        await pool.evict_run(str(task.name), "test")


async def cli(cluster: RealCluster, *arguments: str | Path) -> str:
    done = await asyncio.to_thread(cluster.cli, *arguments)
    assert done.returncode == 0, done.stderr
    return done.stdout


async def output(user: User, task: Task, rank: int = 0) -> list[str]:
    """Wait for the task to end and return the words of its last run's standard output."""
    await user.wait(task)
    return (await user.logs(task, rank=rank)).decode().split()


async def start_framework(user: User, framework: str, prelude: str = "") -> Task:
    python = os.environ.get("INTERTIE_TEST_ML_PYTHON")
    if not python:
        pytest.skip("INTERTIE_TEST_ML_PYTHON names no interpreter with the ML frameworks")
    program = (Path(__file__).parents[1] / "data/checkpoints" / f"{framework}_job.py").read_text()
    env = {"OMP_NUM_THREADS": "1", "HF_HUB_OFFLINE": "1", "USER": "task"}
    spec = user.spec("", command=(python, "-uc", prelude + program), env=env)
    return await user.create(changed(spec, resources=LARGE))


async def test_ordinary_names_survive_an_eviction_without_a_checkpoint_section(
    each_cluster: RealCluster, each_user: User
) -> None:
    script = """
    if [ $INTERTIE_RUN = 2 ]; then
        echo d >> 500; cat best checkpoint-500/x 500; exec ls -d empty
    fi
    mkdir checkpoint-500 empty; echo a > last.pt; echo b > checkpoint-500/x; echo c > 500
    ln -s "$PWD/last.pt" best; echo ready; sleep 600
    """
    task = await each_user.submit(CD + script)
    await each_user.wait_for_log(task, b"ready")
    await evict(each_cluster, task)
    assert await output(each_user, task) == ["a", "b", "c", "d", "empty"]


async def test_a_truncated_archive_does_not_replace_a_good_one(
    each_cluster: RealCluster, each_user: User
) -> None:
    script = """
    case $INTERTIE_RUN in
    1) echo good > last.pt; exit 1;;
    2) exec 3> last.pt; printf 'PK\\3\\4' >&3; sleep 2; echo ready; sleep 600;;
    3) cat last.pt;;
    esac
    """
    task = await each_user.submit(CD + script, checkpoint=OFTEN)
    await each_user.wait(task)
    await each_user.client.retry_task(str(task.name))
    await each_user.wait_for_log(task, b"ready")
    await evict(each_cluster, task)
    assert await output(each_user, task) == ["good"]
    assert "while it was writing 'last.pt'" in (await each_user.wait(task)).runs[1].message


async def test_the_whole_disk_follows_the_task_except_what_is_ignored(
    each_cluster: RealCluster, each_user: User
) -> None:
    script = """
    exec 3>> $INTERTIE_OUTPUT_DIR/rows; echo row$INTERTIE_RUN >&3
    [ $INTERTIE_RUN = 2 ] && { cat $INTERTIE_OUTPUT_DIR/rows; find . -type f | sort; exit; }
    mkdir out; echo x | tee out/state out/a.cache best.pt clone; echo ready; sleep 600
    """
    task = await each_user.submit(
        script,
        checkpoint=CheckpointSpec(ignore=("*.cache",)),
        outputs=("rows", "best.pt"),
    )
    await each_user.wait_for_log(task, b"ready")
    await evict(each_cluster, task)
    assert await output(each_user, task) == ["row1", "row2", "./best.pt", "./clone", "./out/state"]
    assert (await each_user.wait(task)).state is TaskState.SUCCEEDED


@pytest.mark.heavy
@pytest.mark.timeout(900)
async def test_the_largest_number_of_outputs_follows_the_task(
    cluster: RealCluster, user: User
) -> None:
    script = """
    cd $INTERTIE_OUTPUT_DIR
    [ $INTERTIE_RUN = 2 ] && { ls | wc -l; exec find . -type f -delete; }
    seq 100000 | xargs touch; echo 1 > $INTERTIE_CHECKPOINT_DIR/state; echo ready; sleep 600
    """
    task = await user.create(changed(user.spec(script), resources=changed(LARGE, disk=1 << 30)))
    await user.wait_for_log(task, b"ready", 120)
    await evict(cluster, task)
    await user.wait(task, 600)
    assert await output(user, task) == ["100000"]
    listed = await asyncio.to_thread(cluster.cli, "task", "outputs", task.id)
    assert [line.split()[0] for line in listed.stdout.splitlines()[1:]] == ["_checkpoint/state"]


async def test_corrected_code_replaces_that_of_the_snapshot(user: User, tmp_path: Path) -> None:
    spec = user.spec("sh job.sh", checkpoint=CheckpointSpec())
    (tmp_path / "job.sh").write_text("echo old; echo saved > state; exit 1")
    task = await user.create(changed(spec, run=changed(spec.run, workdir=".")), base=tmp_path)
    assert (await user.wait(task)).checkpoint is not None
    (tmp_path / "job.sh").write_text("echo new; cat state; echo again > state; exit 1")
    await user.client.rerun_failed(str(task.name), code={"run.workdir": str(tmp_path)})
    assert await output(user, task) == ["new", "saved"]
    await user.client.rerun_failed(str(task.name))
    assert await output(user, task) == ["new", "again"]


async def test_the_previous_snapshot_is_used_on_request_or_when_the_newest_is_damaged(
    cluster: RealCluster, user: User
) -> None:
    task = await user.submit(CD + "cat state; echo $INTERTIE_RUN $INTERTIE_TASK > state; exit 1")
    name = str(task.name)

    async def retried(*, previous: bool = False) -> str:
        await user.wait(task)
        await user.client.retry_task(name, previous_checkpoint=previous)
        return (await output(user, task))[0]

    assert await retried() == "1"
    assert await retried(previous=True) == "1"
    newest = hashlib.sha256(f"3 {name}\n".encode()).hexdigest()

    def copies() -> list[Path]:
        found = os.walk(cluster.layout.root)
        paths = (Path(directory, name) for directory, _, names in found for name in names)
        return [path for path in paths if path.name.endswith(newest)]

    await eventually(lambda: len(copies()) >= 2, what="the node caches the snapshot too")
    for copy in copies():
        copy.unlink()
    assert await retried() == "1"
    assert "could not be restored" in (await user.wait(task)).message


async def test_a_timed_out_task_is_retried_downloaded_and_resumed_from_the_command_line(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    script = "[ -e state ] && exec sleep 2.1; echo saved > state; sleep 600"
    task = await user.submit(CD + script, timeout=2_000)
    assert (await user.wait(task)).failure_class is FailureClass.TIME_LIMIT
    with pytest.raises(IntertieError, match=r"run\.timeout"):
        await user.client.retry_task(str(task.name), limits=RetryLimits(timeout_ms=1))
    limits = ("--set", "run.timeout=1h", "--set", "resources.memory=128MiB")
    await cli(cluster, "task", "retry", task.id, "--wait", *limits)

    listed = await cli(cluster, "task", "checkpoint", task.id, "--download", tmp_path, "-o", "json")
    assert [file["path"] for file in json.loads(listed)["files"]] == ["state"]
    assert (tmp_path / "state").read_text() == "saved\n"

    file = tmp_path / "task.yaml"
    file.write_text(json.dumps({"run": {"shell": True, "command": CD + "cat state"}}))
    assert await cli(cluster, "submit", file, "--resume-from", task.id, "--follow") == "saved\n"


async def test_a_checkpoint_stays_in_its_project_and_keeps_its_residency(
    user: User, tmp_path: Path
) -> None:
    restricted = Residency(not_within=("KP",))
    source = await user.submit(CD + "echo x > state; echo secret", residency=restricted)
    await user.wait(source)
    with pytest.raises(IntertieError, match="more restricted"):
        await user.submit("true", resume_from=source.id)
    with pytest.raises(IntertieError, match="another project"):
        await user.submit("true", resume_from=f"projects/other/tasks/{source.id}")
    resumed = await user.submit(CD + "cat state", resume_from=source.id, residency=restricted)
    assert await output(user, resumed) == ["x"]

    checkpoint = await user.client.get_checkpoint(str(resumed.name))
    other = changed(checkpoint.files[0], sha256=hashlib.sha256(b"secret\n").hexdigest(), size=7)
    with pytest.raises(IntertieError, match="has no blob"):
        await user.client.download_checkpoint(changed(checkpoint, files=(other,)), tmp_path)


@pytest.mark.heavy
async def test_a_task_that_its_budget_stopped_continues_with_a_higher_one(
    cluster: RealCluster, user: User
) -> None:
    script = (
        "[ -e state ] && exec cat state; trap 'echo saved > state; exit' TERM; sleep 600 & wait"
    )
    budget = Budget(total=Money.of_nanos("EUR", 40_000))
    task = await user.submit(CD + script, budget=budget, estimate=Estimate(duration=1_000))
    assert (await user.wait(task)).failure_class is FailureClass.BUDGET
    await cli(cluster, "task", "retry", task.id, "--wait", "--set", "budget.total=1 EUR")
    assert await output(user, task) == ["saved"]


PAUSE_IN_SAVE = """
import itertools, os, time, torch
calls, save = itertools.count(1), torch.save
def slow_save(*args, **kwargs):
    if next(calls) == 2 and os.environ["INTERTIE_RUN"] == "1":
        time.sleep(4)  # longer than checkpoint.settle
        print("within a save")
        time.sleep(600)
    save(*args, **kwargs)
torch.save = slow_save
"""


@pytest.mark.heavy
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("framework", "step", "message"),
    [("lightning", 0, ""), ("trainer", 0, "checkpoint-10")],
)
async def test_a_framework_is_evicted_between_the_files_of_its_first_save(
    cluster: RealCluster, user: User, framework: str, step: int, message: str
) -> None:
    task = await start_framework(user, framework, PAUSE_IN_SAVE)
    await user.wait_for_log(task, b"within a save", 400)
    await evict(cluster, task)
    ended = await user.wait(task, 400)
    assert ended.state is TaskState.SUCCEEDED, await user.logs(task, "stderr")
    assert next(w for w in await output(user, task) if w.startswith("step=")) == f"step={step}"
    assert message in " ".join(run.message for run in ended.runs)


@pytest.mark.heavy
@pytest.mark.timeout(900)
async def test_the_recipe_for_a_script_with_its_own_directory_survives_a_reclaim(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    python = os.environ.get("INTERTIE_TEST_ML_PYTHON")
    if not python:
        pytest.skip("INTERTIE_TEST_ML_PYTHON names no interpreter with the ML frameworks")
    root = Path(__file__).parents[2]
    page = (root / "docs/tasks/checkpoints.md").read_text()
    recipe = page.partition("## A script with its own directory")[2].split("```")[1]
    shutil.copy(root / "tests/data/checkpoints/own_directory_job.py", tmp_path / "train.py")
    installed = {"run.python": "null", "run.env.PATH": f"{Path(python).parent}:${{PATH}}"}
    spec = parse_spec(recipe.removeprefix("yaml").encode(), changes=installed)
    task = await user.create(changed(spec, resources=LARGE), base=tmp_path)
    await user.wait_for_log(task, b"step=20 ", 400)
    async with PoolClient.from_context("dev", config=cluster.layout.context_file) as pool:
        everything = Quantity(cpu=cluster.agents * LARGE.cpu)
        reclaim = await pool.create_reclaim(everything, "test", deadline_ms=60_000)
        try:
            await user.wait_until(
                task, lambda t: t.runs[0].outcome is Outcome.RECLAIMED, "a reclaim"
            )
        finally:
            await pool.cancel_reclaim(reclaim.name)
    ended = await user.wait(task, 400)
    assert ended.state is TaskState.SUCCEEDED, await user.logs(task, "stderr")
    steps = [int(word[5:]) for word in await output(user, task) if word.startswith("step=")]
    assert (steps[0] >= 20, steps[-1]) == (True, 99), [run.message for run in ended.runs]
    await cli(cluster, "task", "outputs", task.id, "--download", tmp_path / "result")
    await cli(cluster, "task", "checkpoint", task.id, "--download", tmp_path / "last")
    assert (tmp_path / "result/out/ckpt.pt").read_bytes() == (
        tmp_path / "last/work/out/ckpt.pt"
    ).read_bytes()


@pytest.mark.heavy
async def test_a_retry_with_more_disk_has_the_saves_that_filled_it(user: User) -> None:
    script = (
        "ls; [ -e 1 ] && exit; for n in 1 2 3; do head -c 3M /dev/urandom > $n; done; sleep 600"
    )
    spec = user.spec(CD + script)
    task = await user.create(changed(spec, resources=changed(spec.resources, disk=8 << 20)))
    await user.wait(task)
    await user.client.retry_task(str(task.name))
    assert f"task retry {task.id} --set resources.disk=1GiB" in (await user.wait(task)).message
    await user.client.retry_task(str(task.name), limits=RetryLimits(disk_bytes=1 << 30))
    assert await output(user, task) == ["1", "2", "3"]
