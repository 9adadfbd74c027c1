"""A deliberately dumb router: loops and comparisons, no classes, columns or caches.

It is written from routing.md and tasks.md, and shares no code with the router but the values.
"""

from collections.abc import Callable
from typing import Any

import pytest

from tests.support.federation_routing import (
    Past,
    Region,
    World,
    failing,
    lost,
    safe,
    weight,
)


@pytest.fixture
def dumb() -> Any:
    """The dumb router: `failing`, `weight`, `lost` and `safe`, and its values."""

    class Dumb:
        World = World
        Region = Region
        Past = Past
        failing: Callable[..., set[str]] = staticmethod(failing)
        weight: Callable[..., float] = staticmethod(weight)
        lost: Callable[..., float] = staticmethod(lost)
        safe: Callable[..., set[str]] = staticmethod(safe)

    return Dumb
