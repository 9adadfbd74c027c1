"""Detects duplicate runs (I2a) from a log that the task processes write themselves.

Each process repeatedly appends its PID and the boot clock to a shared file. At startup it also
takes a lock on a file of its task, which fails if an earlier process is still running. This detects
an overlap across PID namespaces, even if one of the processes is killed. The log does not depend on
any Intertie component.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

LOG_SCRIPT = r"""
log_event() {
    read -r up rest < /proc/uptime
    echo "$1 $INTERTIE_TASK $2 $3 $up $own_directory" >> "$PROCESS_LOG"
}
own_start=$(cut -d ' ' -f 22 /proc/$$/stat)
own_directory=$(sed -n 's|^[^/]*\([^ ]*\) /intertie .*|\1/work|p' /proc/self/mountinfo)
own_directory=${own_directory:-$INTERTIE_WORK_DIR}
umask 0; exec 9>> "$PROCESS_LOG.locks/${INTERTIE_TASK##*/}"; umask 022
flock --nonblock 9 || log_event duplicate $$ $own_start
log_event alive $$ $own_start
"""
"""Prefix for a task's shell script, which can then call `log_event alive $$ $own_start`.

The variable PROCESS_LOG must contain the result of `create_process_log`.
"""


def create_process_log(directory: Path) -> Path:
    """Create an empty log that every user can append to, and return its path."""
    path, locks = directory / "lives", directory / "lives.locks"
    path.write_bytes(b"")
    path.chmod(0o666)
    locks.mkdir(exist_ok=True)
    locks.chmod(0o777)
    return path


@dataclass(frozen=True, slots=True)
class Lifetime:
    """The first and last time at which a process is known to have been running.

    `directory` is its work directory on the host, whose path contains the node and the token.
    """

    task: str
    pid: int
    started_s: float
    last_seen_s: float
    directory: str = ""


def read_lifetimes(path: Path) -> tuple[list[Lifetime], list[str]]:
    """Return the lifetimes in a process log, and the lines that report a duplicate."""
    lifetimes: dict[tuple[str, str, str], Lifetime] = {}
    duplicates = []
    for line in path.read_text(encoding="ascii").splitlines():
        event, task, pid, start_time, at, *directory = line.split()
        if event == "duplicate":
            duplicates.append(line)
            continue
        key = (task, pid, start_time)
        started_s = lifetimes[key].started_s if key in lifetimes else float(at)
        lifetimes[key] = Lifetime(task, int(pid), started_s, float(at), "".join(directory))
    return list(lifetimes.values()), duplicates


def overlaps(lifetimes: Iterable[Lifetime]) -> list[tuple[Lifetime, Lifetime]]:
    """Return the pairs of processes of the same task that ran at the same time."""
    pairs = []
    last: dict[str, Lifetime] = {}
    for lifetime in sorted(lifetimes, key=lambda each: each.started_s):
        before = last.get(lifetime.task)
        if before is not None and lifetime.started_s < before.last_seen_s:
            pairs.append((before, lifetime))
        if before is None or lifetime.last_seen_s > before.last_seen_s:
            last[lifetime.task] = lifetime
    return pairs
