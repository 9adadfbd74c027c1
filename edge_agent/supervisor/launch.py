"""How a supervisor is started; for link and for tests. Starts nothing itself.

By path and with `-I -S`: no site-packages, no user site, no environment variable can put another
module in the supervisor's way, and the interpreter starts faster and smaller.
"""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

from edge_agent.supervisor import protocol


class RunningSupervisor(NamedTuple):
    """The supervisor that lives for a node, and where it keeps its state."""

    pid: int
    state_dir: str


def command(
    state_dir: str, *, cgroup: str = "auto", t_kill_ms: int = 10_000, node: str = "-"
) -> list[str]:
    """The command line. Start it without waiting for it: it makes a session of its own and lives
    longer than who started it. `node` names whom it works for among all nodes of all federations:
    no two supervisors of one node live on a host, wherever they keep their state.
    """
    program = os.path.join(os.path.dirname(os.path.abspath(__file__)), "__main__.py")
    flags = ["-I", "-S"]
    options = ["--cgroup", cgroup, "--t-kill-ms", str(t_kill_ms), "--node", node]
    return [sys.executable, *flags, program, state_dir, *options]


def rival(node: str) -> RunningSupervisor | None:
    """The other supervisor of a node, found by its command line."""
    for pid in sorted(int(name) for name in os.listdir("/proc") if name.isdigit()):
        try:
            with open(f"/proc/{pid}/cmdline", "rb") as file:
                words = [os.fsdecode(word) for word in file.read().split(b"\0")]
        except OSError:
            continue
        if words[-3:] == ["--node", node, ""] and pid != os.getpid():
            return RunningSupervisor(pid, words[words.index("--cgroup") - 1])
    return None


def socket_path(state_dir: str) -> str:
    """Where it listens, once it is ready to serve."""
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
