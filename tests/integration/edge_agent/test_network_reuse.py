"""A hostile task leaves nothing in a network that a later run gets (ADR 35)."""

import os
import signal
from typing import Any

import pytest

from edge_agent.domain.events import RunKey
from edge_agent.domain.settings import SandboxSettings
from edge_agent.run_files.directories import Directories
from edge_agent.sandbox.runtime import Sandbox
from edge_agent.supervisor.machine import procfs
from edge_agent.supervisor.machine.network_pool import MAX_IDLE_VETH
from intertie.base.values import changed
from tests.integration.edge_agent import test_network
from tests.integration.edge_agent.test_network import PRELUDE, STATE, World, proceed
from tests.support.edge_agent_harness import Agent
from tests.support.namespaces import PUBLIC, ROUTER
from tests.support.processes import alive
from tests.support.waiting import eventually

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root reuses networks")
world = test_network.world

COOKIE = "print(socket.socket().getsockopt(socket.SOL_SOCKET, 71, 8).hex(), flush=True)\n"
"""SO_NETNS_COOKIE names a namespace. Unlike its inode number, it is never used again."""
TRACES = {
    "TIME_WAIT": "s = socket.create_server(('127.0.0.1', 80)); reachable('127.0.0.1:80')",
    "conntrack": f"socket.socket(type=socket.SOCK_DGRAM).sendto(b'x', ('{PUBLIC}', 9))",
    "rejected packet": f"reachable('{ROUTER}:80')",
    "flow label": (
        "request = bytes(15) + bytes([1, 0, 0, 0, 7, 0, 255, 1, 0, 6, 0, 6, 0]) + bytes(4)\n"
        "socket.socket(socket.AF_INET6, socket.SOCK_DGRAM).setsockopt(41, 32, request)"
    ),
}
TAMPER = """
for attempt in (
    "echo 1 > /proc/sys/net/ipv4/ip_forward", "echo 1300 > /sys/class/net/lo/mtu",
    "/usr/sbin/nft flush ruleset", "ip route del default", "ip link set lo down",
):
    assert os.system(attempt), attempt
"""
BIND = "a = socket.socket(socket.AF_UNIX); a.bind('\\0name'); a.listen()\n"


async def network_of(world: World, code: str = "", **changes: Any) -> str:
    return (await world.lines(world.send("n1", COOKIE + code, **changes)))[0]


async def idle_network(world: World, code: str = "") -> str:
    """Run code until a network is reused. The kernel frees some closed sockets a little later."""
    seen = set()
    while (cookie := await network_of(world, code)) not in seen:
        seen.add(cookie)
        assert len(seen) < 20, "no network is reused"
    return cookie


def children(agent: Agent) -> list[int]:
    return procfs.children(agent.supervisor())


@pytest.mark.parametrize("veth", [True, pytest.param(False, marks=pytest.mark.heavy)])
async def test_only_an_unused_network_of_the_same_project_is_reused(
    world: World, *, veth: bool
) -> None:
    site, node = world.site, world.nodes[0]
    before = node.shell(STATE)
    world.outside.listen("0.0.0.0", 80)
    agent = await world.start("n1", node, sandbox__veth=veth)
    idle = await idle_network(world, TAMPER)
    assert await network_of(world, task=site.task().replace("/p1/", "/p2/")) != idle
    offline = site.python(PRELUDE + COOKIE)
    site.region.send("n1", changed(offline, execution=changed(offline.execution, network="none")))
    assert await world.lines(offline) != [idle]

    await idle_network(world)
    task = world.send("n1", f"reachable('{PUBLIC}:80', '{ROUTER}:80')")
    assert await world.lines(task) == [f"{PUBLIC}:80"]
    assert site.region.record(task).samples[-1].egress_total_bytes
    for name, code in TRACES.items():
        used = await network_of(world, code)
        following = world.send("n1", COOKIE)
        assert await world.lines(following) != [used], name
        assert not site.region.record(following).samples[-1].egress_total_bytes

    process = agent.process
    assert process is not None
    process.terminate()
    await eventually(lambda: process.poll() is not None, what="the agent stops")
    assert node.shell(STATE) == before


@pytest.mark.heavy
async def test_no_socket_or_process_reaches_the_next_run(world: World) -> None:
    agent = await world.start("n1", world.nodes[0])
    in_flight = "b, c = socket.socketpair(); socket.send_fds(b, [b'x'], [a.fileno(), c.fileno()])"
    daemon = "os.fork() or (os.setsid(), time.sleep(999))"
    for code in (in_flight, daemon, ""):
        await network_of(world, BIND + code)

    await idle_network(world)
    task = world.send("n1", COOKIE + "wait_for('end')")
    await world.site.wait_output("n1", task, b"waiting")
    assert len({procfs.cgroups_of(pid) for pid in children(agent)}) == 1, "slirp4netns is limited"
    directories = Directories(agent.state, None).for_run(RunKey(task.task, task.token))
    sandbox = Sandbox(SandboxSettings(), world.site.root / "s", None)
    forwarded, *others = await sandbox.open_sockets(directories.sandbox)
    for each in others:
        each.close()
    with forwarded:  # as port-forward, the gateway and links hold them
        proceed(agent, task, "end")
        held, _ = await world.lines(task)
        assert await network_of(world) != held


@pytest.mark.heavy
async def test_an_idle_network_expires_and_dies_with_its_processes(world: World) -> None:
    node = world.nodes[0]
    agent = await world.start("n1", node)

    def is_gone() -> bool:
        return "itie" not in node.shell("ip link; nft list tables") and not alive(slirp)

    for victim in ("nobody", "slirp4netns", "supervisor"):
        await idle_network(world)
        [slirp] = children(agent)
        if victim != "nobody":
            os.kill(slirp if victim == "slirp4netns" else agent.supervisor(), signal.SIGKILL)
        await eventually(is_gone, what=f"the network is removed after killing {victim}")


@pytest.mark.heavy
async def test_the_pool_is_bounded(world: World) -> None:
    node = world.nodes[0]
    await world.start("n1", node)
    for number in range(MAX_IDLE_VETH + 3):
        await network_of(world, task=world.site.task().replace("/p1/", f"/p{number}/"))
    assert 0 < node.shell("nft list tables").count("itie") <= MAX_IDLE_VETH
