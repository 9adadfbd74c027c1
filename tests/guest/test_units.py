"""An agent in a systemd unit on cgroup v2: limits, network, devices, restarts and metering."""

import json
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest

from intertie.base.timeouts import SCALE_VARIABLE
from intertie.formats.specfile import spec_from_dict
from intertie.model.states import FailureClass, TaskState
from intertie.model.task import Task
from intertie.sdk.metering.directory import list_logs
from tests.support.cdi import PRIVILEGED_HOOK, cdi_file
from tests.support.cluster import RealCluster, User, connect, last_run
from tests.support.device_hosts import Host
from tests.support.guest.image import VENV
from tests.support.guest.launch import GUEST_ADDRESS
from tests.support.guest.machine import SLOWDOWN, TIMEOUT_S, USER, Guest
from tests.support.guest.nodes import GuestNode, GuestNodes, Launch
from tests.support.registry import Registry, build_backend, busybox_layer, running_registry
from tests.support.waiting import eventually_sync

MIB = 1 << 20
UNIT_MEMORY = 1_500 * MIB
OWNER_LIMITS = f"MemoryMax={UNIT_MEMORY}\nCPUQuota=180%\n"
UNITS = {
    "root": (Launch.ROOT_UNIT, ""),
    "user": (Launch.USER_UNIT, ""),
    # Debian 12 has systemd 252, which does not know this setting.
    "no-subgroup": (Launch.ROOT_UNIT, "DelegateSubgroup="),
}
# A test runs in all units only if it depends on the layout of their cgroups. pytest groups tests
# by the position of a parameter, so these lists keep the order of UNITS.
as_root = pytest.mark.parametrize("node", ["root"], indirect=True)
as_root_and_user = pytest.mark.parametrize("node", ["root", "user"], indirect=True)
DEVICES = "/srv/devices"
CREATE_DEVICES = f"""
mkdir -p {DEVICES}/dev/dri
for file in kfd dri/renderD{{128,129,130}}; do
    rm -f {DEVICES}/dev/$file
    mknod -m 660 {DEVICES}/dev/$file c 1 3
    chgrp render {DEVICES}/dev/$file
done
"""
HOST = "10.0.2.2"
"""The guest reaches the host's loopback at this private address."""
ALLOCATE = "dd if=/dev/zero of=/dev/null count=1 bs={}M"


@pytest.fixture(scope="module")
def registry(guest: Guest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Registry]:
    with running_registry(tmp_path_factory.mktemp("registry")) as registry:
        registry.push("app:1", busybox_layer(), User="app")
        registry.push("root:1", busybox_layer())
        guest.forward(int(registry.address.rpartition(":")[2]))
        yield registry


@pytest.fixture(scope="module")
def _devices(guest: Guest, tmp_path_factory: pytest.TempPathFactory) -> None:
    """Install two AMD GPUs with Debian's owners and modes, and an FPGA card that has a CDI hook."""
    host = Host(tmp_path_factory.mktemp("devices"))
    host.amd_gpu(1, unique_id=1)
    host.amd_gpu(2, unique_id=2)
    host.alveo("3b", 130)
    for path in filter(Path.is_file, host.root.rglob("*")):
        guest.put(f"{DEVICES}/{path.relative_to(host.root)}", path.read_text())
    guest.put(f"{DEVICES}/hook", PRIVILEGED_HOOK)
    guest.put(f"{DEVICES}/cdi/card.json", cdi_file(f"{DEVICES}/hook", 1, vendor="xilinx"))
    guest.run(CREATE_DEVICES)
    guest.run(f"chmod +x {DEVICES}/hook; chmod -R go+rX {DEVICES}/{{sys,cdi,hook}}")
    # The user's service manager gets the new group when it starts.
    guest.run(f"usermod -aG render {USER}; systemctl try-restart user@$(id -u {USER}).service")


@pytest.fixture(scope="module", params=UNITS)
def node(
    request: pytest.FixtureRequest, module_nodes: GuestNodes, registry: Registry, _devices: None
) -> Iterator[GuestNode]:
    launch, settings = UNITS[request.param]
    allowed = [registry.address, registry.address.replace("127.0.0.1", HOST)]
    environment = {
        "INTERTIE_DEVICE_ROOT": DEVICES,
        "INTERTIE_AGENT_TASK__PIDS": "40",
        "INTERTIE_AGENT_SANDBOX__ALLOW_EGRESS": json.dumps(allowed),
        "INTERTIE_AGENT_IMAGES__CDI_DIRECTORIES": json.dumps([f"{DEVICES}/cdi"]),
    }
    yield module_nodes.join(launch, environment=environment, unit_settings=OWNER_LIMITS + settings)
    module_nodes.remove_all()


@pytest.fixture
async def user(cluster: RealCluster, node: GuestNode) -> AsyncIterator[User]:
    del node
    async with connect(cluster) as user:
        yield user


async def submit(user: User, script: str, image: str = "", **resources: Any) -> Task:
    fields = {
        "run": {"shell": True, "command": script, "image": image},
        "resources": {"cpu": 1, "memory": "64MiB", "disk": "512MiB", **resources},
        "tolerance": {"max_attempts": 1},
    }
    return await user.create(spec_from_dict(fields))


async def output(user: User, script: str, image: str = "", **resources: Any) -> list[str]:
    task = await user.wait(await submit(user, script, image, **resources), TIMEOUT_S)
    assert task.state is TaskState.SUCCEEDED, (task.message, await user.logs(task, "stderr"))
    return (await user.logs(task)).decode().splitlines()


async def failure_class(user: User, task: Task) -> FailureClass | None:
    def has_failed(task: Task) -> bool:
        return bool(task.runs and task.runs[0].outcome)

    ended = await user.wait_until(task, has_failed, "the end of its run", TIMEOUT_S)
    return ended.runs[0].failure_class


def unit_cgroup(node: GuestNode) -> str:
    return "/sys/fs/cgroup" + node.systemctl(f"show --property=ControlGroup --value {node.unit}")


def run_cgroups(node: GuestNode) -> list[str]:
    return node.run(f"find {unit_cgroup(node)}/intertie-* -mindepth 1 -type d").split()


def test_the_node_has_no_problems_and_offers_what_its_unit_allows(node: GuestNode) -> None:
    shown = node.show()
    assert shown is not None
    assert shown.capability is not None
    assert shown.capability.problems == {}
    assert (shown.capability.cpu, shown.capability.memory) == (1_800, UNIT_MEMORY)
    assert len(shown.capability.devices) == 3


def test_the_unit_yields_to_logins_or_the_doctor_says_why_not(node: GuestNode) -> None:
    cgroup = unit_cgroup(node)
    assert node.run(f"cat {cgroup}/../cpu.weight") == "5"
    assert "1000" in node.run(f"cat {cgroup}/*/cpu.weight").split()
    check = f"python -m edge_agent.selftest --config {node.directory}/config.toml"
    report = json.loads(node.run(f"{SCALE_VARIABLE}={SLOWDOWN} {VENV}/bin/{check}"))
    assert bool(report["yielding"]["yield_cpu"]) == (node.launch is Launch.USER_UNIT)


async def test_a_task_is_inside_the_unit_and_leaves_no_cgroup(node: GuestNode, user: User) -> None:
    task = await submit(user, "exec sleep 3001", cpu=0.5)
    await user.wait_running(task, TIMEOUT_S)

    (cgroup,) = run_cgroups(node)
    limits = node.run(f"cd {cgroup}; cat cpu.max memory.max memory.swap.max pids.max")
    assert limits.split() == ["50000", "100000", str(64 * MIB), "0", "40"]
    assert "sleep 3001" in node.systemctl(f"status {node.unit}")

    await user.clear()
    eventually_sync(lambda: not run_cgroups(node), TIMEOUT_S, 1, what="no cgroup of a run")
    assert node.run("ls -d /sys/fs/cgroup/intertie-* 2>/dev/null || true") == ""


@as_root
async def test_memory_is_limited_but_the_page_cache_is_no_oom(user: User) -> None:
    assert await output(user, "head -c 96M /dev/zero >file; wc -c <file") == [str(96 * MIB)]

    task = await submit(user, ALLOCATE.format(200))

    assert await failure_class(user, task) is FailureClass.OOM_HOST


async def test_the_owners_limit_binds_and_is_not_the_tasks_fault(
    node: GuestNode, user: User
) -> None:
    limit = f"{unit_cgroup(node)}/memory.max"
    node.guest.run(f"echo 500M >{limit}")  # As `systemctl set-property` would, without a reload.
    try:
        task = await submit(user, ALLOCATE.format(600), memory="1GiB")
        assert await failure_class(user, task) is FailureClass.ENVIRONMENT
    finally:
        node.guest.run(f"echo {UNIT_MEMORY} >{limit}")

    held = await user.wait_until(task, lambda each: each.held is not None, "a hold", TIMEOUT_S)
    assert held.held is not None
    assert "the task is not the cause" in held.held.remedy


@as_root
async def test_processes_are_limited(user: User) -> None:
    script = "sh -c 'for i in $(seq 99); do sleep 600 & echo $i; done' || true"

    assert 30 < len(await output(user, script)) < 40


@as_root_and_user
async def test_the_scan_finds_files_below_a_long_path(user: User) -> None:
    descend = f"for i in $(seq 20); do mkdir {'d' * 250}; cd -P {'d' * 250}; done"
    fill = "for i in $(seq 12); do head -c 6M /dev/zero >$i; done"

    task = await submit(user, f"{descend}; {fill}; sleep 600", disk="8MiB")

    assert await failure_class(user, task) is FailureClass.IO
    stopped = await user.client.get_task(str(task.name))
    assert "allowed by resources.disk" in stopped.runs[0].message


@as_root_and_user
async def test_the_network_is_filtered_and_leaves_nothing_on_the_node(
    cluster: RealCluster, node: GuestNode, registry: Registry, user: User
) -> None:
    allowed_port = registry.address.rpartition(":")[2]
    other_port = cluster.description.regions["region"].ports.grpc
    allowed = [f"{HOST}/{allowed_port}", f"127.0.0.1/{allowed_port}"]
    denied = [f"{HOST}/{other_port}", f"{GUEST_ADDRESS}/22", "127.0.0.1/22"]
    targets = " ".join(allowed + denied)
    connect_all = f"for to in {targets}; do if (: <>/dev/tcp/$to); then echo $to; fi; done"
    default_interface = "grep -P '^\\w+\\t00000000' /proc/net/route | cut -f 1"
    assert node.run(connect_all).split() == allowed + denied

    interface, *reached = await output(user, f"{default_interface}; {connect_all}")

    assert interface == ("eth0" if node.launch is Launch.ROOT_UNIT else "tap0")
    assert reached == allowed
    leftovers = "{ ip link; ip rule; nft list tables; } | grep -e itie -e blackhole || true"
    eventually_sync(lambda: not node.guest.output(leftovers), TIMEOUT_S, 1, what="the cleanup")


@as_root_and_user
async def test_cpu_is_limited_and_metered_as_used(
    cluster: RealCluster, user: User, tmp_path: Path
) -> None:
    burn = "while [ $SECONDS -lt 30 ]; do :; done; cut -d ' ' -f 14,15 /proc/$$/stat"
    task = await user.wait(await submit(user, burn, cpu=0.25), TIMEOUT_S)
    used_ms = 10 * sum(map(int, (await user.logs(task)).split()))

    def metered() -> dict[str, int]:
        cluster.cli("--context", "dev-billing", "bill", "metering", "pull", tmp_path)
        leaves = [leaf for log in list_logs(tmp_path) for leaf in log.leaves()]
        records = [json.loads(leaf) for leaf in leaves if isinstance(leaf, bytes)]
        own = [record for record in records if record.get("task") == task.id]
        assert any(record["kind"] == "run_end" for record in own)
        totals: dict[str, int] = {}
        for record in (each for each in own if each["kind"] == "usage"):
            totals[record["meter"]] = totals.get(record["meter"], 0) + int(record["quantity"])
        return totals

    totals = eventually_sync(metered, TIMEOUT_S, 1)
    assert 1_000 < used_ms < 1.1 * totals["cpu.held_core_ms"]
    # The run's cgroup also has the start of its sandbox, which is slow under emulation.
    assert used_ms <= totals["cpu.used_core_ms"] < used_ms + 2_000
    assert 29_000 * 0.25 < totals["cpu.held_core_ms"] < 90_000 * 0.25


@as_root_and_user
async def test_a_task_opens_only_its_own_devices(user: User) -> None:
    script = "for file in /dev/kfd /dev/dri/*; do true <>$file; echo $file; done"

    files = await output(user, script, accelerators={"count": 1, "vendor": ["amd"]})

    assert files in (["/dev/kfd", "/dev/dri/renderD128"], ["/dev/kfd", "/dev/dri/renderD129"])


@as_root_and_user
async def test_an_image_with_a_user_gets_hooks_but_no_privileges(
    registry: Registry, user: User
) -> None:
    script = "id -u; cat /driver/cache; true <>/dev/dri/renderD130; grep CapEff /proc/self/status"
    card = {"count": 1, "vendor": ["xilinx"]}

    lines = await output(user, script, f"{registry.address}/app:1", accelerators=card)

    assert lines == ["1234", "ready", "CapEff:\t0000000000000000"]


@as_root_and_user
async def test_an_image_changes_its_user_only_under_a_root_agent(
    registry: Registry, node: GuestNode, user: User
) -> None:
    script = "su app -c 'id -u; cat ~/own; touch /etc/passwd || echo denied' || echo failed"

    lines = await output(user, script, f"{registry.address}/root:1")

    is_root = node.run("id -u").strip() == "0"
    assert lines == (["1234", "private", "denied"] if is_root else ["failed"])


@as_root_and_user
async def test_tasks_can_lock_as_much_memory_as_the_manager_allows(
    node: GuestNode, user: User
) -> None:
    is_root = node.launch is Launch.ROOT_UNIT

    assert await output(user, "ulimit -l") == ["unlimited" if is_root else "8192"]


async def test_tasks_keep_running_and_stay_limited_across_restarts(
    node: GuestNode, user: User
) -> None:
    script = f"echo ready; until [ -e go ]; do sleep 1; done; {ALLOCATE.format(200)}; sleep 600"
    task = await submit(user, script)
    await user.wait_for_log(task, b"ready", TIMEOUT_S)
    (cgroup,) = run_cgroups(node)

    node.systemctl("daemon-reload")
    node.restart(f"restart {node.unit}")
    node.restart(f"kill --kill-whom=main --signal=KILL {node.unit}")

    assert run_cgroups(node) == [cgroup]
    assert node.run(f"cat {cgroup}/memory.max {cgroup}/pids.max").split() == [str(64 * MIB), "40"]
    assert "219/CGROUP" not in node.log()
    node.run(f"cd {node.directory}/state/runs/{task.id}-*; touch work/go")
    assert await failure_class(user, task) is FailureClass.OOM_HOST
    assert last_run(await user.client.get_task(str(task.name))).n == 1


async def test_an_idle_node_has_limits_after_a_restart(node: GuestNode, user: User) -> None:
    """systemd removes the empty cgroups of a unit, although the supervisor keeps running."""
    eventually_sync(lambda: not run_cgroups(node), TIMEOUT_S, 1, what="an idle node")

    node.restart(f"restart {node.unit}")

    assert await output(user, "cat /sys/fs/cgroup/memory.max") == [str(64 * MIB)]


async def submit_build(user: User, directory: Path, code: str) -> Task:
    for name, text in build_backend(code).items():
        (directory / name).write_text(text)
    fields = {
        "run": {"command": ["true"], "workdir": ".", "python": ["."]},
        "resources": {"cpu": 1, "memory": "300MiB", "disk": "512MiB"},
    }
    return await user.create(spec_from_dict(fields), base=directory)


def helper_cgroups(node: GuestNode) -> list[str]:
    return node.run(f"find {unit_cgroup(node)} -type d -name 'intertie-helper-*'").split()


@as_root
async def test_a_build_that_exceeds_its_memory_is_the_users_error(
    node: GuestNode, user: User, tmp_path: Path
) -> None:
    task = await user.wait(await submit_build(user, tmp_path, "b'x' * (400 << 20)"), TIMEOUT_S)

    assert [run.failure_class for run in task.runs] == [FailureClass.USER]
    assert "resources.memory" in task.message
    assert helper_cgroups(node) == []


async def test_a_build_is_limited_across_a_crash_and_leaves_no_cgroup(
    node: GuestNode, user: User, tmp_path: Path
) -> None:
    def building() -> list[str]:
        cgroups = node.run("for pid in $(pgrep -xf 'sleep 3002'); do cat /proc/$pid/cgroup; done")
        return [line.replace("0::", "/sys/fs/cgroup") for line in cgroups.split()]

    def limits_of_the_build() -> list[str]:
        (cgroup,) = eventually_sync(building, TIMEOUT_S, 1, what="the build")
        assert helper_cgroups(node) == [cgroup]
        return node.run(f"cd {cgroup}; cat cpu.max memory.max memory.swap.max pids.max").split()

    expected = ["100000", "100000", str(300 * MIB), "0", "256"]
    await submit_build(user, tmp_path, "os.system('trap \"\" TERM; sleep 3002')")
    assert limits_of_the_build() == expected

    node.restart(f"kill --kill-whom=main --signal=KILL {node.unit}")
    assert limits_of_the_build() == expected
    assert "219/CGROUP" not in node.log()

    await user.clear()
    eventually_sync(lambda: not helper_cgroups(node), TIMEOUT_S, 1, what="no cgroup of a helper")
    assert building() == []
