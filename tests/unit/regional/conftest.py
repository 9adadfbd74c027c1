"""A region's core without any shell: events in, the list of instructions out."""

from collections.abc import Callable

import pytest

from intertie.model.spec import RunSpec, TaskSpec
from intertie.ports import Now
from regional.domain.core import RegionCore
from tests.support.regional import SITE, START_MS, START_NS, TIMING, Ask, Region


@pytest.fixture
def ask() -> Ask:
    return Ask()


@pytest.fixture
def make_region() -> Callable[[], Region]:
    """Makes regions without links."""

    def make() -> Region:
        now = Now(START_NS, "boot", START_MS)
        return Region(RegionCore([], now, site=SITE, timing=TIMING))

    return make


@pytest.fixture
def region(make_region: Callable[[], Region]) -> Region:
    """A region without links."""
    return make_region()


@pytest.fixture
def linked(region: Region) -> Region:
    """A region with a lease and one node."""
    region.attach_upward()
    region.attach("n1")
    return region


@pytest.fixture
def spec() -> TaskSpec:
    return TaskSpec(run=RunSpec(command=("true",)))
