"""Detects duplicate runs (I2a) from a log that the task processes write themselves.

Each process repeatedly appends its PID and the boot clock to a shared file. At startup it also
checks, by PID and start time, whether an earlier process of the same task is still running. This
detects an overlap even if one of the processes is killed. The log does not depend on any Intertie
component.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

WITNESS = r"""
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
class Life:
    """The first and last time at which a process is known to have been running.

    `directory` is its work directory, whose path contains the node and the token.
    """

    task: str
    pid: int
    began_s: float
    seen_s: float
    directory: str = ""


def read_lives(path: Path) -> tuple[list[Life], list[str]]:
    """Return the lifetimes in a process log, and the lines that report a duplicate."""
    lives: dict[tuple[str, str, str], Life] = {}
    twice = []
    for line in path.read_text(encoding="ascii").splitlines():
        word, task, pid, born, at, *directory = line.split()
        if word == "duplicate":
            twice.append(line)
            continue
        key = (task, pid, born)
        began_s = lives[key].began_s if key in lives else float(at)
        lives[key] = Life(task, int(pid), began_s, float(at), "".join(directory))
    return list(lives.values()), twice


def overlaps(lives: Iterable[Life]) -> list[tuple[Life, Life]]:
    """Return the pairs of processes of the same task that ran at the same time."""
    found = []
    last: dict[str, Life] = {}
    for life in sorted(lives, key=lambda each: each.began_s):
        before = last.get(life.task)
        if before is not None and life.began_s < before.seen_s:
            found.append((before, life))
        if before is None or life.seen_s > before.seen_s:
            last[life.task] = life
    return found
