"""Tasks cannot reach or saturate the site's network, and their connections can be traced."""

import asyncio
import json
import os
import socket
import subprocess
import sys
from typing import Any

import pytest

from edge_agent.sandbox.host import load_policy
from intertie.base.values import changed
from intertie.model.spec import DataItem
from tests.integration.edge_agent.test_network import World, proceed, world
from tests.support.namespaces import OTHER_PUBLIC, PUBLIC
from tests.support.waiting import eventually

__all__ = ["world"]
pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can create veth pairs")

NEIGHBOUR, LATER = "198.51.100.2", "192.0.2.2"
UNTIL_CLOSED = f"""
while socket.socket().connect_ex(("{LATER}", 80)) == 0:
    time.sleep(0.5)
"""
AVOID_VETH = f"""
client = socket.socket()
client.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"tap0")
assert client.connect_ex(("{PUBLIC}", 80)), "slirp4netns bypasses the log"
"""


def build_campus(world: World) -> None:
    """Give the nodes' subnet public addresses."""
    for number, node in enumerate(world.nodes, 1):
        node.shell(f"ip address add 198.51.100.{number}/24 dev uplink")
    world.nodes[0].shell("ip address add 2001:db8::1/64 dev uplink nodad")
    world.outside.shell(f"ip address add {LATER}/24 dev lan")
    for port in (25, 80, 2049):
        for host in (world.nodes[1], world.outside):
            host.listen("0.0.0.0", port)


@pytest.mark.parametrize(
    "link", ["veth", *(pytest.param(x, marks=pytest.mark.heavy) for x in ("slirp", "rootless"))]
)
async def test_the_site_is_closed_also_where_it_grows_during_a_run(world: World, link: str) -> None:
    build_campus(world)
    node = world.nodes[0]
    world.serve_dns(node)
    settings: dict[str, Any] = {
        "sandbox.veth": link == "veth",
        "sandbox.allow_egress": [f"{NEIGHBOUR}:80", "203.0.113.0/24", f"{PUBLIC}:25"],
        "sandbox.deny_egress": [PUBLIC],
    }
    agent = await world.start("n1", node, is_root=link != "rootless", **settings)
    allowed = [f"{NEIGHBOUR}:80", "any.example:80", f"{LATER}:80", f"{PUBLIC}:25"]
    denied = [f"{NEIGHBOUR}:2049", f"{PUBLIC}:80"]
    denied += [f"{host}:25" for host in (NEIGHBOUR, OTHER_PUBLIC, LATER)]
    task = world.send("n1", f"reachable(*{allowed + denied}); wait_for('subnet')" + UNTIL_CLOSED)
    await world.site.wait_output("n1", task, b"waiting")

    node.shell("ip address add 192.0.2.1/24 dev uplink")
    proceed(agent, task, "subnet")

    assert await world.lines(task) == [*allowed, "waiting for subnet"]


@pytest.mark.heavy
@pytest.mark.parametrize("mode", ["required", "off"])
async def test_staging_cannot_reach_the_site(world: World, mode: str) -> None:
    build_campus(world)
    await world.start("n1", world.nodes[0], sandbox__mode=mode, sandbox__deny_egress=[PUBLIC])
    for server in (f"{NEIGHBOUR}:2049", "[2001:db8::2]", PUBLIC, f"{OTHER_PUBLIC}:25"):
        data = (DataItem(name="file", uri=f"https://{server}/file"),)
        command = changed(world.site.python(""), data=data)
        world.site.region.send("n1", command)
        assert "egress policy denies" in str(await world.site.region.ended(command))


async def test_a_vpn_and_routes_through_gateways_are_not_the_site(world: World) -> None:
    node = world.nodes[0]
    node.shell(
        "ip route add 128.0.0.0/1 dev uplink; ip route add 2000::/3 dev uplink;"
        "ip route add 203.0.113.0/24 via 10.9.0.1; ip route add 192.0.2.0/24 dev uplink table 7"
    )
    policy = node.call(lambda: load_policy(()))
    assert policy.allows(PUBLIC, 443)
    assert policy.allows("2001:db8::2", 443)
    assert not policy.allows(LATER, 443)
    assert not policy.allows(f"::ffff:{LATER}", 443)


@pytest.mark.heavy
async def test_the_operator_finds_the_run_that_contacted_an_address(world: World) -> None:
    world.outside.listen("0.0.0.0", 80)
    agent = await world.start("n1", world.nodes[0])
    config = world.site.root / "agent.toml"
    config.write_text(f'node = "n1"\nstate_dir = "{agent.state}"')

    def find(*arguments: str) -> Any:
        cli = (sys.executable, "-m", "intertie.cli", "server", "agent", "connections", "-ojson")
        return json.loads(subprocess.check_output([*cli, f"--config={config}", *arguments]))

    scan = f"for port in range(1000, 3000): socket.socket().connect_ex(('{OTHER_PUBLIC}', port))"
    runs = []
    # The first run leaves its unused network to the second.
    for code in ("", f"reachable(*['{PUBLIC}:80'] * 3)", scan, AVOID_VETH):
        command = world.send("n1", code)
        await world.lines(command)
        runs.append(f"{command.task}/runs/{command.run}")
    data = (DataItem(name="file", uri=f"https://{PUBLIC}:81/file"),)
    staged = changed(world.site.python(""), data=data)
    world.site.region.send("n1", staged)
    log = agent.state / "connections" / "log"
    await eventually(lambda: staged.task in log.read_text(), what="the download is logged")

    found = find(PUBLIC, "--since=1h")
    assert {(each["run"], each["protocol"], each["port"]) for each in found["connections"]} == {
        (runs[1], "tcp", 80),
        (f"{staged.task}/runs/{staged.run}", "tcp", 81),
    }
    assert runs[2] in [gap.get("run") for gap in found["gaps"]]
    assert not find(PUBLIC, "--until=1h")["connections"]


@pytest.mark.heavy
@pytest.mark.parametrize("is_upload", [True, False])
async def test_all_tasks_share_the_bandwidth_limit(world: World, *, is_upload: bool) -> None:
    size = 3 << 20
    loop = asyncio.get_running_loop()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read()
        writer.write(bytes(1 if is_upload else size))
        writer.close()

    server = await asyncio.start_server(serve, sock=world.outside.listen(PUBLIC, 80))
    world.stack.callback(server.close)
    agent = await world.start("n1", world.nodes[0], sandbox__max_bandwidth="1MiB")
    code = (
        f"wait_for('go'); s = socket.create_connection(('{PUBLIC}', 80))\n"
        f"s.sendall(bytes({size * is_upload})); s.shutdown({socket.SHUT_WR})\n"
        "assert s.makefile('rb').read()"
    )
    tasks = [world.send("n1", code) for _ in range(2)]
    for task in tasks:
        await world.site.wait_output("n1", task, b"waiting")
    start_s = loop.time()
    for task in tasks:
        proceed(agent, task, "go")
    for task in tasks:
        await world.lines(task)

    # The first second is a burst. A slow machine can only take longer.
    assert loop.time() - start_s > 4.5
