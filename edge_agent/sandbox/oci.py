"""Build the configuration of a container (OCI Runtime Specification, config-linux.md). No I/O."""

import errno
from typing import Any

from edge_agent.supervisor.container import id_ranges

Config = dict[str, Any]

INIT = "/dev/init"
_NEW_NAMESPACE = 0x10000000
"""CLONE_NEWUSER. Every other namespace needs a capability that a container lacks."""
_ROOT_CAPABILITIES = ("CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "SETGID", "SETUID")
_RANGE_CAPABILITIES = ("SETPCAP", "SYS_CHROOT")
"""Entrypoints also change their user with `setpriv --bounding-set` and `chroot --userspec`."""
_DENIED_CALLS = (
    *("mount", "umount", "umount2", "pivot_root", "setns", "open_tree", "move_mount"),
    *("fsopen", "fsconfig", "fsmount", "fspick", "mount_setattr", "open_by_handle_at"),
    *("add_key", "keyctl", "request_key", "bpf", "perf_event_open", "userfaultfd", "kcmp"),
    *("init_module", "finit_module", "delete_module", "kexec_load", "kexec_file_load", "reboot"),
    *("acct", "swapon", "swapoff", "syslog", "quotactl", "quotactl_fd", "ioperm", "iopl"),
    *("settimeofday", "clock_settime", "fanotify_init", "lookup_dcookie", "uselib", "vm86"),
)
_MISSING_CALLS = ("clone3", "io_uring_setup", "io_uring_enter", "io_uring_register")
"""A filter cannot see their arguments. They fail with ENOSYS, so libraries use the older calls."""
_DENIED_SOCKETS = (38, 40)
"""AF_ALG exposes much kernel code, and AF_VSOCK reaches the hypervisor from any namespace."""
_PRETENDED_CALLS = ("chown", "fchown", "lchown", "fchownat", "setgroups")
"""If root is a container's only user, these calls succeed without effect, so that package managers
work (Priedhorsky et al., Zero-consistency root emulation, arXiv:2405.06085). setuid(2) must fail:
an entrypoint that restarts itself until it is no longer root would never end."""
_MASKED = (
    *("/proc/acpi", "/proc/kcore", "/proc/keys", "/proc/timer_list", "/proc/sched_debug"),
    *("/proc/scsi", "/sys/firmware", "/sys/devices/virtual/powercap"),
)


def base_config(
    *,
    root: str,
    user: tuple[int, int],
    host_user: tuple[int, int],
    shm_bytes: int,
    host_network: bool,
    has_range: bool,
) -> Config:
    """Return a container that runs only its init process and sees no host files.

    Args:
        root: The path of the root file system.
        user: The user and group ID inside the container.
        host_user: The user and group ID that they map to.
        shm_bytes: The size of /dev/shm.
        host_network: Whether to share the host's network and host name.
        has_range: Whether other IDs exist too (`id_ranges`).
    """
    names = _ROOT_CAPABILITIES + (_RANGE_CAPABILITIES if has_range else ())
    capabilities = [f"CAP_{name}" for name in names if user[0] == 0]
    mappings = id_ranges.mappings if has_range else _single_mapping
    namespaces = ["user", "pid", "ipc", "mount", *(() if host_network else ("network", "uts"))]
    sysfs = [bind("/sys", "/sys"), empty("/sys/fs/cgroup")]
    return {
        "ociVersion": "1.0.2",
        "root": {"path": root},
        "process": {
            "args": [INIT, "-P"],
            "cwd": "/",
            "env": ["HOME=/"],
            "user": {"uid": user[0], "gid": user[1], "umask": 0o022},
            "noNewPrivileges": True,
            "capabilities": dict.fromkeys(("bounding", "effective", "permitted"), capabilities),
        },
        "mounts": [
            _mount("proc", "/proc", "noexec", "nodev"),
            _mount("tmpfs", "/dev", "mode=755", "size=1m"),
            _mount("devpts", "/dev/pts", "noexec", "newinstance", "ptmxmode=0666", "max=256"),
            _mount("tmpfs", "/dev/shm", "nodev", "mode=1777", f"size={shm_bytes}"),  # noqa: S108 - a mount point
            _mount("mqueue", "/dev/mqueue", "noexec", "nodev"),
            *(sysfs if host_network else [_mount("sysfs", "/sys", "ro", "noexec", "nodev")]),
        ],
        "linux": {
            "namespaces": [{"type": name} for name in namespaces],
            "uidMappings": mappings(user[0], host_user[0]),
            "gidMappings": mappings(user[1], host_user[1]),
            "seccomp": _seccomp(has_only_root=user[0] == 0 and not has_range),
            "maskedPaths": list(_MASKED),
            "readonlyPaths": ["/proc/sys", "/proc/sysrq-trigger", "/proc/irq", "/proc/bus"],
        },
    }


def pretend_ownership_changes(config: Config) -> None:
    """Make chown(2) succeed without effect in a container."""
    config["linux"]["seccomp"] = _seccomp(has_only_root=True)


def _single_mapping(own_id: int, uid: int) -> list[dict[str, int]]:
    return [{"containerID": own_id, "hostID": uid, "size": 1}]


def bind(source: str, target: str, *, writable: bool = False, device: bool = False) -> Config:
    """Describe a bind mount of a host file or directory."""
    options = ["rbind", "nosuid", "rw" if writable else "ro", *(() if device else ("nodev",))]
    return {"type": "bind", "source": source, "destination": target, "options": options}


def empty(target: str) -> Config:
    """Describe a mount that hides a directory."""
    return _mount("tmpfs", target, "ro", "size=4k", "mode=555")


def _mount(kind: str, target: str, *options: str) -> Config:
    return {"type": kind, "source": kind, "destination": target, "options": ["nosuid", *options]}


def _seccomp(*, has_only_root: bool) -> Config:
    def fail(names: tuple[str, ...], number: int, *first_argument: int) -> Config:
        rule: Config = {"names": list(names), "action": "SCMP_ACT_ERRNO", "errnoRet": number}
        if first_argument:
            mask, value = first_argument
            test = {"index": 0, "op": "SCMP_CMP_MASKED_EQ", "value": mask, "valueTwo": value}
            rule["args"] = [test]
        return rule

    return {
        "defaultAction": "SCMP_ACT_ALLOW",
        "syscalls": [
            fail(_DENIED_CALLS, errno.EPERM),
            fail(_MISSING_CALLS, errno.ENOSYS),
            fail(("clone", "unshare"), errno.EPERM, _NEW_NAMESPACE, _NEW_NAMESPACE),
            *(fail(("socket",), errno.EAFNOSUPPORT, 0xFFFFFFFF, each) for each in _DENIED_SOCKETS),
            *([fail(_PRETENDED_CALLS, 0)] if has_only_root else []),
        ],
    }
