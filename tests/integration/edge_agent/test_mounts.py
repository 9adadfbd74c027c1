"""Writable inputs, `run.caches` and mounted buckets, under a root agent and a rootless one."""

import hashlib
import os
import random
import shutil
import signal
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import obstore
import pytest

from edge_agent.domain.events import RunKey
from edge_agent.node_disk.directories import Directories
from edge_agent.supervisor.machine import procfs
from intertie.base.values import changed
from intertie.model.spec import DataItem
from intertie.model.states import FailureClass
from serverlib.model.agent_session import AgentRunUpdate, StartRun
from serverlib.model.evidence import Evidence
from tests.support import unprivileged
from tests.support.edge_agent_harness import Agent, Site
from tests.support.old_hosts import LINUX_4_18
from tests.support.processes import alive
from tests.support.registry import Registry, busybox_layer, entry, layer, running_registry
from tests.support.s3_server import SECRET, S3Server
from tests.support.stored_trees import read_tree, stored_outputs
from tests.support.waiting import eventually

pytestmark = [
    pytest.mark.heavy,
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can choose an agent's user"),
]

MIB = 1 << 20
PAUSE = "echo paused; until [ -e /intertie/scratch/go ]; do sleep 0.05; done"
CACHE = {"caches": ("~/.cache",)}
MOUNTED = (DataItem(name="set", uri="s3://bucket/set/", mode="mount"),)
ALSO_ON_AN_OLD_KERNEL = pytest.mark.parametrize(
    "node", ["root", "rootless", "old kernel"], indirect=True
)
LARGE = random.Random(0).randbytes(48 * MIB)


@dataclass
class Node:
    """An agent process that may reach an S3 server and a registry."""

    site: Site
    agent: Agent
    s3: S3Server
    wrapper: Sequence[str]

    def start(self, script: str, run: dict[str, Any] | None = None, **fields: Any) -> StartRun:
        command = self.site.command(script, shell=True, env=self.s3.env)
        fields = {"disk": 8 * MIB, "memory": 256 * MIB, "cpu": 1_000, "principal": "ann", **fields}
        command = changed(command, execution=changed(command.execution, **run or {}), **fields)
        self.site.region.send("n1", command)
        return command

    async def end(self, *arguments: Any, **fields: Any) -> AgentRunUpdate:
        return await self.site.region.ended(self.start(*arguments, **fields))

    async def words(self, command: StartRun) -> list[str]:
        end = await self.site.region.ended(command)
        assert end.exit_code == 0, (end.evidence, await self.site.output(command, "stderr"))
        return (await self.site.output(command)).decode().split()

    async def run(self, *arguments: Any, **fields: Any) -> list[str]:
        return await self.words(self.start(*arguments, **fields))

    async def paused(self, *arguments: Any, **fields: Any) -> StartRun:
        command = self.start(*arguments, **fields)
        await self.site.wait_output("n1", command, b"paused")
        return command

    def resume(self, command: StartRun) -> None:
        run = Directories(self.agent.state, None).for_run(RunKey(command.task, command.token))
        Path(run.scratch, "go").touch()

    async def restart(self) -> None:
        hellos = len(self.site.region.hellos)
        self.agent.kill()
        self.agent.spawn(self.wrapper)
        await eventually(lambda: len(self.site.region.hellos) > hellos, what="a new session")
        await self.site.region.attached("n1")

    def rclone(self) -> int:
        children = map(procfs.read_proc, procfs.children(self.agent.supervisor()))
        (pid,) = (each.pid for each in children if each and each.name == "rclone")
        return pid


@pytest.fixture(scope="module")
def s3(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Server]:
    with S3Server(tmp_path_factory.mktemp("s3")) as server:
        for key in ("small/a", "small/deep/b", "set/deep/b c+ü%20", "set/x (deleted)"):
            server.put(key, b"text\n")
        server.put("set/large", LARGE)
        yield server


@pytest.fixture(scope="module")
def registry(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Registry]:
    with running_registry(tmp_path_factory.mktemp("registry") / "public") as running:
        running.push("box:1", busybox_layer())
        yield running


@pytest.fixture(params=["root", "rootless"])
async def node(
    site: Site, s3: S3Server, registry: Registry, request: pytest.FixtureRequest
) -> AsyncIterator[Node]:
    agent = site.agent(
        sandbox__mode="off" if "plain" in request.param else "required",
        sandbox__allow_egress=[s3.address, registry.address],
        directory_cache="40MiB",
        sandbox__env__AWS_CA_BUNDLE="/etc/ssl/certs/ca-certificates.crt",
    )
    identity = shutil.copytree(agent.settings["identity_dir"], agent.state / "identity")
    agent.settings["identity_dir"] = str(identity)
    wrapper: Sequence[str] = unprivileged.COMMAND if "rootless" in request.param else ()
    for path in (agent.state, *agent.state.rglob("*")) if wrapper else ():
        os.chown(path, unprivileged.NOBODY, unprivileged.NOBODY)
    if request.param == "old kernel":
        wrapper = LINUX_4_18
    agent.spawn(wrapper)
    await site.region.attached("n1")
    yield Node(site, agent, s3, wrapper)
    print((site.root / "n1.log").read_text())


def assert_told_to_copy(end: AgentRunUpdate) -> None:
    assert end.diagnosis is not None
    assert end.diagnosis.failure_class is FailureClass.USER
    assert "mode: copy" in end.diagnosis.action


@ALSO_ON_AN_OLD_KERNEL
async def test_changes_to_an_input_are_private(node: Node, registry: Registry) -> None:
    data = (DataItem(name="set", uri="s3://bucket/small/"),)
    edit = "cd /intertie/work/data/set; echo more >> a; rm deep/b; echo new > deep/c; cat a deep/*"
    writer = await node.paused(f"{edit}; {PAUSE}", data=data)
    in_image = {"image": f"{registry.address}/box:1", "user": "app"}
    assert await node.run(edit, in_image, data=data) == ["text", "more", "new"]
    node.resume(writer)
    end = await node.site.region.ended(writer)
    outputs = await stored_outputs(node.site.region.blobs, end.outputs)
    assert [each.path for each in outputs] == ["data/set/a", "data/set/deep/c"]
    fill = "for n in 1 2 3; do head -c 6M /dev/zero > data/set/$n; done; sleep 99"
    assert Evidence.DISK in (await node.end(fill, data=data)).evidence
    single = (DataItem(name="one", uri="s3://bucket/small/a"),)
    assert_told_to_copy(await node.end("echo >> data/one", data=single))


@ALSO_ON_AN_OLD_KERNEL
async def test_only_changed_files_of_an_image_are_results(node: Node, registry: Registry) -> None:
    files = layer(*(entry(f"app/{number}", b"old") for number in range(3_000)))
    registry.push("many:1", busybox_layer(), files)
    run = {"image": f"{registry.address}/many:1", "cwd": "/app"}
    end = await node.end("chmod +x 1; echo new >> 2", run)
    assert end.exit_code == 0, end.evidence
    (tree,) = end.outputs
    contents = (await read_tree(node.site.region.blobs.get, tree.sha256)).values()
    assert b"oldnew\n" in contents
    assert set(contents) <= {b"old", b"oldnew\n"}


@pytest.mark.parametrize("node", ["plain root", "plain rootless"], indirect=True)
async def test_node_without_a_sandbox(node: Node) -> None:
    data = (DataItem(name="set", uri="s3://bucket/small/"),)
    assert_told_to_copy(await node.end("touch data/set/new", data=data))
    assert b"keeps no caches" in await node.site.output(node.start("true", CACHE), "stderr")
    assert "bucket_mounts" not in node.site.region.hellos[-1].capability.sandbox_tags


@ALSO_ON_AN_OLD_KERNEL
async def test_cache_collects_the_changes_of_one_users_runs(node: Node, registry: Registry) -> None:
    first = "cd ~/.cache; umask 077; mkdir d e; echo 1 | tee d/a d/gone e/old; ln -s /etc link"
    await node.run(first, CACHE)
    slow = await node.paused(f"cd ~/.cache; echo 3 > d/slow; {PAUSE}; cat d/a d/gone", CACHE)
    edit = "cd ~/.cache; echo 2 >> d/a; rm -r d/gone e link; mkdir e link; touch e/new link/own"
    await node.run(edit, {**CACHE, "image": f"{registry.address}/box:1", "user": "app"})
    await node.restart()
    node.resume(slow)
    assert await node.words(slow) == ["paused", "1", "1"]
    found = await node.run("cd ~/.cache; echo */*; cat d/a", CACHE)
    assert found == ["d/a", "d/slow", "e/new", "link/own", "1", "2"]
    assert await node.run("ls ~/.cache", CACHE, principal="bob") == []


async def test_writes_without_a_network_do_not_reach_runs_with_one(node: Node) -> None:
    offline = {**CACHE, "network": "none"}
    await node.run("cd ~/.cache; mkdir d; echo 1 > d/a", CACHE)
    await node.run("cd ~/.cache; echo secret | tee -a d/a d/b", offline)
    assert await node.run("cd ~/.cache; cat d/*; echo 2 > d/c", CACHE) == ["1"]
    assert await node.run("cat ~/.cache/d/*", offline) == ["1", "secret", "secret", "2"]


async def test_cache_over_a_directory_of_a_layered_image(node: Node, registry: Registry) -> None:
    layers = (layer(entry("opt/models/old")), layer(entry("opt/tool")))
    registry.push("layered:1", busybox_layer(), *layers)
    run = {"image": f"{registry.address}/layered:1", "user": "app", "caches": ("/opt/models",)}
    first = node.start("touch /opt/models/new", run)
    assert b"hides the files" in await node.site.output(first, "stderr")
    assert await node.run("cd /opt; echo * */*", run) == ["models", "tool", "models/new"]


@pytest.mark.parametrize("node", ["root"], indirect=True)
async def test_objects_that_change_before_their_directory_is_listed(node: Node) -> None:
    for name in ("deleted", "emptied", "kept", "replaced"):
        await node.s3.store.put_async(f"late/d/{name}", b"old\n")
    script = f"{PAUSE}; cd data/set/d; for f in *; do echo $f; cat $f || echo error; done"
    command = await node.paused(script, data=(changed(MOUNTED[0], uri="s3://bucket/late/"),))
    await node.s3.store.delete_async("late/d/deleted")
    for name, content in (("added", b"new"), ("emptied", b""), ("replaced", b"new")):
        await node.s3.store.put_async(f"late/d/{name}", content)
    node.resume(command)
    seen = " ".join(await node.words(command))
    assert seen == "paused added error emptied kept old replaced error"


@pytest.mark.parametrize("node", ["root"], indirect=True)
async def test_a_later_run_never_reads_newer_objects_than_its_pins(node: Node) -> None:
    await node.s3.store.put_async("pinned/a", b"old\n")
    copied = DataItem(name="copied", uri="s3://bucket/pinned/")
    data = (copied, changed(copied, name="mounted", mode="mount"))
    pins = (await node.end("true", data=data)).pins
    script = "cat data/copied/*; cat data/mounted/a || echo error"

    await node.s3.store.put_async("pinned/b", b"added\n")
    without_cache = node.site.task().replace("/p1/", "/p2/")
    assert await node.run(script, data=data, pins=pins, task=without_cache) == ["old", "old"]
    await node.s3.store.put_async("pinned/a", b"new\n")
    assert await node.run(script, data=data, pins=pins) == ["old", "error"]
    without_cache = node.site.task().replace("/p1/", "/p3/")
    end = await node.end(script, data=data, pins=pins, task=without_cache)
    assert "data[0]: it has changed since" in end.evidence[Evidence.STAGING_USER]


async def test_cache_paths_and_limits(node: Node, registry: Registry) -> None:
    nested = {"caches": ("~/.cache/hub", "/opt/new/models", "/tmp/jit", "build")}
    paths = "~/.cache/hub/n /opt/new/models/n /tmp/jit/n /intertie/work/build/n"
    script = f"mkdir ~/.cache/other; echo x | tee -a {paths} > /dev/null; cat {paths} | wc -l"
    image = {"image": f"{registry.address}/box:1", "user": "app"}
    assert await node.run(script, nested) == ["4"]
    assert await node.run(script, nested | image) == ["8"]
    for path, run in (("/usr/x", {}), ("/proc/x", {}), ("/intertie/x", {}), ("/bin/sh/x", image)):
        end = await node.end("true", {"caches": (path,), **run})
        assert "run.caches[0]" in end.evidence[Evidence.STAGING_USER], end.evidence
    fill = "for n in 1 2 3; do head -c 6M /dev/zero > ~/.cache/$n; done"
    assert Evidence.DISK in (await node.end(f"{fill}; sleep 99", CACHE, principal="x")).evidence
    for user in ("ann", "bob", "eve"):
        await node.run(fill, CACHE, principal=user, disk=64 * MIB)
    assert await node.run("ls ~/.cache", CACHE) == []
    assert await node.run("ls ~/.cache", CACHE, principal="eve") == ["1", "2", "3"]


async def test_bucket_larger_than_the_node(node: Node, registry: Registry) -> None:
    assert node.site.region.hellos[-1].capability.sandbox_tags["bucket_mounts"] == "true"
    refused = await node.end("true", data=(changed(MOUNTED[0], mode=""),))
    assert "mode: mount" in refused.evidence[Evidence.STAGING_USER]
    data = (*MOUNTED, DataItem(name="one", uri="s3://bucket/small/a", mode="mount"))
    script = f"cat data/one; {PAUSE}; cat data/set/deep/*; sha256sum < data/set/large"
    image = {"image": f"{registry.address}/box:1", "user": "app"}
    command = await node.paused(script, image, data=data)
    stored = (p for name in ("runs", "supervisor") for p in (node.agent.state / name).rglob("*"))
    assert not [path for path in stored if path.is_file() and SECRET.encode() in path.read_bytes()]
    await node.restart()
    node.resume(command)
    digest = hashlib.sha256(LARGE).hexdigest()
    assert await node.words(command) == ["text", "paused", "text", digest, "-"]
    assert await node.site.output(command, "stderr") == b""
    assert_told_to_copy(await node.end("touch data/set/new", data=MOUNTED))
    for name, value, text in (
        ("AWS_SECRET_ACCESS_KEY", "wrong", "403"),
        ("AWS_REGION", "x.example/,env_auth=true", "AWS_REGION must be a name"),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:22", "private address"),
    ):
        end = await node.end("true", {"env": {**node.s3.env, name: value}}, data=MOUNTED)
        assert text in end.evidence[Evidence.STAGING_USER]


@pytest.mark.parametrize("node", ["root"], indirect=True)
@pytest.mark.parametrize("event", ["replaced", "shortened", "deleted", "revoked"])
async def test_read_fails_rather_than_mixing_versions(node: Node, event: str) -> None:
    await node.s3.store.put_async("set/changing", b"o" * 32 * MIB)
    code = f"""if True:
        import os
        fd = os.open("data/set/changing", os.O_RDONLY)
        print(os.pread(fd, 1, 0).decode())
        os.system("{PAUSE}")
        for offset in (30 << 20, 30 << 20, 1 << 20):
            try:
                print(os.pread(fd, 1, offset))
            except OSError:
                print("error")
    """
    command = await node.paused(f"python3 -c '{code}'", data=MOUNTED)
    with ExitStack() as stack:
        if event == "revoked":
            stack.callback(node.s3.restart_with, "Admin")
            node.s3.restart_with("Write")
        elif event == "deleted":
            await node.s3.store.delete_async("set/changing")
        else:
            size = 32 * MIB if event == "replaced" else 1
            await node.s3.store.put_async("set/changing", b"n" * size)
        node.resume(command)
        assert await node.words(command) == ["o", "paused", "error", "error", "error"]


async def test_mount_that_hangs_or_dies(node: Node) -> None:
    code = f"""if True:
        import os
        os.set_inheritable(os.open("data/set/x (deleted)", os.O_RDONLY), True)
        os.open("data/set/large", os.O_RDONLY)
        os.system("{PAUSE}")
        os.execlp("sh", "sh", "-c", "echo reading; cat data/set/large")
    """
    hanging = await node.paused(f"python3 -c '{code}'", data=MOUNTED)
    rclone = node.rclone()
    assert procfs.cgroups_of(rclone) == procfs.cgroups_of(await node.site.host_pid(hanging))
    os.kill(rclone, signal.SIGSTOP)
    node.resume(hanging)
    await node.site.wait_output("n1", hanging, b"reading")  # exec did not wait for the server.
    assert await node.run("echo alive") == ["alive"]
    node.site.region.stop_run("n1", hanging, notice_ms=100)
    await node.site.region.ended(hanging)
    assert not alive(rclone)

    dying = await node.paused(PAUSE, data=MOUNTED)
    os.kill(node.rclone(), signal.SIGKILL)
    assert (await node.site.region.ended(dying)).signal == signal.SIGKILL
    assert b"`mode: mount` has died" in await node.site.output(dying, "stderr")

    saving = await node.paused(
        f"trap 'cat data/set/deep/*; exit 0' TERM; {PAUSE} || :", data=MOUNTED
    )
    os.kill(node.rclone(), signal.SIGTERM)  # As Slurm does.
    node.site.region.stop_run("n1", saving, notice_ms=30_000)
    assert await node.words(saving) == ["paused", "text"]

    await node.paused(PAUSE, data=MOUNTED)
    rclone = node.rclone()
    node.agent.kill()
    os.kill(node.agent.supervisor(), signal.SIGKILL)
    await eventually(lambda: not alive(rclone), what="rclone dies with the supervisor")
    node.agent.spawn(node.wrapper)  # Its new supervisor removes the cgroup.
    node.agent.supervisor()


@pytest.mark.parametrize("node", ["root"], indirect=True)
async def test_mount_waits_for_an_upload_that_replaces_an_object(node: Node) -> None:
    await node.s3.store.put_async("busy/a b", b"old")
    data = (changed(MOUNTED[0], uri="s3://bucket/busy/"),)
    async with obstore.open_writer_async(node.s3.store, "busy/a b") as upload:
        await upload.write(LARGE)
        assert "unfinished multipart upload" in str(await node.end("true", data=data))
    assert await node.run("cat data/set/* | wc -c", data=data) == [str(len(LARGE))]


@pytest.mark.parametrize("node", ["root"], indirect=True)
async def test_cached_results_of_a_mount_do_not_reach_another(node: Node) -> None:
    await node.run("touch ~/.cache/weights", CACHE)
    for name in ("one", "two", "one"):
        await node.s3.store.put_async(f"{name}/a", name.encode())
        data = (changed(MOUNTED[0], uri=f"s3://bucket/{name}/"),)
        script = "touch ~/.cache/$(cat data/set/a); ls ~/.cache"
        assert await node.run(script, CACHE, data=data) == [name, "weights"]
