"""The supervisor accepts every stop request that the agent sends."""

import pytest

from edge_agent.domain.events import RunKey, StopProcess
from edge_agent.drivers.translate import stop_fields
from edge_agent.supervisor.spec import read_stop
from intertie.model.token import Epoch, Token


@pytest.mark.parametrize(
    ("reason", "expected"),
    [("enough", "enough"), ("a\0b", "a\ufffdb"), ("x" * 1_000, "x" * 200), ("", "1")],
    ids=["plain", "nul", "long", "empty"],
)
def test_stop_is_accepted_with_any_reason(reason: str, expected: str) -> None:
    key = RunKey("projects/demo/tasks/a", Token(Epoch(1, 1), 0))
    request = StopProcess(key=key, n=1, reason=reason, notice_ms=0)
    assert read_stop(stop_fields(request)).reason == expected
