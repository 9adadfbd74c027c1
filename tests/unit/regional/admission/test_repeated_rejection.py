"""A repeated assignment that now fails verification gets its original answer."""

from intertie.model.spec import RunSpec, TaskSpec
from intertie.model.token import Epoch
from regional.domain.events import AssignRefused
from serverlib.model.agent_session import StartRun
from serverlib.model.federation_session import AssignAck, Assignment
from tests.support.regional import (
    Region,
    sent,
)

PLAIN = TaskSpec(run=RunSpec(command=("true",)))


def assignment(task: str) -> Assignment:
    return Assignment(
        task=task,
        epoch=Epoch(1, 1),
        shard=3,
        shard_epoch=1,
        offer="",
        variant=-1,
        local_retries=2,
        index=0,
        spec=b"",
        principal="p",
        payer="vision",
    )


def refused(session_id: int, task: str) -> AssignRefused:
    return AssignRefused(
        session_id=session_id,
        assignment=assignment(task),
        reason="GRANT_INVALID",
        message="it is over",
    )


def test_live_run_is_not_rejected_when_its_grant_has_expired(connected: Region) -> None:
    task, out = connected.assign(PLAIN)
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    out = connected.handle(refused(connected.session_id, task))
    assert [ack.accepted for ack in sent(out, AssignAck)] == [True]


def test_rejection_for_a_replaced_session_is_not_sent(connected: Region) -> None:
    task = "projects/vision/tasks/03-01890000-0000-7000-8000-000000000001"
    assert not sent(connected.handle(refused(connected.session_id - 99, task)), AssignAck)
