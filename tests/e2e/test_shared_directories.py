"""A gang's directory is shared, live, or a rank's own (docs/tasks/gangs.md, "Share files")."""

import asyncio
import re
import shlex
import signal
from pathlib import Path

import pytest

from edge_agent.supervisor.machine import procfs
from intertie.base.values import changed
from intertie.model.codes import EventReason
from intertie.model.retry import RetryLimits
from intertie.model.run_conditions import ConditionKind, find_condition
from intertie.model.snapshot_choice import snapshot_notices
from intertie.model.spec import CheckpointSpec, Gang
from intertie.model.states import FailureClass, TaskState
from intertie.model.task import Task
from intertie.sdk.pool import PoolClient
from tests.support.cluster import RealCluster, User, last_run
from tests.support.waiting import eventually

OFTEN = CheckpointSpec(interval=200, settle=300)
PAIR = Gang(nodes=2)
PRELUDE = """
set -e; rank=$INTERTIE_NODE_RANK; run=$INTERTIE_RUN; shared=$INTERTIE_CHECKPOINT_DIR
await() { until [ -e "$1" ]; do sleep 0.05; done; }
meet() { touch $shared/$1-$run-$rank; await $shared/$1-$run-$((1 - rank)); }
"""


async def evict(cluster: RealCluster, task: Task) -> None:
    async with PoolClient.from_context("dev", config=cluster.layout.context_file) as pool:
        await pool.evict_run(str(task.name), "test")


async def outputs(user: User, task: Task) -> list[str]:
    """Wait for success, and return the words that each rank of the last run has printed."""
    ended = await user.wait_until(task, lambda t: t.is_final or bool(t.held), "its end", 60)
    assert ended.state is TaskState.SUCCEEDED, ended.message
    assert not user.processes(task)
    return [" ".join((await user.logs(task, rank=rank)).decode().split()) for rank in (0, 1)]


async def wait_for_condition(user: User, task: Task, kind: ConditionKind) -> None:
    def has_it(found: Task) -> bool:
        return bool(found.run and find_condition(found.run.conditions, kind))

    await user.wait_until(task, has_it, kind.value, 90)


async def test_two_moves_keep_the_shared_directory_and_each_ranks_own_files(
    cluster: RealCluster, user: User
) -> None:
    script = """
    if [ $run = 3 ]; then
        cd $shared; cat best/* latest/* last; ls -d step-*; exec ls $INTERTIE_OUTPUT_DIR
    fi
    mkdir -p $shared/latest $shared/step-$run
    echo $run | tee $shared/step-$run/shard$rank > $shared/latest/shard$rank
    [ $rank = 0 ] || trap 'sleep 0.5; echo term$run > $shared/last; exit 143' TERM
    meet saved
    if [ $rank = 0 ]; then
        echo row >> $INTERTIE_OUTPUT_DIR/pred.jsonl
        if [ $run = 1 ]; then cp -r $shared/latest $shared/best; else rm -r $shared/step-1; fi
    fi
    echo ready$run; sleep 600 & wait
    """
    task = await user.submit(PRELUDE + script, gang=PAIR, checkpoint=OFTEN)

    def has_snapshot(found: Task) -> bool:
        return found.checkpoint is not None and found.checkpoint.token.epoch.n == run

    for run in (1, 2):
        await user.wait_until(task, has_snapshot, f"a snapshot of run {run}")
        await user.wait_for_log(task, b"ready%d" % run)
        await evict(cluster, task)
    saves = "1 1 2 2 term2 step-2"
    assert await outputs(user, task) == [f"{saves} pred.jsonl", saves]
    assert not (await user.wait(task)).message


async def test_a_rank_uses_the_directory_after_rank_0_and_reaches_nothing_else(
    user: User, tmp_path: Path
) -> None:
    (tmp_path / "host").write_text("foreign")
    script = f"""
    cd $shared
    if [ $rank = 0 ]; then
        echo foreign > ../work/own; ln -s ../work/own own; ln -s {tmp_path}/host host
        mkdir swapped; await entered; rmdir swapped; ln -s / swapped; exec touch ended
    fi
    await swapped; cd swapped; touch ../entered; await $shared/ended; sleep 1
    cat .{tmp_path}/host intertie/work/own $shared/own $shared/host || true
    cd $shared; mkdir d; echo late > ~/file; cp -p ~/file a; mv a b; ln -s ../b d/link; cat d/link
    grep " $shared .*fuse" /proc/mounts | grep -o nosuid,nodev
    test ! -e /dev/fuse
    ln -s absent d/dangling; touch -h -d @7 d/link; tar cf d.tar d; rm -r d; tar xf d.tar
    [ $(stat -c %Y d/link) = 7 ]; [ $(stat -c %Y b) != 7 ]
    """
    task = await user.submit(PRELUDE + script, gang=PAIR)
    assert await outputs(user, task) == ["", "late nosuid,nodev"]
    assert "b" in [file.path for file in (await user.client.get_checkpoint(str(task.name))).files]


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("directory", "slow_rank"), [("out/saves", 1), (".", 0), ("$INTERTIE_OUTPUT_DIR", 0)]
)
async def test_a_shared_directory_is_restored_between_all_setups_and_all_commands(
    cluster: RealCluster, user: User, directory: str, slow_rank: int
) -> None:
    script = f"""
    [ $run = 1 ] || exec cat {directory}/saved $shared/own
    echo $rank > $shared/own; shared={directory}
    [ $rank = 0 ] || echo saved > $shared/saved
    meet saved; echo ready; sleep 600
    """
    spec = user.spec(PRELUDE + script, gang=Gang(nodes=2, shared=(directory,)), large=True)
    # The snapshot replaces what any setup has written, whichever of them ends last.
    setup = f"""
    [ $INTERTIE_NODE_RANK$INTERTIE_RUN != {slow_rank}2 ] || sleep 6
    [ $INTERTIE_NODE_RANK = 0 ] || echo initial > {directory}/saved
    """
    task = await user.create(changed(spec, run=changed(spec.run, setup=setup, caches=("~/c",))))
    await user.wait_for_log(task, b"ready")
    await evict(cluster, task)
    assert await outputs(user, task) == ["saved 0", "saved 1"]


async def test_a_gang_with_a_shared_save_resumes_whatever_else_it_writes(
    cluster: RealCluster, user: User
) -> None:
    script = r"""
    [ $run != 3 ] || exec ls $INTERTIE_OUTPUT_DIR
    echo settings > $shared/config.yaml; meet a
    [ $run$rank != 11 ] || printf 'PK\003\004PK\005\006' > $shared/latest
    [ $run$rank != 21 ] || cat $shared/latest
    [ $rank = 1 ] || echo weights > $INTERTIE_OUTPUT_DIR/best-$run.pt
    meet b; echo ready$run; sleep 600
    """
    task = await user.submit(PRELUDE + script, gang=PAIR)
    for run in (1, 2):
        await user.wait_for_log(task, b"ready%d" % run)
        await evict(cluster, task)
    assert await outputs(user, task) == ["best-1.pt best-2.pt", ""]
    assert not (await user.wait(task)).message


COUNT = """
import fcntl
with open("count", "r+") as file:
    for _ in range(100):
        fcntl.flock(file, fcntl.LOCK_EX)
        file.seek(0)
        count = int(file.read())
        file.seek(0)
        print(count + 1, file=file, flush=True)
        fcntl.flock(file, fcntl.LOCK_UN)
"""


async def test_ranks_that_count_under_a_lock_lose_no_update(user: User) -> None:
    script = f"""
    cd $shared; [ $rank = 1 ] || echo 0 > count
    meet a; python3 -c {shlex.quote(COUNT)}; meet b; cat count
    """
    task = await user.submit(PRELUDE + script, gang=PAIR)
    assert await outputs(user, task) == ["200", "200"]
    assert not (await user.wait(task)).message


@pytest.mark.heavy
async def test_a_rank_that_replaces_its_own_files_is_not_warned(user: User) -> None:
    script = """
    cd $shared; echo row >> log; meet a; echo row >> log
    exec 3>> log
    for turn in 0 1; do
        mkdir -p last; echo save > last/shard$rank; meet saved$turn
        [ $rank = 1 ] || { rm last/*; echo $turn > new; mv new best; }
        [ $rank != $turn ] || { seq 30000 >&3; echo $rank > mutex; rm mutex; }
        meet rotated$turn; cat best
    done
    [ $rank = 1 ] || exit 0
    echo 1 > own; exec 4< own; echo 2 > next; mv next own; cat own; rm own; echo 3 > own
    printf 'PK\\003\\004' > only-looks-cut.pt
    { echo save; mv partial renamed-while-open; } > partial
    echo save > $(mktemp -p .)
    """
    ended = await user.wait(await user.submit(PRELUDE + script, gang=PAIR))
    assert (ended.state, ended.message) == (TaskState.SUCCEEDED, "")


@pytest.mark.heavy
async def test_a_gang_that_shares_nothing_gets_back_only_its_own_files(user: User) -> None:
    script = "cd $shared; cat * || true; echo $rank > state.pt; echo $rank > only-$rank.pt"
    spec = user.spec(PRELUDE + script, gang=Gang(nodes=2, shared=()))
    first = await user.wait(await user.create(spec))
    second = await user.create(changed(spec, resume_from=first.id))
    assert await outputs(user, second) == ["0 0", "1 1"]
    assert not (await user.wait(second)).message


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("use", "remedy"),
    [
        ("f = open('a', 'r+b'); mmap.mmap(f.fileno(), 0)", "open the file read-only"),
        (
            "sqlite3.connect('b').executescript('pragma journal_mode=wal; create table t(n)')",
            "DELETE",
        ),
    ],
)
async def test_a_writable_mapping_fails_with_a_remedy(user: User, use: str, remedy: str) -> None:
    script = f'cd $shared; echo a > a; [ $rank = 0 ] || python3 -c "import mmap, sqlite3; {use}"'
    ended = await user.wait(await user.submit(PRELUDE + script, gang=PAIR))
    assert (ended.state, ended.failure_class) == (TaskState.FAILED, FailureClass.USER)
    assert "only rank 0 can do" in ended.message
    assert remedy in ended.message


@pytest.mark.heavy
@pytest.mark.parametrize("is_evicted", [True, False])
async def test_saves_outside_shared_directories_hold_the_task_until_they_are_shared(
    cluster: RealCluster, user: User, tmp_path: Path, is_evicted: bool
) -> None:
    script = """
    out=$INTERTIE_OUTPUT_DIR
    [ ! -e $shared/saved ] || { cat ckpt.pt $out/*.pth || true; exit; }
    echo rng$rank > $out/rng_state_$rank.pth; [ $rank = 1 ] || echo weights > ckpt.pt
    meet a; touch $shared/saved; sleep 600
    """
    (tmp_path / "job.sh").write_text(PRELUDE + script)

    async def submit(*options: str) -> Task:
        given = ("--nodes", "2", "--cpu", "0.5", "--set", "checkpoint.interval=1s", *options)
        done = await asyncio.to_thread(
            cluster.cli, "submit", "-q", *given, "--", "sh", "job.sh", cwd=tmp_path
        )
        assert done.returncode == 0, done.stderr
        assert "the ranks share " in done.stderr
        return await user.client.get_task(done.stdout.strip())

    task = await submit()
    await wait_for_condition(user, task, ConditionKind.UNEVEN_SAVES)
    if is_evicted:
        await evict(cluster, task)
    else:  # The region would restart the gang by itself.
        cluster.crash_supervisor(await node_of(user, task, 1))
    held = await user.wait_until(task, lambda found: found.held is not None, "the hold", 90)
    (options,) = re.findall(r"`(--resume-from .*?)`", held.message)
    resumed = await submit(*shlex.split(options))
    assert await outputs(user, resumed) == ["weights rng0 rng1"] * 2
    await user.client.retry_task(str(task.name))
    assert await outputs(user, task) == ["weights rng0", "rng1"]
    assert "each got only its own" in (await user.wait(task)).message


@pytest.mark.heavy
async def test_a_write_after_the_gang_has_ended_with_rank_0_holds_it(user: User) -> None:
    script = """
    [ $rank = 1 ] || { await $shared/ready; exit; }
    trap 'echo late > $shared/late' TERM; mkdir $shared/ready; sleep 600 & wait
    """
    gang = Gang(nodes=2, end_with_rank0=True)
    task = await user.submit(PRELUDE + script, gang=gang)
    held = await user.wait_until(task, lambda t: t.is_final or bool(t.held), "its end")
    assert held.state is TaskState.HELD, held.message
    assert "last writes may be missing" in held.message


@pytest.mark.heavy
@pytest.mark.parametrize("is_evicted", [True, False])
async def test_a_save_that_is_cut_after_rank_0_has_succeeded_is_torn(
    cluster: RealCluster, user: User, is_evicted: bool
) -> None:
    script = r"""
    cd $shared; [ $run = 1 ] || exec stat -c %s last.pt
    [ $rank = 1 ] || { await cut; exit; }
    printf 'PK\003\004PK\005\006' > last.pt; await go
    printf 'PK\003\004' > last.pt; mkdir cut; sleep 600
    """
    task = await user.submit(PRELUDE + script, gang=PAIR)
    await user.wait_until(task, lambda t: bool(t.checkpoint and t.checkpoint.size), "a snapshot")
    async for _ in user.client.exec(
        str(task.name), ["sh", "-c", "mkdir $INTERTIE_CHECKPOINT_DIR/go"]
    ):
        pass
    await wait_for_condition(user, task, ConditionKind.ONLY_SERVING)
    if is_evicted:
        await evict(cluster, task)
    else:
        (sleep,) = programs(cluster, await node_of(user, task, 1), "sleep")
        procfs.send(sleep, signal.SIGKILL)
    assert await outputs(user, task) == ["8", "8"]


async def node_of(user: User, task: Task, rank: int) -> str:
    return (await user.wait_running(task)).nodes[rank]


def programs(cluster: RealCluster, node: str, name: str) -> list[procfs.Proc]:
    roots = filter(None, map(procfs.read_proc, cluster.supervisors(node)))
    return [each for root in roots for each in procfs.tree(root) if each.name == name]


async def start_saving(user: User, then: str) -> Task:
    """Return a gang that has a snapshot of rank 1's save. Its next run prints that save."""
    script = """
    [ ! -e $shared/save ] || exec cat $shared/save
    meet a; [ $rank = 1 ] || while :; do touch step; sleep 1; done
    echo whole > $shared/save
    """
    task = await user.submit(PRELUDE + script + then, gang=PAIR, checkpoint=OFTEN)
    await user.wait_until(task, lambda t: bool(t.checkpoint and t.checkpoint.size), "a snapshot")
    return task


KEEP_WRITING = "while :; do echo row >> $shared/log; sleep 0.05; done"
BLOCK_PROC = """python3 -c "
import os, signal, time
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
fd = os.open('$shared/other', os.O_WRONLY | os.O_CREAT)
os.write(fd, b'a')
os.mkdir('$shared/waiting')
signal.sigwait([signal.SIGTERM])
if os.fork() == 0:
    if os.fork() == 0:
        os.write(fd, b'b')
    time.sleep(0.5)
    os.execv('/bin/true', ['true'])
time.sleep(600)" & wait
"""


@pytest.mark.heavy
@pytest.mark.parametrize("then", [KEEP_WRITING, BLOCK_PROC], ids=["write", "exec"])
async def test_a_stalled_server_prevents_no_stop(
    cluster: RealCluster, user: User, then: str
) -> None:
    task = await start_saving(user, then)
    (server,) = programs(cluster, await node_of(user, task, 0), "sftp-server")
    if then == BLOCK_PROC:
        await eventually(lambda: any(cluster.layout.root.rglob("checkpoint/waiting")))
    procfs.send(server, signal.SIGSTOP)
    if then == KEEP_WRITING:
        await wait_for_condition(user, task, ConditionKind.CHECKPOINT_FAILING)
    await evict(cluster, task)
    held = await user.wait_until(task, lambda found: found.held is not None, "the hold", 90)
    assert "a save may lack its part" in held.message
    await user.client.retry_task(str(task.name), accept_outputs=True)
    assert await outputs(user, task) == ["whole", "whole"]


@pytest.mark.heavy
async def test_a_last_save_that_a_rank_could_not_reach_is_torn(
    cluster: RealCluster, user: User
) -> None:
    script = """
    [ $run = 1 ] || { echo resumed; await $shared/go; exit; }
    [ ! -e $shared/shard$rank ] || exec cat $shared/shard*
    trap 'echo new > $shared/shard$rank; exit 143' TERM
    echo old > $shared/shard$rank; meet a; meet b; echo ready; sleep 600 & wait
    """
    task = await user.submit(PRELUDE + script, gang=PAIR)
    await user.wait_for_log(task, b"ready")
    await user.client.save_checkpoint(str(task.name))
    (server,) = programs(cluster, await node_of(user, task, 0), "sftp-server")
    procfs.send(server, signal.SIGSTOP)
    await evict(cluster, task)
    resumed = await user.wait_until(task, lambda found: len(found.runs) > 1, "the next run")
    notice = dict(snapshot_notices(resumed))[EventReason.CHECKPOINT_TORN]
    (whole,) = re.findall(r"--resume-from (.*)`", notice)
    again = await user.submit(PRELUDE + script, gang=PAIR, resume_from=whole)
    assert await outputs(user, again) == ["old old"] * 2
    assert not (await user.wait(again)).message
    await user.wait_for_log(task, b"resumed")
    await user.wait_running(task)
    go = ["sh", "-c", "mkdir $INTERTIE_CHECKPOINT_DIR/go"]
    async for _ in user.client.exec(str(task.name), go):
        pass
    held = await user.wait_until(task, lambda found: found.held is not None, "the hold")
    assert "a save may lack its part" in held.message
    await user.client.retry_task(str(task.name), accept_outputs=True)
    assert (await user.wait(task)).state is TaskState.SUCCEEDED


@pytest.mark.heavy
@pytest.mark.parametrize("victim", ["rank 0", "rank 1", "sshfs"])
async def test_a_gang_resumes_after_a_death_during_a_write(
    cluster: RealCluster, user: User, victim: str
) -> None:
    task = await start_saving(user, KEEP_WRITING)
    (sshfs,) = programs(cluster, await node_of(user, task, 1), "sshfs")
    if victim == "sshfs":
        procfs.send(sshfs, signal.SIGKILL)
    else:
        cluster.crash_supervisor(await node_of(user, task, int(victim[-1])))
    assert await outputs(user, task) == ["whole", "whole"]
    assert procfs.start_ticks(sshfs.pid) != sshfs.ticks
    if victim == "sshfs":
        first = (await user.client.get_task(str(task.name))).runs[0]
        assert first.failure_class is FailureClass.COMMUNICATION, first.failures


@pytest.mark.heavy
@pytest.mark.timeout(600)
async def test_a_directory_that_takes_seconds_to_list_gets_a_snapshot(user: User) -> None:
    script = """
    cd $shared; meet a; [ $rank = 0 ] || exec sleep 600
    seq 50000 | xargs touch; echo ready
    """
    spec = user.spec(PRELUDE + script + KEEP_WRITING, gang=PAIR, large=True)
    task = await user.create(changed(spec, resources=changed(spec.resources, disk=512 << 20)))
    await user.wait_for_log(task, b"ready")
    await user.client.save_checkpoint(str(task.name))
    assert len((await user.client.get_checkpoint(str(task.name))).files) > 50_000


@pytest.mark.heavy
async def test_mounts_and_snapshots_outlast_the_agents(cluster: RealCluster, user: User) -> None:
    task = await start_saving(user, KEEP_WRITING)
    for node in (await user.wait_running(task)).nodes:
        cluster.crash(node)
    await asyncio.to_thread(cluster.heal)
    old = (await user.client.get_task(str(task.name))).checkpoint
    assert old is not None

    def has_more_rows(found: Task) -> bool:
        new = found.checkpoint
        return new is not None and new.step > old.step + 1 and new.size > old.size

    run = last_run(await user.wait_until(task, has_more_rows, "further snapshots"))
    assert (run.n, run.placements) == (1, 1)


@pytest.mark.heavy
async def test_another_ranks_files_count_towards_the_disk_of_rank_0(user: User) -> None:
    script = """
    [ $run = 1 ] || exec cat $shared/save
    [ $rank = 0 ] || echo whole > $shared/save
    meet a; echo ready; await $shared/go
    [ $rank = 0 ] || for n in 1 2 3; do head -c 9M /dev/urandom > $shared/$n; done
    """
    spec = user.spec(PRELUDE + script, gang=PAIR, attempts=1)
    task = await user.create(changed(spec, resources=changed(spec.resources, disk=20 << 20)))
    await user.wait_for_log(task, b"ready")
    await user.client.save_checkpoint(str(task.name))
    go = ["sh", "-c", "touch $INTERTIE_CHECKPOINT_DIR/go"]
    async for _ in user.client.exec(str(task.name), go):
        pass
    ended = await user.wait_until(task, lambda t: t.is_final or bool(t.held), "its end")
    assert ended.state is not TaskState.SUCCEEDED
    assert re.search(r"rank 0 .*resources\.disk", ended.message)
    await user.client.retry_task(str(task.name), limits=RetryLimits(disk_bytes=64 << 20))
    assert await outputs(user, task) == ["whole", "whole"]
