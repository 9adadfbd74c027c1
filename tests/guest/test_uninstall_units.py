"""`intertie server uninstall` drains a node in a systemd unit, and leaves the host as it was."""

import pytest

from tests.support.cluster import User
from tests.support.guest.machine import TIMEOUT_S, Guest
from tests.support.guest.nodes import GuestNodes, Launch

NETWORK = "nft list ruleset; ip rule; grep . /proc/sys/net/ipv4/conf/[!i]*/forwarding"


@pytest.mark.parametrize("launch", [Launch.ROOT_UNIT, Launch.USER_UNIT])
async def test_uninstall(guest: Guest, nodes: GuestNodes, user: User, launch: Launch) -> None:
    before = guest.output(NETWORK)
    node = nodes.join(launch)
    await user.wait_running(await user.submit("exec sleep 9999"), TIMEOUT_S)

    node.run(f"intertie server uninstall --yes --config {node.directory}/config.toml")

    assert not guest.output(f"find /etc /sys/fs/cgroup {node.home} -name '*{node.name}*'")
    assert not guest.output("grep -las 'sleep.999[9]' /proc/[0-9]*/cmdline || true")
    assert node.name not in node.systemctl("list-units --all --full")
    assert "intertie.slice" not in node.run(f"ls $(dirname {node.unit_file})")
    assert guest.output(NETWORK) == before
