"""A task can access its own directories, but not those of other tasks or of agents."""

import os
from pathlib import Path

import pytest

from intertie.errors import IntertieError
from serverlib.model.agent_session import StartRun
from tests.support.edge_agent_harness import Agent, Site

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root runs tasks as other users")

ACCESS_PROBE = """
import os, sys
for path in sys.argv[1:]:
    for look in (os.listdir, lambda p: open(p).read(), lambda p: open(p, "a")):
        try:
            look(path)
        except OSError:
            continue
        print("REACHED", path)
print("looked as", os.getuid())
"""


async def neighbour(site: Site, agent: Agent) -> StartRun:
    """Start a task that has a file in each of its directories."""
    command = site.command(
        'for d in "$INTERTIE_WORK_DIR" "$INTERTIE_OUTPUT_DIR" "$INTERTIE_SCRATCH";'
        " do echo secret > $d/secret; chmod 666 $d/secret; done; echo ready; sleep 100",
        shell=True,
    )
    site.region.send(agent.name, command)
    await site.wait_output(agent.name, command, b"ready")
    return command


@pytest.mark.parametrize("mode", ["auto", "off"])
async def test_task_cannot_access_other_tasks_or_agent_state(site: Site, mode: str) -> None:
    agents = [site.agent(name, sandbox__mode=mode) for name in ("n1", "n2")]
    for agent in agents:
        await agent.up()
        await site.region.attached(agent.name)
    others = [await neighbour(site, agent) for agent in agents]
    targets: list[Path] = []
    for agent, other in zip(agents, others, strict=True):
        root = agent.directory(other)
        targets += [root, *(root / name for name in ("work", "out", "scratch", "control"))]
        targets += [root / name / "secret" for name in ("work", "out", "scratch")]
        state, identity = agent.state, Path(agent.settings["identity_dir"])
        targets += [state, state / "journal", state / "journal" / "journal", state / "supervisor"]
        targets += [state / "supervisor" / "supervisor.sock", root / "logs", state / "cache"]
        targets += [
            state / "runs",
            identity,
            identity / "key.pem",
            identity / "cert.pem",
        ]
    assert all(path.exists() for path in targets)
    spy = site.python(ACCESS_PROBE.replace("sys.argv[1:]", repr([str(path) for path in targets])))
    site.region.send("n1", spy)
    printed = await site.output(spy)
    first = agents[0].settings["uid_base"]
    assert printed.startswith(b"looked as ")
    assert first <= int(printed.split()[-1]) < first + 1_000
    for agent, other in zip(agents, others, strict=True):
        site.region.stop_run(agent.name, other, notice_ms=100)
        await site.region.ended(other)


async def test_concurrent_tasks_have_distinct_users(site: Site, agent: Agent) -> None:
    commands = [site.command("id -u; sleep 60", shell=True) for _ in range(3)]
    for command in commands:
        site.region.send("n1", command)
    users = {await site.wait_output("n1", command, b"\n") for command in commands}
    assert len(users) == 3
    for command in commands:
        site.region.stop_run("n1", command, notice_ms=100)
        await site.region.ended(command)


async def test_shared_memory_is_private(site: Site, agent: Agent) -> None:
    command = site.command("echo mine > /dev/shm/mine; ls /dev/shm; sleep 60", shell=True)
    site.region.send("n1", command)
    assert await site.wait_output("n1", command, b"\n") == b"mine\n"
    assert not Path("/dev/shm/mine").exists()
    site.region.stop_run("n1", command, notice_ms=100)
    await site.region.ended(command)


async def test_task_without_sandbox_cannot_connect_to_supervisor(site: Site) -> None:
    agent = site.agent(sandbox__mode="off")
    await agent.up()
    await site.region.attached("n1")
    socket_path = agent.state / "supervisor" / "supervisor.sock"
    code = (
        "import socket; s = socket.socket(socket.AF_UNIX)\n"
        f"try: s.connect({str(socket_path)!r}); print('CONNECTED')\n"
        "except OSError as error: print(error.strerror)\n"
    )
    command = site.python(code)
    site.region.send("n1", command)
    assert b"Permission denied" in await site.output(command)


async def test_unreachable_state_directory_is_rejected(site: Site) -> None:
    closed = site.root / "closed"
    closed.mkdir(mode=0o700)
    agent = site.agent(state="closed/n1", sandbox__mode="off")
    with pytest.raises(IntertieError, match=f"chmod o\\+x {closed}"):
        await agent.up()
