"""Fixtures that run a real supervisor process."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.supervisor_harness import SupervisorHarness


@pytest.fixture(params=["auto", "none"])
def harness(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[SupervisorHarness]:
    """A supervisor with cgroups (if the host allows them), and one without."""
    harness = SupervisorHarness(tmp_path, request.param)
    yield harness
    harness.down()


@pytest.fixture
def auto_harness(tmp_path: Path) -> Iterator[SupervisorHarness]:
    """A supervisor with the best containment that the host offers."""
    harness = SupervisorHarness(tmp_path, "auto")
    yield harness
    harness.down()


@pytest.fixture
def other_harness(tmp_path: Path) -> Iterator[SupervisorHarness]:
    """Another node's supervisor on the same host."""
    root = tmp_path / "other"
    root.mkdir()
    harness = SupervisorHarness(root, "auto")
    yield harness
    harness.down()
