"""Fixtures for the wire tests."""

from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import strategies as st

from tests.support.wire import values_of


@pytest.fixture(scope="session")
def values() -> Callable[[Any], st.SearchStrategy[Any]]:
    """Return the Hypothesis strategy for a value class."""
    return values_of
