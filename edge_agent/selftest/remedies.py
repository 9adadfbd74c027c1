"""Inspect the host to name the cause of a failed check, and its remedy."""

import grp
import os
import re
import shutil
import stat
import subprocess
import sys
import sysconfig
from collections.abc import Sequence
from pathlib import Path

import msgspec
import uv

import edge_agent
from edge_agent.sandbox.host import read_text
from edge_agent.supervisor.container.id_ranges import HOST_IDS
from edge_agent.supervisor.container.veth import OWNED_TABLES_SINCE
from edge_agent.supervisor.machine import linux
from intertie.base.programs import SYSTEM_PATH, find_program, program

MIN_CRUN = (1, 8)
"""The oldest version that was tested. Much older ones ignore options on which isolation relies."""
FOR_UNUSED_INFINIBAND = (
    "the node has InfiniBand, but gangs use TCP; set sandbox.gang_host_network, which gives gangs "
    "with gang.rdma the unfiltered network"
)
FOR_MISSING_VERBS = (
    "the node has InfiniBand, but no /dev/infiniband; run `modprobe -a ib_uverbs rdma_ucm` as "
    "root, or pass that directory to the agent's container"
)
FOR_CONDA = "micromamba is not installed; put it into /usr/local/bin (https://mamba.readthedocs.io)"
FOR_DISK_QUOTAS = (
    "for a limit from the kernel, run the agent as root on Linux 5.14 or later, with state_dir on "
    "ext4 or XFS that is mounted with prjquota. A loop file is enough "
    "(docs/operate/check-a-node.md, Disk limits)"
)
FOR_NETWORK_NAMESPACES = (
    "tasks share the host's network, and those with `network: none` go to other nodes; to run "
    "them, allow network namespaces (sysctl user.max_net_namespaces, RestrictNamespaces=)"
)
FOR_PROC_CHILDREN = "a task's processes cannot be found; use a kernel with CONFIG_PROC_CHILDREN"
FOR_OVERLAYS = "put state_dir on a local file system, with Linux 4.19 as root or else 5.11"
FOR_FULL_TEST = {
    "tasks": "it did not get its stop signal, so check the agent's security profile and CAP_KILL",
    "images": "check skopeo, nft and /etc/containers",
    "python_builds": "check that all users can run the python3 of task_path",
    "caches": FOR_OVERLAYS,
}
_KERNEL_LIMITS = {
    (4, 18): "kernels before 4.18 are not supported",
    OWNED_TABLES_SINCE: "`nft flush ruleset` disconnects tasks with veth, and opens gangs' tunnels",
    (5, 19): "under a root agent, images, caches and inputs with many files start slowly",
}
"""What holds before each version of Linux, and no trial shows."""
_CRUN_TIMEOUT_S = 30
_NAMESPACE_SETTINGS = (
    ("kernel.apparmor_restrict_unprivileged_userns", "1", "0"),
    ("kernel.unprivileged_userns_clone", "0", "1"),
)
"""Each sysctl that can deny namespaces to users, the value that does, and one that allows them."""
_WITHOUT_CONTROLLER = {
    "cpu": "CPU is not limited",
    "memory": "memory is only sampled",
    "pids": "processes are limited only per user",
}


def missing_programs(*names: str) -> str:
    """Return which program is not installed, or "" if all are."""
    for name in names:
        if not find_program(name):
            packages = " ".join(names).replace("nft", "nftables").replace("sftp", "openssh-sftp")
            return f"{name} is not installed; run apt install {packages}"
    return ""


def missing_compiler(task_path: Sequence[str]) -> str:
    """Return what `torch.compile` and Triton lack in a task without an image, or ""."""
    path = os.pathsep.join((*task_path, SYSTEM_PATH))
    missing = [name for name in ("gcc", "g++") if not shutil.which(name, path=path)]
    if not Path(sysconfig.get_path("include"), "Python.h").exists():
        missing.append("Python.h")
    if not missing:
        return ""
    needed = " and ".join(missing)
    return f"without an image, torch.compile needs {needed}; run apt install g++ python3-dev"


def outdated_crun() -> str:
    """Return why the installed crun is too old, or "". Blocks."""
    path = program("crun")
    try:
        done = subprocess.run(
            [path, "--version"], capture_output=True, timeout=_CRUN_TIMEOUT_S, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as exc:
        return f"{path} does not run: {exc}; install crun again"
    match = re.search(rb"crun version (\d+)\.(\d+)", done.stdout)
    if match is None or (int(match[1]), int(match[2])) >= MIN_CRUN:
        return ""
    needed = ".".join(map(str, MIN_CRUN))
    return (
        f"{path} is version {int(match[1])}.{int(match[2])}; install crun {needed} or later, from "
        "github.com/containers/crun/releases if your distribution has none"
    )


def unreadable_installation() -> str:
    """Return why other users cannot run the agent's Python, as staging helpers must, or ""."""
    environment = Path(sys.prefix)
    for package in (Path(edge_agent.__file__), Path(msgspec.__file__)):
        for path in (package, package.parent):
            if not path.stat().st_mode & stat.S_IROTH:
                top = environment if path.is_relative_to(environment) else package.parent.parent
                return (
                    f"the users of tasks cannot read {path}, which was probably installed with "
                    f"umask 077; run chmod -R o+rX {top}"
                )
    return ""


def unreachable_build_tools() -> str:
    """Return why a task's user cannot build without a sandbox, which would mount the tools."""
    for tool in (uv.find_uv_bin(), edge_agent.__file__):
        for parent in Path(tool).parents:
            if not parent.stat().st_mode & stat.S_IXOTH:
                return f"the users of tasks cannot reach {tool}; run chmod o+x {parent}"
    return ""


def host_notes() -> dict[str, str]:
    """Return what the doctor says about an old kernel and about SELinux."""
    notes = {}
    if limits := [text for version, text in _KERNEL_LIMITS.items() if version > linux.KERNEL]:
        notes["old_kernel"] = f"{'; '.join(limits)} (docs/operate/supported-hosts.md)"
    if read_text("/sys/fs/selinux/enforce").strip() == "1":
        notes["selinux"] = "enforcing, which is untested; after a failure, run ausearch -m avc"
    return notes


def for_sandbox(stage: str, *, allows_host_network: bool = False) -> str:
    """Return the remedy for a sandbox whose start has failed at a stage."""
    if read_text("/proc/sys/user/max_user_namespaces").strip() == "0":
        return "user namespaces are restricted: set sysctl user.max_user_namespaces=15000"
    if not allows_host_network and read_text("/proc/sys/user/max_net_namespaces").strip() == "0":
        return (
            "network namespaces are restricted: set sysctl user.max_net_namespaces=15000, or set "
            "sandbox.network to `host`, which gives tasks the host's network, unfiltered"
        )
    if stage != "namespace":
        return "check that crun can start a container here; if it can, report this error to us"
    for name, forbidding, allowing in _NAMESPACE_SETTINGS:
        if os.geteuid() and read_text(Path("/proc/sys", *name.split("."))).strip() == forbidding:
            remedy = f"run the agent as root, or set sysctl {name}={allowing}"
            return f"user namespaces are restricted: {remedy}"
    otherwise = "run the agent as root outside a container"
    if os.geteuid() == 0:
        otherwise = (
            "use the node for your own pool's tasks without images, as in a rented container"
        )
    return (
        "allow user namespaces in the AppArmor or seccomp profile "
        f"(docs/operate/check-a-node.md), or {otherwise}"
    )


def for_tasks(directory: Path) -> str:
    """Return the remedy for a task that fails even without a sandbox, or cannot run its script."""
    if os.statvfs(directory).f_flag & os.ST_NOEXEC:
        return f"{directory} is on a `noexec` file system; set state_dir to another one"
    for parent in (directory, *directory.parents) if os.geteuid() == 0 else ():
        if not parent.stat().st_mode & stat.S_IXOTH:
            return f"run chmod o+x {parent}, or set another state_dir"
    return f"check that other users can enter {directory} and run /bin/sh"


def for_image_users(uid: int | None, *, has_process_limit: bool) -> str:
    """Return why images cannot get a range of user IDs, or "". `uid` is the user of trials."""
    if uid is None:
        return "needs a root agent"
    if not has_process_limit:
        return "needs a pids cgroup, because each user would have its own process limit"
    for path in ("/etc/subuid", "/etc/subgid"):
        for first, count in re.findall(r":(\d+):(\d+)$", read_text(path), re.MULTILINE):
            if int(first) + int(count) > HOST_IDS.start:
                return f"needs the IDs from {HOST_IDS.start}, but {path} assigns some of them"
    return ""


def for_limits(backend: str) -> str:
    """Return which limits a supervisor's backend does not enforce and the remedy, or ""."""
    kind, _, names = backend.partition(":")
    missing = [name for name in _WITHOUT_CONTROLLER if name not in names.split(",")]
    if not missing:
        return ""
    if kind != "cgroup2":
        remedy = "run the agent as root" if os.geteuid() else "make /sys/fs/cgroup writable"
        return without_cgroups(f"this user cannot create cgroups; {remedy}", missing)
    remedy = "enable it on the kernel's command line, or delegate it to this container"
    if os.geteuid() != 0:
        remedy = "add `Delegate=cpu memory pids` with `sudo systemctl edit user@.service`"
    return without_cgroups(f"no {' or '.join(missing)} controller is delegated; {remedy}", missing)


def without_cgroups(cause: str, controllers: list[str] | None = None) -> str:
    """Prefix a cause with the effects of missing controllers. By default, all are missing."""
    effects = (_WITHOUT_CONTROLLER[name] for name in controllers or _WITHOUT_CONTROLLER)
    return f"{', '.join(effects)}: {cause}"


def for_file(path: Path, *, has_sandbox: bool) -> str:
    """Return the remedy for a file of a device or driver that a task cannot open."""
    try:
        status = path.stat()
    except OSError:
        return "check that the driver is loaded"
    if stat.S_ISDIR(status.st_mode):
        return f"let all users read the driver's files: chmod -R o+rX {path}"
    if os.geteuid() == 0 and not has_sandbox:
        return "enable the sandbox, or give the file to a system group such as `render`"
    if os.geteuid() == 0 or os.access(path, os.R_OK):
        return "check the driver, and any DevicePolicy= or container that restricts devices"
    try:
        group = grp.getgrgid(status.st_gid).gr_name
    except KeyError:
        group = str(status.st_gid)
    if status.st_gid == 0 or not status.st_mode & stat.S_IRGRP:
        return "run the agent as root, or open the file to a group with a udev rule"
    return f"add the agent's user to the group {group} and log in again, or run the agent as root"
