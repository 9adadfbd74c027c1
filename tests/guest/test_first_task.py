"""A stock Debian machine joins with the documented command and runs a task."""

from intertie.model.states import TaskState
from tests.support.cluster import User
from tests.support.guest.machine import TIMEOUT_S, Guest
from tests.support.guest.nodes import GuestNodes, Launch


def test_the_guest_has_only_cgroup_v2(guest: Guest) -> None:
    assert guest.output("stat --file-system --format=%T /sys/fs/cgroup") == "cgroup2fs"


async def test_a_root_unit_runs_a_task(guest: Guest, nodes: GuestNodes, user: User) -> None:
    nodes.join(Launch.ROOT_UNIT)

    task = await user.wait(await user.submit("uname -r"), TIMEOUT_S)

    assert task.state is TaskState.SUCCEEDED, task.message
    assert (await user.logs(task)).decode().strip() == guest.output("uname -r")

    # Networks are reused under systemd and cgroup v2 too. Option 71 is SO_NETNS_COOKIE.
    script = "python3 -Sc 'import _socket; print(_socket.socket().getsockopt(1, 71, 8).hex())'"
    networks: list[bytes] = []
    while len(set(networks)) == len(networks):
        assert len(networks) < 5, "no network is reused"
        task = await user.wait(await user.submit(script), TIMEOUT_S)
        assert task.state is TaskState.SUCCEEDED, task.message
        networks.append(await user.logs(task))
