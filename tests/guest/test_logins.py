"""An agent that is started by hand, and hosts that restrict what an ordinary user may do."""

import json
from collections.abc import Iterator

import pytest

from intertie.formats.specfile import spec_from_dict
from intertie.model.states import FailureClass, TaskState
from tests.support.cluster import RealCluster, User
from tests.support.guest.machine import ROOT_USER, TIMEOUT_S, USER, Guest
from tests.support.guest.nodes import GuestNodes, Launch

HARDEN = "mount -o remount,noexec /tmp; mount -o remount,hidepid=invisible /proc"
RESTORE = "mount -o remount,exec /tmp; mount -o remount,hidepid=off /proc"
# Debian's kernel lacks Ubuntu's sysctl. Ubuntu moves an unconfined program that creates a user
# namespace to a profile like this one, in which it has the namespace but no capabilities.
UBUNTU_PROFILE = """
profile unprivileged_userns flags=(attach_disconnected) {
  deny capability,
  file, signal, ptrace, unix, network, mount, umount, pivot_root,
}
"""
# As a container runtime does, this stays outside the cgroup and the namespaces that it creates.
CONTAINER = """
stage=$1; shift
case $stage in
runtime)
    export CGROUP=/sys/fs/cgroup$(cut -d: -f3 /proc/self/cgroup)
    mkdir $CGROUP/runtime $CGROUP/container
    echo 0 >$CGROUP/runtime/cgroup.procs
    echo +cpu +memory +pids >$CGROUP/cgroup.subtree_control
    exec unshare --pid --fork --mount-proc sh -e "$0" enter "$@";;
enter)
    echo 0 >$CGROUP/container/cgroup.procs
    exec unshare --cgroup sh -e "$0" init "$@";;
init)
    umount /sys/fs/cgroup
    mount -t cgroup2 none /sys/fs/cgroup
    exec "$@";;
esac
"""


@pytest.fixture
def _hardened(guest: Guest) -> Iterator[None]:
    guest.run(HARDEN)
    yield
    guest.run(RESTORE)


def selftest(guest: Guest, prefix: str = "", user: str = USER) -> dict[str, str]:
    report = json.loads(guest.output(f"{prefix} python -m edge_agent.selftest", user=user))
    parts: dict[str, str] = report["parts"]
    return parts


@pytest.mark.usefixtures("_hardened")
@pytest.mark.parametrize("launch", [Launch.DESKTOP, Launch.SSH_LOGIN, Launch.ROOT_LOGIN])
async def test_a_login_on_a_hardened_host_runs_tasks_and_leaves_its_cgroup_alone(
    guest: Guest, cluster: RealCluster, nodes: GuestNodes, user: User, launch: Launch
) -> None:
    node = nodes.join(launch, prelude="umask 077")

    shown = node.show()
    assert shown is not None
    assert shown.capability is not None
    assert (shown.capability.isolation, set(shown.capability.problems)) == ("sandbox", {"limits"})
    assert "is not delegated" in " ".join(
        cluster.cli("pool", "node", "show", node.name).stdout.split()
    )

    script = "printf '#!/bin/sh\\necho ran' >/tmp/x; chmod +x /tmp/x; /tmp/x; python -c 'print(6)'"
    fields = {"run": {"shell": True, "command": script}, "resources": {"memory": "64MiB"}}
    task = await user.wait(await user.create(spec_from_dict(fields)), TIMEOUT_S)
    assert task.state is TaskState.SUCCEEDED, task.message
    assert await user.logs(task) == b"ran\n6\n"

    task = await user.submit("dd if=/dev/zero bs=200M count=1 | sleep 600", attempts=1)
    task = await user.wait(task, TIMEOUT_S)
    assert task.runs[0].failure_class is FailureClass.OOM_HOST

    supervisor = node.run(f"pgrep --oldest --full '{node.directory}/state/superviso[r]'")
    cgroup = "/sys/fs/cgroup" + node.run(f"cut -d: -f3 /proc/{supervisor}/cgroup")
    assert cgroup.endswith(".scope")
    assert guest.output(f"cat {cgroup}/cgroup.type {cgroup}/cgroup.subtree_control") == "domain"
    not_units = "! -name '*.service' ! -name '*.slice'"  # Earlier tests have installed units.
    assert guest.output(f"find /sys/fs/cgroup -type d -name 'intertie*' {not_units}") == ""


@pytest.mark.parametrize("user", [USER, ROOT_USER])
def test_the_remedy_for_a_login_gives_all_limits(guest: Guest, user: str) -> None:
    manager = "--user" if user == USER else ""

    parts = selftest(guest, f"systemd-run {manager} --quiet --scope -p Delegate=yes", user)

    assert not any(parts.values()), parts


def test_a_container_uses_its_own_cgroup(guest: Guest) -> None:
    guest.put("/run/container.sh", CONTAINER)
    container = "systemd-run --quiet --scope -p Delegate=yes sh -e /run/container.sh runtime"

    parts = selftest(guest, container, ROOT_USER)

    assert not any(parts.values()), parts


def test_a_controller_that_is_not_delegated_is_named(guest: Guest) -> None:
    guest.put("/run/systemd/system/limited.slice", "[Slice]\nDisableControllers=cpu\n")
    scope = "systemd-run --quiet --scope --slice limited.slice -p Delegate=yes"

    parts = selftest(guest, scope, ROOT_USER)

    assert parts.pop("limits").startswith("CPU is not limited: no cpu controller is delegated; ")
    assert not any(parts.values()), parts


def test_disabled_user_namespaces_are_named(guest: Guest) -> None:
    guest.run("sysctl kernel.unprivileged_userns_clone=0")
    try:
        parts = selftest(guest)
    finally:
        guest.run("sysctl kernel.unprivileged_userns_clone=1")

    assert "set sysctl kernel.unprivileged_userns_clone=1" in parts["sandbox"]
    assert parts["tasks"] == ""


def test_user_namespaces_without_capabilities_leave_a_node_without_a_sandbox(guest: Guest) -> None:
    guest.run("apparmor_parser --replace", stdin=UBUNTU_PROFILE.encode())

    doctor = "aa-exec --profile unprivileged_userns intertie server agent doctor -o json"
    report = json.loads(guest.output(doctor, user=USER))

    assert "AppArmor" in report["sandbox"]["value"]
    assert (report["isolation"]["value"], report["tasks"]["value"]) == ("none", "works")
