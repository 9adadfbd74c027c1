"""Values of every class that travels, made by hypothesis from the same hints as the mappers."""

from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import strategies as st

from tests.support.wire import values_of


@pytest.fixture(scope="session")
def values() -> Callable[[Any], st.SearchStrategy[Any]]:
    """The strategy of a class."""
    return values_of
