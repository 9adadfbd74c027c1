"""A stock Debian machine joins with the documented command and runs a task."""

from intertie.model.states import TaskState
from tests.support.cluster import User
from tests.support.guest.machine import TIMEOUT_S, Guest
from tests.support.guest.nodes import GuestNodes, Launch


def test_the_guest_has_only_cgroup_v2(guest: Guest) -> None:
    assert guest.output("stat --file-system --format=%T /sys/fs/cgroup") == "cgroup2fs"


async def test_a_host_without_network_namespaces_keeps_its_sandbox(
    guest: Guest, nodes: GuestNodes, user: User
) -> None:
    limit = guest.output("sysctl --values user.max_net_namespaces")
    guest.run("sysctl user.max_net_namespaces=0")
    try:
        node = nodes.join(Launch.ROOT_UNIT, environment={"INTERTIE_AGENT_SANDBOX__NETWORK": "host"})
        task = await user.wait(await user.submit("test ! -e /home"), TIMEOUT_S)
        shown = node.show()
    finally:
        guest.run(f"sysctl user.max_net_namespaces={limit}")

    assert task.state is TaskState.SUCCEEDED, task.message
    assert shown is not None
    assert shown.capability is not None
    assert shown.capability.problems.keys() == {"network"}
    assert shown.capability.sandbox_tags["network_namespaces"] == "false"
