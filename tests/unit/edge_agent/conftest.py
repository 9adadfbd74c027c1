"""Fixtures for tests of the agent's core."""

import pytest

from tests.support.edge_agent import CoreHarness


@pytest.fixture
def agent() -> CoreHarness:
    return CoreHarness().ready()


@pytest.fixture
def offline_agent() -> CoreHarness:
    """A core that is not yet connected to a supervisor or a region."""
    return CoreHarness()
