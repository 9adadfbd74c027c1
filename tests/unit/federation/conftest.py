"""The federation's core under a fake clock: events in, instructions out, no event loop."""

from collections.abc import Callable
from typing import Any

import pytest

from intertie.model.pool import NodeClass
from intertie.model.spec import TaskSpec
from tests.support.federation import Room, make_class, make_spec, one, sends, some


@pytest.fixture
def room() -> Room:
    return Room()


@pytest.fixture
def make_room() -> Callable[..., Room]:
    return Room


@pytest.fixture
def spec() -> Callable[..., TaskSpec]:
    return make_spec


@pytest.fixture
def node_class() -> Callable[..., NodeClass]:
    return make_class


@pytest.fixture
def pick() -> Any:
    """Selects effects: `pick.one`, `pick.some`, `pick.sends`."""

    class Pick:
        one = staticmethod(one)
        some = staticmethod(some)
        sends = staticmethod(sends)

    return Pick
