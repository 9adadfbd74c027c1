"""Coalescing of the run updates in one commit."""

from intertie.model.run_update import RunUpdate
from intertie.model.states import Outcome, RunState
from intertie.model.token import Epoch, Token
from regional.adapters.coalesce import coalesce_run_updates
from regional.domain.effects import ToFederation
from serverlib.model.federation_session import AssignAck

EPOCH = Epoch(1, 1)


def update(task: str, state: RunState, revision: int, session: int = 1) -> ToFederation:
    outcome = Outcome.SUCCEEDED if state is RunState.ENDED else None
    message = RunUpdate(
        task=task, token=Token(EPOCH, 1), revision=revision, state=state, outcome=outcome
    )
    return ToFederation(session_id=session, message=message)


def test_later_update_supersedes_earlier_stages() -> None:
    ack = ToFederation(session_id=1, message=AssignAck(task="a", epoch=EPOCH, accepted=True))
    stages = [RunState.QUEUED, RunState.STAGING, RunState.STARTING]
    updates = [update("a", state, n) for n, state in enumerate(stages)]
    other = update("b", RunState.STAGING, 7)
    assert coalesce_run_updates([ack, *updates[:2], other, updates[2]]) == [ack, other, updates[2]]


def test_running_stopping_and_ended_are_always_sent() -> None:
    states = [RunState.STARTING, RunState.RUNNING, RunState.STOPPING, RunState.ENDED]
    updates = [update("a", state, n) for n, state in enumerate(states)]
    assert coalesce_run_updates(updates) == updates[1:]


def test_sessions_are_coalesced_separately() -> None:
    updates = [
        update("a", RunState.STAGING, 1, session=1),
        update("a", RunState.STARTING, 2, session=2),
    ]
    assert coalesce_run_updates(updates) == updates
