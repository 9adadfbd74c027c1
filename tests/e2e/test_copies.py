"""Saved work survives a region that is lost or leaves, on real processes."""

import asyncio
import contextlib
import hashlib
import os
import re
import shutil
import signal
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from devcluster.plan import read_plan
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.formats.specwriter import format_spec
from intertie.model.spec import (
    CheckpointSpec,
    DataItem,
    Gang,
    Kind,
    Placement,
    Residency,
    ServiceSpec,
)
from intertie.model.states import Outcome, TaskState
from intertie.model.task import Task
from intertie.sdk.client import Client
from regional.domain.moves.planner import MAX_PER_PROJECT
from tests.support.cluster import (
    DEV_LEASES,
    LARGE,
    RealCluster,
    User,
    make_cluster,
    separate_regions,
)
from tests.support.federation import present
from tests.support.waiting import eventually

REGION = """
[[region]]
id = "{}"
jurisdiction = "{}"
place = "a test"
coordinates = [50.0, 8.0]
agents = 1
"""
WEST = REGION.format("west", "DE/DE-HE")
EAST = REGION.format("east", "DE/DE-BE")
ABROAD = REGION.format("abroad", "US/US-VA")
LATER = "later = true\n"
NO_GATEWAY = "gateway = false\n"

IN_WEST = Placement(prefer=("west",), spill_after=600_000)
IN_GERMANY = Residency(within=("DE",), allow_relay=True)
OFTEN = CheckpointSpec(interval=1_000, settle=200)
SAVE_ONCE = """cd $INTERTIE_CHECKPOINT_DIR
if [ -e state ]; then echo resumed $(cat state); exit; fi
echo first run; echo "$1" > state; sleep 600"""


@contextlib.asynccontextmanager
async def federation(
    *regions: str, east_space: str = "", scrub_interval: str = "", has_console: bool = False
) -> AsyncIterator[tuple[RealCluster, User]]:
    cluster = make_cluster()
    cluster.leases = DEV_LEASES
    plan = cluster.layout.root / "regions.toml"
    plan.write_text('federation = "east"\n' + "".join(regions))
    for name in ("west", "east", "abroad"):
        cluster.changes[name] = dict(cluster.changes["region"])
        if scrub_interval:
            cluster.change(name, "blob", scrub_interval=scrub_interval, scrub_rate="64MiB")
    if east_space:
        cluster.change("east", "retention", max_copy_bytes=east_space)
    if has_console:
        del cluster.changes["federation"]["console"]
    separate_regions(cluster)
    try:
        await asyncio.to_thread(cluster.up, plan=read_plan(plan))
        async with Client.from_context("dev", config=cluster.layout.context_file) as client:
            user = User(client)

            async def is_ready() -> bool:
                plan = await client.plan_task(user.spec("true"))
                members = sum(LATER not in region for region in regions)
                return sum(verdict.units_now > 0 for verdict in plan.verdicts) == members

            await eventually(is_ready, what="every region can run a task")
            yield cluster, user
    finally:
        await asyncio.to_thread(cluster.end)


def destroy(cluster: RealCluster, region: str) -> None:
    """Cut the power of a region and its nodes, and delete their disks."""
    cluster.stop_region(region, kill=True)
    for name in (region, *cluster.description.regions[region].agents):
        for pid in cluster.supervisors(name):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        shutil.rmtree(cluster.layout.process(name), ignore_errors=True)


def blob_files(cluster: RealCluster, region: str, content: bytes) -> list[Path]:
    digest = hashlib.sha256(content).hexdigest()
    return list(cluster.layout.process(region).rglob(f"*{digest[4:]}"))


def held(task: Task) -> dict[str, int]:
    return {copy.region: copy.checkpoint.step for copy in task.copies if copy.checkpoint}


def has_output_copy(task: Task) -> bool:
    return any(run.copied_to == ("east",) for run in task.runs)


async def cli(cluster: RealCluster, *arguments: str | Path) -> str:
    context = "dev-admin" if arguments[0] == "region" else "dev"
    result = await asyncio.to_thread(cluster.cli, "--context", context, *arguments)
    assert result.returncode == 0, result.stderr
    return result.stdout + result.stderr


async def lend_east(cluster: RealCluster, user: User, *, takes_runs: bool) -> None:
    """Keep the tests' new runs out of east, or let them in. A cordon would also keep copies out."""
    policy = cluster.layout.root / "lending.yaml"
    policy.write_text("kinds: []" if takes_runs else "kinds: [workspace]")
    await cli(cluster, "--context", "east", "pool", "lend", policy, "--reason", "a test")

    async def is_known() -> bool:
        plan = await user.client.plan_task(user.spec("true"))
        return any(v.region == "east" and v.feasible == takes_runs for v in plan.verdicts)

    await eventually(is_known, what="the new lending policy")


async def wait_for_event(cluster: RealCluster, task: Task, text: str) -> None:
    async def check() -> bool:
        events = await cli(cluster, "task", "events", task.id, "-o", "json")
        assert text in events, events
        return True

    await eventually(check, every_s=1)


async def test_task_resumes_from_the_copy_when_its_region_is_destroyed(tmp_path: Path) -> None:
    async with federation(WEST, EAST) as (cluster, user):
        done = await user.submit("echo weights > $INTERTIE_OUTPUT_DIR/model", placement=IN_WEST)
        await user.wait_until(done, has_output_copy, "a copy of the outputs")
        task = await user.submit(SAVE_ONCE, "7", move=True, placement=IN_WEST, checkpoint=OFTEN)
        await user.wait_until(task, lambda t: held(t) == {"east": 1}, "a copy")
        assert "east (snapshot 1, saved" in await cli(cluster, "task", "show", task.id)

        await asyncio.to_thread(destroy, cluster, "west")
        ended = await user.wait(task, 120)
        assert [(run.region, run.outcome) for run in ended.runs] == [
            ("west", Outcome.LOST),
            ("east", Outcome.SUCCEEDED),
        ]
        assert await user.logs(task) == b"resumed 7\n"
        (model,) = await user.client.download_outputs(str(done.name), tmp_path)
        assert model.read_text() == "weights\n"


@pytest.mark.heavy
@pytest.mark.timeout(400)
async def test_leaving_region_hands_over_checkpoints_and_results_by_relay(tmp_path: Path) -> None:
    async with federation(WEST + NO_GATEWAY, EAST + NO_GATEWAY, ABROAD) as (cluster, user):
        common = {"placement": IN_WEST, "residency": IN_GERMANY}
        script = """echo a log; cd $INTERTIE_OUTPUT_DIR; echo weights > model
        head -c 20000000 /dev/urandom > large"""
        done = await user.wait(await user.submit(script, **common))
        only_one = changed(OFTEN, copies=1)
        moving = await user.submit(SAVE_ONCE, "8", move=True, checkpoint=only_one, **common)
        await user.wait_until(moving, lambda t: t.checkpoint is not None, "a checkpoint")
        await lend_east(cluster, user, takes_runs=False)

        await cli(cluster, "region", "drain", "west", "--leave", "--reason", "end of the lease")
        await asyncio.to_thread(destroy, cluster, "west")
        assert "left" in (await cli(cluster, "region", "list")).lower()
        assert await user.logs(done) == b"a log\n"
        await cli(cluster, "task", "outputs", done.id, "--download", tmp_path / "outputs")
        assert (tmp_path / "outputs/model").read_text() == "weights\n"
        assert (tmp_path / "outputs/large").stat().st_size == 20_000_000
        await cli(cluster, "task", "checkpoint", moving.id, "--download", tmp_path / "checkpoint")
        assert (tmp_path / "checkpoint/state").read_text() == "8\n"

        await lend_east(cluster, user, takes_runs=True)
        assert (await user.wait(moving, 120)).state is TaskState.SUCCEEDED
        assert await user.logs(moving) == b"resumed 8\n"
        assert await user.logs(moving, run=1) == b"first run\n"
        model = DataItem(name="model", uri=f"task:{done.id}/model", path="model")
        reader = await user.submit("cat model", data=(model,), residency=IN_GERMANY)
        assert (await user.wait(reader)).state is TaskState.SUCCEEDED
        assert await user.logs(reader) == b"weights\n"

        assert blob_files(cluster, "east", b"a log\n")
        assert not blob_files(cluster, "abroad", b"a log\n")
        await cli(cluster, "task", "delete", done.id)
        await eventually(lambda: not blob_files(cluster, "east", b"a log\n"))


@pytest.mark.heavy
@pytest.mark.timeout(400)
async def test_full_holder_keeps_its_copy_and_a_forced_departure_is_reported(
    tmp_path: Path,
) -> None:
    script = """cd $INTERTIE_CHECKPOINT_DIR
    save() { head -c $1 /dev/urandom > $TMPDIR/next; mv $TMPDIR/next state; }
    while [ ! -e "$1" ]; do save 2000000; sleep 1; done
    save 9000000; sleep 600"""
    async with federation(WEST, EAST, east_space="5MB") as (cluster, user):
        grow = cluster.layout.root / "grow"
        await lend_east(cluster, user, takes_runs=False)
        fields = {"move": True, "checkpoint": OFTEN}
        task = await user.submit(script, str(grow), **fields)
        await user.wait_until(task, lambda t: held(t).get("east", 0) >= 5, "the fifth snapshot")
        stored = [path for path in cluster.layout.process("east").rglob("*") if path.is_file()]
        assert sum(path.stat().st_size == 2_000_000 for path in stored) <= 2

        grow.touch()
        await wait_for_event(cluster, task, "store is full")
        leave = ("region", "drain", "west", "--leave", "--reason", "end of the lease")
        await cli(cluster, *leave, "--no-wait")
        await user.wait_until(task, lambda t: t.state is TaskState.PENDING, "the eviction")
        drains = await cli(cluster, "region", "show", "west")
        assert "RUNNING" in drains
        assert "of 1 task" in drains

        assert "DONE" in await cli(cluster, *leave, "--discard-data")
        await wait_for_event(cluster, task, "west is gone and did not hand over")
        await wait_for_event(cluster, task, "the task uses the copy of snapshot")
        await cli(cluster, "task", "checkpoint", task.id, "--download", tmp_path / "checkpoint")
        assert (tmp_path / "checkpoint/state").stat().st_size == 2_000_000


@pytest.mark.heavy
@pytest.mark.timeout(400)
async def test_last_snapshot_and_a_pending_resume_survive_until_all_copies_are_gone(
    tmp_path: Path,
) -> None:
    async with federation(WEST, EAST) as (cluster, user):
        script = "echo 9 > $INTERTIE_CHECKPOINT_DIR/state"
        first = await user.wait(await user.submit(script, placement=IN_WEST))
        await user.wait_until(first, lambda t: held(t) == {"east": 1}, "a copy after the end")
        await cli(cluster, "region", "cordon", "west", "--reason", "as if it were busy")
        await lend_east(cluster, user, takes_runs=False)
        resuming = await user.submit(SAVE_ONCE, resume_from=first.id)
        too_large = changed(user.spec("true"), resources=changed(LARGE, cpu=512_000))
        stuck = await user.create(changed(too_large, resume_from=first.id))
        for task in (resuming, stuck):
            await user.wait_until(task, lambda t: held(t) == {"east": 1}, "a copy")

        await asyncio.to_thread(destroy, cluster, "west")
        await lend_east(cluster, user, takes_runs=True)
        assert (await user.wait(resuming, 120)).state is TaskState.SUCCEEDED
        assert await user.logs(resuming) == b"resumed 9\n"
        await cli(cluster, "task", "checkpoint", first.id, "--download", tmp_path / "checkpoint")
        assert (tmp_path / "checkpoint/state").read_text() == "9\n"

        for region in ("west", "east"):
            await cli(cluster, "region", "remove", region, "--reason", "it is lost", "--yes")
        await wait_for_event(cluster, stuck, "all copies of snapshot 1 are gone")


@pytest.mark.heavy
@pytest.mark.timeout(400)
async def test_previous_snapshot_is_handed_over_if_the_newest_is_damaged(tmp_path: Path) -> None:
    script = """cd $INTERTIE_CHECKPOINT_DIR; echo older > state
    while [ ! -e "$1" ]; do sleep 0.1; done; head -c 2000000 /dev/zero > state
    touch $INTERTIE_OUTPUT_DIR/report"""
    async with federation(WEST, EAST) as (cluster, user):
        go, only_one = cluster.layout.root / "go", changed(OFTEN, copies=1)
        # Without `outputs`, the result would have the damaged chunk too.
        task = await user.submit(
            script, str(go), placement=IN_WEST, checkpoint=only_one, outputs=["report"]
        )
        await user.wait_until(task, lambda t: t.checkpoint is not None, "a checkpoint")
        go.touch()
        await user.wait(task)
        (blob,) = blob_files(cluster, "west", bytes(2_000_000))
        blob.write_bytes(b"x" * 2_000_000)

        await cli(cluster, "region", "drain", "west", "--leave", "--reason", "end of the lease")
        await asyncio.to_thread(destroy, cluster, "west")
        await wait_for_event(cluster, task, "missing or damaged in west")
        await wait_for_event(cluster, task, "did not hand over snapshot 2")
        await cli(cluster, "task", "checkpoint", task.id, "--download", tmp_path / "checkpoint")
        assert (tmp_path / "checkpoint/state").read_text() == "older\n"


@pytest.mark.heavy
@pytest.mark.timeout(400)
async def test_task_with_a_damaged_copy_waits_for_the_intact_holder() -> None:
    script = """cd $INTERTIE_CHECKPOINT_DIR
    if [ -e state ]; then echo resumed $(cat state); exit; fi
    echo older > state; while [ ! -e "$1" ]; do sleep 0.1; done; echo newer > state; sleep 600"""
    async with federation(WEST, EAST) as (cluster, user):
        go = cluster.layout.root / "go"
        task = await user.submit(script, str(go), move=True, placement=IN_WEST, checkpoint=OFTEN)
        await user.wait_until(task, lambda t: held(t) == {"east": 1}, "a copy")
        go.touch()
        await user.wait_until(task, lambda t: held(t) == {"east": 2}, "the second copy")
        (blob,) = blob_files(cluster, "east", b"newer\n")
        blob.write_bytes(b"wrong\n")

        await asyncio.to_thread(cluster.stop_region, "west", kill=True)
        await wait_for_event(cluster, task, "the other copy is in west")
        await asyncio.to_thread(cluster.start_region, "west")
        assert (await user.wait(task, 120)).state is TaskState.SUCCEEDED
        assert await user.logs(task) == b"resumed newer\n"


@pytest.mark.heavy
@pytest.mark.timeout(900)
async def test_user_continues_a_task_and_a_workspace_of_a_lost_region(tmp_path: Path) -> None:
    async with federation(WEST, EAST) as (cluster, user):
        task = await user.submit(SAVE_ONCE, "7", name="train", placement=IN_WEST, checkpoint=OFTEN)
        script = "[ -e notes ] && echo restored || head -c 999999 /dev/zero > notes; sleep 900"
        often = changed(OFTEN, settle=0)
        spec = user.spec(f"cd; {script}", name="lab", placement=IN_WEST, checkpoint=often)
        lab = (await user.client.create_workspace(spec)).task

        def is_home_copied(lab: Task) -> bool:
            # An empty home already counts as 120 KiB, so the notes must be larger.
            ref = lab.checkpoint
            return ref is not None and ref.size >= 999_999 and held(lab) == {"east": ref.step}

        await user.wait_until(lab, is_home_copied, "a copy of the home")
        await user.wait_until(task, lambda t: held(t) == {"east": 1}, "a copy")
        await asyncio.to_thread(destroy, cluster, "west")
        await user.wait_until(task, lambda t: t.is_stranded, "the loss")

        async def refused(command: str) -> str:
            result = await asyncio.to_thread(cluster.cli, *command.split())
            assert result.returncode != 0, result.stdout
            return " ".join(result.stderr.split())

        advice = f"intertie task fence {task.id}"
        await wait_for_event(cluster, task, "intertie task fence")
        shown = " ".join((await cli(cluster, "task", "show", "train")).split())
        (fence,) = re.findall("`intertie (task fence [^`]+)`", shown)
        assert "gets snapshot 1 in east" in shown
        assert advice in await refused("task retry train")
        file = tmp_path / "task.yaml"
        file.write_text(format_spec(user.spec(SAVE_ONCE, name="again")))
        resumed = await cli(cluster, "submit", file, "--resume-from", "train", "--follow")
        assert "resumed 7" in resumed
        assert advice in resumed
        assert "runs twice" in await refused("task fence train")
        await cli(cluster, *fence.split(), "--yes")
        assert (await user.wait(task, 120)).state is TaskState.SUCCEEDED
        assert await user.logs(task) == b"resumed 7\n"

        assert f"task fence {lab.id}" in await refused("workspace start lab --timeout 10")
        await user.client.stop_workspace("lab")
        assert f"task fence {lab.id}" in await refused("workspace start lab --timeout 10")
        assert "workspace start lab" in await cli(cluster, "task", "fence", "lab", "--yes")
        await cli(cluster, "workspace", "start", "lab")
        await user.wait_for_log(lab, b"restored")


async def leave_older_copies(cluster: RealCluster, user: User) -> Task:
    """Stop `train`, `gang` and `lab` in west, and kill that region. Return `train`."""
    settings = {"placement": IN_WEST, "checkpoint": OFTEN}
    task = await user.submit("sleep 600", name="train", **settings)
    gang = await user.submit("sleep 600", name="gang", gang=Gang(nodes=2, shared=()), **settings)
    spec = user.spec("sleep 600", name="lab", placement=IN_WEST)
    lab = (await user.client.create_workspace(spec)).task

    async def save(each: Task, script: str) -> None:
        script = f"cd $INTERTIE_CHECKPOINT_DIR; {script}"
        rank = "1" if each is gang else "0"  # Rank 0 of the gang has the same files as before.
        await cli(cluster, "task", "exec", each.id, "--rank", rank, "--", "sh", "-c", script)
        await cli(cluster, "task", "checkpoint", each.id, "--save")

    for each in (task, gang, lab):
        await user.wait_until(each, lambda t: t.state is TaskState.RUNNING, "the start")
        await save(each, "mkdir code; echo old > code/version")
        await user.wait_until(
            each, lambda t: held(t) == {"east": present(t.checkpoint).step}, "a copy"
        )
        # This save does not fit into east, so the copy stays behind.
        await save(each, "head -c 9000000 /dev/urandom > large; echo new > code/version")
    await cli(cluster, "task", "cancel", "train", "gang", "--wait")
    await cli(cluster, "workspace", "stop", "lab")
    await asyncio.to_thread(cluster.stop_region, "west", kill=True)
    for each in (task, gang, lab):
        await user.wait_until(
            each, lambda t: present(t.checkpoint).size < 9_000_000, "the older copy"
        )
    return task


@pytest.mark.heavy
@pytest.mark.timeout(600)
async def test_older_copy_never_stands_in_silently(tmp_path: Path) -> None:
    west = WEST.replace("agents = 1", "agents = 2")
    async with federation(west, EAST, east_space="5MB", has_console=True) as (cluster, user):
        task = await leave_older_copies(cluster, user)

        async def refused(*arguments: str | Path) -> str:
            result = await asyncio.to_thread(cluster.cli, *arguments)
            assert result.returncode != 0, result.stdout
            return " ".join(result.stderr.split())

        file = tmp_path / "task.yaml"
        file.write_text(format_spec(user.spec("cat $INTERTIE_CHECKPOINT_DIR/code/version")))
        resume = ("submit", str(file), "--resume-from", str(task.name), "--name", "next")
        resumed = await cli(cluster, *resume, "--follow")
        assert resumed.count("Only an older copy of the files of train") == 1
        assert "\nold\n" in f"\n{resumed}"
        assert "Only an older copy" in await cli(cluster, "task", "events", "next")
        assert "Only an older copy" in await cli(cluster, "task", "rerun", "next")
        assert "Only an older copy" in await asyncio.to_thread(cluster.console_page, str(task.name))

        assert "Only an older copy" in await refused("submit", file, "--resume-from", "lab")
        code = DataItem(name="code", uri="task:lab/code")
        file.write_text(format_spec(user.spec("true", data=(code,))))
        advice = await refused("submit", file)
        assert "the newest are in west" in advice
        for view in (("task", "show", "train"), ("task", "show", "gang"), ("workspace", "list")):
            assert "Only an older copy" in " ".join((await cli(cluster, *view)).split())
        assert "west is unreachable" in await refused("task", "checkpoint", "train", "--run", "1")

        assert "--from-older-copy" in await refused("workspace", "start", "lab", "--timeout", "20")
        await cli(cluster, "workspace", "stop", "lab")
        (download,) = re.findall("`intertie ([^`]+) DIR`", advice)
        assert "Only an older copy" in await cli(cluster, *download.split(), tmp_path / "home")
        assert (tmp_path / "home/code/version").read_text() == "old\n"

        await asyncio.to_thread(cluster.start_region, "west")
        await cli(cluster, "workspace", "start", "lab")
        assert present((await user.client.get_workspace("lab")).task.checkpoint).size > 9_000_000


@pytest.mark.heavy
@pytest.mark.timeout(300)
async def test_workspace_starts_from_an_older_copy_on_request() -> None:
    west = WEST.replace("agents = 1", "agents = 2")
    async with federation(west, EAST, east_space="5MB") as (cluster, user):
        await leave_older_copies(cluster, user)
        start = ("workspace", "start", "lab", "--from-older-copy")
        unconfirmed = await asyncio.to_thread(cluster.cli, *start)
        assert unconfirmed.returncode != 0
        assert "older than snapshot" in " ".join(unconfirmed.stderr.split())
        await cli(cluster, *start, "--yes")
        assert "old" in await cli(cluster, "task", "exec", "lab", "--", "cat", "code/version")


@pytest.mark.heavy
@pytest.mark.timeout(300)
async def test_retry_warns_that_it_resumes_from_an_older_copy() -> None:
    script = (
        "cd $INTERTIE_CHECKPOINT_DIR; cat version && exit; echo old > version; "
        "until [ -e $INTERTIE_SCRATCH/go ]; do sleep 0.2; done; "
        "head -c 9000000 /dev/urandom > large; echo new > version; "
        "until [ -e $INTERTIE_SCRATCH/fail ]; do sleep 0.2; done; exit 1"
    )
    commands = (("retry",), ("rerun", "--failed"))
    async with federation(WEST, EAST, east_space="5MB") as (cluster, user):
        tasks = [await user.submit(script, placement=IN_WEST, checkpoint=OFTEN) for _ in commands]
        for task in tasks:
            shell = ("task", "exec", task.id, "--", "sh", "-c")
            await user.wait_until(task, lambda t: held(t) == {"east": 1}, "a copy")
            await cli(cluster, *shell, "touch $INTERTIE_SCRATCH/go")
            await user.wait_until(task, lambda t: present(t.checkpoint).size > 9_000_000, "a save")
            # The end of the task can also end this command, so its status is not checked.
            await asyncio.to_thread(cluster.cli, *shell, "touch $INTERTIE_SCRATCH/fail")
            assert (await user.wait(task)).state is TaskState.FAILED
        await asyncio.to_thread(cluster.stop_region, "west", kill=True)

        for task, command in zip(tasks, commands, strict=True):
            await user.wait_until(task, lambda t: present(t.checkpoint).step == 1, "the older copy")
            assert "Only an older copy" in await cli(cluster, "task", *command, task.id, "--wait")
            assert await user.logs(task) == b"old\n"


def reading(task: Task) -> tuple[DataItem]:
    return (DataItem(name="model", uri=f"task:{task.id}/model", path="model"),)


@pytest.mark.heavy
@pytest.mark.timeout(900)
async def test_readers_of_a_lost_region_use_the_copy_or_wait_without_a_run(tmp_path: Path) -> None:
    async with federation(WEST, EAST) as (cluster, user):
        write = "cd $INTERTIE_OUTPUT_DIR; echo $1 > model; seq 600 | xargs touch"
        source = await user.submit(write, "weights", placement=IN_WEST, residency=IN_GERMANY)
        sweep = await user.submit(write, "member", placement=IN_WEST, array=1)
        uncopied = await user.submit(write, "other", placement=Placement(never=("east",)))
        await user.wait_all([source, sweep, uncopied], 300)
        await cli(cluster, "region", "cordon", "west", "--reason", "as if it were busy")
        await lend_east(cluster, user, takes_runs=False)
        serve = "grep weights model && exec /usr/bin/python3 -m http.server $PORT"
        fields = {"kind": Kind.SERVICE, "service": ServiceSpec(), "residency": IN_GERMANY}
        service = await user.submit(serve, name="api", model_weights=reading(source), **fields)
        reader = await user.submit("cat model/0/model", data=reading(sweep))
        for producer in (source, await user.client.find_task(f"{sweep.id}[0]")):
            await user.wait_until(producer, has_output_copy, "a copy")

        await asyncio.to_thread(destroy, cluster, "west")
        await lend_east(cluster, user, takes_runs=True)
        stuck = await user.submit("cat model", data=reading(uncopied))
        assert (await user.wait_all([reader], 120))[0].state is TaskState.SUCCEEDED
        assert await user.logs(reader) == b"member\n"
        await user.client.wait_for_service("api", service.id)
        await cli(cluster, "task", "outputs", source.id, "--download", tmp_path / "outputs")
        assert (tmp_path / "outputs/model").read_text() == "weights\n"
        assert "in west, which is unreachable" in await cli(cluster, "task", "show", stuck.id)
        assert (await user.client.get_task(str(stuck.name))).runs == ()


@pytest.mark.heavy
@pytest.mark.timeout(900)
async def test_a_queued_reader_returns_without_an_attempt_if_its_input_is_lost() -> None:
    async with federation(WEST, EAST) as (cluster, user):
        write = "echo other > $INTERTIE_OUTPUT_DIR/model"
        source = await user.submit(write, placement=IN_WEST)
        uncopied = await user.submit(write, placement=Placement(never=("east",)))
        await user.wait_all([source, uncopied], 300)
        in_east = {"placement": Placement(only=("east",)), "large": True}
        blocker = await user.submit("sleep 900", **in_east)
        await user.wait_running(blocker)
        for _ in range(MAX_PER_PROJECT):  # Otherwise the next input would be fetched in advance.
            ahead = await user.submit("true", data=reading(source), **in_east)
            await wait_for_event(cluster, ahead, "PREPARING")
            await user.client.cancel_task(str(ahead.name), "it has used a preparation")
        queued = await user.submit("cat model", data=reading(uncopied), **in_east)
        await user.wait_until(queued, lambda t: t.state is TaskState.ASSIGNED, "a queued run")

        await asyncio.to_thread(destroy, cluster, "west")
        await user.client.cancel_task(str(blocker.name), "done")
        queued = await user.wait_until(queued, lambda t: t.state is TaskState.PENDING, "its return")
        assert (queued.attempts, [run.outcome for run in queued.runs]) == (0, [Outcome.EVICTED])


@pytest.mark.heavy
@pytest.mark.timeout(600)
async def test_user_follows_the_advice_for_outputs_without_a_copy(tmp_path: Path) -> None:
    # The last snapshot and the outputs of the training do not fit into east.
    training = """cd $INTERTIE_OUTPUT_DIR; state=$INTERTIE_CHECKPOINT_DIR/state
    if [ -e $state ]; then echo resumed >> result; exit; fi
    echo began > result; echo 1 > $state; while [ ! -e "$1" ]; do sleep 0.1; done
    head -c 6000000 /dev/urandom > model; cp model $TMPDIR; mv $TMPDIR/model $state"""
    write = "cd $INTERTIE_OUTPUT_DIR; echo ok > result; head -c $1 /dev/urandom > model"
    async with federation(WEST, EAST, east_space="5MB") as (cluster, user):
        go, only_one = cluster.layout.root / "go", changed(OFTEN, copies=1)
        specs = [
            user.spec(write, "3000000", name="displaced"),
            user.spec(write, "3000000", name="kept", residency=IN_GERMANY),
            user.spec(write, "1", name="sweep", array=2, checkpoint=only_one, residency=IN_GERMANY),
            user.spec(training, str(go), name="train", checkpoint=OFTEN),
        ]
        for spec in specs:
            (tmp_path / spec.name).write_text(format_spec(spec))
            task = await user.create(changed(spec, placement=IN_WEST))
            if spec.checkpoint is None:
                await user.wait_until(task, has_output_copy, "a copy of the outputs")
            elif not spec.array:
                await user.wait_until(task, lambda t: bool(held(t)), "a copy")
                go.touch()
            await user.wait(task)
        await asyncio.to_thread(destroy, cluster, "west")
        await cli(cluster, "task", "outputs", "kept", "--download", tmp_path / "copy")
        assert (tmp_path / "copy/result").read_text() == "ok\n"

        results = {"train": "began\nresumed\n", "sweep[1]": "ok\n", "displaced": "ok\n"}
        for name, expected in results.items():
            directory = tmp_path / "results" / name
            lost = await user.client.find_task(name)
            with pytest.raises(IntertieError, match="no reachable region has a copy") as refusal:
                await user.client.download_outputs(str(lost.name), directory)
            options, *whole = re.findall("`intertie submit TASK.yaml(.*?)`", refusal.value.remedy)
            assert whole == ([" --from sweep"] if lost.group else [])
            file = tmp_path / name.partition("[")[0]
            await cli(cluster, "submit", file, *options.split(), "--wait")
            renamed = re.search(r"name=(\S+)", options)
            again = name.replace(file.name, renamed[1]) if renamed else name
            await cli(cluster, "task", "outputs", again, "--download", directory)
            assert (directory / "result").read_text() == expected


@pytest.mark.heavy
@pytest.mark.timeout(400)
async def test_user_repeats_a_sweep_whose_region_is_lost_before_the_copy(tmp_path: Path) -> None:
    write = """while [ $INTERTIE_ARRAY_INDEX = 1 ] && [ ! -e "$1" ]; do sleep 0.1; done
    echo member $INTERTIE_ARRAY_INDEX > $INTERTIE_OUTPUT_DIR/result"""
    async with federation(WEST, EAST) as (cluster, user):
        go, file = cluster.layout.root / "go", tmp_path / "pipeline.yaml"
        models = DataItem(name="models", uri="task:sweep", path="models")
        in_east = Placement(only=("east",))
        steps = (
            user.spec(write, str(go), name="sweep", array=2),
            user.spec("cat models/*/result", name="evaluate", data=(models,), placement=in_east),
        )
        file.write_text("---\n".join(map(format_spec, steps)))
        await lend_east(cluster, user, takes_runs=False)
        await cli(cluster, "submit", file)
        first, last, reader = [
            await user.client.find_task(name) for name in ("sweep[0]", "sweep[1]", "evaluate")
        ]
        await user.wait_until(first, has_output_copy, "a copy of the outputs")
        await cli(cluster, "region", "cordon", "east", "--reason", "to delay the next copy")
        go.touch()
        await user.wait(last)
        await asyncio.to_thread(destroy, cluster, "west")
        await cli(cluster, "region", "uncordon", "east", "--reason", "west is lost")
        await lend_east(cluster, user, takes_runs=True)

        def advice(task: Task) -> list[str]:
            return re.findall("`intertie ([^`]+)`", task.wait.next if task.wait else "")

        reader = await user.wait_until(reader, lambda t: bool(advice(t)), "the advice")
        (command,) = advice(reader)
        await cli(cluster, "task", "cancel", reader.id)
        await cli(cluster, *command.replace("TASK.yaml", str(file)).split())
        repeated = await user.wait(await user.client.find_task("evaluate"), 120)
        assert await user.logs(repeated) == b"member 0\nmember 1\n"

        again = await user.client.find_task("sweep")
        assert blob_files(cluster, "east", b"member 0\n")
        await cli(cluster, "task", "delete", reader.id, first.group, repeated.id, again.id)
        await eventually(lambda: not blob_files(cluster, "east", b"member 0\n"))


async def damage_until_repaired(cluster: RealCluster, region: str, *contents: bytes) -> None:
    files = {blob_files(cluster, region, content)[0]: content for content in contents}
    for file, content in files.items():
        file.write_bytes(content.swapcase())

    def is_repaired() -> bool:
        with contextlib.suppress(FileNotFoundError):
            return all(file.read_bytes() == content for file, content in files.items())
        return False

    await eventually(is_repaired, 60, what=f"the repair in {region}")


@pytest.mark.heavy
@pytest.mark.timeout(400)
async def test_damage_is_repaired_from_the_other_copy(tmp_path: Path) -> None:
    async with federation(WEST, EAST, scrub_interval="1s") as (cluster, user):
        done = await user.submit("echo weights > $INTERTIE_OUTPUT_DIR/model", placement=IN_WEST)
        task = await user.submit(SAVE_ONCE, "seven", move=True, placement=IN_WEST, checkpoint=OFTEN)
        await user.wait_until(done, has_output_copy, "a copy of the outputs")
        await user.wait_until(task, lambda t: held(t).get("east") == 1, "a copy")

        for region in ("west", "east"):
            await damage_until_repaired(cluster, region, b"weights\n", b"seven\n")
        await user.wait_until(done, has_output_copy, "the repaired outputs")
        await user.wait_until(task, lambda t: held(t).get("east") == 1, "the repaired copy")

        await asyncio.to_thread(destroy, cluster, "west")
        assert (await user.wait(task, 120)).state is TaskState.SUCCEEDED
        assert await user.logs(task) == b"resumed seven\n"
        (model,) = await user.client.download_outputs(str(done.name), tmp_path)
        assert model.read_text() == "weights\n"


@pytest.mark.heavy
@pytest.mark.timeout(400)
@pytest.mark.parametrize("gateway", ["", NO_GATEWAY], ids=["direct", "relayed"])
async def test_the_damaged_chunk_of_an_unchanged_file_is_sent_again(gateway: str) -> None:
    script = """cd $INTERTIE_CHECKPOINT_DIR; yes | head -c 2000000 > base
    while sleep 2; do date > state; done"""
    base = b"y\n" * 1_000_000
    async with federation(WEST + gateway, EAST + gateway) as (cluster, user):
        await asyncio.to_thread(cluster.stop_region, "east")
        task = await user.submit(script, placement=IN_WEST, checkpoint=OFTEN)
        await user.wait_until(task, lambda t: bool(t.checkpoint and t.checkpoint.step > 2), "saves")
        # The scrub rests by now, so only the region that copies the snapshot meets the damage.
        await asyncio.gather(
            damage_until_repaired(cluster, "west", base),
            asyncio.to_thread(cluster.start_region, "east"),
        )


@pytest.mark.heavy
@pytest.mark.timeout(400)
async def test_region_that_is_restored_without_files_gets_its_results_back(tmp_path: Path) -> None:
    async with federation(WEST, EAST) as (cluster, user):

        async def finish(text: str) -> Task:
            script = f"echo {text}; echo {text} weights > $INTERTIE_OUTPUT_DIR/model"
            task = await user.submit(script, placement=IN_WEST)
            return await user.wait_until(task, has_output_copy, "a copy of the outputs")

        backup, restored = tmp_path / "west.tar", tmp_path / "restored"
        tasks = {"before": await finish("before")}
        config = cluster.layout.config("west")
        await cli(
            cluster, "server", "backup", "save", backup, "--config", config, "--allow-unencrypted"
        )
        tasks["after"] = await finish("after")
        cluster.crash("west")
        shutil.rmtree(cluster.layout.process("west"))
        await cli(cluster, "server", "backup", "restore", backup, "--dir", restored)
        shutil.move(restored / "state", cluster.layout.process("west"))
        await asyncio.to_thread(cluster.heal)
        await cli(cluster, "--context", "west-operator", "admin", "confirm-restore", "--yes")

        async def is_repaired() -> bool:
            events = [await cli(cluster, "task", "events", task.id) for task in tasks.values()]
            return all("west has repaired" in each for each in events)

        await eventually(is_repaired, 90)
        await asyncio.to_thread(destroy, cluster, "east")
        for text, task in tasks.items():
            assert await user.logs(task) == f"{text}\n".encode()
            (model,) = await user.client.download_outputs(str(task.name), tmp_path / text)
            assert model.read_text() == f"{text} weights\n"


@pytest.mark.heavy
async def test_output_that_crosses_a_link_measures_it_for_other_data() -> None:
    async with federation(WEST, EAST) as (_, user):
        in_east = Placement(only=("east",))
        data = DataItem(name="set", uri="s3://bucket/set/", size=1 << 30, at=("west",))

        async def is_measured() -> bool:
            plan = await user.client.plan_task(user.spec("true", data=(data,), placement=in_east))
            (east,) = (each for each in plan.verdicts if each.region == "east")
            return east.staging_ms > 0 and "bandwidth 1 Gbit/s" not in east.assumed

        assert not await is_measured()
        write = "head -c 40000000 /dev/urandom > $INTERTIE_OUTPUT_DIR/model"
        source = await user.submit(write, placement=IN_WEST, large=True)
        model = DataItem(name="model", uri=f"task:{source.id}/model")
        reader = await user.submit("true", data=(model,), placement=in_east, large=True)
        assert (await user.wait(reader, 120)).state is TaskState.SUCCEEDED
        await eventually(is_measured, what="east has reported the link's rate")
