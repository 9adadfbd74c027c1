"""Logs with a past, written as services write them, and read back as an export."""

import pytest

from tests.support.audit import Past


@pytest.fixture
def past() -> Past:
    return Past()
