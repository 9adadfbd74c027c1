"""Consecutive members of an array share an unused network, and nothing else."""

import asyncio
import json
import os
import signal
import socket
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from edge_agent.domain.events import RunKey
from edge_agent.domain.settings import SandboxSettings
from edge_agent.sandbox.runtime import Sandbox
from edge_agent.supervisor.machine import linux, procfs
from intertie.model.arrays import member_id, new_array_id
from serverlib.model.agent_session import StartRun
from tests.support.edge_agent_harness import Agent, Site
from tests.support.processes import alive
from tests.support.waiting import eventually

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only a root agent reuses networks")

LOOK = """
import contextlib, ctypes, glob, json, os, socket, struct, time
libc = ctypes.CDLL(None, use_errno=True)
def read(path):
    with contextlib.suppress(OSError), open(path, errors="replace") as file:
        return file.read()
tables = "dev snmp snmp6 netstat tcp tcp6 udp udp6 unix raw arp route igmp ip6_flowlabel"
places = "/tmp /dev/shm /dev/mqueue /intertie/work /intertie/out /intertie/checkpoint /dev"
settings = glob.glob("/proc/sys/net/ipv4/ip_*") + glob.glob("/proc/sys/net/*/conf/all/*")
state = {
    "network": {name: read(f"/proc/net/{name}") for name in tables.split()},
    "modes": {name: os.stat(name).st_mode for name in glob.glob("/proc/net/*")},
    "interfaces": sorted(os.listdir("/sys/class/net")),
    "tracked": read("/proc/sys/net/netfilter/nf_conntrack_count"),
    "sysctls": {path: read(path) for path in settings},
    "files": {place: sorted(os.listdir(place)) for place in places.split()},
    "processes": sorted(glob.glob("/proc/[0-9]*")),
    "ipc": [read(f"/proc/sysvipc/{kind}") for kind in ("shm", "sem", "msg")],
    "keys": read("/proc/keys"),
    "hostname": socket.gethostname(),
}
print(json.dumps([read("/sys/class/net/tap0/address"), state]), flush=True)
"""
"""Prints the random MAC address that identifies a network, and all that could be left over."""
OUTSIDE_THE_NETWORK = """
for place in places.split():
    open(f"{place}/left", "w").close()
assert libc.shmget(7, 4096, 0o1666) >= 0 and libc.semget(7, 1, 0o1666) >= 0
assert libc.msgget(7, 0o1666) >= 0
add_key = {"x86_64": 248, "aarch64": 217}[os.uname().machine]
assert libc.syscall(add_key, b"user", b"left", b"1", 1, -4) < 0
for change in (
    lambda: open("/proc/sys/net/ipv4/ip_default_ttl", "w"),
    lambda: open("/sys/class/net/lo/mtu", "w"),
    lambda: os.chmod("/proc/net/dev", 0),
    lambda: socket.sethostname("left"),
):
    with contextlib.suppress(OSError):
        change()
        raise SystemExit("it has changed a setting")
listener = socket.create_server(("", 8000))
abstract = socket.create_server("\\0left", family=socket.AF_UNIX)
if os.fork() == 0:
    os.setsid()
    time.sleep(100)
"""
TRACES = {
    "time_wait": """
server = socket.create_server(("127.0.0.1", 8000))
client = socket.create_connection(("127.0.0.1", 8000))
server.accept()[0].close()
client.close()
""",
    "tracked_connection": "socket.create_connection(('127.0.0.1', PORT)).close()",
    "refused_packet": """
with contextlib.suppress(OSError):
    socket.socket(type=socket.SOCK_DGRAM).sendto(b"x", ("127.0.0.1", 9))
""",
    "counter_without_a_packet": """
with contextlib.suppress(OSError):
    socket.socket(socket.AF_INET6, socket.SOCK_DGRAM).connect(("2001:db8::1", 9))
""",
    "flow_label": """
request = socket.inet_pton(socket.AF_INET6, "::1") + struct.pack("!I", 7)
request += struct.pack("BBHHHI", 0, 255, 1, 60, 6, 0)
socket.socket(socket.AF_INET6).setsockopt(socket.IPPROTO_IPV6, 32, request)
""",
}
"""What outlives the processes of a member in its network."""


@dataclass
class Array:
    """Runs members one after another."""

    site: Site
    name: str
    size: int = 0

    @classmethod
    def new(cls, site: Site) -> "Array":
        return cls(site, new_array_id(site.task()))

    def start(self, code: str = "", **changes: Any) -> StartRun:
        task = member_id(self.name, self.size)
        command = self.site.python(LOOK + code, task=task, index=self.size, **changes)
        self.size += 1
        self.site.region.send("n1", command)
        return command

    async def run(self, code: str = "", **changes: Any) -> tuple[str, dict[str, Any]]:
        """Return the member's network, and the state in which it has found its sandbox."""
        command = self.start(code, **changes)
        end = await self.site.region.ended(command)
        assert end.exit_code == 0, (end.evidence, await self.site.output(command, "stderr"))
        network, state = json.loads(await self.site.output(command))
        assert network
        return network, state


@pytest.fixture
def server() -> Iterator[socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener


def network_helpers(agent: Agent) -> list[int]:
    children = filter(None, map(procfs.read_proc, procfs.children(agent.supervisor())))
    return [child.pid for child in children if child.name == "slirp4netns" and not child.dead]


def idle_cgroups(helper: int) -> list[Path]:
    lines = (line.split(":", 2) for line in procfs.cgroups_of(helper).splitlines())
    paths = (Path(f"/sys/fs/cgroup/{name}{path}") for _, name, path in lines)
    return [path for path in paths if path.name == "idle-networks" and path.exists()]


@pytest.mark.usefixtures("agent")
async def test_the_next_member_gets_the_network_and_finds_nothing_else(site: Site) -> None:
    array = Array.new(site)
    network, new = await array.run(OUTSIDE_THE_NETWORK)
    assert new["interfaces"] == ["lo", "tap0"]
    for _ in range(2):
        assert await array.run(OUTSIDE_THE_NETWORK) == (network, new)


async def test_a_network_with_any_trace_is_replaced(site: Site, server: socket.socket) -> None:
    port = server.getsockname()[1]
    await site.agent(sandbox__allow_egress=[f"127.0.0.1:{port}"]).up()
    await site.region.attached("n1")
    array = Array.new(site)
    for name, code in TRACES.items():
        if "AF_INET6" in code and not Path("/proc/net/snmp6").exists():
            continue
        used, new = await array.run(code.replace("PORT", str(port)))
        network, state = await array.run()
        assert network != used, name
        assert state == new, name


async def test_a_socket_that_outlives_its_member_keeps_the_network_from_the_next(
    site: Site, agent: Agent
) -> None:
    array = Array.new(site)
    command = array.start("while not os.path.exists('end'): time.sleep(0.02)")
    await site.wait_output("n1", command, b"\n")
    directories = agent.live.directories.for_run(RunKey(command.task, command.token))
    namespace = f"/proc/{await site.host_pid(command)}/ns/net"
    with ThreadPoolExecutor(1) as thread:
        thread.submit(linux.enter_namespace, namespace).result()
        left = thread.submit(socket.create_server, "\0left", family=socket.AF_UNIX).result()
    with left:
        Path(directories.work, "end").touch()
        used, new = json.loads(await site.output(command))
        network, state = await array.run()
    assert network != used
    assert state == new


@pytest.mark.usefixtures("agent")
async def test_no_other_array_or_project_gets_the_network(site: Site) -> None:
    array = Array.new(site)
    network, _ = await array.run()
    for other in (Array.new(site), Array(site, array.name.replace("/p1/", "/p2/"))):
        assert (await other.run())[0] != network


async def test_a_task_outside_an_array_leaves_no_network(site: Site, agent: Agent) -> None:
    command = site.command("true")
    site.region.send("n1", command)
    await site.region.ended(command)
    assert network_helpers(agent) == []


async def test_a_used_network_is_filtered_limited_and_metered_as_the_next_members(
    site: Site, server: socket.socket
) -> None:
    port = server.getsockname()[1]
    agent = site.agent(sandbox__allow_egress=[f"127.0.0.1:{port}"])
    await agent.up()
    await site.region.attached("n1")
    array = Array.new(site)
    network, _ = await array.run()
    (helper,) = network_helpers(agent)
    with socket.create_server(("127.0.0.1", 0)) as denied:
        code = f"""
socket.create_connection(("127.0.0.1", {port})).sendall(bytes(10_000))
assert socket.socket().connect_ex(("169.254.200.2", {denied.getsockname()[1]}))
print("connected", flush=True)
time.sleep(100)
"""
        command = array.start(code)
        output = await site.wait_output("n1", command, b"connected")
    assert json.loads(output.splitlines()[0])[0] == network
    pid = await site.host_pid(command)
    assert procfs.cgroups_of(helper) == procfs.cgroups_of(pid)
    assert 10_000 < procfs.sent_bytes(pid)[b"tap0"] < 12_000

    third, _ = await array.run()
    assert third != network, "two members never have one network at the same time"
    site.region.stop_run("n1", command, notice_ms=0)
    await site.region.ended(command)
    assert not alive(helper)


async def test_a_member_gets_a_new_network_if_the_idle_one_has_died(
    site: Site, agent: Agent
) -> None:
    array = Array.new(site)
    network, _ = await array.run()
    (helper,) = network_helpers(agent)
    os.kill(helper, signal.SIGKILL)
    await eventually(lambda: not alive(helper), what="slirp4netns exits")
    assert (await array.run())[0] != network


@pytest.mark.parametrize("number", [0, signal.SIGTERM], ids=["expiry", "shutdown"])
async def test_an_idle_network_and_its_cgroup_are_removed(
    site: Site, agent: Agent, number: int
) -> None:
    await Array.new(site).run()
    (helper,) = network_helpers(agent)
    cgroups = idle_cgroups(helper)
    assert cgroups
    os.kill(agent.supervisor(), number)
    await eventually(lambda: not alive(helper), what="slirp4netns exits")
    await eventually(lambda: not any(map(Path.exists, cgroups)), what="the cgroup is removed")


async def test_task_exec_enters_the_used_network_of_a_member(site: Site, agent: Agent) -> None:
    array = Array.new(site)
    network, _ = await array.run()
    command = array.start("time.sleep(100)")
    await site.wait_output("n1", command, b"\n")
    state_dir = agent.live.directories.for_run(RunKey(command.task, command.token)).sandbox
    sandbox = Sandbox(SandboxSettings(), site.root / "enter", None)
    argv = ("sh", "-c", "cat /sys/class/net/tap0/address; readlink /proc/self/ns/net")
    done = await asyncio.to_thread(
        subprocess.run,
        sandbox.enter_command(state_dir, argv),
        input="",
        capture_output=True,
        text=True,
    )
    namespace = Path(f"/proc/{await site.host_pid(command)}/ns/net").readlink()
    assert done.stdout == f"{network}{namespace}\n", done.stderr
