"""A workspace keeps its home, whatever is in it and however it stops."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from intertie.base.values import changed
from intertie.formats.run_status import format_workspace
from intertie.model.spec import (
    CheckpointSpec,
    Residency,
    Resources,
    RunSpec,
    TaskSpec,
    WorkspaceSpec,
)
from intertie.model.task import WorkspaceChanges
from intertie.model.workspaces import Workspace, WorkspaceState
from intertie.sdk.calls.debug import Terminal
from intertie.sdk.client import Client
from tests.support.cluster import DEV_LEASES, RealCluster, User, connect, last_run
from tests.support.waiting import eventually

SIZE = Resources(cpu=500, memory=256 << 20, disk=64 << 20)
FILL = r"""
mkdir -m 700 .ssh; echo key > .ssh/id; chmod 600 .ssh/id
mkdir -p empty/inner checkpoint-1 checkpoint-2 read-only; touch read-only/f; chmod 555 read-only
echo a > checkpoint-1/a; echo b > checkpoint-1/b; echo a > checkpoint-2/a
printf 'PK\003\004cut' | tee notes.tmp > cut.zip; echo odd > "$(printf 'a\377\nb')"
ln -s "$HOME/notes.tmp" absolute; ln -s nowhere broken; ln notes.tmp empty/hard
head -c 9000000 /dev/urandom > large; ln large .ssh/large
python3 -c 'import socket; socket.socket(socket.AF_UNIX).bind("socket")'
"""
DESCRIBE = r"""
find . -mindepth 1 -path ./.local -prune -o -type l -printf '%p %l\n' -o ! -type s \
  -printf '%p %y %m %n %T@ %u\n' | sed "s/ $(whoami)$//" | sort
find . -path ./.local -prune -o -type f -exec sha256sum {} + | sort
"""


@dataclass
class Lab:
    """One workspace."""

    client: Client
    name: str = "lab"

    async def create(self, **fields: Any) -> Workspace:
        spec = changed(TaskSpec(name=self.name, run=RunSpec(), resources=SIZE), **fields)
        await self.client.create_workspace(spec)
        return await self.start()

    async def start(self, **resources: int) -> Workspace:
        changes = WorkspaceChanges(resources=changed(SIZE, **resources) if resources else None)
        await asyncio.gather(*(self.client.start_workspace(self.name, changes) for _ in range(2)))
        workspace = await self.client.wait_for_workspace(self.name)
        assert workspace.state is WorkspaceState.RUNNING, format_workspace(workspace)
        return workspace

    async def stop(self) -> Workspace:
        await asyncio.gather(*(self.client.stop_workspace(self.name) for _ in range(2)))
        return await self.stopped()

    async def stopped(self) -> Workspace:
        async def has_stopped() -> bool:
            return (await self.get()).state is WorkspaceState.STOPPED

        await eventually(has_stopped, 180, 0.2)
        workspace = await self.get()
        assert not workspace.unsaved
        return workspace

    async def reports(self, text: str) -> None:
        async def check() -> bool:
            assert text in format_workspace(await self.get())
            return True

        await eventually(check, 180, 0.2)

    async def get(self) -> Workspace:
        return await self.client.get_workspace(self.name)

    async def run(self, script: str, *, check: bool = True, **options: Any) -> bytes:
        name = str((await self.get()).task.name)
        outputs = [each async for each in self.client.exec(name, ["sh", "-ec", script], **options)]
        assert outputs[-1].exit_code == 0 or not check, outputs
        return b"".join(each.stdout for each in outputs)


@pytest.fixture
async def lab(user: User) -> AsyncIterator[Lab]:
    yield Lab(user.client)
    await user.client.delete_workspace("lab")
    assert not await user.client.list_workspaces()


async def test_the_home_is_the_same_after_a_stop(cluster: RealCluster, lab: Lab) -> None:
    created = cluster.cli("workspace", "create", "lab", "--memory=256MiB", "--disk=64MiB")
    assert created.returncode == 0, created.stderr
    await lab.run('test "$VIRTUAL_ENV" = ~/.local/share/intertie/venv')
    before = await lab.run(FILL + DESCRIBE)
    stopped = cluster.cli("workspace", "stop")
    assert stopped.returncode == 0, stopped.stderr
    assert "is kept until" in stopped.stderr
    await lab.start(cpu=600)
    assert await lab.run(DESCRIBE) == before


@pytest.mark.heavy
async def test_a_restricted_home_survives_failed_starts_and_can_become_empty(
    cluster: RealCluster, lab: Lab, tmp_path: Path
) -> None:
    inside = Residency(within=(cluster.description.regions["region"].jurisdiction,))
    await lab.create(residency=inside)
    before = await lab.run(FILL + DESCRIBE)
    await lab.stop()
    started = cluster.cli("workspace", "start", "--gpus=H100:64", "--idle-timeout=0", "--no-wait")
    assert started.returncode == 0, started.stderr
    await lab.stop()
    download = cluster.cli("task", "checkpoint", "lab", "--download", tmp_path)
    assert (tmp_path / ".ssh/large").stat().st_size == 9_000_000, download.stderr
    assert cluster.cli("workspace", "start", "--gpus=0").returncode == 0
    assert await lab.run(DESCRIBE) == before
    await lab.run("chmod -R u+w .; find . -mindepth 1 -delete")
    await lab.stop()
    await lab.start()
    assert await lab.run("ls") == b""


@pytest.mark.heavy
@pytest.mark.parametrize(
    "fill",
    # Not zeros, which a restore turns into holes.
    ["yes | head -c 99M > junk/a", "yes | head -c 250M > junk/a", "cd junk; touch $(seq 18000)"],
)
async def test_an_overfull_home_starts_and_can_be_cleaned(lab: Lab, fill: str) -> None:
    await lab.create()
    await lab.run(f"echo kept > notes; mkdir junk; {fill}", check=False)
    stopped = await lab.stopped()
    assert "disk" in format_workspace(stopped)
    assert len(stopped.task.runs) == 1

    await lab.start()
    await lab.reports("the disk is full")
    await lab.run("rm -r junk")
    await lab.stop()

    assert (await lab.start()).spec.resources.disk == SIZE.disk
    assert await lab.run("cat *") == b"kept\n"


@pytest.mark.heavy
async def test_a_process_that_runs_out_of_memory_dies_alone(lab: Lab) -> None:
    await lab.create(run=RunSpec(command=("until [ -e end ]; do sleep 1; done",), shell=True))
    assert await lab.run("tail /dev/zero || echo $?") == b"137\n"
    await lab.reports("processes killed for lack of memory: 1")
    await lab.run("touch end", check=False)
    assert "memory" not in format_workspace(await lab.stopped())


@pytest.mark.heavy
async def test_shells_read_the_start_files_and_keep_the_path(
    cluster: RealCluster, lab: Lab
) -> None:
    await lab.create()
    await lab.run("echo 'conda() { echo from-bashrc; }' > .bashrc; echo P=from-profile > .profile")
    probe = "echo $(conda) $P $(command -v python3) > new; mv new seen; exit"
    expected = b"from-bashrc from-profile /intertie/checkpoint/.local/share/intertie/venv/"
    result = "until [ -e seen ]; do sleep 0.1; done; cat seen; rm seen"
    await lab.run("until [ -e $VIRTUAL_ENV/bin/python3 ]; do sleep 0.1; done")

    in_tmux = await lab.run(f"tmux new -d; tmux send-keys '{probe}' Enter; {result}")
    assert in_tmux.startswith(expected)
    cluster.cli("workspace", "open", stdin=probe)
    assert (await lab.run(result)).startswith(expected)
    assert cluster.cli("task", "ssh", "lab", "--", "conda").stdout == "from-bashrc\n"


@pytest.mark.heavy
async def test_settings_change_at_once_or_at_the_next_start(cluster: RealCluster, lab: Lab) -> None:
    await lab.create()
    result = cluster.cli("workspace", "start", "--memory=300MiB")
    assert "new resources at the next start" in result.stderr
    assert cluster.cli("workspace", "start", "--idle-timeout=30s").returncode == 0
    await lab.reports("stops soon")
    await lab.client.start_workspace("lab", WorkspaceChanges(workspace=WorkspaceSpec()))

    async def is_no_longer_idle() -> bool:
        return format_workspace(await lab.get()) == "new resources at the next start"

    await eventually(is_no_longer_idle)
    assert len((await lab.stop()).task.runs) == 1
    assert (await lab.start()).spec.resources.memory == 300 << 20


async def check_quiet_job(lab: Lab, step: str, use: str) -> None:
    # The agent looks four times per timeout, and Linux updates a terminal's times only every 8 s.
    await lab.create(workspace=WorkspaceSpec(idle_timeout=36_000))
    job = f"for i in $(seq 50); do {step}; sleep 1; done; touch .local/done; sleep 600"
    await lab.run(f"tmux new -d top; tmux new -d '{job}'")
    await lab.reports("stops soon")
    usage = (await lab.client.with_last_use(await lab.get())).usage
    assert usage is not None
    assert usage.last_use == use, lab.name
    name = str((await lab.stopped()).task.name)
    assert ".local/done" in {file.path for file in (await lab.client.get_checkpoint(name)).files}


@pytest.mark.heavy
async def test_a_quiet_job_is_use_until_it_ends(user: User) -> None:
    """The jobs mostly wait, so they run at the same time. The last uses 3% of a core."""
    jobs = {
        "home": ("echo >> log", "FILES"),
        "tmp": ("echo >> /tmp/log", "FILES"),
        "terminal": ("echo", "OUTPUT"),
        "cpu": ('python3 -Sc "while __import__(\\"time\\").process_time() < 0.03: pass"', "CPU"),
    }
    async with AsyncExitStack() as cleanup, asyncio.TaskGroup() as group:
        for name, (step, use) in jobs.items():
            cleanup.push_async_callback(user.client.delete_workspace, name)
            group.create_task(check_quiet_job(Lab(user.client, name), step, use))


@pytest.mark.heavy
@pytest.mark.timeout(600)
async def test_a_home_can_have_more_files_than_a_checkpoint(lab: Lab) -> None:
    await lab.create(resources=changed(SIZE, cpu=1000, memory=512 << 20, disk=1 << 30))
    await lab.run("mkdir many; cd many; seq 110000 | xargs touch")
    await lab.stop()
    await lab.start()
    assert await lab.run("ls many | wc -l") == b"110000\n"


@pytest.mark.heavy
async def test_changing_files_do_not_prevent_saves_and_a_loss_is_reported(
    cluster: RealCluster, lab: Lab
) -> None:
    churn = "while :; do date >> log; head -c 9000000 /dev/zero > a; mv a b; sleep 0.1; done"
    run = RunSpec(command=(churn,), shell=True)
    size = changed(SIZE, disk=2 << 30)
    name = (
        await lab.create(run=run, resources=size, checkpoint=CheckpointSpec(interval=1000))
    ).task.name
    await lab.run('mkdir -p "$(printf "%0250d/" 1 2 3 4 5)"; echo kept > notes')

    async def is_saved() -> bool:
        unsaved = (await lab.get()).unsaved
        if unsaved is None or "longer than" not in unsaved.detail:
            return False
        return "notes" in {f.path for f in (await lab.client.get_checkpoint(str(name))).files}

    await eventually(is_saved)
    assert "--force" in cluster.cli("workspace", "stop").stderr
    forced = cluster.cli("workspace", "stop", "--force")
    assert forced.returncode == 10
    assert "not everything was saved" in forced.stderr


@pytest.mark.heavy
async def test_load_delays_the_idle_stop_and_a_terminal_gets_the_warning(lab: Lab) -> None:
    await lab.create(workspace=WorkspaceSpec(idle_timeout=8_000))
    script = "timeout 14 sh -c 'while :; do :; done' || echo computed; sleep 100"
    output = await lab.run(script, terminal=Terminal(), check=False)
    assert b"This workspace is idle" in output.partition(b"computed")[2]
    assert "idle" in format_workspace(await lab.stopped())


@pytest.mark.heavy
@pytest.mark.timeout(300)
async def test_earlier_stops_do_not_use_up_the_storage_and_a_crash_keeps_the_files(
    new_cluster: Callable[[], RealCluster],
) -> None:
    cluster = new_cluster()
    cluster.leases = DEV_LEASES
    cluster.change("region", "retention", max_project_bytes="30MiB")
    cluster.change("region", "blob", gc_interval="1s")
    cluster.heal()
    async with connect(cluster) as user:
        lab = Lab(user.client)
        await lab.create()
        for _ in range(4):
            await lab.run("head -c 6000000 /dev/urandom > data")
            await lab.stop()
            first = await lab.start()
        before = await lab.run("touch new; " + DESCRIBE)
        cluster.crash_supervisor(*cluster.description.agents)
        token = last_run(first.task).token
        await user.wait_until(first.task, lambda task: last_run(task).token > token, "a new run")
        await lab.start()
        assert await lab.run(DESCRIBE) == before
    cluster.end()


@pytest.mark.heavy
async def test_an_expired_repository_and_venv_can_be_recovered(user: User, lab: Lab) -> None:
    old = (await lab.create(workspace=WorkspaceSpec(retention=8_000))).task
    commit = "git -c user.name=a -c user.email=a@example.net commit -qm first"
    await lab.run(f"python3 -m venv --without-pip env; git init -q; git add -f env; {commit}")
    await lab.stop()
    await user.wait_until(old, lambda task: task.is_final, "the expiry")
    await lab.create(resume_from=old.id)
    assert await lab.run("git fsck; git diff --exit-code; env/bin/python -c 'print(1)'") == b"1\n"


@pytest.mark.heavy
@pytest.mark.timeout(300)
@pytest.mark.short_leases
@pytest.mark.alone
async def test_it_resumes_from_a_periodic_save_when_its_node_is_lost(
    cluster: RealCluster, user: User, lab: Lab
) -> None:
    moves = user.spec("", move=True).tolerance
    task = (await lab.create(checkpoint=CheckpointSpec(interval=1000), tolerance=moves)).task
    await lab.run("head -c 1000000 /dev/zero > data")
    await user.wait_until(task, lambda t: bool(t.checkpoint and t.checkpoint.size >= 1e6), "a save")
    first = last_run(task)
    cluster.crash(first.node)
    await user.wait_until(task, lambda t: last_run(t).token > first.token, "a new run", 90)
    assert "lost" in format_workspace(await lab.start())
    assert await lab.run("wc -c < data") == b"1000000\n"


@pytest.mark.heavy
async def test_a_program_from_a_login_can_save_at_a_stop(cluster: RealCluster, lab: Lab) -> None:
    await lab.create()
    program = 'trap "sleep .5; echo saved > state; exit" TERM; touch up; sleep 600 & wait'
    login = cluster.cli("task", "ssh", "lab", "--", f"nohup sh -c '{program}' >/dev/null 2>&1 &")
    assert login.returncode == 0, login.stderr
    await lab.run("until [ -e up ]; do sleep 0.1; done")
    await lab.stop()
    await lab.start()
    assert await lab.run("cat state") == b"saved\n"
