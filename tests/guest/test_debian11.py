"""The bundle on Debian 11 with its own Linux 5.10, without Python or any of our programs."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from devcluster.ports import free_ports
from intertie.base.values import changed
from intertie.model.spec import CheckpointSpec, Gang, PythonSpec
from intertie.model.states import TaskState
from intertie.sdk.pool import PoolClient
from tests.e2e.services.test_service import SERVICE, call
from tests.support.cluster import RealCluster, User
from tests.support.guest.bundle import UNPACK_TIMEOUT_S, guest_with_bundle
from tests.support.guest.image import DEBIAN_11
from tests.support.guest.machine import TIMEOUT_S, USER, Guest
from tests.support.guest.nodes import GuestNode, GuestNodes, Launch
from tests.support.registry import (
    Registry,
    busybox_layer,
    entry,
    layer,
    running_registry,
    write_wheel,
)
from tests.support.waiting import eventually_sync

RANK = """
import os, socket, time
address = os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"])
if os.environ["INTERTIE_NODE_RANK"] == "0":
    print(socket.create_server(address).accept()[1][0])
else:
    while socket.socket().connect_ex(address):
        time.sleep(1)
"""


@pytest.fixture(scope="module")
def guest() -> Iterator[Guest]:
    yield from guest_with_bundle(DEBIAN_11)


@pytest.fixture(scope="module")
def registry(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Registry]:
    with running_registry(tmp_path_factory.mktemp("registry")) as running:
        yield running


@pytest.fixture(scope="class")
def node(guest: Guest, cluster: RealCluster, registry: Registry) -> Iterator[GuestNode]:
    (port,) = free_ports(1)
    guest.tunnel("-L", port)
    guest.forward(int(registry.address.partition(":")[2]))
    environment = {
        "INTERTIE_AGENT_SANDBOX__MODE": "required",
        "INTERTIE_AGENT_SANDBOX__ALLOW_EGRESS": f'["{registry.address}"]',
        "INTERTIE_AGENT_SERVICES__LISTEN": f"127.0.0.1:{port}",
    }
    nodes = GuestNodes(guest, cluster)
    try:
        yield nodes.join(Launch.ROOT_UNIT, environment=environment)
    finally:
        nodes.remove_all()


async def output_of(user: User, script: str, base: Path | None = None, **run: Any) -> str:
    spec = user.spec(script, attempts=1)
    task = await user.create(changed(spec, run=changed(spec.run, **run)), base=base)
    task = await user.wait(task, TIMEOUT_S)
    assert task.state is TaskState.SUCCEEDED, (task.message, await user.logs(task, "stderr"))
    return (await user.logs(task)).decode().strip()


async def resumed_output(user: User, cluster: RealCluster, work: str, **run: Any) -> list[str]:
    """Evict a task after a periodic snapshot. Return its files, and the content of `state`."""
    script = f"""
        [ $INTERTIE_RUN = 1 ] || {{ ls; exec cat state; }}
        trap 'echo final > state; exit 0' TERM; {work}
    """
    spec = user.spec(script, checkpoint=CheckpointSpec(interval=5_000))
    task = await user.create(changed(spec, run=changed(spec.run, **run)))
    await user.wait_until(task, lambda each: bool(each.checkpoint), "a snapshot", TIMEOUT_S)
    async with PoolClient.from_context("dev", config=cluster.layout.context_file) as pool:
        await pool.evict_run(str(task.name), "test")
    task = await user.wait(task, TIMEOUT_S)
    assert task.state is TaskState.SUCCEEDED, task.message
    return (await user.logs(task)).decode().split()


def test_the_host_is_old_and_bare(guest: Guest) -> None:
    assert guest.output("uname -r").startswith("5.10.")
    programs = "python3 crun catatonit nft ip slirp4netns skopeo haproxy busybox"
    assert not guest.output(f"PATH=${{PATH#*:}}; command -v {programs} || true")


@pytest.mark.usefixtures("node", "guest")
class TestRootUnit:
    async def test_image(self, user: User, registry: Registry) -> None:
        registry.push("shell:1", busybox_layer())
        assert await output_of(user, "id -u app", image=f"{registry.address}/shell:1") == "1234"

    async def test_build(self, user: User, tmp_path: Path) -> None:
        write_wheel(tmp_path, "greeting", "1.5")
        (wheel,) = tmp_path.rglob("*.whl")
        (tmp_path / "requirements.txt").write_text(f"./{wheel.relative_to(tmp_path)}\n")
        python = PythonSpec(file="requirements.txt")
        assert "1.5" in await output_of(user, "greeting", tmp_path, workdir=".", python=python)

    async def test_cache(self, user: User) -> None:
        await output_of(user, "echo weights > ~/models/w", caches=("~/models",))
        assert await output_of(user, "cat ~/models/w", caches=("~/models",)) == "weights"

    async def test_resume(self, user: User, cluster: RealCluster, registry: Registry) -> None:
        files = layer(entry("app/kept"), entry("app/gone"), entry("app/state", b"image"))
        registry.push("app:1", busybox_layer(), files, WorkingDir="/app")
        busy = "rm gone built; while :; do echo x > state; done"  # It needs the freezer.
        image = f"{registry.address}/app:1"
        found = await resumed_output(user, cluster, busy, image=image, setup="touch built")
        assert found == ["kept", "state", "final"]

    def test_service(self, cluster: RealCluster, tmp_path: Path) -> None:
        file = tmp_path / "service.yaml"
        file.write_text(SERVICE.replace("/usr/bin/", "").replace("0.2", "0.5"))
        (tmp_path / "site").mkdir()
        (tmp_path / "site" / "index.html").write_text("hello")
        deployed = cluster.cli("service", "deploy", file, timeout_s=TIMEOUT_S)
        assert deployed.returncode == 0, deployed.stderr
        (key,) = re.findall(r"export INTERTIE_API_KEY=(\S+)", deployed.stdout)
        (curl,) = re.findall(r"curl .*", deployed.stdout)
        eventually_sync(lambda: call(curl, key) == "hello 200", what="an answer")
        cluster.cli("service", "delete", "hello")

    async def test_gang(self, user: User, nodes: GuestNodes) -> None:
        nodes.join(Launch.ROOT_LOGIN, environment={"INTERTIE_AGENT_UID_BASE": "62000"})
        spec = user.spec("", command=("python3", "-c", RANK), gang=Gang(nodes=2), attempts=1)
        task = await user.wait(await user.create(spec), TIMEOUT_S)
        assert task.state is TaskState.SUCCEEDED, task.message
        assert b"169.254.201.2" in await user.logs(task), "the address in the private network"


async def test_a_plain_user_runs_a_read_only_copy_in_a_path_with_spaces(
    guest: Guest, nodes: GuestNodes, user: User, cluster: RealCluster
) -> None:
    copy = """
        cd /opt/intertie; mkdir ~/'my tools'
        cp -RP --parents bin "$(dirname "$(readlink bin)")" ~/'my tools'; chmod -R a-w ~/'my tools'
    """
    guest.run(copy, user=USER, timeout_s=UNPACK_TIMEOUT_S)
    nodes.join(
        Launch.SSH_LOGIN,
        prelude='PATH="$HOME/my tools/bin:/usr/bin:/bin"',
        environment={"INTERTIE_AGENT_SANDBOX__MODE": "required"},
    )
    prefix = await output_of(user, "python3 -c 'import sys, ssl; print(sys.prefix)'")
    assert prefix.startswith(f"/home/{USER}/my tools/")
    work = "echo early > state; sleep 3000 & wait"
    assert (await resumed_output(user, cluster, work))[-1] == "final"
