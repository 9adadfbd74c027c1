"""The self-test finds what does not work on a host, and names the remedy."""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
import uv

from tests.support import unprivileged
from tests.support.cdi import FAILING_HOOK, PRIVILEGED_HOOK, cdi_file
from tests.support.device_hosts import RENDER_GROUP, Host, npu_910b, npu_table
from tests.support.old_hosts import LINUX_4_18, RENTED_CONTAINER
from tests.support.unprivileged import WITHOUT_NETWORK_NAMESPACES

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can choose an agent's user")

CONFIG = """
node = "n1"
region = "r1"
scheduler = "localhost:1"
trust_domain = "intertie.example"
state_dir = "{root}/state"
identity_dir = "{root}/identity"
uid_base = 330000
images.cdi_directories = ["{root}/cdi"]
{settings}
"""
GPU = 'fake_gpus = "H100:1"'


@pytest.fixture
def host() -> Iterator[Host]:
    root = Path(tempfile.mkdtemp(prefix="it-"))
    root.chmod(0o755)
    (root / "state").mkdir()
    (root / "state").chmod(0o1777)
    yield Host(root)
    shutil.rmtree(root)


def selftest(
    host: Host, settings: str = "", prefix: Sequence[str] = (), *more: str
) -> dict[str, Any]:
    host.write({"agent.toml": CONFIG.format(root=host.root, settings=settings)})
    options = ("--config", str(host.root / "agent.toml"), "--devices", "open", *more)
    env = {"INTERTIE_DEVICE_ROOT": str(host.root), "PATH": f"{host.bin}:{os.environ['PATH']}"}
    command = [*prefix, sys.executable, "-m", "edge_agent.selftest", *options]
    done = subprocess.run(command, env=os.environ | env, capture_output=True, check=False, cwd="/")
    assert done.returncode == 0, done.stderr
    assert not list((host.root / "state").iterdir()), "it leaves nothing behind"
    report: dict[str, Any] = json.loads(done.stdout)
    return report


def install_hook(host: Host, script: str, library: str = "") -> None:
    hook = host.root / "hook"
    host.write({"hook": script, "cdi/nvidia.json": cdi_file(str(hook), 1, library=library)})
    hook.chmod(0o755)


def add_amd_and_ascend(host: Host) -> None:
    host.amd_gpu(1, unique_id=1)
    host.device_files("kfd", "dri/renderD128")
    host.tool("npu-smi", {"info": npu_table("24.1.rc2", npu_910b(0))})
    host.ascend_files(0)


# As NVIDIA's container runtime does with /proc/driver/nvidia.
IN_NVIDIA_CONTAINER = (
    "unshare",
    "-m",
    "sh",
    "-ec",
    'mount -t tmpfs t /proc/driver; exec "$@"',
    "-",
)


def test_root_has_a_sandbox_in_a_privileged_nvidia_container(host: Host) -> None:
    parts = selftest(host, prefix=IN_NVIDIA_CONTAINER)["parts"]

    assert (parts["sandbox"], parts["images"]) == ("", "")


def test_another_user_in_an_nvidia_container_learns_why_there_is_no_sandbox(host: Host) -> None:
    parts = selftest(host, prefix=(*IN_NVIDIA_CONTAINER, *unprivileged.COMMAND))["parts"]

    assert "the agent's container hides /proc/driver: run the agent as root" in parts["sandbox"]


def test_tasks_of_a_root_agent_open_devices_of_a_group(host: Host) -> None:
    add_amd_and_ascend(host)

    report = selftest(host)

    assert (report["opened"], report["devices"]) == ([0, 100], {})


def test_without_a_sandbox_tasks_join_system_groups_but_not_those_of_people(host: Host) -> None:
    add_amd_and_ascend(host)

    report = selftest(host, 'sandbox.mode = "off"')

    assert report["opened"] == [100]
    assert "Permission denied; enable the sandbox" in report["devices"]["device 0"]


def test_devices_that_the_agents_user_cannot_open_are_withheld(host: Host) -> None:
    add_amd_and_ascend(host)

    report = selftest(host, prefix=unprivileged.COMMAND)

    assert report["parts"]["sandbox"] == ""
    ascend, amd = report["devices"].values()
    assert "cannot open /dev/davinci0: Permission denied" in ascend
    assert "add the agent's user to the group" in amd
    assert (host.root / "dev/kfd").stat().st_gid == RENDER_GROUP


@pytest.mark.parametrize("prefix", [(), unprivileged.COMMAND], ids=["root", "rootless"])
@pytest.mark.heavy
def test_hooks_can_mount_for_an_image_that_is_not_root(host: Host, prefix: Sequence[str]) -> None:
    install_hook(host, f"{PRIVILEGED_HOOK}touch {host.root}/ran/hook\n")
    (host.root / "ran").mkdir()
    (host.root / "ran").chmod(0o777)

    parts = selftest(host, GPU, prefix)["parts"]

    assert (parts["images"], parts["device_images"]) == ("", "")
    assert (host.root / "ran/hook").stat().st_uid != 0, "a hook is never the host's root"


@pytest.mark.heavy
def test_a_failing_hook_shows_its_output_and_affects_only_images_with_devices(host: Host) -> None:
    install_hook(host, FAILING_HOOK)

    report = selftest(host, GPU)

    assert report["parts"]["device_images"].startswith(f"error executing hook `{host.root}/hook`")
    assert "cannot find libcuda.so.535.54" in report["parts"]["device_images"]
    assert (report["parts"]["images"], report["devices"]) == ("", {})


@pytest.mark.heavy
def test_a_cdi_file_of_an_earlier_driver_is_named(host: Host) -> None:
    install_hook(host, PRIVILEGED_HOOK, library="/usr/lib/libcuda.so.535.54")

    problem = selftest(host, GPU)["parts"]["device_images"]

    assert "libcuda.so.535.54, which does not exist; generate the file again" in problem


@pytest.mark.heavy
def test_a_hanging_hook_is_named(host: Host) -> None:
    install_hook(host, "#!/bin/sh\necho waiting for the driver\nexec sleep 600\n")

    problem = selftest(host, GPU)["parts"]["device_images"]

    assert problem.startswith("a hook hangs")
    assert "waiting for the driver" in problem


@pytest.mark.heavy
@pytest.mark.parametrize("prefix", [LINUX_4_18, unprivileged.COMMAND], ids=["old", "rootless"])
def test_the_full_test_passes(host: Host, prefix: Sequence[str]) -> None:
    parts = selftest(host, "", prefix, "--full")["parts"]

    assert {part for part, problem in parts.items() if problem} <= {"limits"}, parts


@pytest.mark.heavy
def test_the_full_test_finds_broken_programs_and_names_selinux(host: Host) -> None:
    script = f"""
        mount --bind /bin/false {shutil.which("skopeo")}
        mount --bind /bin/false {uv.find_uv_bin()}
        mount -t tmpfs tmpfs /sys/fs
        mkdir /sys/fs/selinux /sys/fs/cgroup
        echo 1 > /sys/fs/selinux/enforce
        exec "$@"
    """
    prefix = ("unshare", "--mount", "sh", "-ec", script, "sh")

    report = selftest(host, "sandbox.veth = false", prefix, "--full")

    assert "cannot pull" in report["parts"]["images"]
    assert "uv failed" in report["parts"]["python_builds"]
    assert "untested" in report["notes"]["selinux"]


@pytest.mark.heavy
def test_root_in_a_rented_container_can_build(host: Host) -> None:
    parts = selftest(host, "", RENTED_CONTAINER, "--full")["parts"]

    assert (parts["tasks"], parts["python_builds"]) == ("", "")
    assert "as root" not in parts["sandbox"] + parts["limits"]


def test_an_old_crun_is_named_and_not_used(host: Host) -> None:
    host.tool("crun", {"--version": "crun version 0.17\n"})

    parts = selftest(host)["parts"]

    assert "is version 0.17; install crun 1.8 or later" in parts["sandbox"]
    assert parts["tasks"] == ""


def test_a_broken_runtime_is_not_blamed_on_a_security_profile(host: Host) -> None:
    host.tool("crun", {"--version": "crun version 1.21\n"})

    problem = selftest(host)["parts"]["sandbox"]

    assert "check that crun can start a container" in problem
    assert "apparmor" not in problem.lower()


def test_denied_namespaces_are_named(host: Host) -> None:
    problem = selftest(host, prefix=("setpriv", "--bounding-set=-sys_admin"))["parts"]["sandbox"]

    assert "allow user namespaces in the AppArmor or seccomp profile" in problem


def test_a_state_directory_on_a_noexec_file_system_runs_no_tasks(host: Host) -> None:
    mount = f'mount -t tmpfs -o noexec tmpfs {host.root}/state && exec "$@"'

    parts = selftest(host, prefix=("unshare", "--mount", "sh", "-c", mount, "sh"))["parts"]

    assert "`noexec` file system; set state_dir" in parts["tasks"]
    assert parts["sandbox"] == ""


@pytest.mark.heavy
def test_rdma_needs_unlimited_locked_memory(host: Host) -> None:
    host.device_files("infiniband/uverbs0", "infiniband/rdma_cm")
    limited = ("prlimit", "--memlock=1048576", *unprivileged.COMMAND)

    problem = selftest(host, "sandbox.gang_host_network = true", limited)["parts"]["rdma"]

    assert "can lock only 1024 KiB of memory; set LimitMEMLOCK=infinity" in problem


def test_infiniband_without_device_files_has_a_remedy(host: Host) -> None:
    port = "sys/class/infiniband/mlx5_0/ports/1"
    host.write({f"{port}/state": "4: ACTIVE\n", f"{port}/link_layer": "InfiniBand\n"})
    assert "ib_uverbs" in selftest(host, "sandbox.gang_host_network = true")["parts"]["rdma"]


@pytest.mark.parametrize("network", ["host", pytest.param("auto", marks=pytest.mark.heavy)])
def test_the_sandbox_works_without_network_namespaces(host: Host, network: str) -> None:
    settings = f'sandbox.mode = "required"\nsandbox.network = "{network}"'

    parts = selftest(host, settings, WITHOUT_NETWORK_NAMESPACES)["parts"]

    assert (parts["tasks"], parts["sandbox"], parts["images"]) == ("", "", "")
    assert "`network: none`" in parts["network"]


@pytest.mark.heavy
def test_the_hosts_network_needs_the_operators_consent(host: Host) -> None:
    parts = selftest(host, 'sandbox.mode = "required"', WITHOUT_NETWORK_NAMESPACES)["parts"]

    assert "set sandbox.network to `host`" in parts["tasks"]
