"""These tests use the test bed of sites, with its fixtures and its reports."""

import pytest

from tests.sites.conftest import bed, pytest_runtest_makereport
from tests.support.sites.network import why_unavailable

__all__ = ["bed", "pytest_runtest_makereport"]


@pytest.fixture(scope="session")
def has_test_bed() -> None:
    if reason := why_unavailable():
        pytest.skip(reason)
