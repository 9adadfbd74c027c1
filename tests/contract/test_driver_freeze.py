"""`TaskDriver.frozen`, with a real supervisor and real processes on both cgroup versions."""

import asyncio
import os
import signal
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from edge_agent.drivers import translate
from edge_agent.drivers.base import TaskDriver
from edge_agent.drivers.process import ProcessDriver
from edge_agent.drivers.supervisor_session import SupervisorSession
from edge_agent.supervisor import launch
from edge_agent.supervisor.machine import linux
from edge_agent.supervisor.machine.cgroup import CgroupFs, FreezerState
from edge_agent.supervisor.machine.cgroup_v2 import remove_tree
from edge_agent.supervisor.machine.containment import machine_mounts
from intertie.base.background import cancel_and_wait
from tests.support.processes import alive
from tests.support.supervisor_harness import SupervisorHarness, wait_for
from tests.support.waiting import eventually

WRITER = """
trap 'exit 7' TERM
setsid sh -c 'while :; do echo >> ticks; sleep 0.01; done' &
echo $!
wait
"""


MAX_MS = 5_000


class Writer:
    """A run with a daemon that keeps appending to a file."""

    def __init__(self, harness: SupervisorHarness, lease_ns: int = 10**12) -> None:
        self.client = harness.clients[0]
        self.spec = harness.spec("sh", "-c", WRITER, deadline_boot_ns=linux.boot_ns() + lease_ns)
        self.key = translate.to_process(self.client.start(self.spec)).key
        self.fields = translate.run_fields(self.key, 1)
        self.client.running(self.spec.run)
        (self.daemon,) = harness.printed_pids(self.spec, 1)
        wait_for(Path(self.spec.cwd, "ticks").exists)

    def ticks(self) -> int:
        return Path(self.spec.cwd, "ticks").stat().st_size

    async def continues(self) -> None:
        before = self.ticks()
        await eventually(lambda: self.ticks() > before)


@pytest.fixture(params=[1, 2], ids=["v1", "v2"])
def cgroup(request: pytest.FixtureRequest) -> Iterator[str]:
    for mount in machine_mounts():
        if mount.version != request.param or not os.access(mount.own_directory, os.W_OK):
            continue
        if "freezer" in mount.controllers:
            yield "auto"
            return
        if mount.version == 2:
            parent = Path(mount.own_directory, f"test-freeze-{os.getpid()}")
            parent.mkdir()
            yield str(parent)
            remove_tree(CgroupFs(), str(parent))
            return
    pytest.skip(f"needs a writable freezer of cgroup v{request.param}")


@pytest.fixture
def harness(cgroup: str, tmp_path: Path) -> Iterator[SupervisorHarness]:
    harness = SupervisorHarness(tmp_path, cgroup)
    harness.up()
    yield harness
    harness.down()


@pytest.fixture
async def driver(harness: SupervisorHarness) -> AsyncIterator[TaskDriver]:
    process = Mock(socket_path=launch.socket_path(str(harness.state)))
    session = SupervisorSession(process, Mock(), Mock())
    session.start()
    await session.wait_ready()
    yield ProcessDriver(session, Mock(), Mock(), Mock(), Mock())
    await session.stop()


async def test_only_that_run_pauses(harness: SupervisorHarness, driver: TaskDriver) -> None:
    run = Writer(harness)
    other = Writer(harness)
    async with driver.frozen(run.key, MAX_MS) as first:
        ticks = run.ticks()
        async with driver.frozen(run.key, MAX_MS) as nested:
            assert not nested()
        for _ in range(3):
            await other.continues()
        assert await asyncio.to_thread(first)
        assert run.ticks() == ticks
    await run.continues()
    async with driver.frozen(run.key, MAX_MS) as second:
        assert second()
        assert not first()


@pytest.mark.heavy
async def test_a_run_that_forks_is_always_frozen(
    harness: SupervisorHarness, driver: TaskDriver
) -> None:
    spec = harness.spec(
        "sh", "-c", "while :; do /bin/true; done", deadline_boot_ns=linux.boot_ns() + 10**12
    )
    key = translate.to_process(harness.clients[0].start(spec)).key
    harness.clients[0].running(spec.run)
    for _ in range(1_000):
        async with driver.frozen(key, MAX_MS) as is_frozen:
            assert is_frozen()


async def test_cancellation_thaws(harness: SupervisorHarness, driver: TaskDriver) -> None:
    run = Writer(harness)

    async def hold() -> None:
        async with driver.frozen(run.key, MAX_MS):
            await asyncio.Event().wait()

    started_ns = linux.boot_ns()
    holding = asyncio.create_task(hold())
    await asyncio.sleep(0)  # The request is sent, and has no reply yet.
    await cancel_and_wait(holding)
    await run.continues()
    assert linux.boot_ns() - started_ns < MAX_MS * 1_000_000


async def test_a_stopping_run_is_not_frozen(harness: SupervisorHarness, driver: TaskDriver) -> None:
    run = Writer(harness)
    async with driver.frozen(run.key, MAX_MS) as is_frozen:
        assert is_frozen()
        run.client.stop(run.spec.run, run.spec.token, notice_ms=600_000)
        assert not is_frozen()
    async with driver.frozen(run.key, MAX_MS) as is_frozen:
        assert not is_frozen()
        await run.continues()


@pytest.mark.heavy
async def test_a_lease_expires_on_time(harness: SupervisorHarness, driver: TaskDriver) -> None:
    started_ns = linux.boot_ns()
    run = Writer(harness, lease_ns=MAX_MS * 1_000_000 // 2)
    async with driver.frozen(run.key, MAX_MS) as is_frozen:
        assert is_frozen()
        ended = run.client.ended(run.spec.run)
        assert not is_frozen()
    assert (ended.by, ended.code) == ("DEADLINE", 7)
    assert ended.boot_ns - started_ns < MAX_MS * 1_000_000


@pytest.mark.heavy
async def test_a_freeze_expires(harness: SupervisorHarness, driver: TaskDriver) -> None:
    run = Writer(harness)
    async with driver.frozen(run.key, MAX_MS) as is_frozen:
        assert is_frozen()
        await run.continues()
        assert not is_frozen()


async def test_the_death_of_the_agent_thaws(harness: SupervisorHarness) -> None:
    run = Writer(harness)
    connection = harness.connect()
    started_ns = linux.boot_ns()
    fields = {**run.fields, "max_ms": MAX_MS}
    state = FreezerState(**connection.request("freeze", **fields))
    await eventually(lambda: connection.request("freeze", **fields) and state.is_frozen())
    agent = await asyncio.create_subprocess_exec("sleep", "60", stdin=connection.sock.fileno())
    connection.close()
    assert state.is_frozen()
    agent.kill()
    await agent.wait()
    await run.continues()
    assert linux.boot_ns() - started_ns < MAX_MS * 1_000_000


@pytest.mark.parametrize("with_watchdog", [False, True])
async def test_a_crash_of_the_supervisor_leaves_no_frozen_process(
    harness: SupervisorHarness, driver: TaskDriver, with_watchdog: bool
) -> None:
    run = Writer(harness)
    async with driver.frozen(run.key, MAX_MS) as is_frozen:
        assert is_frozen()
        if with_watchdog:
            harness.watchdog.send_signal(signal.SIGSTOP)
            os.kill(harness.pid, signal.SIGKILL)
            harness.watchdog.kill()
            harness.watchdog.wait()
            await eventually(lambda: not alive(harness.pid))
        else:
            harness.kill()
            assert not alive(run.daemon)
        assert harness.up().outcome(run.spec.run).by == "LOST"
        assert not alive(run.daemon)
        assert not is_frozen()


@pytest.mark.parametrize("cgroup", ["none"])
async def test_without_a_freezer(harness: SupervisorHarness, driver: TaskDriver) -> None:
    run = Writer(harness)
    async with driver.frozen(run.key, MAX_MS) as is_frozen:
        assert not is_frozen()
        await run.continues()
