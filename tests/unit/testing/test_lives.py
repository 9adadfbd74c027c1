"""The process log records process lifetimes and detects concurrent processes of a task."""

import os
import subprocess
from pathlib import Path
from subprocess import PIPE

from tests.support.process_log import WITNESS, Life, overlaps, read_lives


def argv(lives: Path, task: str, then: str) -> list[str]:
    """Return a command that runs the logging script and `then` in an empty environment."""
    told = [f"PROCESS_LOG={lives}", f"INTERTIE_TASK={task}", f"PATH={os.environ['PATH']}"]
    return ["env", "-i", *told, "/bin/sh", "-c", WITNESS + then]


def test_process_reports_a_running_process_of_the_same_task(tmp_path: Path) -> None:
    lives = tmp_path / "lives"
    with subprocess.Popen(
        argv(lives, "t1", "echo ready; read -r end"), stdin=PIPE, stdout=PIPE
    ) as first:
        assert first.stdout is not None
        first.stdout.readline()
        subprocess.run(argv(lives, "t1", ""), check=True)
        subprocess.run(argv(lives, "t2", ""), check=True)
        first.kill()
    found, twice = read_lives(lives)
    assert [line.split()[:3] for line in twice] == [["duplicate", "t1", str(first.pid)]]
    assert sorted(life.task for life in found) == ["t1", "t1", "t2"]
    subprocess.run(argv(lives, "t1", ""), check=True)
    assert len(read_lives(lives)[1]) == 1, "the first one is dead now"


def test_overlapping_lifetimes_of_one_task_are_detected() -> None:
    apart = [Life("a", 1, 0.0, 1.0), Life("a", 2, 1.0, 5.0), Life("b", 3, 0.0, 9.0)]
    assert overlaps(apart) == []
    beside = Life("a", 4, 4.9, 5.1)
    assert overlaps([*apart, beside]) == [(apart[1], beside)]
    inside = [Life("c", 5, 0.0, 9.0), Life("c", 6, 1.0, 2.0), Life("c", 7, 3.0, 4.0)]
    assert len(overlaps(inside)) == 2
