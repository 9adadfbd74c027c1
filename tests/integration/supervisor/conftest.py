"""A real supervisor in a process of its own, and a link reduced to a blocking socket."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.supervisor_harness import SupervisorBox, alive, wait_for


@pytest.fixture(name="wait_for")
def _wait_for() -> Callable[[Callable[[], Any], str], Any]:
    return wait_for


@pytest.fixture(name="alive")
def _alive() -> Callable[[int], bool]:
    return alive


@pytest.fixture(params=["auto", "none"])
def box(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[SupervisorBox]:
    """With cgroups (where this machine lets us) and without."""
    box = SupervisorBox(tmp_path, request.param)
    yield box
    box.down()


@pytest.fixture
def auto_box(tmp_path: Path) -> Iterator[SupervisorBox]:
    """With whatever containment this machine offers."""
    box = SupervisorBox(tmp_path, "auto")
    yield box
    box.down()


@pytest.fixture
def other_box(tmp_path: Path) -> Iterator[SupervisorBox]:
    """Another node's supervisor on the same host."""
    root = tmp_path / "other"
    root.mkdir()
    box = SupervisorBox(root, "auto")
    yield box
    box.down()
