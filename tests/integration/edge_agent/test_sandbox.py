"""What a hostile task can reach from its sandbox, under a root agent and a rootless one."""

import asyncio
import os
import pty
import shutil
import signal
import socket
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from edge_agent.domain.events import RunKey
from edge_agent.domain.settings import SandboxSettings
from edge_agent.node_disk.directories import Directories, RunDirectories
from edge_agent.node_disk.steps import Image, Prepared
from edge_agent.sandbox.runtime import Sandbox
from edge_agent.supervisor.machine import procfs
from intertie.base.programs import program
from intertie.base.values import changed
from intertie.model.arrays import member_id, new_array_id
from intertie.model.spec import PythonSpec
from serverlib.model.agent_session import AgentRunUpdate, StartRun
from serverlib.model.evidence import Evidence
from tests.support import unprivileged
from tests.support.edge_agent_harness import Agent, Site
from tests.support.podman import program_layer
from tests.support.processes import alive
from tests.support.registry import build_backend
from tests.support.waiting import eventually

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can choose an agent's user")


@dataclass
class Node:
    """An agent process, and two ports of the host. The operator allows only the first."""

    site: Site
    agent: Agent
    allowed_port: int
    denied_port: int

    def start(self, script: str, *, network: str = "", **changes: Any) -> StartRun:
        command = self.site.command(script, shell=True, **changes)
        command = changed(command, execution=changed(command.execution, network=network))
        self.site.region.send("n1", command)
        return command

    def start_in(self, image: Image, command: StartRun, restored: Path | None = None) -> int:
        """Start the node's only run in an unpacked image. Return its user on the host."""
        directories = self.directories(command)
        uid: int = self.agent.state.stat().st_uid or self.agent.settings["uid_base"]
        for path in (directories.root, *directories.task_owned(), f"{directories.root}/logs"):
            Path(path).mkdir()
            os.chown(path, uid, uid)
        if restored is not None:
            for entry in restored.rglob("*"):
                os.lchown(entry, uid, uid)
            Path(directories.sandbox).mkdir()
            os.chown(directories.sandbox, uid, uid)
            os.chown(restored.rename(f"{directories.sandbox}/upper"), uid, uid)
        Prepared(image=image).write(directories)
        self.site.region.send("n1", command)
        return uid

    async def run(self, script: str, **changes: Any) -> list[str]:
        """Run a script that must succeed, and return its lines."""
        command = self.start(script, **changes)
        end = await self.site.region.ended(command)
        assert end.exit_code == 0, (end.evidence, await self.site.output(command, "stderr"))
        return (await self.site.output(command)).decode().splitlines()

    async def end(self, script: str, **changes: Any) -> AgentRunUpdate:
        return await self.site.region.ended(self.start(script, **changes))

    async def stop(self, command: StartRun) -> None:
        self.site.region.stop_run("n1", command, notice_ms=100)
        await self.site.region.ended(command)

    def directories(self, command: StartRun) -> RunDirectories:
        return Directories(self.agent.state, None).for_run(RunKey(command.task, command.token))


@pytest.fixture
def ports() -> Iterator[list[int]]:
    with ExitStack() as stack:
        servers = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(2)]
        yield [server.getsockname()[1] for server in servers]


@pytest.fixture(params=["root", "rootless"])
async def node(site: Site, ports: list[int], request: pytest.FixtureRequest) -> AsyncIterator[Node]:
    agent = site.agent(sandbox__mode="required", sandbox__allow_egress=[f"127.0.0.1:{ports[0]}"])
    identity = shutil.copytree(agent.settings["identity_dir"], agent.state / "identity")
    agent.settings["identity_dir"] = str(identity)
    if request.param == "rootless":
        for path in (agent.state, *agent.state.rglob("*")):
            os.chown(path, unprivileged.NOBODY, unprivileged.NOBODY)
    agent.spawn(unprivileged.COMMAND if request.param == "rootless" else ())
    await site.region.attached("n1")
    yield Node(site, agent, *ports)
    print((site.root / "n1.log").read_text())


CONNECT = """
can() { python3 -c "import socket; socket.create_connection(('$1', $2), 20)" 2> /dev/null; }
"""
ESCAPES = (
    *("touch /usr/new", "touch /new", "cat /etc/shadow", "ls /home", "ls /var/lib"),
    *("ls /intertie/logs/*", "mv /intertie/out /intertie/moved", "rmdir /intertie/checkpoint"),
    *("unshare --user true", "mount -t tmpfs none /tmp", "nft flush ruleset", "ls /dev/net/tun"),
    *("echo 1 > /proc/sys/net/ipv4/ip_forward", "ip link set lo down"),
    *(
        "grep -as 'hunter[2]' /proc/*/cmdline /proc/*/environ",
        "grep 'CapEff.*[1-9]' /proc/1/status",
    ),
)
FILL = "for n in 1 2 3; do head -c 6M /dev/zero > $n; done"
HIDING_PLACES = (
    f"d=$(printf %0250d 0); for n in $(seq 20); do mkdir $d; cd -P $d; done; {FILL}",
    f"mkdir -p a/b; cd a/b; {FILL}; chmod 0 .. .",
)


async def test_task_is_confined(node: Node) -> None:
    neighbour = node.start(
        "for d in /tmp /dev/shm; do echo hunter2 > $d/left; done; echo ready; sleep 99; true",
        env={"TOKEN": "hunter2"},
    )
    await node.site.wait_output("n1", neighbour, b"ready")
    attempts = [
        *ESCAPES,
        f"cat {node.agent.state}/identity/key.pem",
        *(f"cat {directory}/left" for directory in ("/tmp", "/var/tmp", "/dev/shm")),
        *(f"can {host} {node.denied_port}" for host in ("127.0.0.1", "169.254.200.2", "0.0.0.0")),
        "can 169.254.169.254 80",
        f"can 127.0.0.1 {node.allowed_port}",
    ]
    script = "".join(f'if {each} >&2; then echo "{each}"; fi\n' for each in attempts)
    assert await node.run(CONNECT + script) == attempts[-1:]
    offline = f"can 127.0.0.1 {node.allowed_port} || ls /sys/class/net; df -k /dev/shm | tail -1"
    interfaces, shm = await node.run(CONNECT + offline, network="none", shm=8 << 20)
    assert (interfaces, shm.split()[1]) == ("lo", "8192")
    limit = "cat /sys/fs/cgroup/memory.max || cat /sys/fs/cgroup/memory/memory.limit_in_bytes"
    if not node.agent.state.stat().st_uid:
        assert await node.run(limit, memory=128 << 20) == [str(128 << 20)]

    await node.stop(neighbour)
    await node.run("touch /intertie/left || true")
    await eventually(lambda: not any((node.agent.state / "runs").iterdir()), what="the purge")
    assert await node.run("find /intertie /tmp /var/tmp /dev/shm -name left") == []

    assert (await node.end("exit 137")).exit_code == 137
    killed = await node.end("kill -KILL $$")
    assert (killed.exit_code, killed.signal) == (None, signal.SIGKILL)
    hoarder = (
        "for fd in 3 4 5 6 7 8 9; do eval exec $fd'>f'; rm f; head -c 6M /dev/zero >&$fd; done"
    )
    assert Evidence.DISK in (await node.end(f"{hoarder}; sleep 99", disk=8 << 20)).evidence
    for hiding_place in HIDING_PLACES:
        end = await node.end(hiding_place, disk=8 << 20)
        assert "allowed by resources.disk" in end.evidence[Evidence.DISK], hiding_place
    await node.run("mkdir -m 0 locked; sleep 0.3; test -d locked", disk=8 << 20)
    await eventually(lambda: not any((node.agent.state / "runs").iterdir()), what="the purge")


@pytest.mark.heavy
async def test_a_build_cannot_hide_data_from_its_limit(node: Node) -> None:
    for directory, script in zip(("/intertie/python/venv", "/tmp"), HIDING_PLACES, strict=True):
        code = f"os.chdir({directory!r}); os.system({script!r}); time.sleep(600)"
        files = [
            (name, await node.site.region.blobs.put(text.encode()), len(text), 0o644)
            for name, text in build_backend(code).items()
        ]
        command = node.site.command("true", disk=2 << 20, **node.site.files(*files))
        execution = changed(command.execution, python=PythonSpec(requirements=(".",)))
        node.site.region.send("n1", changed(command, execution=execution))
        end = await node.site.region.ended(command)
        assert "the 16.0MiB that resources.disk allows" in end.evidence[Evidence.STAGING_USER]
        assert not any((node.agent.state / "trees").iterdir())


def busybox_image(directory: Path, owner: int, user: str) -> Image:
    for name in ("bin", "etc", "app"):
        (directory / name).mkdir(parents=True)
    shutil.copy(shutil.which("busybox") or "busybox", directory / "bin")
    for name in ("sh", "env", "id", "cat", "head", "sleep", "chown"):
        (directory / "bin" / name).symlink_to("busybox")
    (directory / "etc/passwd").write_text("app:x:1000:1000::/app:/bin/sh\n")
    for path in (directory, *directory.rglob("*")):
        os.lchown(path, owner, owner)
    return Image(
        digest="sha256:0",
        rootfs=(str(directory),),
        env={"PATH": "/bin", "FROM": "image"},
        user=user,
        working_dir="/app",
    )


@pytest.mark.heavy
async def test_root_of_an_image_leaves_nothing_to_the_next_member(node: Node) -> None:
    owner = node.agent.state.stat().st_uid
    image = busybox_image(node.site.root / "image", owner, "")
    script = (
        "cat /sys/class/net/tap0/address; busybox stat -c %a /proc/net/dev; echo /left*; "
        "cat /sys/class/net/lo/mtu /proc/sys/net/ipv4/ip_default_ttl; set +e; "
        "echo > /left; busybox chmod 0 /proc/net/dev; echo 9 > /proc/sys/net/ipv4/ip_default_ttl; "
        "echo 999 > /sys/class/net/lo/mtu; true"
    )
    array = new_array_id(node.site.task())
    found = []
    for index in range(2):
        command = node.site.command(script, shell=True, task=member_id(array, index), index=index)
        node.start_in(image, command)
        found.append((await node.site.output(command)).decode().split())
    (first_network, *first), (second_network, *second) = found
    assert first == second == ["444", "/left*", "65536", "64"]
    assert (first_network == second_network) == (owner == 0), "only a root agent reuses networks"


@pytest.mark.parametrize(("user", "name"), [("", "root"), ("app", "app")])
@pytest.mark.heavy
async def test_image_is_writable_for_one_run_and_is_not_root_on_the_host(
    node: Node, user: str, name: str
) -> None:
    owner = node.agent.state.stat().st_uid
    image = busybox_image(node.site.root / "image", owner, user)
    script = (
        "echo changed > /bin/new; echo >> /etc/passwd; echo $(id -un) $FROM $PWD; "
        "head -c 6000000 /dev/zero > /intertie/out/file; until [ -e /tmp/go ]; do sleep 0.1; done; "
        "head -c 6000000 /dev/zero > /large; sleep 99"
    )
    command = node.site.command(script, shell=True, disk=8 << 20)
    directories, uid = node.directories(command), node.start_in(image, command)
    assert await node.site.wait_output("n1", command, b"\n") == f"{name} image /app\n".encode()
    written = Path(directories.out, "file")
    await eventually(written.exists, what="the task writes its output")
    assert written.stat().st_uid == uid != 0
    assert not Path(image.rootfs[0], "bin/new").exists()
    Path(directories.scratch, "go").touch()
    assert Evidence.DISK in (await node.site.region.ended(command)).evidence
    await eventually(lambda: not Path(directories.root).exists(), what="the purge")


@pytest.mark.heavy
async def test_restored_files_belong_to_the_task_and_cannot_divert_ours(node: Node) -> None:
    root = node.site.root
    image = busybox_image(root / "image", node.agent.state.stat().st_uid, "app")
    restored = root / "restored"
    for name in ("app/out", "etc", "linked/sub"):
        (restored / name).mkdir(parents=True, mode=0o750)
    host = root / "host"
    (host / "sub").mkdir(parents=True, mode=0o711)
    (host / "file").write_text("host\n")
    (root / "image/linked").symlink_to(host)
    for name in ("intertie", "dev", "proc", "app/link"):
        (restored / name).symlink_to(host)
    (restored / "etc/hosts").symlink_to(host / "file")
    (restored / "app/out/state").touch(0o640)
    os.utime(restored / "app/out/state", (1000, 1000))
    before = [path.stat().st_ctime_ns for path in (host, *host.iterdir())]
    script = (
        "set -e; busybox stat -c '%U %a %Y' out/state; busybox stat -c %a out /linked/sub; "
        "echo >> out/state; busybox rm -r out link; "
        "busybox grep -q localhost /etc/hosts; echo /*/logs/*"
    )
    command = node.site.command(script, shell=True)
    node.start_in(image, command, restored)
    lines = (await node.site.output(command)).decode().splitlines()
    assert lines == ["app 640 1000", "750", "750", "/*/logs/*"]
    assert [path.stat().st_ctime_ns for path in (host, *host.iterdir())] == before


@pytest.mark.parametrize("node", ["rootless"], indirect=True)
@pytest.mark.heavy
async def test_change_of_user_fails_with_its_cause_without_a_range(node: Node) -> None:
    image = busybox_image(node.site.root / "image", unprivileged.NOBODY, "")
    await asyncio.to_thread(
        subprocess.run,
        ["tar", "-xzC", image.rootfs[0]],
        input=program_layer("gosu").data,
        check=True,
    )
    command = node.site.command("/usr/bin/gosu app id", shell=True)
    node.start_in(image, command)
    diagnosis = (await node.site.region.ended(command)).diagnosis
    assert diagnosis is not None
    assert "only one user ID" in diagnosis.summary
    assert "image_users" in diagnosis.action


@pytest.mark.parametrize("node", ["rootless"], indirect=True)
@pytest.mark.heavy
async def test_links_in_an_image_cannot_uncover_the_agents_files(node: Node) -> None:
    # /intertie leads to /real only until the run is mounted there, so later mounts would miss it.
    root = node.site.root / "image"
    (root / "real/a/b").mkdir(parents=True)
    (root / "real/work").symlink_to("a/b")
    (root / "intertie").symlink_to("real/work/../..")
    command = node.site.command("echo /*/logs/*", shell=True)
    node.start_in(busybox_image(root, unprivileged.NOBODY, ""), command)
    assert await node.site.output(command) == b"/*/logs/*\n"


@pytest.mark.parametrize("node", ["rootless"], indirect=True)
@pytest.mark.heavy
async def test_task_with_the_agents_user_cannot_change_the_cache(node: Node) -> None:
    blob = await node.site.region.blobs.put(b"good")
    files = node.site.files(("weights", blob, 4, 0o444))
    poison = "touch -r weights t; chmod u+w weights; printf evil > weights; touch -r t weights"
    await node.run(poison, **files)
    assert await node.run("cat weights", **files) == ["good"]


def processes_in(namespace: str) -> list[int]:
    links = Path("/proc").glob("[0-9]*/ns/pid")
    return [int(link.parts[2]) for link in links if os.path.realpath(link).endswith(namespace)]


@pytest.mark.parametrize("node", ["root", "rootless"], indirect=True)
@pytest.mark.heavy
async def test_container_dies_when_supervisor_and_watchdog_are_killed(node: Node) -> None:
    command = node.start("setsid sleep 999 & readlink /proc/self/ns/pid; sleep 999")
    namespace = (await node.site.wait_output("n1", command, b"\n")).decode().strip()
    pids = processes_in(namespace)
    assert len(pids) >= 3
    supervisor = node.agent.supervisor()
    watchdog = int(Path(f"/proc/{supervisor}/stat").read_text().rpartition(")")[2].split()[1])
    node.agent.kill()
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for pid in (supervisor, watchdog):
            os.kill(pid, number)
    await eventually(lambda: not any(map(alive, pids)), what="the container dies")


@pytest.mark.heavy
async def test_entered_process_is_confined_like_the_command(node: Node) -> None:
    site, wrapper = node.site, unprivileged.COMMAND if node.agent.state.stat().st_uid else ()
    facts = "id; pwd; echo $A; ulimit -n; grep -e Seccomp: -e CapEff /proc/self/status; "
    facts += "cat /proc/self/cgroup; readlink /proc/self/ns/*; echo end"
    command = site.command(f"{facts}; sleep 99", shell=True, env={"A": "b"})
    site.region.send("n1", command)
    expected = await site.wait_output("n1", command, b"end\n")
    sandbox, directories = (
        Sandbox(SandboxSettings(), site.root / "s", None),
        node.directories(command),
    )

    async def enter(script: str, terminal: int | None = None) -> tuple[int, bytes]:
        argv = sandbox.enter_command(
            directories.sandbox, ["sh", "-c", script], tty=terminal is not None
        )
        stdin, stdout = terminal or subprocess.PIPE, terminal or subprocess.PIPE
        process = await asyncio.create_subprocess_exec(*wrapper, *argv, stdin=stdin, stdout=stdout)
        printed, _ = await process.communicate()
        return await process.wait(), printed

    assert await enter(f"{facts}; exit 7") == (7, expected)
    controller, terminal = pty.openpty()
    os.fchown(terminal, node.agent.state.stat().st_uid, -1)
    with os.fdopen(controller), os.fdopen(terminal):
        assert (await enter("test -t 0 && : > /dev/tty", terminal))[0] == 0
    sleeper = asyncio.create_task(enter("touch entered; sleep 999"))
    await eventually(Path(directories.work, "entered").exists, what="the process runs")
    site.region.stop_run("n1", command, notice_ms=100)
    await site.region.ended(command)
    assert (await sleeper)[0] > 128
    assert (await enter("true"))[0] == 125


@pytest.fixture
def slow_firewall(site: Site, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Delay each sandbox. Return a file with the Unix time in ms from the middle of the delay."""
    directory = site.root / "firewall"
    directory.mkdir()
    directory.chmod(0o777)
    delay = f"sleep 0.3; date +%s%3N > {directory}/time; sleep 0.3"
    (directory / "nft").write_text(f'#!/bin/sh\n{delay}\nexec {program("nft")} "$@"\n')
    (directory / "nft").chmod(0o755)
    monkeypatch.setenv("PATH", f"{directory}:{os.environ['PATH']}")
    return directory / "time"


@pytest.mark.heavy
async def test_run_time_begins_with_the_command(slow_firewall: Path, node: Node) -> None:
    command = node.start("sleep 0.3; date +%s%3N")
    end = await node.site.region.ended(command)
    assert int(slow_firewall.read_text()) < end.started_ms < int(await node.site.output(command))


@pytest.fixture
def own_crun(site: Site, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A copy of crun that anyone may write, so that only its mount protects it."""
    directory = site.root / "runtime"
    directory.mkdir()
    directory.chmod(0o755)
    copy = Path(shutil.copy(program("crun"), directory))
    copy.chmod(0o777)
    monkeypatch.setenv("PATH", f"{directory}:{os.environ['PATH']}")
    return copy


@pytest.mark.heavy
async def test_task_cannot_overwrite_crun(own_crun: Path, node: Node) -> None:
    """CVE-2019-5736: the task makes crun execute itself, and later writes to /proc/PID/exe."""
    # The launcher would refuse a single script, because it cannot resolve /proc/self.
    scripts = {"attack": b"#!./second\n", "second": b"#!/proc/self/exe\n"}
    put = node.site.region.blobs.put
    entries = [(name, await put(text), len(text), 0o755) for name, text in scripts.items()]
    files = node.site.files(*entries)
    # The loader blocks while it reads /dev/ptmx, where an attacker would load a library.
    command = node.site.command("./attack", env={"LD_PRELOAD": "/dev/ptmx"}, **files)
    node.site.region.send("n1", command)

    def attackers() -> list[int]:
        pids = procfs.children(node.agent.supervisor())
        return [pid for pid in pids if procfs.read(f"/proc/{pid}/comm") == b"attack\n"]

    await eventually(attackers, what="crun runs inside the sandbox")
    handle = os.open(f"/proc/{attackers()[0]}/exe", os.O_PATH)
    try:
        await node.stop(command)
        assert os.path.samestat(os.fstat(handle), own_crun.stat())
        with pytest.raises(OSError, match="Read-only file system"):
            os.open(f"/proc/self/fd/{handle}", os.O_WRONLY)
    finally:
        os.close(handle)
