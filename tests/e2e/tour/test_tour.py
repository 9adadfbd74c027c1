"""Real tasks on four regions: routing, failures, joining, a reclaim and a verified bill.

Some steps overlap to save time: while the lease of the killed region expires, another region joins
and runs tasks.
"""

import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from devcluster.cluster import Cluster
from devcluster.plan import read_plan
from devcluster.readiness import wait_ready
from intertie.sdk.client import Client
from tests.e2e.tour import bill, capacity, failures, joining, reclaim, residency, routing, tasks
from tests.e2e.tour.context import WEST, Tour
from tests.e2e.tour.examples import load_examples
from tests.support.examples import EXAMPLES
from tests.support.plans import with_deferred

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(900)]


@pytest.fixture
def four_regions() -> Iterator[Cluster]:
    """The federation of `examples/regions.toml`, which the region `WEST` has not joined yet."""
    root = Path(tempfile.mkdtemp(prefix="it-"))
    root.chmod(0o711)  # Tasks may run as other users.
    cluster = Cluster(root)
    try:
        cluster.up(plan=with_deferred(read_plan(EXAMPLES / "regions.toml"), WEST))
        wait_ready(cluster)
        yield cluster
    finally:
        cluster.down()
        shutil.rmtree(root, ignore_errors=True)


async def test_tasks_are_routed_survive_failures_and_are_billed(four_regions: Cluster) -> None:
    async with Client.from_context("dev", config=four_regions.layout.context_file) as client:
        tour = Tour(four_regions, client, EXAMPLES, load_examples(EXAMPLES))
        await residency.wait_for_regions(tour)
        await residency.check_residency(tour)
        await capacity.spill(tour)
        await tasks.submit(tour)
        await failures.kill_node(tour)
        await failures.kill_servers(tour)
        lost = await failures.kill_region(tour)
        await joining.join(tour)
        await routing.cost(tour)
        await reclaim.reclaim(tour)
        await routing.distance(tour)
        await routing.policy(tour)
        await failures.check_region_recovery(tour, lost)
        await tasks.results(tour)
    await bill.verify_billing(four_regions, tour.tasks)
