"""Read process information from /proc, and send signals safely.

A process can still be traced after it leaves its session and its parent: the supervisor is a
subreaper and adopts it, and it inherits its run's mark. `machine/members.py` attributes processes
to runs.
"""

import contextlib
import os
import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from edge_agent.supervisor.machine import linux

MARK_VARIABLE: Final = "INTERTIE_SUPERVISOR_MARK"
MARK_LIMIT: Final = 10
"""RLIMIT_LOCKS, which has had no effect since Linux 2.4.25 (getrlimit(2)). It stores a second copy
of the mark, which survives when a program clears or overwrites its environment.
"""
MARK_BYTES: Final = 7
"""A mark must fit into an rlimit, which Python treats as a signed 64-bit number."""
_MARKED: Final = re.compile(rb"^Max file locks +(\d+)", re.MULTILINE)
# Positions in /proc/PID/stat, counted from the field after the name; see proc_pid_stat(5).
_STATE = 0
_PPID = 1
_PGRP = 2
_SESSION = 3
_FLAGS = 6
_CPU_TIMES = slice(11, 15)  # utime, stime, cutime and cstime
_START_TIME = 19
_RSS = 21

_SMALL_BYTES: Final = 4096
"""Most files fit. A large buffer costs an mmap(2) and page faults for each read."""
_CAP_SYS_PTRACE: Final = 1 << 19
_PF_FORKNOEXEC: Final = 0x40
TICKS_PER_SECOND: Final = os.sysconf("SC_CLK_TCK")
PAGE_BYTES: Final = os.sysconf("SC_PAGE_SIZE")


class Proc(NamedTuple):
    """Fields of /proc/PID/stat. The PID and `ticks`, the start time, identify a process."""

    pid: int
    ppid: int
    session: int
    state: str
    ticks: int
    cpu_ticks: int
    """CPU time of the process and of the children that it has reaped."""
    rss_pages: int
    pgid: int
    name: str
    executed: bool
    """Whether it has called exec since it was forked."""

    @property
    def dead(self) -> bool:
        """Whether the process is a zombie or has exited."""
        return self.state in "ZX"


def read(path: str) -> bytes:
    """Read a small /proc file. The result is empty if the process is gone or access is denied."""
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return b""
    try:
        data = os.read(fd, _SMALL_BYTES)
        return data if len(data) < _SMALL_BYTES else data + os.read(fd, 1 << 20)
    except OSError:
        return b""
    finally:
        os.close(fd)


def has_capability(mask: int) -> bool:
    """Return whether this process has a capability. Without the line in /proc, root has all."""
    capabilities = read("/proc/self/status").partition(b"CapEff:")[2].split()
    return bool(int(capabilities[0], 16) & mask) if capabilities else os.geteuid() == 0


@contextlib.contextmanager
def inspecting(pid: int) -> Iterator[None]:
    """Let this thread read a process's private files in /proc. Raises OSError if it is gone.

    Root in a container lacks CAP_SYS_PTRACE, so it must read them as their owner (ptrace(2)).
    """
    if os.geteuid() or has_capability(_CAP_SYS_PTRACE):
        yield
        return
    owner = os.stat(f"/proc/{pid}")
    linux.set_file_user(owner.st_uid, owner.st_gid)
    try:
        yield
    finally:
        linux.set_file_user(0, os.getegid())


def read_private(pid: int, name: str) -> bytes:
    """Like `read`, for a file of a process that needs `inspecting`."""
    with contextlib.suppress(OSError), inspecting(pid):
        return read(f"/proc/{pid}/{name}")
    return b""


def read_proc(pid: int) -> Proc | None:
    """Return a process, or None if it is gone."""
    text = read(f"/proc/{pid}/stat").decode("ascii", "replace")
    if not text:
        return None
    head, _, tail = text.rpartition(")")
    fields = tail.split()
    return Proc(
        pid=pid,
        ppid=int(fields[_PPID]),
        session=int(fields[_SESSION]),
        state=fields[_STATE],
        ticks=int(fields[_START_TIME]),
        cpu_ticks=sum(map(int, fields[_CPU_TIMES])),
        rss_pages=int(fields[_RSS]),
        pgid=int(fields[_PGRP]),
        name=head.partition("(")[2],
        executed=not int(fields[_FLAGS]) & _PF_FORKNOEXEC,
    )


def start_ticks(pid: int) -> int:
    """Return the start time of a process, or 0 if it is gone. Faster than `read_proc`."""
    fields = read(f"/proc/{pid}/stat").rpartition(b")")[2].split(None, _START_TIME + 1)
    return int(fields[_START_TIME]) if len(fields) > _START_TIME else 0


def snapshot() -> dict[int, Proc]:
    """Return all processes of the host by PID."""
    procs = (read_proc(int(name)) for name in os.listdir("/proc") if name.isdigit())
    return {proc.pid: proc for proc in procs if proc is not None}


def children(pid: int) -> list[int]:
    """Return the PIDs of the children of all threads of a process."""
    found: list[int] = []
    with contextlib.suppress(OSError):
        for thread in os.listdir(f"/proc/{pid}/task"):
            # The kernel returns one page per read, so `read` would cut a long list.
            with (
                contextlib.suppress(OSError),
                open(f"/proc/{pid}/task/{thread}/children", "rb") as file,
            ):
                found += map(int, file.read().split())
    return found


def tree(root: Proc) -> list[Proc]:
    """Return a process and its descendants. The cost does not grow with the host's processes."""
    procs = [root]
    for parent in procs:
        procs += (p for p in map(read_proc, children(parent.pid)) if p and p.ppid == parent.pid)
    return procs


def threads_of(user: int) -> int:
    """Count a user's threads. RLIMIT_NPROC applies to all of them, not only to the run's."""
    count = 0
    with os.scandir("/proc") as entries:
        for entry in entries:
            try:
                if entry.name.isdigit() and entry.stat().st_uid == user:
                    count += len(os.listdir(f"{entry.path}/task"))
            except OSError:
                continue
    return count


def mark_of(pid: int) -> str | None:
    """Return the mark from a process's initial environment, or else from its rlimits."""
    prefix = f"{MARK_VARIABLE}=".encode()
    for entry in read(f"/proc/{pid}/environ").split(b"\0"):
        if entry.startswith(prefix):
            return entry[len(prefix) :].decode("ascii", "replace")
    limit = _MARKED.search(read(f"/proc/{pid}/limits"))
    return int(limit[1]).to_bytes(8)[-MARK_BYTES:].hex() if limit else None


def cgroups_of(pid: int) -> str:
    """Return the content of /proc/PID/cgroup."""
    return read(f"/proc/{pid}/cgroup").decode("utf-8", "replace")


def resident_bytes() -> int:
    """Return the resident set size of this process."""
    return int(read("/proc/self/statm").split()[1]) * PAGE_BYTES


def descends_from(pid: int, ancestor: int) -> bool:
    """Return whether `pid` is `ancestor` or descends from it. Assumes so after 1,000 levels."""
    for _ in range(1000):
        if pid == ancestor:
            return True
        proc = read_proc(pid)
        if proc is None or proc.ppid <= 1:
            return False
        pid = proc.ppid
    return True


def send(proc: Proc, number: int) -> None:
    """Signal a process, unless its PID has been reused."""
    try:
        fd = os.open(f"/proc/{proc.pid}", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except OSError:
        return
    try:
        current = read_proc(proc.pid)
        if current is not None and current.ticks == proc.ticks:
            try:
                linux.send_signal(fd, number)
            except ProcessLookupError:
                return
            except OSError:  # Linux before 5.1, or the seccomp filter of an old container runtime.
                os.kill(proc.pid, number)
    except OSError:
        return
    finally:
        os.close(fd)


def send_group(leader: int, number: int) -> None:
    """Signal a process group, if it still exists."""
    try:
        os.killpg(leader, number)
    except ProcessLookupError, PermissionError:
        return


def sent_bytes(pid: int) -> dict[bytes, int]:
    """Return the bytes sent on each interface in a process's network namespace."""
    sent = {}
    with contextlib.suppress(OSError), open(f"/proc/{pid}/net/dev", "rb") as file:
        for name, _, counters in (line.partition(b":") for line in file):
            if counters:
                sent[name.strip()] = int(counters.split()[8])
    return sent
