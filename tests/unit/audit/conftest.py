"""Fixtures for the audit tests."""

import pytest

from tests.support.audit import LogHistory


@pytest.fixture
def history() -> LogHistory:
    return LogHistory()
