"""The retry hint for a submission that received no response."""

import asyncio

import pytest

from intertie.cli.tasks.request_ids import new_request_id, retry_hint
from intertie.errors import Reason, error, invalid


@pytest.mark.parametrize(
    ("end", "is_in_doubt"),
    [
        (error(Reason.UNREACHABLE, "No answer."), True),
        (error(Reason.DEADLINE_EXCEEDED, "Too late."), True),
        (asyncio.CancelledError(), True),
        (invalid("run", "is missing"), False),
    ],
    ids=["unreachable", "late", "interrupted", "refused"],
)
def test_request_id_is_printed_if_outcome_is_unknown(
    capsys: pytest.CaptureFixture[str], end: BaseException, is_in_doubt: bool
) -> None:
    request_id = new_request_id()
    with pytest.raises(type(end)), retry_hint(request_id):
        raise end
    assert (f"--request-id {request_id}" in capsys.readouterr().err) is is_in_doubt
