"""A workspace on stock Debian, with the Dropbear and BusyBox of that release."""

from pathlib import Path

import pytest

from tests.support.cluster import RealCluster
from tests.support.guest.nodes import GuestNodes, Launch
from tests.support.waiting import eventually_sync


@pytest.mark.parametrize("launch", [Launch.ROOT_UNIT, Launch.USER_UNIT])
def test_files_of_a_login_and_a_copy_survive_a_lack_of_memory_and_a_stop(
    cluster: RealCluster, nodes: GuestNodes, launch: Launch, tmp_path: Path
) -> None:
    def intertie(*arguments: str) -> str:
        result = cluster.cli(*arguments)
        assert result.returncode == 0, result.stderr
        return result.stdout

    nodes.join(launch)
    name = launch.value
    (tmp_path / "copied").write_text("one\n")
    intertie("workspace", "create", name, "--cpu=0.5", "--memory=256MiB", "--disk=64MiB")
    intertie("task", "cp", str(tmp_path / "copied"), f"{name}:copied")
    intertie("task", "ssh", name, "--", "echo two > typed")

    assert intertie("task", "ssh", name, "--", "tail /dev/zero; echo $?") == "137\n"
    notice = "processes killed for lack of memory: 1"
    eventually_sync(lambda: notice in intertie("workspace", "list", "-o", "json"), 300, 5)
    intertie("task", "ssh", name, "--", "(while date; do sleep 3; done) > log 2>&1 &")
    eventually_sync(lambda: '"FILES"' in intertie("workspace", "list", "-o", "json"), 300, 5)

    intertie("workspace", "stop", name)
    intertie("workspace", "start", name)

    assert intertie("task", "ssh", name, "--", "cat copied typed") == "one\ntwo\n"
    intertie("workspace", "delete", name, "--yes")
