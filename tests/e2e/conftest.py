"""Federations of real processes for end-to-end tests.

A start takes seconds, so the tests of one pytest process share a federation. Processes that a test
killed or froze are restored before the next one.
"""

import os
import shutil
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path

import pytest

from intertie.base.clock import SystemIds
from tests.support.cluster import SHORT_LEASES, RealCluster, User, connect, make_cluster
from tests.support.process_log import create_process_log

CALLER_MARKS = [pytest.mark.heavy] if os.geteuid() == 0 else []
"""Without root, tasks can only run as the caller, so `make test` needs that case."""


@pytest.fixture(scope="session")
def commit_points() -> Iterator[Path]:
    """Return the directory for the trigger files of `commit_points/crash_point.py`."""
    directory = Path(tempfile.mkdtemp(prefix="it-"))
    yield directory
    shutil.rmtree(directory, ignore_errors=True)


@pytest.fixture(scope="package")
def shared_cluster() -> Iterator[RealCluster]:
    """The federation of most tests: one region with two nodes."""
    yield from _running(make_cluster())


@pytest.fixture(scope="package")
def short_lease_cluster(commit_points: Path) -> Iterator[RealCluster]:
    """The federation of tests with the mark `short_leases`. It can also crash at a commit."""
    cluster = make_cluster()
    cluster.leases = SHORT_LEASES
    paths = [str(Path(__file__).with_name("commit_points")), os.environ.get("PYTHONPATH", "")]
    cluster.processes.environment = {
        "PYTHONPATH": os.pathsep.join(filter(None, paths)),
        "INTERTIE_COMMIT_POINTS": str(commit_points),
    }
    yield from _running(cluster)


def _running(cluster: RealCluster) -> Iterator[RealCluster]:
    try:
        cluster.up(cluster.agents)
        yield cluster
    finally:
        cluster.end()


@pytest.fixture
def cluster(request: pytest.FixtureRequest, has_short_leases: bool) -> RealCluster:
    """Return a shared federation that is ready."""
    name = "short_lease_cluster" if has_short_leases else "shared_cluster"
    shared: RealCluster = request.getfixturevalue(name)
    shared.heal()
    return shared


@pytest.fixture
async def user(cluster: RealCluster) -> AsyncIterator[User]:
    async with connect(cluster) as user:
        yield user


@pytest.fixture(scope="module")
def new_cluster() -> Iterator[Callable[[], RealCluster]]:
    """Return a factory for private federations, which the test starts itself."""
    created: list[RealCluster] = []

    def make() -> RealCluster:
        created.append(make_cluster(agents=1))
        return created[-1]

    yield make
    for cluster in created:
        cluster.end()


@pytest.fixture(scope="session")
def ids() -> SystemIds:
    return SystemIds()


@pytest.fixture
def liveness_file(cluster: RealCluster) -> Path:
    """Return a file in which tasks record when their processes are alive."""
    return create_process_log(cluster.layout.root)


@pytest.fixture(scope="package")
def caller_cluster() -> Iterator[RealCluster]:
    """A second shared federation, whose tasks run as the user who runs the tests."""
    cluster = make_cluster()
    cluster.per_task_users = False
    yield from _running(cluster)


@pytest.fixture(params=["per-task-user", pytest.param("caller", marks=CALLER_MARKS)])
def each_cluster(request: pytest.FixtureRequest) -> RealCluster:
    """Run a test twice: with a user ID per task, and with tasks run as the caller."""
    per_task = request.param == "per-task-user"
    if per_task and os.geteuid() != 0:
        pytest.skip("only root can give each task its own user ID")
    cluster: RealCluster = request.getfixturevalue("cluster" if per_task else "caller_cluster")
    cluster.heal()
    return cluster


@pytest.fixture
async def each_user(each_cluster: RealCluster) -> AsyncIterator[User]:
    """The user of `each_cluster`."""
    async with connect(each_cluster) as user:
        yield user
