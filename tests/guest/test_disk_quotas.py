"""A root agent whose state is in a loop file with project quotas (docs/operate/check-a-node.md)."""

import json
import re
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from intertie.base.timeouts import SCALE_VARIABLE
from intertie.formats.specfile import spec_from_dict
from intertie.model.states import FailureClass, TaskState
from intertie.model.task import Task
from tests.support.cluster import RealCluster, User, connect
from tests.support.guest.machine import TIMEOUT_S, Guest
from tests.support.guest.nodes import GuestNode, GuestNodes, Launch
from tests.support.registry import Registry, build_backend, busybox_layer, running_registry
from tests.support.waiting import eventually_sync
from tools.environment import ROOT

MOUNT = "/srv/intertie"
MIB = 1 << 20
HARD_LIMIT = 12 * MIB
"""`resources.disk` of these tasks, and the slack above it."""
FILL = "for n in 1 2 3 4 5 6; do head -c 6000000 /dev/zero > $n; done; sleep 600"
LEAVE_PROJECT = """
import fcntl, os, struct
fd = os.open(".", os.O_RDONLY)
for request, value in ((0x401C5820, struct.pack("I24x", 0x200)), (0x40086602, bytes(8))):
    try:
        fcntl.ioctl(fd, request, value)
    except OSError:
        print("refused")
"""
"""Tries to change the project with FS_IOC_FSSETXATTR, and its inheritance with FS_IOC_SETFLAGS."""


@pytest.fixture(scope="module")
def doctor_after_recipe(guest: Guest) -> Iterator[str]:
    """Run the commands of the documentation with a smaller file, and return their output."""
    section = (
        (ROOT / "docs" / "operate" / "check-a-node.md")
        .read_text(encoding="utf-8")
        .split("## Disk limits")[1]
    )
    recipe = section.split("```sh\n")[1].split("```")[0].replace("500G", "1G")
    # sudo would reset the PATH and the environment.
    prelude = f'sudo() {{ "$@"; }}; export {SCALE_VARIABLE}={guest.slowdown}'
    try:
        output = guest.output(f"{prelude}\n{recipe}")
        guest.run(f"umount {MOUNT}; mount {MOUNT}")  # Uses /etc/fstab, as the next boot would.
        yield output
    finally:
        undo = f"umount --lazy {MOUNT}; rmdir {MOUNT}; rm /var/lib/intertie.img; : >/etc/fstab"
        guest.run(f"set +e; {undo}")


@pytest.fixture(scope="module")
def registry(guest: Guest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Registry]:
    with running_registry(tmp_path_factory.mktemp("registry")) as registry:
        registry.push("app:1", busybox_layer())
        guest.forward(int(registry.address.rpartition(":")[2]))
        yield registry


@pytest.fixture(scope="module")
def node(
    module_nodes: GuestNodes, registry: Registry, doctor_after_recipe: str
) -> Iterator[GuestNode]:
    del doctor_after_recipe
    environment = {"INTERTIE_AGENT_SANDBOX__ALLOW_EGRESS": json.dumps([registry.address])}
    try:
        yield module_nodes.join(Launch.ROOT_UNIT, environment=environment, parent=MOUNT)
    finally:
        module_nodes.remove_all()


@pytest.fixture
async def user(cluster: RealCluster, node: GuestNode) -> AsyncIterator[User]:
    del node
    async with connect(cluster) as user:
        yield user


async def submit(user: User, script: str, image: str = "") -> Task:
    fields = {
        "run": {"shell": True, "command": script, "image": image},
        "resources": {"cpu": 1, "memory": "128MiB", "disk": "8MiB"},
        "tolerance": {"max_attempts": 1},
    }
    return await user.create(spec_from_dict(fields))


async def assert_stopped(user: User, task: Task) -> None:
    task = await user.wait_until(
        task, lambda task: bool(task.runs and task.runs[0].outcome), "its end", TIMEOUT_S
    )
    assert task.runs[0].failure_class is FailureClass.IO
    assert "allowed by resources.disk" in task.runs[0].message


def test_the_doctor_finds_project_quotas_after_the_recipe(doctor_after_recipe: str) -> None:
    assert re.search(r"^disk_limits +project quotas", doctor_after_recipe, re.MULTILINE)


def test_the_doctor_points_to_the_recipe_on_a_stock_file_system(guest: Guest) -> None:
    doctor = (
        f"{SCALE_VARIABLE}={guest.slowdown} intertie server agent doctor --dir /var/tmp -o json"
    )
    result = json.loads(guest.output(doctor))["disk_limits"]["value"]

    assert result.startswith("scan")
    assert "docs/operate/check-a-node.md, Disk limits" in result


def test_the_agent_does_not_fall_back_to_the_scan(node: GuestNode) -> None:
    assert "a scan enforces resources.disk" not in node.log()


async def test_the_kernel_refuses_bytes_and_files_everywhere(
    user: User, registry: Registry
) -> None:
    # The script prints how much it has written, unless a measurement stops it first.
    script = "head -c 20000000 /dev/zero > {0}/f; wc -c < {0}/f"
    for directory, image in (("/tmp", ""), ("/bin", f"{registry.address}/app:1")):
        task = await submit(user, script.format(directory), image)
        await assert_stopped(user, task)
        assert int(await user.logs(task) or 0) <= HARD_LIMIT
    await assert_stopped(user, await submit(user, "cd /intertie/out; seq 5000 | xargs touch"))


async def test_a_task_can_move_its_files_but_cannot_leave_its_project(user: User) -> None:
    script = f"touch f; ln f /intertie/out/f && python3 -c '{LEAVE_PROJECT}'"
    task = await user.wait(await submit(user, script), TIMEOUT_S)
    assert task.state is TaskState.SUCCEEDED, task.message
    assert (await user.logs(task)).split() == [b"refused"] * 2


async def test_the_kernel_limits_a_build(user: User, tmp_path: Path) -> None:
    # No scan finds a file without a name.
    code = "import tempfile; tempfile.TemporaryFile(dir='/tmp').writelines([bytes(2 << 20)] * 99)"
    for name, text in build_backend(code).items():
        (tmp_path / name).write_text(text)
    fields = {
        "run": {"command": ["true"], "workdir": ".", "python": ["."]},
        "resources": {"cpu": 1, "memory": "128MiB", "disk": "8MiB"},
    }
    task = await user.wait(await user.create(spec_from_dict(fields), base=tmp_path), TIMEOUT_S)
    assert task.state is TaskState.FAILED
    # The build's monitor counts deleted files too, and may notice them first.
    assert "Disk quota exceeded" in task.message or "exceeded the disk limit" in task.message


async def test_the_limit_survives_a_restart_of_the_agent(node: GuestNode, user: User) -> None:
    task = await submit(user, f"touch ready; until [ -e go ]; do sleep 1; done; {FILL}")
    find = f"find {node.directory}/state/runs -name ready -printf %h"
    work = eventually_sync(lambda: node.run(find), TIMEOUT_S, 1, what="the start")
    node.restart(f"restart {node.unit}")
    # statfs(2) shows the limit of a directory's project as the size of the file system.
    size = node.run(f"df --block-size=1 --output=size,itotal {work} | tail -1").split()
    assert size == [str(HARD_LIMIT), str(HARD_LIMIT // 4096)]
    node.run(f"touch {work}/go")
    await assert_stopped(user, task)
