"""A federation with a console, and a browser."""

from collections.abc import AsyncIterator, Iterator

import pytest

from tests.support.browser import Browser, open_browser
from tests.support.cluster import RealCluster, make_cluster


@pytest.fixture(scope="module")
def shared_cluster() -> Iterator[RealCluster]:
    """Replaces the federation behind the fixtures `cluster` and `user`."""
    cluster = make_cluster(agents=1)
    del cluster.changes["federation"]["console"]
    try:
        cluster.up(cluster.agents)
        yield cluster
    finally:
        cluster.end()


@pytest.fixture
async def browser() -> AsyncIterator[Browser]:
    async with open_browser() as opened:
        yield opened
