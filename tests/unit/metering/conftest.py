"""Builders for metering tests: keys, a small honest log, and the worked vector."""

import json
from collections.abc import Callable
from typing import Any

import pytest

from tests.support.metering import DATA, World


@pytest.fixture(scope="session")
def vector() -> dict[str, Any]:
    """The worked vector: seeds, leaves and every byte that must come of them."""
    loaded: dict[str, Any] = json.loads((DATA / "worked_vector.json").read_text())
    return loaded


@pytest.fixture
def world() -> World:
    """A fresh log."""
    return World()


@pytest.fixture(scope="session")
def make_world() -> Callable[[], World]:
    """Makes fresh logs, for properties that need one for each example."""
    return World
