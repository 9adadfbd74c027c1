"""The bundle runs a task on aarch64."""

from collections.abc import Iterator

import pytest

from intertie.model.states import TaskState
from tests.support.cluster import User
from tests.support.guest.bundle import guest_with_bundle
from tests.support.guest.image import ARM64
from tests.support.guest.machine import TIMEOUT_S, Guest
from tests.support.guest.nodes import GuestNodes, Launch


@pytest.fixture(scope="module")
def guest() -> Iterator[Guest]:
    """Replace the x86-64 guest for this module."""
    yield from guest_with_bundle(ARM64)


async def test_an_arm_node_runs_a_sandboxed_task(
    guest: Guest, nodes: GuestNodes, user: User
) -> None:
    assert guest.output("python3 -c 'import ssl; print(6 * 7)'") == "42"
    node = nodes.join(Launch.ROOT_LOGIN)
    shown = node.show()
    assert shown is not None
    assert shown.capability is not None
    assert shown.capability.architecture == "aarch64"
    assert '"backend": "cgroup2:cpu,memory,pids"' in node.log()

    script = "uname -m; readlink /proc/self/ns/pid; cat /proc/self/status"
    task = await user.wait(await user.submit(script), TIMEOUT_S)

    assert task.state is TaskState.SUCCEEDED, task.message
    machine, pid_namespace, *status = (await user.logs(task)).decode().splitlines()
    assert machine == "aarch64"
    assert pid_namespace != guest.output("readlink /proc/self/ns/pid")
    assert "Seccomp:\t2" in status, "a system call filter is active"
