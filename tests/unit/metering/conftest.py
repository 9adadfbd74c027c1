"""Fixtures for the metering tests."""

import json
from typing import Any

import pytest

from tests.support.metering import DATA, LogBuilder


@pytest.fixture(scope="session")
def vector() -> dict[str, Any]:
    """The golden vector: seeds, leaves and all expected encodings."""
    loaded: dict[str, Any] = json.loads((DATA / "worked_vector.json").read_text())
    return loaded


@pytest.fixture
def builder() -> LogBuilder:
    """A fresh log."""
    return LogBuilder()
