"""Inputs from directories, web servers, the Hub and volumes, on real processes."""

import hashlib
import os
import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from intertie.base.values import changed
from intertie.formats.run_status import format_status
from intertie.model.codes import HoldCode
from intertie.model.spec import CheckpointSpec, DataItem, Gang, Residency
from intertie.model.states import FailureClass, TaskState
from intertie.model.task import Task
from intertie.sdk.calls.upload import Progress
from intertie.sdk.pool import PoolClient
from tests.e2e.test_checkpoints import cli, evict
from tests.e2e.test_results import result, wait_until_held
from tests.support.cluster import RealCluster, User, last_run, make_cluster
from tests.support.hubs import hub_pages
from tests.support.silent_mount import silent_mount
from tests.support.waiting import eventually
from tests.support.web_server import WebServer

MIB = 1 << 20


@pytest.fixture(scope="module")
def web(tmp_path_factory: pytest.TempPathFactory) -> Iterator[WebServer]:
    server = WebServer(tmp_path_factory.mktemp("web"))
    yield server
    server.close()


@pytest.fixture(scope="module")
def cluster(web: WebServer) -> Iterator[RealCluster]:
    """Two agents that may reach the web server. Only the second has all volumes."""
    cluster = make_cluster()
    root = cluster.layout.root
    for name in ("shared", "scratch", "private", "site"):
        (root / name / "part").mkdir(parents=True)
        (root / name / "part" / "a").write_text(name)
    (root / "scratch").chmod(0o777)
    (root / "site").chmod(0o1777)
    (root / "shared" / "escape").symlink_to("/etc")
    certificate = root / "web.pem"
    certificate.write_bytes(web.certificate.read_bytes())
    for name in ("agent-1", "agent-2"):
        cluster.change(name, "", directory_cache="8MiB")
        cluster.change(name, "timing", transfer_stall="1s")
        cluster.change(
            name,
            "sandbox",
            allow_egress=[web.address],
            host_paths=[str(certificate)],
            env={"SSL_CERT_FILE": str(certificate)},
        )
    volumes: dict[str, Any] = {
        "shared": {"path": str(root / "shared"), "projects": ["*"]},
        "scratch": {"path": str(root / "scratch"), "projects": ["demo"], "writable": True},
        "missing": {"path": str(root / "missing"), "projects": ["*"]},
        "private": {"path": str(root / "private"), "projects": ["other"]},
    }
    site: Any = {"path": str(root / "site"), "projects": ["*"], "writable": True}
    cluster.change("agent-1", "volumes", site=site)
    cluster.change("agent-2", "volumes", site=site, **volumes)
    try:
        cluster.up(cluster.agents)
        yield cluster
    finally:
        cluster.end()


async def run(
    user: User, script: str, *items: DataItem, base: Path | None = None, **fields: Any
) -> Task:
    return await user.wait(
        await user.create(user.spec(script, data=items, **fields), base=base), 120
    )


async def output(user: User, task: Task) -> str:
    assert task.state is TaskState.SUCCEEDED, (task.message, await user.logs(task, "stderr"))
    return (await user.logs(task)).decode()


def assert_failed_at_once(task: Task, text: str) -> None:
    assert (task.state, task.failure_class) == (TaskState.FAILED, FailureClass.USER), task.message
    assert (text in task.message, len(task.runs)) == (True, 1), task.message


async def test_changes_to_a_directory_stay_in_their_run(user: User, tmp_path: Path) -> None:
    (tmp_path / "corpus" / "deep").mkdir(parents=True)
    (tmp_path / "corpus" / "deep" / "a.txt").write_text("text\n")
    (tmp_path / "corpus" / "deep" / "a.txt").chmod(0o600)
    (tmp_path / "corpus" / ".gitignore").write_text("*\n")
    script = """
        cat "$INTERTIE_DATA_CORPUS/deep/a.txt"
        echo own >> data/corpus/deep/a.txt
        echo more >> own/deep/a.txt && cat own/deep/a.txt data/corpus/deep/a.txt
    """
    items = (
        DataItem(name="corpus", uri="file:corpus/"),
        DataItem(name="own", uri="file:corpus", mode="copy", path="own"),
    )
    on_one_node = DataItem(name="shared", uri="volume:shared")
    for _ in range(2):
        task = await run(user, script, *items, on_one_node, base=tmp_path)
        assert await output(user, task) == "text\ntext\nmore\ntext\nown\n"


async def test_snapshot_has_changed_inputs_but_no_caches(
    user: User, cluster: RealCluster, tmp_path: Path
) -> None:
    (tmp_path / "corpus").mkdir()
    (tmp_path / "corpus" / "a").write_text("text\n")
    script = """
        if [ -e data/corpus/index ]; then cat data/corpus/* ~/models/*; exit; fi
        echo index > data/corpus/index; echo weights > ~/models/w; echo ready; sleep 99
    """
    data = (DataItem(name="corpus", uri="file:corpus/"), DataItem(name="v", uri="volume:shared"))
    spec = user.spec(script, data=data, checkpoint=CheckpointSpec())
    spec = changed(spec, run=changed(spec.run, caches=("~/models",)))
    task = await user.create(spec, base=tmp_path)
    await user.wait_for_log(task, b"ready")
    async with PoolClient.from_context("dev", config=cluster.layout.context_file) as pool:
        await pool.evict_run(str(task.name), "test")
    task = await user.wait(task)
    assert (await output(user, task)).endswith("text\nindex\nweights\n")
    assert b"hides the files" not in await user.logs(task, "stderr")
    outputs = {each.path async for each in user.client.list_outputs(str(task.name))}
    assert outputs == {"data/corpus/index"}


def test_plan_refuses_a_copy_that_fits_nowhere(cluster: RealCluster, tmp_path: Path) -> None:
    def plan(mode: str) -> tuple[bool, bool]:
        item = f"{{name: x, uri: 's3://bucket/x/', size: 400GB, mode: {mode}}}"
        (tmp_path / "t.yaml").write_text(f"run: {{command: [ls]}}\ndata: [{item}]")
        done = cluster.cli("plan", tmp_path / "t.yaml")
        can_run = done.returncode == 0 and "No region can run it" not in done.stdout
        return can_run, "mode: mount" in " ".join((done.stdout + done.stderr).split())

    assert plan("read") == plan("copy") == (False, True)
    assert plan("mount") == (True, False) or not os.access("/dev/fuse", os.W_OK)


@pytest.mark.heavy
async def test_download_resumes_shows_progress_and_is_never_stale(
    user: User, web: WebServer
) -> None:
    web.files["/set"] = data = random.Random(0).randbytes(3 * MIB)
    web.max_response_bytes, web.offsets = 2 * MIB, []
    web.resumed.clear()
    item, script = DataItem(name="set", uri=web.url("/set")), "sha256sum < data/set"
    task = await user.submit(script, data=(item,))
    try:
        text = "data[0]: downloading, 2.0MiB of 3.0MiB (66%)"
        await user.wait_until(
            task, lambda t: bool(t.run and text in format_status((), t.run.progress)), text, 90
        )
    finally:
        web.max_response_bytes = 1 << 40
        web.resumed.set()
    first = await user.wait(task)
    assert hashlib.sha256(data).hexdigest() in await output(user, first)
    assert web.offsets[-1] == 2 * MIB

    web.offsets = []
    second = await run(user, script, item)
    assert await output(user, second) == await output(user, first)
    assert (last_run(second).node, len(web.offsets)) == (last_run(first).node, 1)

    web.files["/set"] = b"new"
    assert await output(user, await run(user, "cat data/set", item)) == "new"


async def test_a_refused_write_names_the_remedy(user: User, web: WebServer) -> None:
    web.files["/small"] = b"small"
    task = await run(user, "echo more >> data/x", DataItem(name="x", uri=web.url("/small")))
    assert_failed_at_once(task, "mode: copy")


async def test_hub_repository_with_a_pattern(user: User, web: WebServer) -> None:
    names = ("config.json", "model.safetensors", "model.h5")
    web.files |= hub_pages("models/team/model", {name: name.encode() for name in names})
    item = DataItem(name="base", uri="hf://team/model/*.json,*.safetensors")
    env = {"HF_ENDPOINT": "${MIRROR}", "MIRROR": web.url("")}
    task = await run(user, "cat data/base/*", item, env=env)
    assert await output(user, task) == "config.jsonmodel.safetensors"


@pytest.mark.parametrize(
    ("path", "message"),
    [
        ("/redirect", "data[0]: 127.0.0.1:22 is a private address"),
        pytest.param("/missing?token=hidden", "answered 404", marks=pytest.mark.heavy),
        pytest.param(f"/small#sha256={'0' * 64}", "SHA-256", marks=pytest.mark.heavy),
    ],
)
async def test_bad_url_fails_at_once(user: User, web: WebServer, path: str, message: str) -> None:
    web.redirects["/redirect"], web.files["/small"] = "https://127.0.0.1:22/", b"small"
    task = await run(user, "true", DataItem(name="x", uri=web.url(path)))
    assert_failed_at_once(task, message)
    assert "hidden" not in task.message


@pytest.mark.heavy
async def test_input_larger_than_the_cache_is_tried_on_another_node(
    user: User, web: WebServer
) -> None:
    web.files["/large"] = bytes(9 * MIB)
    task = await run(user, "true", DataItem(name="x", uri=web.url("/large")), attempts=2)
    assert task.state is TaskState.HELD
    assert (
        "data[0]: needs 9.0MiB, but the node's cache has space for only 8.0MiB"
        in last_run(task).message
    )
    assert {each.node for each in task.runs} == {"agent-1", "agent-2"}


@pytest.mark.heavy
async def test_task_output_larger_than_the_cache_is_not_the_users_error(user: User) -> None:
    producer = await run(user, 'head -c 9M /dev/zero > "$INTERTIE_OUTPUT_DIR/large"')
    task = await run(user, "true", DataItem(name="x", uri=f"task:{producer.id}"), attempts=1)
    assert task.state is TaskState.HELD
    assert "data[0]: needs 9.0MiB, but the node's cache has space" in last_run(task).message


@pytest.mark.parametrize("within", [(), ("CN",)])
async def test_volumes_decide_the_node(
    user: User, cluster: RealCluster, within: tuple[str, ...]
) -> None:
    script = """
        cat data/whole/part/a data/part/a
        touch data/whole/new 2>/dev/null || echo ' read-only'
        touch "data/scratch/$(basename "$INTERTIE_TASK")"
    """
    items = (
        DataItem(name="whole", uri="volume:shared"),
        DataItem(name="part", uri="volume:shared/part"),
        DataItem(name="scratch", uri="volume:scratch", mode="write"),
    )
    task = await run(user, script, *items, residency=Residency(within=within))
    assert await output(user, task) == "sharedshared read-only\n"
    assert last_run(task).node == "agent-2"
    assert (cluster.layout.root / "scratch" / task.id).exists()


async def test_a_task_whose_progress_is_on_a_volume_keeps_its_outputs(
    user: User, cluster: RealCluster, tmp_path: Path
) -> None:
    script = """
        for step in 1 2 3; do
            finished=data/v/$(basename "$INTERTIE_TASK")-$step
            [ ! -e $finished ] || continue
            echo $step | tee "$INTERTIE_OUTPUT_DIR/part-$step" > "$INTERTIE_CHECKPOINT_DIR/best.pt"
            touch $finished
            [ $step != 2 ] || { echo ready; exec sleep 600; }
        done
    """
    volume = DataItem(name="v", uri="volume:scratch", mode="write")
    task = await user.submit(script, data=(volume,))
    await user.wait_for_log(task, b"ready")
    await evict(cluster, task)
    await wait_until_held(user, task, HoldCode.RESTORE_INCOMPLETE)
    await cli(cluster, "task", "retry", task.id, "--accept-outputs")
    assert {"part-1", "part-2", "part-3"} <= (await result(user, task, tmp_path)).keys()


@pytest.mark.heavy
async def test_only_tasks_that_need_a_volume_wait_for_it(user: User, cluster: RealCluster) -> None:
    root, tasks = cluster.layout.root, []
    with silent_mount(root / "shared"):
        for name in ("shared", "missing"):
            spec = user.spec("cat data/v/part/a", data=(DataItem(name="v", uri=f"volume:{name}"),))
            once = changed(spec.tolerance, max_attempts=1)
            tasks.append(await user.create(changed(spec, tolerance=once)))
        other = await run(user, "cat data/v/a", DataItem(name="v", uri="volume:scratch/part"))
        assert await output(user, other) == "scratch"
        for task in tasks:
            await user.wait_until(
                task, lambda t: "volume:" in str(t.wait), "it waits for the volume"
            )
            explained = cluster.cli("task", "explain", task.id).stdout
            assert "is unavailable on the closest node" in " ".join(explained.split())
        assert "volume:missing, volume:shared" in cluster.cli("pool", "node", "list").stdout
        assert "its file system does not respond" in cluster.cli("status", "--pool").stdout
    (root / "missing").symlink_to(root / "shared")
    for task in tasks:
        assert await output(user, await user.wait(task, 120)) == "shared"


async def test_a_user_owns_the_files_of_a_volume_on_all_nodes_and_in_all_runs(user: User) -> None:
    volume = DataItem(name="v", uri="volume:site", mode="write")
    save = "umask 077; mkdir -p data/v/save && truncate -s 10G data/v/save/$INTERTIE_NODE_RANK"
    await output(user, await run(user, save, volume, gang=Gang(nodes=2), large=True))
    load = "cd data/v/save && head -qc1 0 1 | wc -c && rm 0 1"
    assert await output(user, await run(user, load, volume)) == "2\n"
    full = await run(user, "echo x | cat > /dev/full", volume)
    assert_failed_at_once(full, "the volume site seems to be full")
    if os.geteuid() == 0:
        assert_failed_at_once(await run(user, "touch data/v/part/b", volume), "site refused")


async def test_volume_access_is_checked(user: User) -> None:
    task = await user.submit("true", data=(DataItem(name="x", uri="volume:private"),))
    waiting = await user.wait_until(task, lambda t: bool(t.wait and t.wait.detail), "a reason")
    assert waiting.wait is not None
    assert "volume:private@demo" in waiting.wait.detail
    escape = DataItem(name="x", uri="volume:shared/escape/passwd")
    assert_failed_at_once(await run(user, "true", escape), "has no 'escape/passwd'")
    written = DataItem(name="x", uri="volume:shared", mode="write")
    assert_failed_at_once(await run(user, "true", written), "is read-only")


async def test_a_small_edit_uploads_little_and_plan_sees_the_cache(
    user: User, tmp_path: Path
) -> None:
    rng = random.Random(1)
    # Each edit sends one bundle again. The corpus must fit into the nodes' directory caches.
    for name, size in (("code", 100_000), ("corpus", 40_000)):
        (tmp_path / name).mkdir()
        for number in range(200):
            (tmp_path / name / str(number)).write_bytes(rng.randbytes(size))
    spec = user.spec("cat [0-9]* | wc -c; cat data/corpus/* | wc -c")
    data = (DataItem(name="corpus", uri="file:corpus"),)
    spec = changed(spec, run=changed(spec.run, workdir="code"), data=data)

    async def submit() -> tuple[str, int]:
        progress: list[Progress] = []
        task = await user.client.create_task(spec, base=tmp_path, on_progress=progress.append)
        return await output(user, await user.wait(task)), progress[-1].total

    async def is_cached() -> bool:
        plan = await user.client.plan_task(spec, base=tmp_path)
        return any(verdict.factor("cache_saves") for verdict in plan.verdicts)

    assert not await is_cached()
    _, cold_bytes = await submit()
    (tmp_path / "code/77").write_text("new")
    (tmp_path / "corpus/77").unlink()
    sizes, warm_bytes = await submit()
    assert sizes == "19900003\n7960000\n"
    assert warm_bytes < cold_bytes / 5
    await eventually(is_cached, 60, 0.5)
