"""The agent as a process: startup errors, metrics, signals and a full disk."""

import asyncio
import os
import signal
import socket
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from intertie.errors import IntertieError, Reason
from intertie.model.states import RunState
from serverlib.store import journal
from tests.support.edge_agent_harness import Agent, Site
from tests.support.processes import alive
from tests.support.waiting import eventually, let_pass


async def test_state_directory_is_locked_by_one_agent(site: Site, agent: Agent) -> None:
    other = site.agent("n2", state="n1")
    with pytest.raises(IntertieError) as refusal:
        await other.up()
    assert refusal.value.reason is Reason.STATE_DIR_IN_USE


@pytest.mark.parametrize("version", [4, 99])
async def test_the_journal_of_a_dead_supervisor_need_not_open(site: Site, version: int) -> None:
    agent = site.agent()
    supervisor = agent.state / "supervisor"
    supervisor.mkdir(parents=True)
    (agent.state / "intertie-owner").write_text("agent")
    (supervisor / "schema.json").write_text(f'{{"schema": {version}, "supervisor": "x{version}"}}')
    await agent.up()
    await site.region.attached("n1")
    command = site.command("/bin/true")
    site.region.send("n1", command)
    assert (await site.region.ended(command)).exit_code == 0


@pytest.mark.parametrize(
    ("version", "reason"), [(3, Reason.STATE_DIR_OLDER), (99, Reason.STATE_DIR_NEWER)]
)
async def test_a_journal_of_another_version_is_refused_and_left_unchanged(
    site: Site, version: int, reason: Reason
) -> None:
    agent = site.agent()
    file = agent.state / "journal/journal"
    file.parent.mkdir(parents=True)
    content = journal._line(b'{"v":%d}' % version)
    file.write_bytes(content)
    before = set(agent.state.rglob("*"))
    with pytest.raises(IntertieError) as refusal:
        await agent.up()
    assert refusal.value.reason is reason
    assert set(agent.state.rglob("*")) == before
    assert file.read_bytes() == content


async def test_metrics_port_in_use_is_named(site: Site, agent: Agent) -> None:
    other = site.agent("n2", metrics_port=agent.live.metrics_port)
    with pytest.raises(IntertieError, match=str(agent.live.metrics_port)) as refusal:
        await other.up()
    assert refusal.value.reason is Reason.PORT_IN_USE


async def test_failed_start_releases_what_had_started(site: Site) -> None:
    agent = site.agent()
    tasks = asyncio.all_tasks()
    with socket.create_server(("127.0.0.1", 0)) as taken:  # The metrics server starts last.
        agent.settings["metrics_port"] = taken.getsockname()[1]
        with pytest.raises(IntertieError, match="for metrics"):
            await agent.up()

    await eventually(lambda: asyncio.all_tasks() <= tasks, what="the agent's tasks have ended")
    await agent.up()  # It needs the lock of the journal.
    await site.region.attached("n1")


async def test_metrics_and_health_are_served(site: Site, agent: Agent) -> None:
    command = site.command("sleep", "60")
    site.region.send("n1", command)
    await site.region.reported(command, RunState.RUNNING)

    def fetch(path: str) -> str:
        url = f"http://127.0.0.1:{agent.live.metrics_port}/{path}"
        with urllib.request.urlopen(url) as reply:
            return str(reply.read().decode())

    body = await asyncio.to_thread(fetch, "metrics")
    assert "intertie_agent_runs 1.0" in body
    assert "intertie_agent_attached 1.0" in body
    assert await asyncio.to_thread(fetch, "healthz") == "ok\n"
    site.region.stop_run("n1", command, notice_ms=100)
    await site.region.ended(command)


async def test_terminated_agent_leaves_tasks_running(site: Site) -> None:
    agent = site.agent()
    agent.spawn()
    await site.region.attached("n1")
    command = site.command("sleep 60", shell=True)
    site.region.send("n1", command)
    pid = await site.host_pid(command)
    agent.supervisor()
    agent.child.send_signal(signal.SIGTERM)
    assert await asyncio.to_thread(agent.child.wait, 20) == 0
    agent.process = None
    assert alive(pid)


async def test_hello_contains_fingerprint(site: Site) -> None:
    agent = site.agent(capacity__cpu="1", capacity__memory="64MiB")
    agent.spawn()
    await site.region.attached("n1")
    capability = site.region.hellos[-1].capability
    assert (capability.cpu, capability.memory) == (1_000, 64 << 20)
    assert capability.architecture == os.uname().machine
    assert capability.isolation == "sandbox"


async def test_agent_rejects_region_with_wrong_identity(site: Site) -> None:
    agent = site.agent(region="us")
    await agent.up()
    assert (await agent.session_error()).reason is Reason.UNREACHABLE
    assert not site.region.hellos


async def test_certificate_of_other_region_is_rejected(site: Site, tmp_path: Path) -> None:
    stranger = site.pki.directory("us:node/n1")
    agent = site.agent(identity_dir=str(stranger))
    await agent.up()
    assert (await agent.session_error()).reason is Reason.UNREACHABLE


@pytest.fixture
def small_disk(root: Path) -> Iterator[Path]:
    """A 1 MiB file system mounted at the journal directory of n1."""
    mounted = root / "n1" / "journal"
    mounted.mkdir(parents=True)
    mount = ["mount", "-t", "tmpfs", "-o", "size=1m,mode=0700", "tmpfs", str(mounted)]
    done = subprocess.run(mount, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        pytest.skip(f"cannot mount a tmpfs here: {done.stderr.strip()}")
    yield mounted
    subprocess.run(["umount", "-l", str(mounted)], check=True)


async def test_full_disk_blocks_new_runs_and_recovers(small_disk: Path, site: Site) -> None:
    agent = site.agent()
    await agent.up()
    await site.region.attached("n1")
    before = site.command("sleep 3", shell=True)
    site.region.send("n1", before)
    pid = await site.host_pid(before)
    ballast = small_disk / "ballast"
    with pytest.raises(OSError, match="No space"):
        _fill(ballast)
    during = site.command("/bin/true", env={"LARGE": "x" * 100_000})
    site.region.send("n1", during)
    await let_pass(1.0, "the disk is full")
    assert alive(pid)
    assert not site.region.record(during).updates
    ballast.unlink()
    assert (await site.region.ended(before)).exit_code == 0
    assert (await site.region.ended(during)).exit_code == 0


def test_invalid_setting_exits_with_code_2() -> None:
    command = [sys.executable, "-m", "edge_agent", "--set=node=n1", "--set=colour=1"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 2
    assert "colour" in done.stderr


def _fill(path: Path) -> None:
    with path.open("wb", buffering=0) as file:
        while True:
            file.write(b"z" * 4_096)
