"""Staging helpers stay within their limits and leave nothing, with or without cgroups."""

import asyncio
import os
import signal
import sys
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from edge_agent.domain.settings import SandboxSettings
from edge_agent.drivers.delegation import NotDelegatedError, claim_cgroup
from edge_agent.node_disk.trees import remove_tree
from edge_agent.sandbox.limits import MIN_PIDS, HelperLimits
from edge_agent.sandbox.runtime import HelperResult, Sandbox
from edge_agent.supervisor.machine import procfs
from edge_agent.supervisor.machine.cgroup import MEMORY, CgroupFs
from edge_agent.supervisor.machine.containment import helper_backend
from edge_agent.supervisor.machine.linux import KERNEL
from intertie.base.background import cancel_and_wait
from intertie.errors import CallerError, IntertieError, Reason
from serverlib.setup.selftest import host_problems
from tests.support.waiting import eventually

LIMITS = HelperLimits(field="run.python", memory_bytes=64 << 20, cpu_millis=1_500)
FORK = """
import os, signal
try:
    for count in range(2_000):
        os.posix_spawn("/bin/sleep", ["sleep", "600"], {})
except BlockingIOError:
    pass
print(count, flush=True)
signal.pause()
"""
STUBBORN = "trap '' TERM; setsid sleep 600 & echo ready; exec yes $(seq 999)"
AGENT = """
import asyncio, pathlib, sys
from edge_agent.domain.settings import SandboxSettings
from edge_agent.sandbox.limits import HelperLimits
from edge_agent.sandbox.runtime import Sandbox
sandbox = Sandbox(SandboxSettings(), pathlib.Path(sys.argv[1]), None)
sandbox.limit_helpers(sys.argv[2], 1, 1_000)
argv = ("/bin/sh", "-c", "echo ready; exec sleep 600")
asyncio.run(sandbox.run_process(argv, limits=HelperLimits(), on_line=print))
"""


class Helpers:
    """Runs helpers in a container or on the host."""

    def __init__(self, directory: Path, cgroup: str, *, on_host: bool) -> None:
        self.directory, self.cgroup, self.on_host = directory, cgroup, on_host
        uid = 190_000 if os.geteuid() == 0 else None
        self.sandbox = Sandbox(SandboxSettings(), directory, uid)
        self.sandbox.network = "none"
        self.sandbox.limit_helpers(cgroup, 1, 2_000)

    async def run(
        self, *argv: str, limits: HelperLimits = LIMITS, lines: list[str] | None = None
    ) -> HelperResult:
        run = self.sandbox.run_process if self.on_host else self.sandbox.run_helper
        return await run(argv, limits=limits, on_line=None if lines is None else lines.append)

    @asynccontextmanager
    async def running(
        self, *argv: str, limits: HelperLimits = LIMITS
    ) -> AsyncIterator[tuple[asyncio.Task[HelperResult], str]]:
        """Yield a helper and its first line, and cancel it at the end."""
        lines: list[str] = []
        task = asyncio.create_task(self.run(*argv, limits=limits, lines=lines))
        try:
            await eventually(lambda: bool(lines) or task.done(), 60)
            assert lines, task.result()
            yield task, lines[0]
        finally:
            await cancel_and_wait(task)


@pytest.fixture(params=["cgroup", "cgroup-on-host", "none", "none-on-host"])
def helpers(request: pytest.FixtureRequest) -> Iterator[Helpers]:
    on_host = request.param.endswith("on-host")
    if not on_host and (problem := host_problems()["sandbox"]):
        pytest.skip(problem)
    cgroup = "none"
    if request.param.startswith("cgroup"):
        try:
            cgroup = claim_cgroup()
        except NotDelegatedError as exc:
            pytest.skip(str(exc))
        backend = helper_backend(CgroupFs(), cgroup)
        if backend is None or MEMORY not in backend.controllers:
            pytest.skip("this user has no memory controller")
    directory = Path(tempfile.mkdtemp(prefix="it-"))
    try:
        yield Helpers(directory, cgroup, on_host=on_host)
    finally:
        remove_tree(str(directory))


def only(*kinds: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("helpers", kinds, indirect=True)


def helper_of(agent: int) -> tuple[list[procfs.Proc], list[Path]]:
    """Return the processes of a process's only helper, monitor first, and its cgroups."""
    (monitor,) = (
        proc
        for proc in map(procfs.read_proc, procfs.children(agent))
        if proc and b"container/__main__.py\0run" in procfs.read(f"/proc/{proc.pid}/cmdline")
    )
    processes = procfs.tree(monitor)
    # Any single process may have exited meanwhile.
    lines = [line for each in processes for line in procfs.cgroups_of(each.pid).split()]
    names = {line.rpartition("/")[2] for line in lines}
    cgroups = [Path(path) for path, _, _ in os.walk("/sys/fs/cgroup") if "intertie-helper" in path]
    return processes, [path for path in cgroups if path.name in names]


def is_gone(processes: list[procfs.Proc], cgroups: list[Path]) -> bool:
    alive = [now for each in processes if (now := procfs.read_proc(each.pid)) and not now.dead]
    return not alive and not any(map(Path.exists, cgroups))


async def test_memory_is_limited_for_all_processes_together(helpers: Helpers) -> None:
    script = "import os, time; os.fork(); os.fork(); data = b'x' * (30 << 20); time.sleep(600)"
    with pytest.raises(CallerError, match=r"run\.python: .*resources\.memory above 64\.0MiB"):
        await helpers.run(sys.executable, "-S", "-c", script)


@pytest.mark.heavy
@only("cgroup-on-host")
async def test_a_helper_that_leaves_no_memory_for_its_programs_is_stopped(helpers: Helpers) -> None:
    """The kernel would let it thrash until its time limit."""
    script = "import time; data = b'x' * (40 << 20); time.sleep(60)"
    with pytest.raises(CallerError, match=r"resources\.memory above 64\.0MiB"):
        await helpers.run(sys.executable, "-S", "-c", script)


@pytest.mark.heavy
@only("cgroup-on-host")
async def test_a_helper_can_fill_its_memory_with_the_page_cache(helpers: Helpers) -> None:
    script = f"head -c 100M /dev/zero >{helpers.directory}/large; sleep 4"
    assert (await helpers.run("/bin/sh", "-ec", script)).code == 0


@only("cgroup")
async def test_cpu_is_limited(helpers: Helpers) -> None:
    async with helpers.running("/bin/sh", "-c", "echo ready; exec sleep 600"):
        _, cgroups = helper_of(os.getpid())
        files = (path / name for path in cgroups for name in ("cpu.max", "cpu.cfs_quota_us"))
        assert [file.read_text().split()[0] for file in files if file.exists()] == ["150000"]


@only("cgroup", "none")
@pytest.mark.heavy
async def test_a_fork_bomb_leaves_another_helper_all_its_processes(helpers: Helpers) -> None:
    if helpers.cgroup == "none" and KERNEL < (5, 14):
        pytest.skip("this kernel counts the processes of all user namespaces together")
    bomb, limits = (sys.executable, "-S", "-c", FORK), HelperLimits()
    async with (
        helpers.running(*bomb, limits=limits) as (_, first),
        helpers.running(*bomb, limits=limits) as (_, second),
    ):
        for count in (first, second):
            assert MIN_PIDS - 10 < int(count) < MIN_PIDS


async def test_cancelling_kills_a_helper_that_ignores_sigterm(helpers: Helpers) -> None:
    async with helpers.running("/bin/sh", "-c", STUBBORN):
        processes, cgroups = helper_of(os.getpid())
        assert bool(cgroups) == (helpers.cgroup != "none")
    assert is_gone(processes, cgroups)


@only("none-on-host")
async def test_a_helper_cannot_blame_the_node(helpers: Helpers) -> None:
    scripts = ("exit 122", "exit 123", "exit 124", "exit 125", "kill -9 $$", "kill 0")
    results = await asyncio.gather(*(helpers.run("/bin/sh", "-c", each) for each in scripts))
    assert [each.code for each in results] == [1, 1, 1, 1, 137, 143]
    assert (await helpers.run("/missing")).code == 127


@only("cgroup")
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
async def test_a_helper_that_the_node_kills_gets_another_attempt(
    helpers: Helpers, number: int
) -> None:
    async with helpers.running("/bin/sh", "-c", "echo ready; exec sleep 600") as (task, _):
        processes, cgroups = helper_of(os.getpid())
        os.kill(processes[0].pid, number)
        with pytest.raises(IntertieError) as failure:
            await task
    assert failure.value.reason is Reason.UNREACHABLE
    await eventually(lambda: is_gone(processes, cgroups))


@only("cgroup-on-host")
@pytest.mark.parametrize("with_monitor", [False, True])
async def test_a_killed_agent_leaves_no_cgroup(helpers: Helpers, with_monitor: bool) -> None:
    argv = (sys.executable, "-u", "-c", AGENT, str(helpers.directory), helpers.cgroup)
    agent = await asyncio.create_subprocess_exec(*argv, stdout=asyncio.subprocess.PIPE)
    assert agent.stdout is not None
    assert await agent.stdout.readline() == b"ready\n"
    processes, cgroups = helper_of(agent.pid)
    assert cgroups
    if with_monitor:
        agent.send_signal(signal.SIGSTOP)
        os.kill(processes[0].pid, signal.SIGKILL)
    agent.kill()
    await agent.communicate()
    if with_monitor:
        helpers.sandbox.limit_helpers(helpers.cgroup, 1, 2_000)  # As the next agent does.
    await eventually(lambda: is_gone(processes, cgroups))
