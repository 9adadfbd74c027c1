"""A core without a shell: rows kept as a store keeps them, effects sorted, time under control."""

from collections.abc import Callable

import pytest

from tests.support.edge_agent import Desk


@pytest.fixture
def desk() -> Desk:
    return Desk().ready()


@pytest.fixture
def bare_desk() -> Desk:
    """Neither supervisor nor region yet."""
    return Desk()


@pytest.fixture(scope="session")
def make_desk() -> Callable[[], Desk]:
    """For properties: a fresh one for each example."""
    return lambda: Desk().ready()
