"""Fixtures for tests of a real regional scheduler."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from intertie.model.spec import RunSpec, TaskSpec, Tolerance
from intertie.model.states import OnDisconnect
from tests.support.regional_harness import RegionHarness, open_harness


@pytest.fixture
async def harness(tmp_path: Path, has_short_leases: bool) -> AsyncIterator[RegionHarness]:
    async with open_harness(tmp_path, has_short_leases=has_short_leases) as created:
        yield created


@pytest.fixture
def spec() -> TaskSpec:
    return TaskSpec(run=RunSpec(command=("true",)))


@pytest.fixture
def moving() -> TaskSpec:
    tolerance = Tolerance(on_disconnect=OnDisconnect.MOVE, move_after=1_000)
    return TaskSpec(run=RunSpec(command=("train",)), tolerance=tolerance)
