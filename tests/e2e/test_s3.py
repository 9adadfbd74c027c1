"""Inputs, outputs and checkpoints on a real S3 server, with two regions."""

import asyncio
import hashlib
import random
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest

from devcluster.plan import read_plan
from intertie.base.values import changed
from intertie.model.lending import Quantity, ReclaimState
from intertie.model.spec import (
    CheckpointSpec,
    DataItem,
    Gang,
    OutputSpec,
    Placement,
    TaskSpec,
    Tolerance,
)
from intertie.model.states import FailureClass, TaskState
from intertie.model.task import Task
from intertie.sdk.client import Client
from intertie.sdk.pool import PoolClient
from tests.e2e.test_checkpoints import CD, cli, output
from tests.e2e.test_going_back import (
    CUT,
    STARTS_AFRESH,
    check_the_whole_snapshot_stays,
    has_checkpoint,
)
from tests.e2e.test_interrupted_results import SHARDS, WAIT
from tests.support.cluster import SMALL, RealCluster, User, last_run, make_cluster, separate_regions
from tests.support.federation import present
from tests.support.s3_server import SECRET, S3Server
from tests.support.waiting import eventually

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(400)]

MIB = 1 << 20
PLAN = """
federation = "west"

[[region]]
id = "west"
jurisdiction = "DE"
place = "Frankfurt am Main"
coordinates = [50.11, 8.68]
agents = 1

[[region]]
id = "east"
jurisdiction = "PL"
place = "Warsaw"
coordinates = [52.23, 21.01]
agents = 2

[[rtt]]
between = ["west", "east"]
ms = 1
source = "test"
"""


@pytest.fixture(scope="module")
def s3(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Server]:
    with S3Server(tmp_path_factory.mktemp("s3")) as server:
        yield server


@pytest.fixture(scope="module")
def cluster(s3: S3Server, tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealCluster]:
    plan = tmp_path_factory.mktemp("plan") / "regions.toml"
    plan.write_text(PLAN)
    cluster = make_cluster()
    cluster.changes = {}
    separate_regions(cluster)

    def allow_s3(_: str, tables: dict[str, Any]) -> dict[str, Any]:
        if "sandbox" in tables:
            tables["sandbox"]["allow_egress"].append(s3.address)
        return tables

    cluster.rewire = allow_s3
    try:
        cluster.up(plan=read_plan(plan))
        yield cluster
    finally:
        cluster.end()


@pytest.fixture
async def user(cluster: RealCluster) -> AsyncIterator[User]:
    async with Client.from_context("dev", config=cluster.layout.context_file) as client:
        user = User(client)
        yield user
        await user.clear()


def spec_for(user: User, s3: S3Server, script: str, **fields: Any) -> TaskSpec:
    spec = user.spec(script, env={**s3.env, **fields.pop("env", {})})
    return changed(spec, resources=changed(SMALL, disk=256 * MIB), **fields)


async def succeed(user: User, spec: TaskSpec) -> tuple[Task, str]:
    task = await user.wait(await user.create(spec), 180)
    assert task.state is TaskState.SUCCEEDED, (task.message, await user.logs(task, "stderr"))
    return task, (await user.logs(task)).decode()


async def test_inputs_and_outputs(
    user: User, s3: S3Server, cluster: RealCluster, tmp_path: Path
) -> None:
    for key in ("corpus/a.txt", "corpus/deep/b c+ü%20.txt", "corpus-2/other", "single-0"):
        s3.put(key, f"{key}\n".encode())
    script = """
        find data/corpus -type f | sort; cat data/one
        cd "$INTERTIE_OUTPUT_DIR"; mkdir model; head -c 20000000 /dev/zero > model/large
        echo small > model/small; ln -s small model/latest; echo kept > report; echo 1 > score
    """
    (tmp_path / "task.yaml").write_text(f"""
        run:
          shell: true
          command: |{script.replace("        ", "            ")}
          env: {{AWS_ENDPOINT_URL: "http://{s3.address}"}}
        data:
          - {{name: corpus, uri: "s3://bucket/corpus/"}}
          - {{name: one, uri: "s3://bucket/single-${{INTERTIE_ARRAY_INDEX}}"}}
        outputs:
          - {{path: model, uri: "s3://bucket/results/"}}
          - {{path: score, uri: "s3://bucket/results/score.txt"}}
          - {{path: report}}
    """)
    with pytest.MonkeyPatch.context() as patch:
        for name, value in s3.env.items():
            patch.setenv(name, value)
        secrets = ("--secret", "AWS_ACCESS_KEY_ID", "--secret", "AWS_SECRET_ACCESS_KEY")
        done = cluster.cli("submit", "task.yaml", "-q", "--wait", *secrets, cwd=tmp_path)
    task = await user.client.get_task(done.stdout.strip())
    assert done.returncode == 0, (done.stderr, task.message)
    expected = "data/corpus/a.txt\ndata/corpus/deep/b c+ü%20.txt\nsingle-0\n"
    assert (await user.logs(task)).decode() == expected
    names = ("model/large", "model/latest", "model/small", "score.txt")
    assert s3.keys("results") == [f"results/{name}" for name in names]
    assert s3.get("results/model/large") == bytes(20_000_000)
    assert s3.get("results/model/latest") == b"small\n"
    assert [each.path async for each in user.client.list_outputs(str(task.name))] == ["report"]


@pytest.mark.heavy
async def test_the_shards_of_an_evicted_run_reach_the_bucket(
    user: User, s3: S3Server, cluster: RealCluster
) -> None:
    outputs = (OutputSpec(uri="s3://bucket/shards/"),)
    task = await user.create(spec_for(user, s3, SHARDS, outputs=outputs))
    await user.wait_for_log(task, b"ready")
    region = (await user.client.get_task(str(task.name))).region
    async with PoolClient.from_context(region, config=cluster.layout.context_file) as pool:
        await pool.evict_run(str(task.name), "test")
    assert (await user.wait(task)).state is TaskState.SUCCEEDED
    assert s3.keys("shards") == ["shards/rows-0", "shards/shard-0"]
    assert s3.get("shards/rows-0") == b"1\n2\n"
    assert [each async for each in user.client.list_outputs(str(task.name))] == []


@pytest.mark.parametrize(("path", "uri"), [("parts", "parts-a/"), ("**/p*", "parts-b"), ("", "c/")])
async def test_a_later_run_removes_the_parts_that_an_earlier_one_has_exported(
    user: User, s3: S3Server, path: str, uri: str
) -> None:
    script = """
        cd "$INTERTIE_OUTPUT_DIR"; mkdir parts; echo 1 > parts/p-same
        head -c 70M /dev/zero > parts/p-large-$INTERTIE_RUN; echo 1 > parts/p-$INTERTIE_RUN
        [ $INTERTIE_RUN = 1 ] || touch report
    """
    directory = f"{uri.removesuffix('/')}/parts"
    s3.put(f"{directory}/other", b"not of this task")
    outputs = (OutputSpec(path=path, uri=s3.uri(uri)), OutputSpec(path="report"))
    task = await user.wait(await user.create(spec_for(user, s3, script, outputs=outputs)))
    assert task.state is TaskState.FAILED
    assert f"{directory}/p-1" in s3.keys(directory)
    await user.client.retry_task(str(task.name))
    assert (await user.wait(task)).state is TaskState.SUCCEEDED
    names = ("other", "p-2", "p-large-2", "p-same")
    assert s3.keys(directory) == [f"{directory}/{name}" for name in names]


@pytest.mark.parametrize("size", ["1K", "9M"])
async def test_a_member_does_not_overwrite_the_export_of_another(
    user: User, s3: S3Server, size: str
) -> None:
    script = f"mkdir out; yes $INTERTIE_ARRAY_INDEX | head -c {size} > out/rows"
    s3.put(f"members-{size}/out/rows", b"of an older task")
    outputs = (OutputSpec(path="out", uri=s3.uri(f"members-{size}/")),)
    array = await user.create(spec_for(user, s3, script, outputs=outputs, array=2))
    await user.wait(array, 180)
    members = {member.state: member async for member in user.client.list_members(array)}
    assert members.keys() == {TaskState.SUCCEEDED, TaskState.FAILED}
    assert "${INTERTIE_ARRAY_INDEX}" in members[TaskState.FAILED].message
    content = s3.get(f"members-{size}/out/rows")
    assert content.startswith(f"{members[TaskState.SUCCEEDED].index}\n".encode())


@pytest.mark.parametrize(
    ("content", "uri", "state"),
    [
        ("$INTERTIE_NODE_RANK", "ranks-a/", TaskState.FAILED),
        ("$INTERTIE_NODE_RANK", "ranks-b/${INTERTIE_NODE_RANK}/", TaskState.SUCCEEDED),
        ("same", "ranks-c/", TaskState.SUCCEEDED),
    ],
)
async def test_ranks_may_export_one_name_only_with_the_same_content(
    user: User, s3: S3Server, content: str, uri: str, state: TaskState
) -> None:
    script = f'echo {content} > "$INTERTIE_OUTPUT_DIR/rows"'
    fields = {"outputs": (OutputSpec(uri=s3.uri(uri)),), "gang": Gang(nodes=2)}
    task = await user.wait(await user.create(spec_for(user, s3, script, **fields)), 180)
    assert task.state is state, task.message
    assert ("${INTERTIE_NODE_RANK}" in task.message) == (state is TaskState.FAILED)


async def test_a_key_that_may_only_write_does_not_mix_the_exports_of_two_runs(
    user: User, s3: S3Server, cluster: RealCluster
) -> None:
    script = f"""
        [ $INTERTIE_RUN != 1 ] || {{ {WAIT} }}
        mkdir parts; echo 1 > parts/p-$INTERTIE_RUN; [ $INTERTIE_RUN = 2 ] || touch report
    """
    outputs = (OutputSpec(path="parts", uri=s3.uri("blind/")), OutputSpec(path="report"))
    try:
        s3.restart_with("Write")
        task = await user.create(spec_for(user, s3, script, outputs=outputs))
        await user.wait_for_log(task, b"ready")
        region = (await user.client.get_task(str(task.name))).region
        async with PoolClient.from_context(region, config=cluster.layout.context_file) as pool:
            await pool.evict_run(str(task.name), "test")
        assert "uploaded 1 file" in (await user.wait(task)).message, "run 1 has exported nothing"
        await user.client.retry_task(str(task.name))
        ended = await user.wait(task)
        assert ended.state is TaskState.FAILED
        assert "s3:ListBucket" in ended.message
    finally:
        s3.restart_with("Admin")
    await user.client.retry_task(str(task.name))
    assert (await user.wait(task)).state is TaskState.SUCCEEDED
    assert s3.keys("blind/parts") == ["blind/parts/p-4"]


async def test_changed_prefix_is_not_served_from_the_cache(user: User, s3: S3Server) -> None:
    data = (DataItem(name="set", uri=s3.uri("mutable")),)
    spec = spec_for(user, s3, "cat data/set/*", data=data, placement=Placement(only=("west",)))
    for content in (b"old", b"new"):
        s3.put("mutable/a", content)
        assert (await succeed(user, spec))[1] == content.decode()


@pytest.mark.parametrize(
    ("fields", "env", "message"),
    [
        (
            {"data": "corpus/"},
            {"AWS_SECRET_ACCESS_KEY": "wrong"},
            "data[0]: the server answered 403",
        ),
        ({"data": "missing/"}, {}, "data[0]: there is no such file"),
        ({"data": "corpus/"}, {"AWS_ENDPOINT_URL": "http://169.254.169.254"}, "private address"),
        (
            {"outputs": "out/"},
            {"AWS_ACCESS_KEY_ID": "wrong"},
            "outputs.uri: the server answered 403",
        ),
    ],
)
async def test_user_errors_fail_before_the_command(
    user: User, s3: S3Server, fields: dict[str, str], env: dict[str, str], message: str
) -> None:
    data = tuple(DataItem(name="x", uri=s3.uri(v)) for k, v in fields.items() if k == "data")
    outputs = tuple(OutputSpec(uri=s3.uri(v)) for k, v in fields.items() if k == "outputs")
    spec = spec_for(user, s3, "true", data=data, outputs=outputs, env=env)
    task = await user.wait(await user.create(spec), 120)
    assert (task.failure_class, len(task.runs), last_run(task).started_ms) == (
        FailureClass.USER,
        1,
        0,
    )
    assert message in task.message
    assert SECRET not in task.message


async def test_download_survives_the_loss_of_the_server(
    user: User, s3: S3Server, cluster: RealCluster
) -> None:
    content = random.Random(0).randbytes(MIB) * 200
    s3.put("large", content)
    data = (DataItem(name="large", uri=s3.uri("large")),)
    task = await user.create(spec_for(user, s3, "sha256sum < data/large", data=data))

    def received() -> int:
        agents = map(cluster.layout.process, cluster.description.agents)
        files = (file for agent in agents for file in agent.glob("trees/*/content/files/file"))
        return max((file.stat().st_size for file in files), default=0)

    await eventually(lambda: received() >= MIB, 120, 0.005)
    s3.kill()
    assert received() < len(content)
    s3.start()
    ended = await user.wait(task, 180)
    assert hashlib.sha256(content).hexdigest() in (await user.logs(ended)).decode()


async def test_the_same_node_resumes_without_downloading_from_s3(user: User, s3: S3Server) -> None:
    script = """
        cd "$INTERTIE_CHECKPOINT_DIR"
        if [ -e sums ]; then sha256sum -c sums; exit; fi
        head -c 9M /dev/urandom > weights; sha256sum weights > sums
        until [ -e /tmp/fail ]; do sleep 0.2; done; exit 1
    """
    checkpoint, west = CheckpointSpec(uri=s3.uri("warm"), interval=4_000), Placement(only=("west",))
    spec = spec_for(user, s3, script, checkpoint=checkpoint, placement=west)
    task = await user.create(changed(spec, tolerance=Tolerance(max_attempts=1)))
    await user.wait_until(task, lambda t: t.checkpoint is not None, "a snapshot", 120)
    async for _ in user.client.exec(str(task.name), ["touch", "/tmp/fail"]):
        pass
    await user.wait(task, 120)
    blobs = s3.keys(f"warm/{task.id}")
    assert len(blobs) >= 3
    for key in blobs:
        s3.put(key, b"a download would fail")
    retried = await user.client.retry_task(str(task.name))
    assert await user.logs(await user.wait(retried, 60)) == b"weights: OK\n"


async def test_superseded_snapshots_of_all_runs_are_deleted(user: User, s3: S3Server) -> None:
    script = """
        cd "$INTERTIE_CHECKPOINT_DIR"; [ $INTERTIE_RUN = 3 ] && exec cat first
        [ -e first ] || echo kept > first
        until [ -e /tmp/fail ]; do date +%N > new; mv new state; sleep 1; done; exit 1
    """
    checkpoint = CheckpointSpec(uri=s3.uri("pruned"), interval=1_000, always_restore=True)
    spec = spec_for(user, s3, script, checkpoint=checkpoint, placement=Placement(only=("west",)))
    task = await user.create(changed(spec, tolerance=Tolerance(max_attempts=1)))

    def has_four_more(now: Task) -> bool:
        before = task.checkpoint.step if task.checkpoint else 0
        return now.checkpoint is not None and now.checkpoint.step >= before + 4

    def has_only_the_last() -> bool:
        runs = {key.split("/")[-3] for key in s3.keys(f"pruned/{task.id}")}
        return len(runs) == 1 and len(s3.keys("pruned/manifests")) <= 3

    for _ in range(2):
        await user.wait_until(task, has_four_more, "four snapshots", 120)
        await eventually(has_only_the_last)
        async for _ in user.client.exec(str(task.name), ["touch", "/tmp/fail"]):
            pass
        await user.wait(task, 120)
        task = await user.client.retry_task(str(task.name))
    assert await user.logs(await user.wait(task, 60)) == b"kept\n"


async def test_the_last_whole_snapshot_stays_in_the_bucket(
    user: User, s3: S3Server, cluster: RealCluster
) -> None:
    checkpoint = CheckpointSpec(
        uri=s3.uri("afresh"), interval=1_000, settle=300, always_restore=True
    )
    spec = spec_for(user, s3, CD + STARTS_AFRESH, checkpoint=checkpoint)
    await check_the_whole_snapshot_stays(cluster, user, spec)


async def test_a_program_that_fails_on_a_cut_save_gets_the_whole_one_from_the_bucket(
    user: User, s3: S3Server, cluster: RealCluster
) -> None:
    script = f"""
    [ -e last.pt ] && exit 1
    [ -e state ] && exec cat state
    echo good > state; until [ -e $TMPDIR/go ]; do sleep 0.1; done
    {CUT} > last.pt
    {WAIT}"""
    checkpoint = CheckpointSpec(uri=s3.uri("back"), interval=1_000, settle=300)
    task = await user.create(spec_for(user, s3, CD + script, checkpoint=checkpoint))
    await eventually(lambda: has_checkpoint(user, task))
    await cli(cluster, "task", "exec", task.id, "--", "sh", "-c", "touch $TMPDIR/go")
    task = await user.wait_until(task, lambda t: present(t.checkpoint).is_torn, "a cut save", 90)
    cluster.crash_supervisor(last_run(task).node)
    await user.wait(task, 180)
    assert await output(user, task) == ["good"]


async def test_resumes_from_s3_after_its_region_is_gone(
    user: User, s3: S3Server, cluster: RealCluster, tmp_path: Path
) -> None:
    """The second time, the first region is dead, so the checkpoint cannot come from there."""
    script = """
        cd "$INTERTIE_CHECKPOINT_DIR"
        if [ -e state ]; then cmp state $INTERTIE_OUTPUT_DIR/rows && cat state; ls | wc -l; exit; fi
        for i in $(seq 100); do echo $i > small-$i; done
        head -c 10000000 /dev/zero > weights; echo "run $INTERTIE_RUN" > state
        cp state $INTERTIE_OUTPUT_DIR/rows; head -c 9M /dev/urandom > $INTERTIE_OUTPUT_DIR/large
        echo saved; sleep 600
    """
    checkpoint = CheckpointSpec(uri=s3.uri("checkpoints"), interval=2_000)
    west, east = Placement(only=("west",)), Placement(prefer=("east",), spill_after=5_000)
    spec = spec_for(user, s3, script, checkpoint=checkpoint, placement=east)
    first = await user.create(changed(spec, tolerance=Tolerance(interruptible=True)))
    await user.wait_for_log(first, b"saved", 120)
    drain = cluster.cli("--context", "dev-admin", "region", "drain", "east", "--reason", "test")
    assert drain.returncode == 0, drain.stderr
    first = await user.wait_until(first, lambda t: t.is_final, "its end", 180)
    assert ([run.region for run in first.runs], await user.logs(first)) == (
        ["east", "west"],
        b"run 1\n102\n",
    )
    await asyncio.to_thread(cluster.crash, "east")

    resumed = spec_for(
        user, s3, script, checkpoint=checkpoint, placement=west, resume_from=first.id
    )
    _, output = await succeed(user, resumed)
    assert output == "run 1\n102\n"
    assert 2 <= len(s3.keys(f"checkpoints/{first.id}")) < 20

    with pytest.MonkeyPatch.context() as patch:
        for name, value in s3.env.items():
            patch.setenv(name, value)
        done = cluster.cli("task", "checkpoint", first.id, "--download", tmp_path)
    assert done.returncode == 0, done.stderr
    assert (len(list(tmp_path.iterdir())), (tmp_path / "small-7").read_text()) == (103, "7\n")
    assert (tmp_path / "outputs/large").stat().st_size == 9 << 20


@pytest.mark.parametrize("is_reclaimed", [False, True])
async def test_resources_are_free_while_the_last_upload_waits(
    user: User, s3: S3Server, cluster: RealCluster, is_reclaimed: bool
) -> None:
    name = f"last-upload-{is_reclaimed}"
    release = cluster.layout.root / name
    script = f"""
    cd "$INTERTIE_CHECKPOINT_DIR"; [ -e state ] && exec cat state
    trap 'echo saved > state; exit' TERM; echo ready
    until [ -e {release} ]; do sleep 0.1; done; echo saved | tee state "$OLDPWD/model"
    """
    spec = spec_for(
        user,
        s3,
        script,
        checkpoint=CheckpointSpec(uri=s3.uri(name)),
        outputs=() if is_reclaimed else (OutputSpec(path="model", uri=s3.uri(f"{name}/")),),
        placement=Placement(only=("west",)),
    )
    task = await user.create(spec)
    await user.wait_for_log(task, b"ready")
    async with PoolClient.from_context("west", config=cluster.layout.context_file) as pool:
        (busy,) = [node async for node in pool.list_nodes()]
        everything = Quantity(cpu=busy.free_cpu + SMALL.cpu)

        async def is_free() -> bool:
            (node,) = [node async for node in pool.list_nodes()]
            states = {each.state async for each in pool.list_reclaims()}
            return node.free_cpu == everything.cpu and ReclaimState.RECLAIMING not in states

        s3.kill()
        try:
            if is_reclaimed:
                reclaim = await pool.create_reclaim(everything, "test", deadline_ms=20_000)
            else:
                release.touch()
            await eventually(is_free)
            assert (await user.client.get_task(str(task.name))).checkpoint is None
        finally:
            s3.start()
        if is_reclaimed:
            await pool.cancel_reclaim(reclaim.name)
    assert (await user.wait(task, 180)).state is TaskState.SUCCEEDED
    assert (await user.logs(task)).endswith(b"saved\n")
    assert is_reclaimed or s3.get(f"{name}/model") == b"saved\n"
