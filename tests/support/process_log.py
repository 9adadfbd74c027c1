"""Detects duplicate runs (I2a) from a log that the task processes write themselves.

Each process repeatedly appends its PID and the boot clock to a shared file. At startup it also
checks, by PID and start time, whether an earlier process of the same task is still running. This
detects an overlap even if one of the processes is killed. The log does not depend on any Intertie
component.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

LOG_SCRIPT = r"""
log_event() {
    read -r up rest < /proc/uptime
    echo "$1 $INTERTIE_TASK $2 $3 $up $INTERTIE_WORK_DIR" >> "$PROCESS_LOG"
}
read_start_time() {
    read -r stat 2>/dev/null < "/proc/$1/stat" || return 1
    set -- $stat
    [ "$3" != Z ] && [ "$3" != X ] && start_time=${22}
}
read_start_time $$; own_start=$start_time
log_event alive $$ $own_start
sort -u -k2,4 "$PROCESS_LOG" | while read -r event task pid since rest; do
    [ "$task" = "$INTERTIE_TASK" ] && [ "$pid" != $$ ] || continue
    read_start_time "$pid" && [ "$start_time" = "$since" ] && log_event duplicate "$pid" "$since"
done
"""
"""Prefix for a task's shell script, which can then call `log_event alive $$ $own_start`.

The variable PROCESS_LOG must contain the absolute path of a file that every user can append to.
"""


@dataclass(frozen=True, slots=True)
class Lifetime:
    """The first and last time at which a process is known to have been running.

    `directory` is its work directory, whose path contains the node and the token.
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
