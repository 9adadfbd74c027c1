"""No guess about a program's saves discards its work."""

import re
from pathlib import Path

import pytest

from intertie.base.values import changed
from intertie.errors import CallerError
from intertie.model.spec import CheckpointSpec, Gang, Resources, TaskSpec
from intertie.model.states import TaskState
from intertie.model.task import Task
from tests.e2e.test_checkpoints import CD, cli, evict, output
from tests.e2e.test_interrupted_results import WAIT, task_file
from tests.support.cluster import RealCluster, User
from tests.support.federation import present
from tests.support.waiting import eventually

pytestmark = pytest.mark.heavy
CUT = r"printf 'PK\003\004'"
WHOLE = r"printf 'PK\003\004PK\005\006'"


async def has_checkpoint(user: User, task: Task) -> bool:
    return (await user.client.get_task(str(task.name))).checkpoint is not None


async def held(user: User, task: Task) -> str:
    task = await user.client.get_task(str(task.name))
    return task.message if task.state is TaskState.HELD else ""


def printed_command(text: str, index: int = 0) -> list[str]:
    return str(re.findall(r"`intertie (.*?)`", text)[index]).split()


@pytest.mark.parametrize(("nodes", "accepts"), [(1, False), (1, True), (2, False)])
async def test_a_cut_output_holds_the_task_until_it_is_removed_or_accepted(
    cluster: RealCluster, user: User, nodes: int, accepts: bool
) -> None:
    script = f"""
    [ $INTERTIE_RUN$INTERTIE_NODE_RANK = 10 ] && {CUT} | tee 3.npz > 4.npz
    for n in 1 2 3; do [ -e $n.npz ] || {{ echo $n; {WHOLE} > $n.npz; }}; done
    [ $INTERTIE_RUN = 1 ] || exit 0
    {WAIT}"""
    gang = Gang(nodes=nodes, shared=()) if nodes > 1 else None
    task = await user.submit(
        script, gang=gang, checkpoint=CheckpointSpec(interval=1000, settle=500)
    )
    await eventually(lambda: has_checkpoint(user, task))
    with pytest.raises(CallerError, match="not held"):
        await user.client.retry_task(str(task.name), accept_outputs=True)
    await evict(cluster, task)
    message = await eventually(lambda: held(user, task))
    assert "cut off '3.npz'" in message
    await cli(cluster, *printed_command(message, 1 if accepts else 0))
    assert await output(user, task) == ([] if accepts else ["3"])
    assert (await user.wait(task)).state is TaskState.SUCCEEDED
    sizes = {each.path: each.size async for each in user.client.list_outputs(str(task.name))}
    rest = {"3.npz": 4, "4.npz": 4} if accepts else {"3.npz": 8}
    assert sizes == {"1.npz": 8, "2.npz": 8, **rest}


async def test_a_copy_of_a_cut_file_also_holds_the_task(cluster: RealCluster, user: User) -> None:
    script = f"""
    [ $INTERTIE_RUN = 1 ] && {CUT} > 1.npz
    [ -e 1.npz ] || {WHOLE} > 1.npz
    [ $INTERTIE_RUN = 1 ] || exec cp 1.npz $INTERTIE_OUTPUT_DIR/copy.npz
    {WAIT}"""
    task = await user.submit(script, checkpoint=CheckpointSpec(interval=1000, settle=500))
    await eventually(lambda: has_checkpoint(user, task))
    await evict(cluster, task)
    message = await eventually(lambda: held(user, task))
    assert "copy.npz" in message
    await cli(cluster, *printed_command(message))
    assert (await user.wait(task)).state is TaskState.SUCCEEDED
    sizes = {each.path: each.size async for each in user.client.list_outputs(str(task.name))}
    assert sizes == {"copy.npz": 8, "_work/1.npz": 8}


STARTS_AFRESH = f"""
    if [ -e last.pt ]; then while :; do date +%N > state; {WHOLE} > last.pt; sleep 1; done; fi
    [ -e state ] && exec cat state
    echo good > state; until [ -e $TMPDIR/go ]; do sleep 0.1; done
    {CUT} > last.pt
    {WAIT}"""


async def check_the_whole_snapshot_stays(cluster: RealCluster, user: User, spec: TaskSpec) -> None:
    """Crash `STARTS_AFRESH` within a save, let it save again and again, and then go back."""
    task = await user.create(spec)
    await eventually(lambda: has_checkpoint(user, task))
    await cli(cluster, "task", "exec", task.id, "--", "sh", "-c", "touch $TMPDIR/go")
    task = await user.wait_until(task, lambda t: present(t.checkpoint).is_torn, "a cut save", 90)
    step = present(task.checkpoint).step
    cluster.crash_supervisor(task.runs[0].node)
    await user.wait_until(task, lambda t: present(t.checkpoint).step > step + 3, "new saves", 150)
    events = await cli(cluster, "task", "events", task.id, "-o", "json")
    (selector,) = re.findall(r"--resume-from (\S+)`", events)
    assert await output(user, await user.create(changed(spec, resume_from=selector))) == ["good"]


async def test_the_last_whole_snapshot_outlasts_a_program_that_starts_afresh(
    cluster: RealCluster, user: User
) -> None:
    checkpoint = CheckpointSpec(interval=1000, settle=300, always_restore=True)
    spec = user.spec(CD + STARTS_AFRESH, checkpoint=checkpoint)
    await check_the_whole_snapshot_stays(cluster, user, spec)


@pytest.mark.parametrize("nodes", [1, 2])
async def test_a_program_that_fails_on_its_cut_first_save_starts_clean(
    cluster: RealCluster, user: User, nodes: int
) -> None:
    script = f"""
    [ -e last.pt ] && exit 1
    [ $INTERTIE_RUN = 1 ] || exec echo clean
    [ $INTERTIE_NODE_RANK = 0 ] && {CUT} > last.pt
    {WAIT}"""
    task = await user.submit(CD + script, gang=Gang(nodes=nodes), checkpoint=CheckpointSpec())
    await user.wait_for_log(task, b"ready")
    await evict(cluster, task)
    assert await output(user, task) == ["clean"]
    task = await user.wait(task)
    assert (len(task.runs), task.attempts) == (3, 1)


@pytest.mark.parametrize("is_far", [False, True])
async def test_going_back_far_needs_the_user(
    cluster: RealCluster, user: User, is_far: bool
) -> None:
    script = f"""
    [ -e last.pt ] && exit 1
    [ -e state ] && exec cat state
    echo good > state; until [ -e $TMPDIR/go ]; do sleep 0.1; done
    {CUT} > last.pt; sleep {11 if is_far else 0}; touch later
    {WAIT}"""
    task = await user.submit(CD + script, checkpoint=CheckpointSpec(interval=1000, settle=500))
    await eventually(lambda: has_checkpoint(user, task))
    await cli(cluster, "task", "exec", task.id, "--", "sh", "-c", "touch $TMPDIR/go")
    await user.wait_for_log(task, b"ready")
    await evict(cluster, task)
    if is_far:
        await cli(cluster, *printed_command(await eventually(lambda: held(user, task))))
    assert await output(user, task) == ["good"]


@pytest.mark.parametrize("damage", ["rm -f state", ": > state"])
async def test_a_run_that_empties_its_saves_and_fails_displaces_no_good_snapshot(
    cluster: RealCluster, user: User, damage: str
) -> None:
    script = f"""
    case $INTERTIE_RUN in
    1) echo old > state; exit 1;;
    2) echo good > state; {WAIT};;
    3|4) {damage}; exit 1;;
    5) cat state;;
    esac"""
    task = await user.wait(await user.submit(CD + script))
    await user.client.retry_task(str(task.name))
    await user.wait_for_log(task, b"ready")
    await evict(cluster, task)
    await user.wait(task)
    await user.client.retry_task(str(task.name))
    await user.wait(task)
    await user.client.retry_task(str(task.name), previous_checkpoint=True)
    assert await output(user, task) == ["good"]


@pytest.mark.timeout(900)
async def test_a_task_with_too_many_files_is_held_with_its_saves(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    script = f"""
    [ -e repo/state ] && exec cat repo/state
    mkdir -p repo/data; (cd repo/data; seq 202599 | xargs touch); echo good > repo/state
    {WAIT}"""
    resources = Resources(cpu=1000, memory=512 << 20, disk=2 << 30)
    task = await user.create(
        changed(user.spec(script, checkpoint=CheckpointSpec()), resources=resources)
    )
    await user.wait_for_log(task, b"ready", 300)
    await evict(cluster, task)
    command = printed_command(await eventually(lambda: held(user, task), 300))
    assert "'repo/data'" in (await user.client.get_task(str(task.name))).runs[0].message
    file = task_file(tmp_path, script, checkpoint={"ignore": ["repo/data"]})
    command[command.index("FILE")] = str(file)
    assert await cli(cluster, *command, "--follow") == "good\n"


WORKERS = """
import glob, itertools, os, time, zipfile
if os.environ["INTERTIE_RUN"] != "1":
    print(sum(map(zipfile.is_zipfile, glob.glob("*.npz"))))
    raise SystemExit
os.fork(); os.fork()
for n in itertools.count():
    with zipfile.ZipFile(f"{os.getpid()}-{n}.npz", "w") as archive:
        archive.writestr("a", os.urandom(20_000))
        time.sleep(0.2)
    os.write(1, b"done\\n")
"""


async def test_workers_that_always_have_an_open_archive_keep_their_results(
    cluster: RealCluster, user: User
) -> None:
    task = await user.submit(
        "", command=("python3", "-c", WORKERS), large=True, checkpoint=CheckpointSpec()
    )
    await user.wait_for_log(task, b"done\n" * 40)
    await evict(cluster, task)
    (count,) = await output(user, task)
    assert int(count) >= 40
