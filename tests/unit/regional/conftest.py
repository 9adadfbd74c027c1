"""Fixtures for tests of the region's core."""

import pytest

from intertie.model.spec import RunSpec, TaskSpec
from tests.support.regional import Region, new_region


@pytest.fixture
def region() -> Region:
    """A region without any sessions."""
    return new_region()


@pytest.fixture
def connected(region: Region) -> Region:
    """A region with a federation lease and one node, n1."""
    region.connect_federation()
    region.attach("n1")
    return region


@pytest.fixture
def spec() -> TaskSpec:
    return TaskSpec(run=RunSpec(command=("true",)))
