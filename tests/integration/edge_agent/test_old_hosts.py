"""A root agent on an old kernel, and in a rented container."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from intertie.base.values import changed
from intertie.model.spec import DataItem, PythonSpec
from tests.support.edge_agent_harness import Site
from tests.support.old_hosts import LINUX_4_18, RENTED_CONTAINER
from tests.support.python_builds import tiny_project
from tests.support.registry import write_wheel
from tests.support.s3_server import S3Server
from tests.support.waiting import eventually

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can imitate these hosts")

INSPECT_A_TASK = """
import os, pathlib, subprocess
from edge_agent.run_files.checkpoints.writers import FileWriters
from edge_agent.supervisor.machine import memory, procfs
from intertie.tree.reader import TreeReader

workers = "$d = 'x'; $d x= 50e6; fork or last for 1..3; syswrite STDOUT, 1; <STDIN>"
pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": open("log", "a")}
os.chown("log", 4321, 4321)
with subprocess.Popen(["perl", "-e", workers], user=4321, group=4321, **pipes) as task:
    task.stdout.read(4)
    sizes = memory.sample(procfs.tree(procfs.read_proc(task.pid)), 0, 1 << 62)
    writers = FileWriters(TreeReader(pathlib.Path(), 4321))
    print(sum(sizes.values()) // 50_000_000, writers.is_open(os.open("log", os.O_RDONLY), "log"))
pathlib.Path("own").touch()
"""


def test_a_rented_container_sees_shared_memory_and_open_files(tmp_path: Path) -> None:
    command = (*RENTED_CONTAINER, sys.executable, "-c", INSPECT_A_TASK)
    assert subprocess.check_output(command, cwd=tmp_path) == b"1 True\n"
    assert (tmp_path / "own").owner() == "root"


async def test_a_task_runs_and_stops_with_the_system_calls_of_linux_4_18(site: Site) -> None:
    shared = site.root / "shared"
    (shared / "a mount").mkdir(parents=True)
    mount = f'mount -t tmpfs -o noexec x "{shared}/a mount"; touch "{shared}/a mount/x"; exec "$@"'
    agent = site.agent(sandbox__mode="required", sandbox__host_paths=[str(shared)])
    agent.spawn(("unshare", "--mount", "sh", "-c", mount, "sh", *LINUX_4_18))
    await site.region.attached("n1")
    assert site.region.hellos[-1].capability.sandbox_tags["images"] == "true"
    # A signal to the task's process group does not reach another session.
    child = "trap 'echo stopped; exit' TERM; echo ready; sleep 99 & wait"
    script = f'ls "{shared}/a mount/x"; set +e; touch "{shared}/a mount/file" 2>&1; '
    script += f'trap : TERM; setsid sh -c "{child}" & wait; wait'
    command = site.command(script, shell=True)
    site.region.send("n1", command)
    await site.wait_output("n1", command, b"ready")

    site.region.stop_run("n1", command, notice_ms=4_000)

    assert (await site.output(command)).endswith(b"Read-only file system\nready\nstopped\n")


@pytest.mark.heavy
async def test_a_rented_container_builds_as_the_tasks_user(site: Site, tmp_path: Path) -> None:
    wheels = site.root / "wheels"
    wheels.mkdir()
    write_wheel(wheels, "alpha")

    async def run(word: str, s3: S3Server) -> list[str]:
        project = tiny_project("alpha", word)
        project["backend.py"] += "open('src/uid', 'w').write(str(os.getuid()))"
        files = []
        for name, text in project.items():
            files.append((name, await site.region.blobs.put(text.encode()), len(text), 0o644))
        script = (
            'test "$(cat src/uid)" = "$(id -u)"; test -z "$(find $VIRTUAL_ENV/.. -uid $(id -u))"; '
            "app; alpha; cat data/set/a"
        )
        command = site.command(script, shell=True, env=s3.env, **site.files(*files))
        command = changed(
            command,
            execution=changed(command.execution, python=PythonSpec(requirements=("-e .",))),
            data=(DataItem(name="set", uri="s3://bucket/set/"),),
        )
        site.region.send("n1", command)
        end = await site.region.ended(command)
        assert end.exit_code == 0, (end.evidence, await site.output(command, "stderr"))
        return (await site.output(command)).decode().split()

    with S3Server(tmp_path) as s3:
        await s3.store.put_async("set/a", b"data")
        agent = site.agent(
            python__wheel_dir=str(wheels),
            network__mirrors__packages="none",
            sandbox__allow_egress=[s3.address],
        )
        agent.spawn(RENTED_CONTAINER)
        await site.region.attached("n1")
        capability = site.region.hellos[-1].capability
        assert capability.isolation == "user"
        assert "python_builds" not in capability.sandbox_tags
        for word in ("first", "second"):
            assert await run(word, s3) == [word, word, "alpha", "1.0", "data"]

    save = "cd $INTERTIE_CHECKPOINT_DIR; echo saved > state; while sleep .2; do date > log; done"
    first = site.command(save, shell=True, checkpoint_interval_ms=300, checkpoint_settle_ms=150)
    site.region.send("n1", first)
    checkpoint = await site.region.committed(first, 1)
    second = changed(
        site.command("cat $INTERTIE_CHECKPOINT_DIR/state", shell=True), checkpoint=checkpoint
    )
    site.region.send("n1", second)
    assert await site.output(second) == b"saved\n"


@pytest.mark.heavy
@pytest.mark.timeout(300)
async def test_a_node_that_cannot_pull_stops_offering_images(site: Site) -> None:
    script = f'mount --bind /bin/false {shutil.which("skopeo")} && exec "$@"'
    site.agent().spawn(("unshare", "--mount", "sh", "-c", script, "sh"))

    await eventually(lambda: len(site.region.hellos) > 1, 150, what="the agent restarts")

    capability = site.region.hellos[-1].capability
    assert capability.sandbox_tags["images"] == "false"
    assert "cannot pull" in capability.problems["images"]
