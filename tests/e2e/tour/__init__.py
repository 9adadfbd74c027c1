"""One long test that takes four regions through routing, failures, joining and billing."""

import pytest

_STEPS = ("bill", "capacity", "failures", "joining", "reclaim", "residency", "routing", "tasks")
pytest.register_assert_rewrite(*(f"{__name__}.{step}" for step in _STEPS))
