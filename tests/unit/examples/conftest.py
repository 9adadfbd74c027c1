"""Run an example as a task would be run, without Intertie: its environment, its own copy."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.examples import EXAMPLES, LayOutTask, Task


@pytest.fixture
def lay_out_task(tmp_path: Path) -> Iterator[LayOutTask]:
    """Copy an example into a fresh directory under a name of its own."""
    tasks: list[Task] = []

    def lay_out(example: str, name: str) -> Task:
        task = Task(tmp_path / name)
        shutil.copytree(
            EXAMPLES / example, task.work, ignore=shutil.ignore_patterns("build", "out")
        )
        for directory in (task.outputs, task.checkpoints, task.directory / "scratch"):
            directory.mkdir()
        tasks.append(task)
        return task

    yield lay_out
    for task in tasks:
        task.close()
