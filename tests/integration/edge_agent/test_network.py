"""The filtered network of a root agent. Each node is a network namespace of the test."""

import asyncio
import json
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from intertie.model.arrays import member_id, new_array_id
from regional.domain.runs.endpoints import choose_endpoints
from serverlib.model.agent_session import StartRun
from serverlib.model.egress import RankEndpoint, has_overlay
from serverlib.model.evidence import Evidence
from serverlib.setup.node_setup import sharing_warnings
from tests.support import unprivileged
from tests.support.edge_agent_harness import Agent, Site
from tests.support.namespaces import OTHER_PUBLIC, PUBLIC, ROUTER, Namespace, network
from tests.support.waiting import WAIT_TIMEOUT_S, eventually

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can create veth pairs")

STATE = "nft list ruleset; ip rule; grep . /proc/sys/net/ipv4/conf/[adu]*/forwarding"
DROP_S = 0.3
"""How long to wait for a connection that must fail. A slow machine cannot make it succeed."""
PRELUDE = """
import os, socket, sys, threading, time
def reachable(*targets):
    for target in targets:
        host, port = target.split(":")
        try:
            socket.create_connection((host, int(port)), 20).close()
            print(target, flush=True)
        except (ConnectionRefusedError, socket.gaierror):
            pass
def wait_for(name):
    print("waiting for", name, flush=True)
    while not os.path.exists(name):
        time.sleep(0.02)
"""


@dataclass
class World:
    """The outside, two nodes, and a region that both reach at their own loopback."""

    site: Site
    outside: Namespace
    nodes: list[Namespace]
    stack: AsyncExitStack
    on_host_network: set[str] = field(default_factory=set)
    endpoints: list[RankEndpoint] = field(default_factory=list)

    async def start(
        self, name: str, node: Namespace, *, is_root: bool = True, **settings: Any
    ) -> Agent:
        """Start an agent whose resolver listens only on the loopback, as systemd-resolved does."""
        agent = self.site.agent(name, sandbox__veth=True, sandbox__gang_host_network=False)
        agent.settings |= {key.replace("__", "."): value for key, value in settings.items()}
        relay = await asyncio.start_server(self._relay, sock=node.listen("127.0.0.1", 0))
        self.stack.callback(relay.close)
        agent.settings["scheduler"] = f"127.0.0.1:{relay.sockets[0].getsockname()[1]}"
        etc = self.site.root / f"{name}.etc"
        etc.mkdir()
        (etc / "resolv.conf").write_text("nameserver 127.0.0.53\n")
        own = f"{node.address} {socket.gethostname()}"
        (etc / "hosts").write_text(f"127.0.0.1 localhost\n{own}\n{PUBLIC} listed.example\n")
        mount = f'for f in resolv.conf hosts; do mount --bind {etc}/$f /etc/$f; done; exec "$@"'
        wrapper = [*node.enter, "unshare", "--mount", "sh", "-ec", mount, "sh"]
        if not is_root:
            identity = shutil.copytree(agent.settings["identity_dir"], agent.state / "identity")
            agent.settings |= {"identity_dir": str(identity), "sandbox.gang_host_network": True}
            for path in (agent.state, *agent.state.rglob("*")):
                os.chown(path, unprivileged.NOBODY, unprivileged.NOBODY)
            wrapper += unprivileged.COMMAND
            self.on_host_network.add(name)
        agent.spawn(wrapper)
        await self.site.region.attached(name)
        return agent

    async def _relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async def copy(source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
            try:
                while data := await source.read(1 << 16):
                    target.write(data)
            finally:
                target.close()

        port = int(self.site.region.address.rpartition(":")[2])
        with suppress(OSError):
            from_region, to_region = await asyncio.open_connection("127.0.0.1", port)
            await asyncio.gather(copy(reader, to_region), copy(from_region, writer))

    def serve_dns(self, node: Namespace) -> list[bytes]:
        """Answer each question with `OTHER_PUBLIC`. Return a list that receives the questions."""
        server = node.call(lambda: socket.socket(type=socket.SOCK_DGRAM))
        self.stack.enter_context(server)
        server.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")
        server.bind(("127.0.0.53", 53))
        questions: list[bytes] = []

        def answer() -> None:
            query, client = server.recvfrom(512)
            questions.append(query)
            record = bytes.fromhex("c00c00010001000000000004") + socket.inet_aton(OTHER_PUBLIC)
            header = query[:2] + bytes.fromhex("81800001000100000000")
            server.sendto(header + query[12:] + record, client)

        asyncio.get_running_loop().add_reader(server, answer)
        self.stack.callback(asyncio.get_running_loop().remove_reader, server)
        return questions

    def send(self, name: str, code: str, **changes: Any) -> StartRun:
        command = self.site.python(PRELUDE + code, **changes)
        self.site.region.send(name, command)
        return command

    async def lines(self, command: StartRun) -> list[str]:
        end = await self.site.region.ended(command)
        assert end.exit_code == 0, (end.evidence, await self.site.output(command, "stderr"))
        return (await self.site.output(command)).decode().splitlines()

    def send_gang(self, nodes: Sequence[tuple[str, str]], code: str, **more: Any) -> list[StartRun]:
        """Start a rank on each (agent, address), with the endpoints that a region chooses."""
        kinds = [(address, name not in self.on_host_network) for name, address in nodes]
        endpoints = choose_endpoints(kinds, 0, self.endpoints)
        self.endpoints += endpoints
        is_forwarded = not has_overlay(endpoints) and endpoints[0].has_range
        port = endpoints[0].first_port if is_forwarded else 30_000
        gang = {
            "nodes": len(nodes),
            "endpoints": tuple(map(str, endpoints)),
            "master": f"{nodes[0][1]}:{port}",
        }
        return [self.send(name, code, rank=i, **gang, **more) for i, (name, _) in enumerate(nodes)]


@pytest.fixture
async def world(site: Site) -> AsyncIterator[World]:
    async with AsyncExitStack() as stack:
        outside, nodes = stack.enter_context(network(2))
        yield World(site, outside, nodes, stack)
        for agent in site.agents:
            await asyncio.to_thread(agent.clean)
            print((site.root / f"{agent.name}.log").read_text())


def proceed(agent: Agent, command: StartRun, name: str) -> None:
    run = command.task.rpartition("/")[2]
    [work] = (agent.state / "runs").glob(f"*{run}*/work")
    (work / name).touch()


async def test_a_task_keeps_its_network_and_filter_and_the_host_is_restored(world: World) -> None:
    site, outside, (node, neighbour) = world.site, world.outside, world.nodes
    before = node.shell(STATE)
    world.serve_dns(node)
    internet = outside.listen("0.0.0.0", 80)
    for port in (5000, 5001, 5002):
        node.listen("0.0.0.0", port)
    neighbour.listen(neighbour.address, 80)
    rules = ["127.0.0.1:5000", f"{node.address}:5001", f"{neighbour.address}:80", "169.254.0.0/16"]
    agent = await world.start("n1", node, sandbox__allow_egress=rules)
    other = world.send("n1", "s = socket.create_server(('', 80)); wait_for('end')")
    await site.wait_output("n1", other, b"waiting")
    other_address = json.loads(node.shell("ip -json route"))[-1]["dst"]
    allowed = [f"{PUBLIC}:80", "any.example:80", *rules[:3]]
    hosts = ("127.0.0.1", node.address, "169.254.200.2", "169.254.208.1")
    denied = [f"{ROUTER}:80", f"{other_address}:80", *(f"{host}:5002" for host in hosts)]
    attempt = f"reachable(*{[*allowed, *denied]})\n"
    send = f"socket.socket(type=socket.SOCK_DGRAM).sendto(bytes(60_000), ('{PUBLIC}', 9))\n"
    task = world.send("n1", f"{attempt}wait_for('flush')\n{attempt}{send}wait_for('end')")
    await site.wait_output("n1", task, b"waiting for flush")
    connection, (source, _) = internet.accept()
    connection.close()
    assert source == node.address

    agent.kill()
    await site.region.detached("n1")
    node.shell("nft flush ruleset")
    proceed(agent, task, "flush")
    neighbour.shell(f"ip route add {PUBLIC} via {node.address}")
    outside.shell(f"ip route add 169.254.0.0/16 via {node.address}")
    assert not neighbour.can_connect(PUBLIC, 80, DROP_S), "the node is no router"
    assert not outside.can_connect(other_address, 80, DROP_S)
    assert not node.can_connect(other_address, 80, DROP_S)
    agent.spawn(node.enter)
    await site.region.attached("n1")
    await site.wait_output("n1", task, b"waiting for end")
    assert node.shell("nft list tables").count("itie") == 2
    for command in (task, other):
        proceed(agent, command, "end")
    assert await world.lines(task) == [*allowed, "waiting for flush", *allowed, "waiting for end"]
    await world.lines(other)
    assert site.region.record(task).samples[-1].egress_total_bytes > 60_000

    assert agent.process is not None
    agent.process.terminate()
    await asyncio.to_thread(agent.process.wait, WAIT_TIMEOUT_S)
    assert node.shell(STATE) == before
    await eventually(lambda: "itie" not in node.shell("ip link"), what="the interfaces are gone")


@pytest.mark.heavy
@pytest.mark.parametrize("veth", [True, False])
async def test_a_restricted_node_allows_only_listed_servers(world: World, *, veth: bool) -> None:
    questions = world.serve_dns(world.nodes[0])
    for port in (80, 81):
        world.outside.listen("0.0.0.0", port)
    settings: dict[str, Any] = {
        "sandbox.network": "restricted",
        "sandbox.allow_egress": ["named.example:80"],
    }
    await world.start("n1", world.nodes[0], sandbox__veth=veth, **settings)
    targets = ["named.example:80", "named.example:81", f"{PUBLIC}:80", "secret.example:80"]

    assert await world.lines(world.send("n1", f"reachable(*{targets})")) == targets[:1]
    assert not any(b"secret" in question for question in questions)


@pytest.mark.heavy
async def test_a_firewall_that_starts_to_drop_is_not_the_fault_of_tasks(world: World) -> None:
    async def fault(script: str) -> str:
        end = await world.site.region.ended(world.send("n1", script))
        assert end.exit_code == 1
        return end.evidence.get(Evidence.SELF_TEST, "")

    node = world.nodes[0]
    await world.start("n1", node)
    assert not await fault("sys.exit(1)")
    node.shell("nft 'table ip x { chain f { type filter hook forward priority 0; drop; }; }'")
    assert "firewall" in await fault(f"socket.create_connection(('{PUBLIC}', 443), {DROP_S})")
    assert not await fault("sys.exit(1)")  # The node has stopped using veth.


@pytest.mark.heavy
def test_doctor_names_a_firewall_that_drops_forwarded_packets(root: Path) -> None:
    config = root / "agent.toml"
    config.write_text(
        'node = "n1"\nregion = "r1"\nscheduler = "localhost:1"\ntrust_domain = "intertie.example"\n'
        f'state_dir = "{root}/state"\nidentity_dir = "{root}/identity"\nuid_base = 340000\n'
    )
    with network(1) as (_, [node]):
        node.shell("nft 'table ip x { chain f { type filter hook forward priority 0; drop; }; }'")
        before = node.shell(STATE)
        doctor = (
            sys.executable,
            "-m",
            "intertie.cli",
            "server",
            "agent",
            "doctor",
            "--config",
            str(config),
        )
        env = os.environ | {"INTERTIE_AGENT_SANDBOX__VETH": "true"}
        report = json.loads(subprocess.check_output([*node.enter, *doctor, "-o", "json"], env=env))
        assert node.shell(STATE) == before
    assert report["sandbox_network"]["value"] == "works"
    assert report["sandbox_link"]["value"].startswith("slirp4netns: the host's firewall does not")


ALL_TO_ALL = """
rank, count = int(os.environ["NODE_RANK"]), int(os.environ["PET_NNODES"])
master = os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"])
listener = socket.create_server((socket.gethostbyname(socket.gethostname()), 0))
own = "%s:%d" % listener.getsockname()
if rank == 0:
    store = socket.create_server(master)
    clients = [store.accept()[0] for _ in range(count - 1)]
    addresses = [own, *(client.recv(99).decode() for client in clients)]
    for client in clients:
        client.sendall(" ".join(addresses).encode())
else:
    while (client := socket.socket()).connect_ex(master):
        time.sleep(0.05)
    client.sendall(own.encode())
    addresses = client.recv(999).decode().split()
def answer():
    while True:
        with listener.accept()[0] as connection:
            connection.sendall(b"!")
            connection.recv(1)
threading.Thread(target=answer, daemon=True).start()
for address in addresses * 200:  # more than a range has ports
    host, port = address.split(":")
    with socket.create_connection((host, int(port)), 20) as connection:
        assert connection.recv(1)
reachable(*{targets})
wait_for("end")
"""
"""Like Gloo, each rank listens on a port of the kernel's choice, and reports its own address."""
POSE = """
client = socket.socket()
client.bind(("", 61_100))
print("refused" if client.connect_ex(("{}", 61_000)) else "connected")
"""
INJECT = """
sender = socket.socket(type=socket.SOCK_DGRAM)
sender.bind(("", 61_010))
for port in (61_000, 65_000):
    sender.sendto(b"test", ("{}", port))
"""
"""Poses as a rank towards a tunnel, and then sends to a port that no firewall rule protects."""


@pytest.mark.heavy
async def test_two_gangs_use_the_same_ports_and_reach_only_their_own_ranks(world: World) -> None:
    first, second = world.nodes
    nodes = {"n1": first, "n2": second, "n3": second}
    for namespace in (first, second, world.outside):
        namespace.listen("0.0.0.0", 22)
    lan: dict[str, Any] = {"sandbox.allow_egress": [f"{first.address}:61000-65535"]}
    agents = [await world.start(name, at, **lan) for name, at in nodes.items()]
    targets = [f"{host}:22" for host in (PUBLIC, ROUTER, first.address, second.address)]
    code = ALL_TO_ALL.format(targets=[*targets, "169.254.208.1:22"])
    places = [(name, node.address) for name, node in nodes.items()]
    gangs = [world.send_gang(places, code, env={"MASTER_PORT": "29500"}) for _ in range(2)]
    ranks = [pair for gang in gangs for pair in zip(agents, gang, strict=True)]
    for agent, rank in ranks:
        await world.site.wait_output(agent.name, rank, b"waiting")

    def accepted() -> int:
        """Return the datagrams that the first node's firewall has let through."""
        return int(
            json.loads(first.shell("nft -j list counter x c"))["nftables"][1]["counter"]["packets"]
        )

    count = "type filter hook input priority 1; @ih,0,32 0x74657374 counter name c"
    first.shell(f"nft 'table ip x {{ counter c {{}}; chain i {{ {count}; }}; }}'")
    for namespace in (world.outside, second):
        with namespace.call(lambda: socket.socket(type=socket.SOCK_DGRAM)) as sender:
            sender.sendto(b"test", (first.address, 61_000))
    await world.lines(world.send("n2", INJECT.format(first.address)))
    await eventually(accepted, what="the last datagram arrives")
    assert accepted() == 1
    for agent, rank in ranks:
        proceed(agent, rank, "end")
        assert await world.lines(rank) == [f"{PUBLIC}:22", "waiting for end"]
    await eventually(lambda: ":610" not in first.shell("ss -uan"), what="the tunnels are closed")


@pytest.mark.heavy
async def test_filtered_ranks_meet_a_rank_on_the_hosts_network(world: World) -> None:
    first, second = world.nodes
    nodes = {"n1": first, "n2": second, "n3": second, "n4": world.outside}
    for namespace in (first, second, world.outside):
        namespace.listen("0.0.0.0", 22)
    lan: dict[str, Any] = {"sandbox.allow_egress": [f"{first.address}:61000-65535"]}
    starts = (world.start(name, at, is_root=name != "n4", **lan) for name, at in nodes.items())
    agents = [await start for start in starts]
    code = ALL_TO_ALL.format(
        targets=[f"{host}:22" for host in (PUBLIC, first.address, second.address)]
    )
    ranks = world.send_gang([(name, node.address) for name, node in nodes.items()], code)
    for name, rank in zip(nodes, ranks, strict=True):
        await world.site.wait_output(name, rank, b"waiting")

    assert not second.can_connect(first.address, 61_000, DROP_S), "the peer's host is no rank"
    assert await world.lines(world.send("n2", POSE.format(first.address))) == ["refused"]
    for agent, rank in zip(agents, ranks, strict=True):
        proceed(agent, rank, "end")
    lines = [await world.lines(rank) for rank in ranks]
    assert lines[:3] == [[f"{PUBLIC}:22", "waiting for end"]] * 3


@pytest.mark.heavy
async def test_ranks_on_one_machine_meet_at_its_loopback(world: World) -> None:
    node, names = world.nodes[0], ("n1", "n2")
    node.listen("127.0.0.1", 22)
    agents = await asyncio.gather(*(world.start(name, node) for name in names))
    code = ALL_TO_ALL.format(targets=["127.0.0.1:22"])
    ranks = world.send_gang([(n, "127.0.0.1") for n in names], code, env={"MASTER_PORT": "29500"})

    for agent, rank in zip(agents, ranks, strict=True):
        await world.site.wait_output(agent.name, rank, b"waiting")
    for agent, rank in zip(agents, ranks, strict=True):
        proceed(agent, rank, "end")
        assert await world.lines(rank) == ["waiting for end"]


@pytest.mark.heavy
async def test_a_gang_has_the_mtu_of_its_own_network(world: World) -> None:
    first, second = world.nodes
    first.shell(f"ip link add fast type veth peer name fast netns {second.path}")
    places = [("n1", "10.8.0.1"), ("n2", "10.8.0.2")]
    agents = []
    for node, (name, address) in zip(world.nodes, places, strict=True):
        node.shell(f"ip address add {address}/24 dev fast; ip link set fast mtu 9000 up")
        agents.append(await world.start(name, node))
    code = "for each in 'gang0', 'eth0': print(int(open(f'/sys/class/net/{each}/mtu').read()))\n"
    ranks = world.send_gang(places, code + ALL_TO_ALL.format(targets=[]))
    for agent, rank in zip(agents, ranks, strict=True):
        await world.site.wait_output(agent.name, rank, b"waiting")
    for agent, rank in zip(agents, ranks, strict=True):
        proceed(agent, rank, "end")
        assert await world.lines(rank) == ["8950", "1500", "waiting for end"]


def test_join_warns_of_a_firewall_that_does_not_forward() -> None:
    with network(1) as (_, [node]):
        before = node.call(sharing_warnings)
        node.shell(
            "nft 'table ip t { chain c { type filter hook forward priority 0; policy drop; }; }'"
        )
        assert "DOCKER-USER" in node.call(sharing_warnings)[0]
        node.shell("""nft 'add rule ip t c iifname "itie*" accept'""")
        assert node.call(sharing_warnings) == before


def test_tables_without_an_owner_are_deleted_when_their_sandbox_has_ended() -> None:
    script = """if True:
        from edge_agent.sandbox.egress import EgressPolicy
        from edge_agent.sandbox.nat import describe_veth
        from edge_agent.supervisor.container import veth
        from edge_agent.supervisor.machine import linux
        import shutil

        linux.KERNEL = (5, 10)
        ip = shutil.which("ip")
        link = veth.create(describe_veth(ip, EgressPolicy()), "/proc/self/ns/net")
        for _ in range(2):
            veth.restore_forwarding(ip)
            print(link.name in veth.nft("list tables"))
            link.owner.close()
    """
    output = subprocess.check_output(["unshare", "--net", sys.executable, "-c", script])
    assert output.split() == [b"True", b"False"]


async def test_a_member_takes_over_an_unused_veth_pair_with_its_filter(world: World) -> None:
    node = world.nodes[0]
    world.outside.listen("0.0.0.0", 80)
    agent = await world.start("n1", node)
    array = new_array_id(world.site.task())

    async def run(index: int, code: str = "") -> list[str]:
        code = f"print(open('/sys/class/net/eth0/address').read().strip()); {code}"
        return await world.lines(world.send("n1", code, task=member_id(array, index), index=index))

    (first,) = await run(0)
    assert await run(1, f"reachable('{PUBLIC}:80', '{ROUTER}:80')") == [first, f"{PUBLIC}:80"]
    owners = (path for path in (agent.state / "connections").rglob("*") if path.is_symlink())
    assert f"{member_id(array, 1)}/runs/1" in [str(path.readlink()) for path in owners]
    assert await run(2) != [first]
    await eventually(lambda: "itie" not in node.shell("nft list tables; ip link"), every_s=0.2)


async def test_idle_networks_do_not_keep_the_agent_from_restoring_the_host(world: World) -> None:
    node = world.nodes[0]
    before = node.shell(STATE)
    agent = await world.start("n1", node)
    array = new_array_id(world.site.task())
    members = [
        world.send("n1", "wait_for('end')", task=member_id(array, index), index=index, cpu=100)
        for index in range(3)
    ]
    for member in members:
        await world.site.wait_output("n1", member, b"waiting")
    for member in members:
        proceed(agent, member, "end")
    for member in members:
        await world.lines(member)
    agent.child.terminate()
    await asyncio.to_thread(agent.child.wait, WAIT_TIMEOUT_S)
    assert node.shell(STATE) == before
