"""Fixtures for tests in a Debian guest. docs/internals/testing.md explains how to run them."""

import os
from collections.abc import AsyncIterator, Generator, Iterator
from pathlib import Path

import pytest

from tests.support.cluster import RealCluster, User, connect
from tests.support.guest.machine import Guest, GuestError, running_guest
from tests.support.guest.nodes import AGENT_LOGS, GuestNodes, make_empty_cluster

TEST_TIMEOUT_S = 1_800
"""The first test may also build an image and boot it."""


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if item.path.is_relative_to(Path(__file__).parent):
            # A marker on the test would override the timeout that its module sets.
            if item.get_closest_marker("timeout") is None:
                item.add_marker(pytest.mark.timeout(TEST_TIMEOUT_S))
            item.add_marker(pytest.mark.hosts)
            item.add_marker(pytest.mark.skipif(os.geteuid() != 0, reason="the image needs root"))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the guest's logs to the report of a failure."""
    report = yield
    guest = getattr(item, "funcargs", {}).get("guest")
    # The teardown of the last test deletes the guest. An error here would discard all reports.
    if report.failed and isinstance(guest, Guest) and guest.directory.exists():
        report.sections.append(("console of the guest", guest.console(lines=20)))
        script = f"journalctl --no-pager --lines=100 || true; tail --lines=60 {AGENT_LOGS}"
        try:
            logs = guest.run(script, check=False, timeout_s=60).stdout
        except GuestError as problem:
            logs = str(problem)
        report.sections.append(("journal and agent logs of the guest", logs))
    return report


@pytest.fixture(scope="session")
def guest() -> Iterator[Guest]:
    """Return the x86-64 guest with the current sources. A test must undo what it changes there."""
    yield from running_guest(user_mode=False)


@pytest.fixture(scope="module")
def cluster() -> Iterator[RealCluster]:
    """Return a federation on the host, with one region that has no nodes."""
    cluster = make_empty_cluster()
    try:
        cluster.up()
        yield cluster
    finally:
        cluster.end()


@pytest.fixture
def nodes(guest: Guest, cluster: RealCluster) -> Iterator[GuestNodes]:
    """Join nodes that are removed after the test."""
    nodes = GuestNodes(guest, cluster)
    yield nodes
    nodes.remove_all()


@pytest.fixture(scope="module")
def module_nodes(guest: Guest, cluster: RealCluster) -> Iterator[GuestNodes]:
    """Join nodes that the tests of a module share, since a join takes more than a minute."""
    nodes = GuestNodes(guest, cluster)
    yield nodes
    nodes.remove_all()


@pytest.fixture
async def user(cluster: RealCluster, nodes: GuestNodes) -> AsyncIterator[User]:
    """Return a user on the host. Unfinished tasks are cancelled before the nodes are removed."""
    async with connect(cluster) as user:
        yield user
