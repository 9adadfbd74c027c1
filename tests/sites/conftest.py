"""Fixtures for the test bed of sites. `tests/support/sites/__init__.py` shows how to use them."""

from collections.abc import Generator, Iterator
from pathlib import Path

import pytest

from tests.support.sites.deployment import Deployment, deploy
from tests.support.sites.network import Bed, open_bed, why_unavailable

TEST_TIMEOUT_S = 900
"""A test installs and starts several hosts, and may wait for outages to end."""


@pytest.hookimpl(tryfirst=True)
def pytest_itemcollected(item: pytest.Item) -> None:
    """Give these tests `TEST_TIMEOUT_S`, before tests/conftest.py sets its shorter default."""
    if item.get_closest_marker("timeout") is None:
        item.add_marker(pytest.mark.timeout(TEST_TIMEOUT_S))


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if item.path.is_relative_to(Path(__file__).parent) and (reason := why_unavailable()):
            item.add_marker(pytest.mark.skip(reason=reason))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the logs of the hosts to the report of a failure."""
    report = yield
    if report.failed and report.when != "teardown":
        for value in getattr(item, "funcargs", {}).values():
            if isinstance(value, Bed):
                report.sections.extend(value.logs())
    return report


@pytest.fixture
def bed() -> Iterator[Bed]:
    """Return a bed without sites."""
    with open_bed() as bed:
        yield bed


@pytest.fixture(scope="module")
def module_bed() -> Iterator[Bed]:
    """Return a bed that the tests of a module share, to save the time of the setup."""
    with open_bed() as bed:
        yield bed


@pytest.fixture
def deployment(bed: Bed) -> Deployment:
    """Return a running federation, region and node, and a user's laptop, without delay."""
    return deploy(bed)


@pytest.fixture(scope="module")
def module_deployment(module_bed: Bed) -> Deployment:
    """Return a deployment that the tests of a module share. A test must undo its changes."""
    return deploy(module_bed)
