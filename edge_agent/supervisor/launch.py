"""Build the supervisor's command line, and locate a running supervisor.

The supervisor is executed by path with `-I -S`. This keeps site-packages and environment variables
from changing what it imports, and makes the interpreter start faster and use less memory.
"""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

from edge_agent.supervisor import protocol

_BUNDLED_PYTHON = f"{sys.prefix}/lib/intertie/bin/supervisor-python"
PYTHON = _BUNDLED_PYTHON if os.path.exists(_BUNDLED_PYTHON) else sys.executable
"""In a bundle, this Python has the bundle's C library, so it can load the bundle's libnftables."""


class RunningSupervisor(NamedTuple):
    """The PID and state directory of a running supervisor."""

    pid: int
    state_dir: str


def command(
    state_dir: str,
    *,
    cgroup: str = "auto",
    t_kill_ms: int = 10_000,
    node: str = "-",
    pilot_grace_ms: int | None = None,
) -> list[str]:
    """Return the command line of a supervisor. The process detaches, so do not wait for it.

    `node` must be unique across federations. Only one supervisor per node can run on a host, even
    with different state directories. With `pilot_grace_ms`, the supervisor belongs to a pilot: it
    exits with its parent, and SIGTERM means that its tasks were signalled too and have that long.
    """
    program = os.path.join(os.path.dirname(os.path.abspath(__file__)), "__main__.py")
    flags = ["-I", "-S"]
    options = ["--cgroup", cgroup, "--t-kill-ms", str(t_kill_ms)]
    options += [] if pilot_grace_ms is None else ["--pilot-grace-ms", str(pilot_grace_ms)]
    return [PYTHON, *flags, program, state_dir, *options, "--node", node]


def find_running(node: str) -> RunningSupervisor | None:
    """Find another supervisor of the node by its command line."""
    for pid in sorted(int(name) for name in os.listdir("/proc") if name.isdigit()):
        try:
            with open(f"/proc/{pid}/cmdline", "rb") as file:
                argv = [os.fsdecode(word) for word in file.read().split(b"\0")]
        except OSError:
            continue
        if argv[-3:] == ["--node", node, ""] and pid != os.getpid():
            return RunningSupervisor(pid, argv[argv.index("--cgroup") - 1])
    return None


def socket_path(state_dir: str) -> str:
    """Return the path of the socket, which exists once the supervisor is ready."""
    return os.path.join(state_dir, protocol.SOCKET_NAME)


@contextmanager
def short_address(path: str) -> Iterator[str]:
    """Yield a name for a socket that fits the 107 bytes of unix(7), however long `path` is."""
    directory, name = os.path.split(path)
    fd = os.open(directory, os.O_PATH | os.O_DIRECTORY)
    try:
        yield f"/proc/self/fd/{fd}/{name}"
    finally:
        os.close(fd)
