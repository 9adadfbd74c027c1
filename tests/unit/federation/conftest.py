"""Fixtures for the unit tests of the federation."""

import pytest

from tests.support.federation import CoreHarness


@pytest.fixture
def harness() -> CoreHarness:
    return CoreHarness()
