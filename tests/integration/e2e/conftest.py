"""A whole federation of real processes for tests, and a person who uses it.

One federation serves all tests of a pytest process, since a start takes seconds: each test finds
everything running, and what it broke is mended after it. Processes are known by pid, and all are
stopped at the end, also when a test failed.
"""

import os
import shutil
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from intertie.clock import SystemIds
from intertie.sdk.client import Client
from tests.support.cluster import Person, RealCluster, connect, make_cluster


@pytest.fixture(scope="session")
def commit_points() -> Iterator[Path]:
    """Where a file names the commit at which a process of the shared cluster shall end."""
    directory = Path(tempfile.mkdtemp(prefix="it-"))
    yield directory
    shutil.rmtree(directory, ignore_errors=True)


@pytest.fixture(scope="session")
def shared_cluster(commit_points: Path) -> Iterator[RealCluster]:
    cluster = make_cluster()
    paths = [str(Path(__file__).with_name("commit_points")), os.environ.get("PYTHONPATH", "")]
    cluster.processes.environment = {
        "PYTHONPATH": os.pathsep.join(filter(None, paths)),
        "INTERTIE_COMMIT_POINTS": str(commit_points),
    }
    try:
        cluster.up(cluster.agents)
        yield cluster
    finally:
        cluster.end()


@pytest.fixture
def cluster(shared_cluster: RealCluster) -> Iterator[RealCluster]:
    """The federation, all of it running."""
    shared_cluster.heal()
    yield shared_cluster
    shared_cluster.heal()


@pytest.fixture
async def person(cluster: RealCluster) -> AsyncIterator[Person]:
    async with connect(cluster) as person:
        yield person


@pytest.fixture(scope="session")
def new_cluster() -> Iterator[Callable[[], RealCluster]]:
    """Makes federations of a test's own, not started yet."""
    made: list[RealCluster] = []

    def make() -> RealCluster:
        made.append(make_cluster(agents=1))
        return made[-1]

    yield make
    for cluster in made:
        cluster.end()


@pytest.fixture(scope="session")
def make_federation() -> Callable[[Path], RealCluster]:
    """Makes a federation below a directory, not started yet; the test ends it."""
    return RealCluster


@pytest.fixture
def person_like() -> Callable[[Client], Person]:
    """A person that uses a client of the test's own."""
    return Person


@pytest.fixture
def person_of() -> Callable[[RealCluster], Any]:
    """The user of another federation than the shared one."""
    return connect


@pytest.fixture(scope="session")
def ids() -> SystemIds:
    return SystemIds()


@pytest.fixture
def lives(cluster: RealCluster) -> Path:
    """A witness file that every task may append to."""
    path = cluster.layout.root / "lives"
    path.write_bytes(b"")
    path.chmod(0o666)
    return path


@pytest.fixture(scope="session")
def caller_cluster() -> Iterator[RealCluster]:
    """A second shared federation, whose tasks run as the user who runs the tests."""
    cluster = make_cluster()
    cluster.per_task_users = False
    try:
        cluster.up(cluster.agents)
        yield cluster
    finally:
        cluster.end()


@pytest.fixture(params=["per-task-user", "caller"])
def each_cluster(request: pytest.FixtureRequest) -> RealCluster:
    """Run a test twice: with a user ID per task, and with tasks run as the caller."""
    per_task = request.param == "per-task-user"
    if per_task and os.geteuid() != 0:
        pytest.skip("only root can give each task its own user ID")
    cluster: RealCluster = request.getfixturevalue("cluster" if per_task else "caller_cluster")
    cluster.heal()
    return cluster


@pytest.fixture
async def each_person(each_cluster: RealCluster) -> AsyncIterator[Person]:
    """The user of `each_cluster`."""
    async with connect(each_cluster) as person:
        yield person
