"""A node cannot make a run update too large for the federation session."""

import pytest

from intertie.base.values import changed
from intertie.errors import PeerError
from intertie.model.report_limits import within_limits
from intertie.model.run_update import RunUpdate
from intertie.model.states import Outcome, RunState
from intertie.model.task import OutputTree, StoredFile
from intertie.model.token import Epoch, Token
from intertie.model.validate.limits import MAX_GANG
from regional.domain.runs.classify import classify
from regional.server.agent.validation import check_message
from serverlib.model.agent_session import AgentRunUpdate
from serverlib.wire.counts import check_value_count
from serverlib.wire.federation_session import region_message_to_pb
from tests.support.dishonest_region import failed_with

TASK = "projects/p1/tasks/07-01a22e89-65ab-704c-b12f-be4a9bae32c3"
END = AgentRunUpdate(task=TASK, token=Token(Epoch(1, 1), 1), state=RunState.ENDED)


@pytest.mark.parametrize("name", ["staging", "output", "residency", "errno"])
def test_long_evidence_is_truncated(name: str) -> None:
    update = changed(END, evidence={name: "x" * 3_000_000})
    assert len(classify(update, None, federation_was_down=False).message) < 3_000


@pytest.mark.parametrize(("path", "pieces"), [("stdout", 1_001), ("other", 1)])
def test_invalid_log_lists_are_rejected(path: str, pieces: int) -> None:
    logs = (StoredFile(path=path, sha256="a" * 64, size=1),) * pieces
    with pytest.raises(PeerError, match=r"run_update\.logs"):
        check_message(changed(END, logs=logs))


def test_the_report_of_the_largest_gang_fits_into_one_message() -> None:
    """The region would otherwise resend it for ever."""
    fields = failed_with("x" * 4_000, failures=MAX_GANG * 8)
    outputs = tuple(OutputTree(rank=n, sha256="a" * 64, size=1) for n in range(20_000))
    update = RunUpdate(task=TASK, token=END.token, revision=1, state=RunState.ENDED, **fields)
    fitted = within_limits(changed(update, outcome=Outcome.SUCCEEDED, outputs=outputs))
    check_value_count(message := region_message_to_pb(fitted))
    assert message.ByteSize() < 256 << 10
    assert (fitted.outcome, fitted.outputs) == (Outcome.FAILED, ())
    assert within_limits(fitted) == fitted, "the federation shortens it no further"
