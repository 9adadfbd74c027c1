"""Run a command as `nobody`, on a machine that looks like an ordinary one. Needs root.

    python -P tests/support/unprivileged.py COMMAND...

In a private mount namespace, /dev/net/tun and /dev/fuse get their usual mode, and the interpreter
and the checkout become reachable even below root's home. `TUN_MODE` overrides the mode of tun.
"""

import os
import stat
import subprocess
import sys
from pathlib import Path

from edge_agent.supervisor.machine import linux

NOBODY = 65_534
CHECKOUT = Path(__file__).parents[2]
COMMAND = (sys.executable, "-P", __file__)
WITHOUT_NETWORK_NAMESPACES = ("env", "MAX_NET_NAMESPACES=0", *COMMAND)


def limit_network_namespaces(limit: str) -> None:
    """Set the limit in a new user namespace with the same users, which leaves the host alone."""
    reader, writer = os.pipe()
    if (mapper := os.fork()) == 0:  # Only a process outside the namespace may map other users.
        os.close(writer)
        os.read(reader, 1)
        for name in ("uid_map", "gid_map"):
            Path(f"/proc/{os.getppid()}/{name}").write_text(f"0 0 {NOBODY + 1}")
        os._exit(0)
    linux.unshare(linux.CLONE_NEWUSER)
    os.close(writer)
    os.waitpid(mapper, 0)
    Path("/proc/sys/user/max_net_namespaces").write_text(limit)


def expose(paths: list[Path]) -> None:
    """Make paths reachable for all users. Call this only in a private mount namespace."""
    opened = {path: os.open(path, os.O_PATH) for path in paths}
    closed = {up for path in paths for up in path.parents if not up.stat().st_mode & stat.S_IXOTH}
    for directory in sorted(closed, reverse=True):
        linux.mount("tmpfs", str(directory), "mode=755")
    for path, fd in opened.items():
        if closed & set(path.parents):
            path.mkdir(parents=True, exist_ok=True)
            command = ["mount", "--no-canonicalize", "--bind", f"/proc/self/fd/{fd}", str(path)]
            subprocess.run(command, pass_fds=(fd,), check=True)


if __name__ == "__main__":
    linux.unshare_mounts()
    os.umask(0)
    tun = Path("/dev/net/tun").stat().st_rdev
    linux.mount("tmpfs", "/dev/net", "mode=755")
    os.mknod("/dev/net/tun", stat.S_IFCHR | int(os.environ.get("TUN_MODE", "666"), 8), tun)
    if Path("/dev/fuse").exists():
        os.mknod("/dev/net/fuse", stat.S_IFCHR | 0o666, Path("/dev/fuse").stat().st_rdev)
        subprocess.run(["mount", "--bind", "/dev/net/fuse", "/dev/fuse"], check=True)
    os.umask(0o022)
    expose([Path(sys.base_prefix), CHECKOUT])
    if max_namespaces := os.environ.get("MAX_NET_NAMESPACES"):
        limit_network_namespaces(max_namespaces)
    os.setgroups([])
    os.setgid(NOBODY)
    os.setuid(NOBODY)
    os.execv(sys.argv[1], sys.argv[1:])
