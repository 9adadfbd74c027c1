"""A node in a unit hosts a workspace. `server uninstall` then leaves the host as it was."""

from pathlib import Path

import pytest

from tests.support.cluster import RealCluster, User
from tests.support.guest.machine import TIMEOUT_S, Guest
from tests.support.guest.nodes import GuestNodes, Launch
from tests.support.waiting import eventually_sync

NETWORK = "nft list ruleset; ip rule; grep . /proc/sys/net/ipv4/conf/[!i]*/forwarding"


def check_workspace(cluster: RealCluster, name: str, tmp_path: Path) -> None:
    """Files survive a lack of memory and a stop, with Debian's own Dropbear and BusyBox."""

    def intertie(*arguments: str) -> str:
        result = cluster.cli(*arguments, timeout_s=TIMEOUT_S)
        assert result.returncode == 0, result.stderr
        return result.stdout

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


@pytest.mark.parametrize("launch", [Launch.ROOT_UNIT, Launch.USER_UNIT])
async def test_a_node_hosts_a_workspace_and_is_uninstalled(
    guest: Guest,
    cluster: RealCluster,
    tmp_path: Path,
    nodes: GuestNodes,
    user: User,
    launch: Launch,
) -> None:
    before = guest.output(NETWORK)
    node = nodes.join(launch)
    check_workspace(cluster, launch.value, tmp_path)
    await user.wait_running(await user.submit("exec sleep 9999"), TIMEOUT_S)

    node.run(f"intertie server uninstall --yes --config {node.directory}/config.toml")

    assert not guest.output(f"find /etc /sys/fs/cgroup {node.home} -name '*{node.name}*'")
    assert not guest.output("grep -las 'sleep.999[9]' /proc/[0-9]*/cmdline || true")
    assert node.name not in node.systemctl("list-units --all --full")
    assert "intertie.slice" not in node.run(f"ls $(dirname {node.unit_file})")
    assert guest.output(NETWORK) == before
