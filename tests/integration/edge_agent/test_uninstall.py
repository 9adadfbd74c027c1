"""`intertie server uninstall` leaves no trace of an agent that has crashed with a running task."""

import asyncio
import json
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from edge_agent.drivers.accounts import USERDB
from edge_agent.supervisor.machine import procfs
from tests.integration.edge_agent.test_network import STATE, World, proceed, world
from tests.support.processes import alive
from tests.support.waiting import eventually

__all__ = ["world"]
pytestmark = [
    pytest.mark.heavy,
    pytest.mark.skipif(os.geteuid() != 0, reason="only root changes the host"),
]


def traces(state: Path, supervisor_id: str) -> list[str]:
    """Return the cgroups, links and user records of an agent."""
    script = (
        f"find /sys/fs/cgroup -name '*{supervisor_id}*'; find /run -maxdepth 1 -lname '{state}/*';"
        f"grep -rl {state}/ {USERDB}"
    )
    found = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=False)
    return found.stdout.split()


@pytest.mark.parametrize("mode", ["required", "off"])
async def test_uninstall_after_a_crash(world: World, mode: str) -> None:
    site, node = world.site, world.nodes[0]
    before = node.shell(STATE)
    agent = await world.start("n1", node, sandbox__mode=mode)
    other = await world.start("n2", world.nodes[1], sandbox__mode=mode)
    tasks = {name: world.send(name, "wait_for('end')") for name in ("n1", "n2")}
    for name, task in tasks.items():
        await site.wait_output(name, task, b"waiting")
    config = site.root / "joined" / "config.toml"
    identity = shutil.copytree(agent.settings["identity_dir"], config.with_name("identity"))
    settings = agent.settings | {"identity_dir": str(identity)}
    config.write_text("".join(f"{key} = {json.dumps(each)}\n" for key, each in settings.items()))
    (agent.state / "thesis.tex").touch()
    supervisor = agent.supervisor()
    processes = [supervisor, *procfs.children(supervisor)]
    (schema,) = (agent.state / "supervisor").glob("schema*")
    supervisor_id = json.loads(schema.read_text())["supervisor"]

    async def uninstall(*options: str) -> subprocess.CompletedProcess[str]:
        cli = (*node.enter, sys.executable, "-m", "intertie.cli", "server", "uninstall", "--yes")
        command = [*cli, f"--config={config}", *options]
        env = os.environ | {"INTERTIE_AGENT_SANDBOX__VETH": "true"}
        return await asyncio.to_thread(
            subprocess.run, command, env=env, capture_output=True, text=True, check=False
        )

    assert f"kill -USR1 {agent.child.pid}" in (await uninstall("--discard-usage")).stderr
    agent.kill()
    if mode == "off":  # Nothing is left that would clean up.
        status = Path(f"/proc/{supervisor}/stat").read_text()
        watchdog = int(status.rpartition(")")[2].split()[1])
        for number in (signal.SIGSTOP, signal.SIGKILL):
            for pid in (watchdog, supervisor):
                os.kill(pid, number)
    assert "add --discard-usage" in (await uninstall()).stderr
    assert traces(agent.state, supervisor_id)

    done = await uninstall("--discard-usage")

    assert done.returncode == 0, done.stderr
    assert "will not be billed" in done.stderr
    assert not any(map(alive, processes))
    assert not traces(agent.state, supervisor_id)
    assert node.shell(STATE) == before
    await eventually(lambda: "itie" not in node.shell("ip link"), what="the interfaces are gone")
    assert not config.parent.exists()
    assert not (agent.state / "runs").exists()
    assert (agent.state / "thesis.tex").exists()
    proceed(other, tasks["n2"], "end")
    await world.lines(tasks["n2"])
