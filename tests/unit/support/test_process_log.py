"""The process log records process lifetimes and detects concurrent processes of a task."""

import os
import subprocess
from pathlib import Path
from subprocess import PIPE

from tests.support.process_log import (
    LOG_SCRIPT,
    Lifetime,
    create_process_log,
    overlaps,
    read_lifetimes,
)


def argv(log: Path, task: str, then: str) -> list[str]:
    """Return a command that runs the logging script and `then` in an empty environment."""
    variables = [f"PROCESS_LOG={log}", f"INTERTIE_TASK={task}", f"PATH={os.environ['PATH']}"]
    return ["env", "-i", *variables, "/bin/sh", "-c", LOG_SCRIPT + then]


def test_process_reports_a_running_process_of_the_same_task(tmp_path: Path) -> None:
    log = create_process_log(tmp_path)
    with subprocess.Popen(
        argv(log, "t1", "echo ready; read -r end"), stdin=PIPE, stdout=PIPE
    ) as first:
        assert first.stdout is not None
        first.stdout.readline()
        subprocess.run(argv(log, "t1", ""), check=True)
        subprocess.run(argv(log, "t2", ""), check=True)
        first.kill()
    lifetimes, duplicates = read_lifetimes(log)
    assert [line.split()[:2] for line in duplicates] == [["duplicate", "t1"]]
    assert sorted(each.task for each in lifetimes) == ["t1", "t1", "t2"]
    subprocess.run(argv(log, "t1", ""), check=True)
    assert len(read_lifetimes(log)[1]) == 1, "the first one is dead now"


def test_overlapping_lifetimes_of_one_task_are_detected() -> None:
    apart = [Lifetime("a", 1, 0.0, 1.0), Lifetime("a", 2, 1.0, 5.0), Lifetime("b", 3, 0.0, 9.0)]
    assert overlaps(apart) == []
    overlapping = Lifetime("a", 4, 4.9, 5.1)
    assert overlaps([*apart, overlapping]) == [(apart[1], overlapping)]
    inside = [Lifetime("c", 5, 0.0, 9.0), Lifetime("c", 6, 1.0, 2.0), Lifetime("c", 7, 3.0, 4.0)]
    assert len(overlaps(inside)) == 2
