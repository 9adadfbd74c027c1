"""Fixtures for the unit tests of the federation."""

import pytest

from tests.support.federation import Room


@pytest.fixture
def room() -> Room:
    return Room()
