"""Images give the same output and exit code as in podman (docs/reference/differences.md)."""

import asyncio
import json
import os
import re
import subprocess
import tarfile
import tempfile
from collections.abc import AsyncIterator, Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest

from intertie.formats.specfile import parse_spec
from intertie.model.states import FailureClass, TaskState
from intertie.model.task import Task
from intertie.sdk.client import Client
from tests.differential.image_cases import (
    DEBIAN,
    FAST,
    FILES,
    LAYERS,
    LIST_TREE,
    SLOW,
    TREE,
    ImageCase,
    dropping,
    script,
)
from tests.support.cluster import User, last_run
from tests.support.podman import Podman, debian_layer, program_layer
from tests.support.registry import busybox_layer, entry, layer
from tests.support.s3_server import S3Server
from tests.support.software_cluster import SoftwareCluster, software_cluster
from tests.support.tutorial import ROOT
from tests.support.waiting import eventually

pytestmark = [
    pytest.mark.heavy,
    pytest.mark.timeout(900),  # The first test with Debian installs it.
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can map a range of user IDs"),
]


@pytest.fixture(scope="module")
def site() -> Iterator[SoftwareCluster]:
    with software_cluster({"west": 1}) as site:
        yield site


@pytest.fixture(scope="module")
def podman() -> Iterator[Podman]:
    with tempfile.TemporaryDirectory(prefix="it-", ignore_cleanup_errors=True) as directory:
        yield Podman(Path(directory))


@pytest.fixture
async def user(site: SoftwareCluster) -> AsyncIterator[User]:
    async with Client.from_context("dev", config=site.cluster.layout.context_file) as client:
        user = User(client)
        yield user
        await user.clear()


@pytest.fixture(scope="module")
def redis_image(site: SoftwareCluster) -> str:
    files = layer(
        entry("usr/local/bin/entrypoint.sh", recipe("#!/bin/sh").encode()),
        entry("data", type=tarfile.DIRTYPE),
    )
    site.registry.push(
        "redis",
        debian_layer(),
        files,
        Env=["PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"],
        Entrypoint=["entrypoint.sh"],
        Cmd=["redis-server"],
        WorkingDir="/data",
        Volumes={"/data": {}},
    )
    return f"{site.registry.address}/redis"


def recipe(first_line: str) -> str:
    page = (ROOT / "docs/tasks/environments.md").read_text()
    [block] = re.findall(rf"^({first_line}\n.*?)^```", page, re.DOTALL | re.MULTILINE)
    return str(block)


def push(site: SoftwareCluster, config: Mapping[str, Any], program: str = "") -> str:
    extra = [program_layer(program)] if program else []
    digest = site.registry.push("case", busybox_layer(), layer(*FILES), *extra, **config)
    return f"{site.registry.address}/case@{digest}"


async def submit(user: User, base: Path, **fields: Any) -> Task:
    return await user.create(parse_spec(json.dumps(fields).encode()), base=base)


async def execute(user: User, task: Task, *command: str) -> bytes:
    return b"".join([each.stdout async for each in user.client.exec(str(task.name), command)])


def podman_arguments(image: str, run: Mapping[str, Any]) -> list[str]:
    options = [f"--env={name}={value}" for name, value in run.get("env", {}).items()]
    command = run.get("command", [])
    if "user" in run:
        options.append(f"--user={run['user']}")
    if "cwd" in run:
        options.append(f"--workdir={run['cwd']}")
    if "entrypoint" in run:
        entrypoint = json.dumps(run["entrypoint"]) if any(run["entrypoint"]) else ""
        options.append(f"--entrypoint={entrypoint}")
    if run.get("shell"):
        return [*options, "--entrypoint=sh", image, "-ec", command]
    if "setup" in run:
        command = ["sh", "-ec", f'({run["setup"]}); exec "$@"', "sh", *command]
    return [*options, image, *command]


async def compare(case: ImageCase, image: str, user: User, podman: Podman, base: Path) -> None:
    (base / "weights.bin").write_text("weights")
    task = await submit(user, base, run={"image": image, **case.run}, **case.task)
    arguments = podman_arguments(image, case.run)
    code, stdout, stderr = await asyncio.to_thread(podman.run, *arguments, stop=case.stop)
    if case.stop:
        await user.wait_for_log(task, b"ready")
        await user.client.cancel_task(str(task.name), "to send the stop signal")
    ended = await user.wait(task, 180)
    run = last_run(ended)
    if case.error:
        assert code != 0
        assert (ended.state, run.failure_class) == (TaskState.FAILED, FailureClass.USER), run
        assert case.error in ended.message
        return
    assert code == case.code, stderr
    assert run.exit_code == code, ended.message
    assert (await user.logs(task)).decode() == stdout


@pytest.mark.parametrize("name", [*FAST, *SLOW])
async def test_image_runs_as_in_podman(
    name: str, site: SoftwareCluster, user: User, podman: Podman, tmp_path: Path
) -> None:
    case = (FAST | SLOW)[name]
    await compare(case, push(site, case.config, case.program), user, podman, tmp_path)


@pytest.mark.parametrize("name", LAYERS)
async def test_layers_give_the_same_files_as_in_podman(
    name: str, site: SoftwareCluster, user: User, podman: Podman, tmp_path: Path
) -> None:
    """The first case starts cold. The others find `TREE` in the cache, and must not change it."""
    case = ImageCase(script(LIST_TREE))
    layers = [layer(*entries) for entries in (TREE, *LAYERS[name])]
    digest = site.registry.push("layers", busybox_layer(), *layers, **case.config)
    await compare(case, f"{site.registry.address}/layers@{digest}", user, podman, tmp_path)


@pytest.mark.parametrize("name", DEBIAN)
async def test_debian_runs_as_in_podman(
    name: str, redis_image: str, user: User, podman: Podman, tmp_path: Path
) -> None:
    await compare(DEBIAN[name], redis_image, user, podman, tmp_path)


async def test_redis_recipe(redis_image: str, user: User, tmp_path: Path) -> None:
    text = recipe("# redis.yaml").replace("redis:7", redis_image)
    task = await user.create(parse_spec(text.encode()))
    await user.wait_for_log(task, b"Ready to accept connections", 180)
    assert await execute(user, task, "redis-cli", "set", "greeting", "hello") == b"OK\n"
    assert (
        await execute(user, task, "sh", "-c", "stat -c %U /proc/$(pidof redis-server)")
        == b"redis\n"
    )
    await execute(user, task, "redis-cli", "shutdown")
    assert (await user.wait(task)).state is TaskState.SUCCEEDED
    await user.client.download_outputs(str(task.name), tmp_path)
    assert b"greeting" in (tmp_path / "dump.rdb").read_bytes()


async def test_second_user_is_private_to_its_run_and_is_accounted_for(
    site: SoftwareCluster, user: User, tmp_path: Path
) -> None:
    text = """umask 077; echo result > /intertie/out/result; echo ready > /dev/stdout
        until [ -e /tmp/go ]; do sleep 0.1; done
        for file in ~/a /tmp/b /intertie/work/c; do head -c $(cat /tmp/go) /dev/zero > $file; done
        while [ -s ~/a ]; do sleep 1; done"""
    run = {"image": push(site, dropping("gosu app", text), "gosu")}
    fields = {"resources": {"cpu": "250m", "disk": "8MiB"}, "requires": ["image_users"]}
    modest, greedy = [await submit(user, tmp_path, run=run, **fields) for _ in range(2)]
    results: list[Path] = []
    for task in (modest, greedy):
        await user.wait_for_log(task, b"ready")
        results += site.cluster.layout.root.glob(f"**/runs/{task.id}-*/out/result")
    owners = {path.stat().st_uid for path in results}
    assert len(owners) == 2
    assert min(owners) >= 2**31
    listing = await asyncio.to_thread(subprocess.run, ["ls", str(results[0].parent)], user=65534)
    assert listing.returncode != 0
    for task, size in ((modest, 0), (greedy, 3 << 20)):
        await execute(user, task, "sh", "-c", f"echo {size} > /tmp/new; mv /tmp/new /tmp/go")
    assert (await user.wait(modest)).state is TaskState.SUCCEEDED
    await user.client.download_outputs(str(modest.name), tmp_path)
    assert (tmp_path / "result").read_text() == "result\n"
    failed = await user.wait_until(greedy, lambda task: bool(task.runs[0].failures), "a failure")
    assert "disk" in failed.runs[0].failures[0].message
    await eventually(lambda: not any(each.parents[1].exists() for each in results), what="cleanup")


async def test_relative_cwd_is_in_the_work_directory(user: User, tmp_path: Path) -> None:
    (tmp_path / "src").mkdir()
    (tmp_path / "src/input").write_text("text")
    run = {"workdir": ".", "command": ["cp", "input", "copy"]}
    task = await user.wait(await submit(user, tmp_path, run={**run, "cwd": "./src"}))
    assert [each.path async for each in user.client.list_outputs(str(task.name))] == ["src/copy"]
    task = await user.wait(await submit(user, tmp_path, run={**run, "cwd": "absent"}))
    assert last_run(task).failure_class is FailureClass.USER
    assert "run.cwd" in task.message


async def test_second_user_resumes_its_checkpoint_and_exports_to_s3(tmp_path: Path) -> None:
    text = """umask 077; cd /intertie/checkpoint
        if [ -d own ]; then echo second >> own/state; cp own/state ../out; exit; fi
        mkdir own; echo first > own/state; trap 'exit 143' TERM; echo ready; sleep 999 & wait"""
    s3 = S3Server(tmp_path / "s3")
    with s3, software_cluster({"west": 1}, {"sandbox": {"network": "host"}}) as site:
        async with Client.from_context("dev", config=site.cluster.layout.context_file) as client:
            user = User(client)
            run = {"image": push(site, dropping("gosu app", text), "gosu"), "env": s3.env}
            run["public_env"] = list(s3.env)
            outputs = [{"path": "state", "uri": s3.uri("state")}]
            task = await submit(user, tmp_path, run=run, outputs=outputs)
            await user.wait_for_log(task, b"ready")
            async with site.reclaimed("west"):
                await eventually(lambda: not user.processes(task), what="the eviction")
            ended = await user.wait(task, 120)
            assert ended.state is TaskState.SUCCEEDED, ended.message
        assert s3.get("state") == b"first\nsecond\n"
