"""Tasks run as Unix accounts, which only nss_wrapper(1) knows (docs/operate/unix-accounts.md)."""

import asyncio
import contextlib
import os
import shutil
import subprocess
import tempfile
from collections.abc import AsyncIterator, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from devcluster.admin import add_project, run_blocking
from intertie.base.values import changed
from intertie.model.spec import CheckpointSpec, DataItem, Gang
from intertie.model.states import FailureClass, TaskState
from intertie.sdk.client import Client
from intertie.sdk.pool import PoolClient
from tests.support.cluster import RealCluster, User, make_cluster
from tests.support.registry import Registry, busybox_layer, running_registry
from tests.support.unix_accounts import HOME, cli, make_home, output, run

pytestmark = [
    pytest.mark.heavy,
    pytest.mark.skipif(os.geteuid() != 0, reason="accounts need a root agent"),
]

ANN = 41_001
BOB = 41_002
STAFF = 42_000
VISION = 42_001
PASSWD = """\
root:x:0:0::/root:/bin/sh
daemon:x:1:1::/:/bin/sh
ann:x:41001:42000::{site}/home/ann:/bin/sh
bob:x:41002:100::{site}/home/bob:/bin/sh
carl:x:41003:42000::{site}/home/carl:/bin/sh
"""
GROUP = """\
root:x:0:
disk:x:6:ann
users:x:100:
staff:x:42000:
vision:x:42001:ann
docker:x:42002:ann
"""
ACCOUNTS = {"demo": "ann", "second": "bob", "gone": "nemo", "system": "daemon", "guest": "carl"}
"""The account of the one member of each project. All but the last project are at home."""


@pytest.fixture(scope="module")
def site() -> Iterator[Path]:
    """Return the site's files. They are outside the federation's, which all tasks see."""
    root = Path(tempfile.mkdtemp(prefix="site-"))
    root.chmod(0o755)
    (root / "passwd").write_text(PASSWD.format(site=root))
    (root / "group").write_text(GROUP)
    for name, uid, gid, mode in (
        ("home/ann", ANN, STAFF, 0o700),
        ("home/bob", BOB, 100, 0o700),
        ("home/vision", 0, VISION, 0o2770),
        ("home/docker", 0, 42_002, 0o770),
        ("outside", 0, 0, 0o755),
    ):
        (root / name).mkdir(parents=True)
        (root / name / "note").write_text(f"{name}\n")
        os.chown(root / name, uid, gid)
        (root / name).chmod(mode)
    (root / "home" / "link").symlink_to(root / "outside")
    yield root
    shutil.rmtree(root)


@pytest.fixture(scope="module")
def registry(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Registry]:
    with running_registry(tmp_path_factory.mktemp("registry")) as registry:
        yield registry


@pytest.fixture(scope="module")
def cluster(site: Path, registry: Registry) -> Iterator[RealCluster]:
    """Return a federation in which the third of three nodes has not agreed."""
    cluster = make_cluster(agents=3)
    cluster.processes.environment = {
        "LD_PRELOAD": "libnss_wrapper.so",
        "NSS_WRAPPER_PASSWD": str(site / "passwd"),
        "NSS_WRAPPER_GROUP": str(site / "group"),
    }
    paths = {"home": "home", "outside": "outside", "link": "home/link"}
    volumes: dict[str, Any] = {
        name: {"path": str(site / path), "projects": ["*"], "writable": True}
        for name, path in paths.items()
    }
    cluster.change("region", "volumes", **volumes)
    cluster.change("region", "accounts", **{p: {"user": name} for p, name in ACCOUNTS.items()})
    for name in ("agent-1", "agent-2"):
        cluster.change(name, "", account_directories=[str(site / "home")])
        cluster.change(name, "sandbox", allow_egress=[registry.address])
    cluster.change("agent-3", "volumes", home=volumes["outside"])
    try:
        cluster.up(cluster.agents)
        for project in list(ACCOUNTS)[1:]:
            run_blocking(add_project(cluster.layout, project))
        make_home(cluster, *list(ACCOUNTS)[:-1])
        yield cluster
    finally:
        cluster.end()


@contextlib.asynccontextmanager
async def member_of(cluster: RealCluster, project: str) -> AsyncIterator[User]:
    async with Client.from_context(project, config=cluster.layout.context_file) as client:
        yield User(client)


async def test_a_task_has_its_account_and_its_regular_groups(user: User, site: Path) -> None:
    script = f"""
        id; echo $USER $HOME
        cat ~/note data/home/vision/note
        for closed in bob docker; do cat {site}/home/$closed/note 2>/dev/null || echo closed; done
        echo new > ~/new; echo new > {site}/home/vision/new
        echo result > $INTERTIE_OUTPUT_DIR/result
    """
    task = await user.submit(script, data=(HOME,), outputs=["result"])

    assert (await output(user, task)).splitlines() == [
        f"uid={ANN}(ann) gid={STAFF}(staff) groups={STAFF}(staff),{VISION}(vision)",
        f"ann {site}/home/ann",
        *("home/ann", "home/vision", "closed", "closed"),
    ]
    written = [(site / "home" / name / "new").stat() for name in ("ann", "vision")]
    assert [(each.st_uid, each.st_gid) for each in written] == [(ANN, STAFF), (ANN, VISION)]
    copied = DataItem(name="result", uri=f"task:{task.id}/result")
    assert await run(user, "cat data/result", HOME, copied) == "result"


async def test_a_volume_is_read_only_unless_the_task_asks(user: User) -> None:
    own = DataItem(name="own", uri="volume:home/ann")
    script = "cat data/own/note; { touch ~/other || true; } 2>&1 | grep -o Read-only"

    assert (await run(user, script, own)).split() == ["home/ann", "Read-only"]


async def test_other_tasks_cannot_read_the_home(
    cluster: RealCluster, user: User, site: Path
) -> None:
    script = f"id -un; id -G; cat {site}/home/ann/note 2>/dev/null || echo closed"
    async with member_of(cluster, "second") as bob, member_of(cluster, "guest") as guest:
        name, groups, home = (await run(bob, script)).splitlines()
        assert (name, home) == ("bob", "closed")
        assert "100" not in groups.split(), "a system group, although it is the primary one"
        name, _, home = (await run(guest, script)).splitlines()
        assert (name.partition("-")[0], home) == ("intertie", "closed")
    name, _, home = (await output(user, await user.submit(script))).splitlines()
    assert (name.partition("-")[0], home) == ("intertie", "closed"), "it has no volume"


@pytest.mark.parametrize("project", ["second", "guest"])
async def test_the_error_of_a_start_reveals_nothing_in_a_closed_home(
    cluster: RealCluster, site: Path, project: str
) -> None:
    script = site / "home" / "ann" / "script"
    script.write_text("#!/secret\n")
    script.chmod(0o755)
    async with member_of(cluster, project) as user:
        for path in (script, script.with_name("missing")):
            task = await user.wait(await user.submit("", command=(str(path),), data=(HOME,)))
            assert task.message == f"cannot run '{path}': the task's user may not enter its path"


@pytest.mark.parametrize(
    ("project", "problem"),
    [("gone", "'nemo' does not exist on the node"), ("system", "is a system account")],
)
async def test_an_unusable_account_fails_the_task_before_it_starts(
    cluster: RealCluster, project: str, problem: str
) -> None:
    async with member_of(cluster, project) as user:
        task = await user.wait(await user.submit("true", data=(HOME,)))

    assert (task.state, task.failure_class) == (TaskState.FAILED, FailureClass.USER)
    assert problem in task.message
    assert "[accounts]" in task.message
    assert [each.started_ms for each in task.runs] == [0]


async def test_nodes_offer_only_what_they_have_agreed_to(cluster: RealCluster, user: User) -> None:
    await run(user, "true")
    async with PoolClient.from_context("dev", config=cluster.layout.context_file) as pool:
        nodes = sorted([node async for node in pool.list_nodes()], key=lambda node: node.id)
    agreeing, _, other = (node.capability for node in nodes)

    assert agreeing is not None
    assert other is not None
    assert agreeing.software["volume:link@*"] == "unavailable"
    assert "outside the node's account_directories" in agreeing.problems["volume:link"]
    assert "--allow-accounts" in agreeing.problems["volume:outside"]
    assert "volume:home@*" not in other.software
    assert "--allow-accounts" in other.problems["volume:home"]


LOGIN = """
import ctypes, os, socket, sys
libc = ctypes.CDLL(None)
libc.prctl(0x59616D61, ctypes.c_ulong(-1), 0, 0, 0)  # Yama lets any process trace this one.
listener = socket.socket(socket.AF_UNIX)
listener.bind(f"\\0login-{os.getpid()}")
listener.listen()
segment = libc.shmget(os.getpid(), 1, 0o1600)
print(flush=True)
sys.stdin.read()
libc.shmctl(segment, 0, None)
"""
ATTACKS = """
import ctypes, os, socket, sys
libc = ctypes.CDLL(None)
pid = int(sys.argv[1])
keyctl = {"x86_64": 250, "aarch64": 219}[os.uname().machine]
attacks = {
    "signal": libc.kill(pid, 0) == 0,
    "proc": os.access(f"/proc/{pid}/environ", os.R_OK),
    "ptrace": libc.ptrace(0x4206, pid, 0, 0) == 0,  # PTRACE_SEIZE
    "socket": socket.socket(socket.AF_UNIX).connect_ex(f"\\0login-{pid}") == 0,
    "sysv": libc.shmget(pid, 0, 0) >= 0,
    "keyring": libc.syscall(keyctl, 0, -4, 1) >= 0,  # the ID of the user's keyring
}
print(*(name for name, has_worked in attacks.items() if has_worked))
"""


async def test_a_task_cannot_reach_the_other_processes_of_its_user(user: User) -> None:
    python = ("/usr/bin/python3", "-c")
    as_ann = ("setpriv", f"--reuid={ANN}", f"--regid={STAFF}", "--clear-groups")
    start = partial(asyncio.create_subprocess_exec, *as_ann, cwd="/", stdout=subprocess.PIPE)
    login = await start(*python, LOGIN, stdin=subprocess.PIPE)
    try:
        assert login.stdout is not None
        await login.stdout.readline()
        attack = (*python, ATTACKS, str(login.pid))
        on_host, _ = await (await start(*attack)).communicate()
        assert {b"signal", b"proc", b"ptrace", b"socket", b"sysv"} <= set(on_host.split())
        assert await run(user, "", command=attack) == ""
    finally:
        await login.communicate(b"\n")

    other = await user.submit("exec sleep 612", data=(HOME,))
    await user.wait_running(other)
    assert await run(user, "kill -KILL -1 || true; grep -ls '61[2]' /proc/*/cmdline || true") == ""
    assert user.processes(other)


async def test_an_image_runs_as_the_account_and_keeps_a_cache(
    user: User, registry: Registry
) -> None:
    registry.push("box", busybox_layer())
    script = "id -un; id -G; cat ~/note; touch /bin/new; cat /cache/a; echo kept > /cache/a"
    spec = user.spec(script, data=(HOME,))
    spec = changed(
        spec,
        run=changed(spec.run, image=f"{registry.address}/box", caches=("/cache",)),
        placement=changed(spec.placement, only_nodes=("agent-1",)),
    )
    expected = ["ann", f"{STAFF} {VISION}", "home/ann"]

    assert (await output(user, await user.create(spec))).splitlines() == expected
    assert (await output(user, await user.create(spec))).splitlines() == [*expected, "kept"]


async def test_a_gang_on_the_network_of_the_host_is_refused(user: User) -> None:
    task = await user.wait(await user.submit("true", data=(HOME,), gang=Gang(nodes=2), large=True))

    assert task.state is TaskState.FAILED
    assert "it would use the host's network" in task.message


async def test_a_workspace_its_sessions_and_its_tasks_have_the_account(
    cluster: RealCluster, user: User, site: Path, tmp_path: Path
) -> None:
    file = tmp_path / "workspace.yaml"
    file.write_text(
        "name: desk\nkind: workspace\nallow_submit: true\n"
        "resources: {cpu: 0.5, memory: 512MiB, disk: 64MiB}\n"
        "data: [{name: home, uri: 'volume:home'}]"
    )
    await asyncio.to_thread(cli, cluster, "workspace", "create", "desk", "--task-file", str(file))
    child = "{name: child, run: {command: [id, -un]}, data: [{name: home, uri: 'volume:home'}]}"
    script = (
        f'id -Gn; cat {site}/home/ann/note; echo "{child}" > c.yaml; intertie submit c.yaml -o name'
    )
    printed = await asyncio.to_thread(
        cli, cluster, "task", "exec", "desk", "--", "sh", "-c", script
    )

    assert printed.splitlines()[:2] == ["staff vision", "home/ann"]
    assert await output(user, await user.client.get_task(printed.split()[-1])) == "ann"
    await asyncio.to_thread(cli, cluster, "workspace", "stop", "desk")


async def test_a_new_mapping_applies_from_the_next_run(cluster: RealCluster, user: User) -> None:
    script = """
        cd $INTERTIE_CHECKPOINT_DIR; umask 077; id -un >> names
        [ $(wc -l < names) = 2 ] || exec sleep 600
        cat names
    """
    task = await user.submit(script, data=(HOME,), checkpoint=CheckpointSpec(interval=200))
    await user.wait_until(task, lambda task: task.checkpoint is not None, "a checkpoint")
    cluster.change("region", "accounts", demo={"user": "carl"})
    try:
        for name in ("region", "agent-1", "agent-2"):
            await asyncio.to_thread(cluster.crash, name)
        await asyncio.to_thread(cluster.up)
        assert await run(user, "id -un") == "carl"
        assert (
            await asyncio.to_thread(cli, cluster, "task", "exec", task.id, "--", "whoami")
            == "ann\n"
        )
        async with PoolClient.from_context("dev", config=cluster.layout.context_file) as pool:
            await pool.evict_run(str(task.name), "test")
        assert (await output(user, task)).split() == ["ann", "carl"]
    finally:
        cluster.change("region", "accounts", demo={"user": "ann"})
        await asyncio.to_thread(cluster.crash, "region")
        await asyncio.to_thread(cluster.up)
