"""The federation tolerates a region's clock skew of nine minutes and refuses eleven."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial

import pytest

from intertie.base.clock import SystemClock
from intertie.model.states import TaskState
from intertie.sdk.client import Client
from regional.app import Application as Region
from regional.config import Config as RegionConfig
from serverlib.config import load
from tests.support.cluster import RealCluster, User, count_metric
from tests.support.waiting import eventually

MINUTE_MS = 60_000


@pytest.fixture(scope="module")
def own_cluster(new_cluster: Callable[[], RealCluster]) -> RealCluster:
    """Start a private federation, because these tests change its region's clock."""
    cluster = new_cluster()
    cluster.up(1)
    return cluster


@pytest.fixture
async def region(own_cluster: RealCluster) -> AsyncIterator[Callable[[int], Awaitable[Region]]]:
    """Return a function that runs the region in this process, with a clock offset in minutes."""
    own_cluster.processes.stop("region")
    created: list[Region] = []

    async def run(minutes: int) -> Region:
        config = load(RegionConfig, file=own_cluster.layout.config("region"))
        created.append(Region(config, clock=SystemClock(minutes * MINUTE_MS)))
        await created[-1].start()
        return created[-1]

    yield run
    for region in created:
        await region.stop()


def skews(own_cluster: RealCluster) -> float:
    """Return how often the federation refused a call because of clock skew."""
    return count_metric(own_cluster.description.federation.telemetry, "CLOCK_SKEW")


async def _refused_since(own_cluster: RealCluster, before: float) -> bool:
    return await asyncio.to_thread(skews, own_cluster) > before


@pytest.mark.parametrize("minutes", [9, -9])
@pytest.mark.heavy
async def test_region_with_nine_minutes_of_skew_runs_tasks(
    own_cluster: RealCluster, region: Callable[[int], Awaitable[Region]], minutes: int
) -> None:
    await region(minutes)
    # `connect` would wait for the region's own process.
    async with Client.from_context("dev", config=own_cluster.layout.context_file) as client:
        user = User(client)
        ended = await user.wait(await user.submit("true"))
    assert ended.state is TaskState.SUCCEEDED


@pytest.mark.parametrize("minutes", [11, -11])
@pytest.mark.heavy
async def test_region_with_eleven_minutes_of_skew_is_refused(
    own_cluster: RealCluster, region: Callable[[int], Awaitable[Region]], minutes: int
) -> None:
    before = await asyncio.to_thread(skews, own_cluster)
    await region(minutes)
    await eventually(partial(_refused_since, own_cluster, before), every_s=0.1, what="a refusal")
