"""Fixtures that run the examples without Intertie."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.examples import EXAMPLES, CopyExample, ExampleTask


@pytest.fixture
def copy_example(tmp_path: Path) -> Iterator[CopyExample]:
    """Return a function that copies an example into a new task directory."""
    tasks: list[ExampleTask] = []

    def copy(example: str, name: str) -> ExampleTask:
        task = ExampleTask(tmp_path / name)
        shutil.copytree(
            EXAMPLES / example, task.work, ignore=shutil.ignore_patterns("build", "out")
        )
        for directory in (task.outputs, task.checkpoints, task.directory / "scratch"):
            directory.mkdir()
        tasks.append(task)
        return task

    yield copy
    for task in tasks:
        task.close()
