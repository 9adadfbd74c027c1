"""A real agent prepares runs with what its other runs leave unused."""

import hashlib
import os
import random
import subprocess
import tempfile
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from edge_agent.run_files.inputs.preparer import MAX_ACTIVE
from intertie.base.values import changed
from intertie.model.inputs import digest_of
from intertie.model.spec import DataItem, FileRef, PythonSpec, WorkspaceSpec
from intertie.model.task import CheckpointRef
from intertie.model.token import Epoch, Token
from serverlib.model.agent_session import (
    CancelPreparation,
    PreparationUpdate,
    PrepareRun,
    PurgeCache,
    ScheduleStop,
    StartRun,
)
from serverlib.model.evidence import Evidence
from tests.support.edge_agent_harness import Agent, Site, use_store
from tests.support.processes import alive
from tests.support.python_builds import tiny_project
from tests.support.registry import busybox_layer, running_registry
from tests.support.s3_server import S3Server
from tests.support.stored_trees import put_tree
from tests.support.waiting import eventually

BUILD = """
import os, signal, subprocess, time
signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # No parent gets the child's CPU time.
subprocess.run([os.sys.executable, "-c", "import time\\nwhile time.process_time() < 2: pass"])
open("waiting", "w").write(open("/proc/self/oom_score_adj").read())
while not os.path.exists("go"): time.sleep(0.05)
"""


def prepare(site: Site, run: StartRun, limit_ms: int = 300_000, **options: bool) -> StartRun:
    command = changed(run, is_preparation=True, token=Token(run.token.epoch, 0), cpu=1_000)
    site.region.send("n1", PrepareRun(command=command, limit_ms=limit_ms, **options))
    return command


async def result(site: Site, run: StartRun) -> PreparationUpdate:
    def done() -> list[PreparationUpdate]:
        updates = (each for each in site.region.received if isinstance(each, PreparationUpdate))
        return [each for each in updates if each.task == run.task and each.is_done]

    return (await eventually(done))[0]


STALLED = CheckpointRef(
    step=1, manifest="5" * 64, size=1, token=Token(Epoch(1, 1), 1), committed_ms=1
)


def stalled(command: StartRun) -> StartRun:
    """Return a command whose preparation does not end, if the test blocks `STALLED`."""
    return changed(command, checkpoint=STALLED)


async def upload(site: Site, files: Mapping[str, str]) -> tuple[FileRef, ...]:
    refs = []
    for path, text in files.items():
        data = text.encode()
        await site.region.blobs.put(data)
        refs.append(FileRef(path=path, sha256=hashlib.sha256(data).hexdigest(), size=len(data)))
    return tuple(refs)


async def with_input(site: Site, seed: int, size: int, **changes: Any) -> StartRun:
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "f").write_bytes(random.Random(seed).randbytes(size))
        os.utime(Path(directory, "f"), (1, 1))
        digest = await put_tree(site.region.blobs.put, Path(directory))
    item = DataItem(name="d", uri=f"sha256:{digest}/", size=size)
    return site.command("wc", "-c", "data/d/f", data=(item,), **changes)


@pytest.mark.parametrize(
    "workspace", [None, pytest.param(WorkspaceSpec(), marks=pytest.mark.heavy)]
)
async def test_prepared_run_downloads_nothing(
    site: Site, agent: Agent, tmp_path: Path, workspace: WorkspaceSpec | None
) -> None:
    traffic = await use_store(site, str(tmp_path / "store"), tmp_path)
    saved = "$HOME/s" if workspace else "$INTERTIE_CHECKPOINT_DIR/s"
    options: dict[str, Any] = {
        "shell": True,
        "checkpoint_interval_ms": 60_000,
        "workspace": workspace,
    }
    first = site.command(f"head -c 17000000 /dev/urandom > {saved}; cksum < {saved}", **options)
    site.region.send("n1", first)
    expected = await site.output(first)
    data = (await with_input(site, 0, 100_000)).data
    files = await upload(site, {"code": "x" * 100_000})
    run = site.command(f"cksum < {saved}", data=data, files=files, **options)
    run = changed(run, checkpoint=site.region.record(first).checkpoint)
    prepare(site, run)
    assert not (await result(site, run)).has_failed
    await eventually(lambda: not any(agent.live.directories.runs.iterdir()))

    traffic.clear()
    site.region.send("n1", run)
    assert await site.output(run) == expected
    assert traffic["out"] < 10_000


@pytest.mark.heavy
async def test_snapshot_is_prepared_from_the_users_bucket(site: Site, tmp_path: Path) -> None:
    with S3Server(tmp_path / "s3") as s3:
        await site.agent(sandbox__network="host").up()
        await site.region.attached("n1")
        saved = "$INTERTIE_CHECKPOINT_DIR/s"
        first = site.command(
            f"test -f {saved} || head -c 17000000 /dev/urandom > {saved}; cksum < {saved}",
            shell=True,
            env=s3.env,
            checkpoint_uri=s3.uri("saves"),
            checkpoint_interval_ms=60_000,
        )
        site.region.send("n1", first)
        expected = await site.output(first)
        run = changed(first, task=site.task(), checkpoint=site.region.record(first).checkpoint)
        assert not (await result(site, prepare(site, run))).has_failed
        chunks = s3.keys("saves/" + first.task.rpartition("/")[2])
        assert chunks
        s3.store.delete(chunks)
        site.region.send("n1", run)
        assert await site.output(run) == expected


async def test_preparations_are_limited_and_end(site: Site, agent: Agent) -> None:
    site.block_blob(STALLED.manifest)
    waiting = [prepare(site, stalled(site.command("true"))) for _ in range(MAX_ACTIVE)]
    assert (await result(site, prepare(site, site.command("true")))).has_failed
    site.region.send("n1", CancelPreparation(task=waiting[0].task, token=waiting[0].token))
    site.region.send("n1", PurgeCache(tasks=(waiting[1].task,)))
    for each in waiting[:2]:
        assert (await result(site, each)).has_failed
    late = prepare(site, stalled(site.command("true")), limit_ms=1)
    assert (await result(site, late)).has_failed

    runs = agent.live.directories.runs
    assert len(list(runs.iterdir())) == MAX_ACTIVE - 2
    await site.region.down()
    await eventually(lambda: not any(runs.iterdir()))
    await site.region.up()
    await site.region.attached("n1")

    assert not (await result(site, prepare(site, site.command("true")))).has_failed
    large = site.command("sleep", "600", disk=1 << 46)
    site.region.send("n1", large)
    await site.host_pid(large)
    assert (await result(site, prepare(site, site.command("true")))).has_failed


@pytest.mark.heavy
async def test_preparations_neither_flush_nor_block_the_cache(site: Site, tmp_path: Path) -> None:
    agent = site.agent(directory_cache=10_000_000, cache="1B")
    await agent.up()
    traffic = await use_store(site, str(tmp_path / "store"), tmp_path)

    async def download_of(seed: int, size: int) -> int:
        run = await with_input(site, seed, size)
        traffic.clear()
        site.region.send("n1", run)
        assert (await site.region.ended(run)).exit_code == 0
        await eventually(lambda: not agent.directory(run).exists())
        return traffic["out"]

    assert await download_of(0, 5_000_000)
    for seed in (1, 2, 3):
        run = prepare(site, await with_input(site, seed, 3_000_000))
        assert not (await result(site, run)).has_failed
    assert not await download_of(0, 5_000_000)

    site.block_blob(STALLED.manifest)
    pinning = prepare(site, stalled(await with_input(site, 3, 3_000_000)))
    await eventually(lambda: any(agent.directory(pinning).glob("logs/pin-*")))
    assert await download_of(4, 9_000_000)
    assert (await result(site, pinning)).has_failed


@pytest.mark.heavy
async def test_run_saves_until_a_scheduled_stop_that_needs_no_agent(
    site: Site, agent: Agent
) -> None:
    code = "trap '' TERM; while sleep 2; do seq 200000 > $INTERTIE_CHECKPOINT_DIR/s; done"
    run = site.command(code, shell=True, checkpoint_interval_ms=60_000, checkpoint_settle_ms=500)
    site.region.send("n1", run)
    site.region.send(
        "n1", ScheduleStop(task=run.task, token=run.token, delay_ms=10_000, notice_ms=100)
    )
    pid = await site.host_pid(run)
    await site.region.committed(run, 1)
    offers = site.region.record(run).offers
    # The first snapshot can be taken before the first save is known to be complete.
    offer = (await eventually(lambda: [each for each in offers if each.write_ms]))[0]
    assert offer.upload_ms > 0
    assert offer.write_ms < 600_000, "it counts from a scan of the empty directory"
    await agent.down()
    await eventually(lambda: not alive(pid))
    await agent.up()
    assert Evidence.PREEMPTED in (await site.region.ended(run)).evidence


def priorities_in(directory: Path) -> set[tuple[bool, bool]]:
    """Return whether the processes in a directory have idle CPU and I/O priority."""
    found = set()
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if (process / "cwd").samefile(directory):
                lines = (process / "cgroup").read_text().split()
                paths = (Path("/sys/fs/cgroup/" + "".join(line.split(":")[1:])) for line in lines)
                is_idle = any(int(f.read_text()) for path in paths for f in path.glob("cpu.idle"))
                found.add(
                    (is_idle, b"idle" in subprocess.check_output(["ionice", "-p", process.name]))
                )
    return found


@pytest.mark.heavy
async def test_build_is_idle_and_counted_until_its_run_waits_for_it(
    site: Site, agent: Agent
) -> None:
    if agent.live.node.support.sandbox or agent.live.node.support.cgroup == "none":
        pytest.skip("needs a sandbox and cgroups")
    project = tiny_project("")
    project["backend.py"] += BUILD
    run = site.command("app", files=await upload(site, project), cpu=2_000, memory=2 << 30)
    run = changed(run, execution=changed(run.execution, python=PythonSpec(requirements=("-e .",))))
    prepare(site, run)
    trees = agent.live.directories.trees
    (marker,) = await eventually(lambda: list(trees.glob("*/source/waiting")), 120)
    assert priorities_in(marker.parent) == {(True, True)}

    site.region.send("n1", run)
    await eventually(lambda: priorities_in(marker.parent) == {(False, False)})
    assert marker.read_text() == "1000\n"
    marker.with_name("go").touch()  # A second build would wait forever.
    assert await site.output(run) == b"first first\n"
    update = await result(site, run)
    assert not update.has_failed
    assert update.build_cpu_ms > 2_000


@pytest.mark.heavy
async def test_environment_is_built_while_an_input_is_downloaded(site: Site, agent: Agent) -> None:
    files = await upload(site, tiny_project(""))
    run = await with_input(site, 0, 100, files=files, cpu=2_000, memory=2 << 30)
    site.block_blob(digest_of(run.data[0]))
    execution = changed(run.execution, python=PythonSpec(requirements=("-e .",)))
    site.region.send("n1", changed(run, execution=execution))
    await eventually(lambda: any(agent.live.directories.trees.glob("*/report.json")))


@pytest.mark.heavy
async def test_prepared_image_needs_no_registry(site: Site, tmp_path: Path) -> None:
    with running_registry(tmp_path / "registry") as registry:
        digest = registry.push("box:1", busybox_layer())
        await site.agent(sandbox__allow_egress=[registry.address]).up()
        await site.region.attached("n1")
        run = site.command("echo", "started")
        image = f"{registry.address}/box@{digest}"
        run = changed(run, execution=changed(run.execution, image=image))
        assert not (await result(site, prepare(site, run))).has_failed
    site.region.send("n1", run)
    assert await site.output(run) == b"started\n"
