"""A node cannot make a run update too large for the federation session."""

import pytest

from intertie.errors import PeerError
from intertie.model.agent_session import AgentRunUpdate
from intertie.model.states import RunState
from intertie.model.task import StoredFile
from intertie.model.token import Epoch, Token
from intertie.values import changed
from regional.domain.runs.classify import classify
from regional.server.agent.validation import check_message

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
