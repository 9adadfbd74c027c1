"""A reloaded core must allow for processes that the discarded core started."""

from edge_agent.domain.events import (
    IdleChanged,
    RunKey,
    SnapshotBlocked,
    SnapshotTaken,
    StartProcess,
    StopProcess,
    TakeSnapshot,
)
from intertie.model.run_conditions import ConditionKind, RunCondition
from intertie.model.states import Outcome, RunState
from serverlib.model.evidence import Evidence
from serverlib.runtime.effects import Tick
from tests.support.edge_agent import CoreHarness


def test_end_is_not_reported_before_supervisor_connects(agent: CoreHarness) -> None:
    command = agent.start()
    agent.restart()
    agent.attach()
    agent.stop(command, Outcome.SUPERSEDED)
    assert RunState.ENDED not in [update.state for update in agent.updates(command)]
    out = agent.connect_supervisor(agent.process(command, running=True))
    assert [effect.key.token for effect in out if isinstance(effect, StopProcess)] == [
        command.token
    ]


def test_stale_snapshot_result_schedules_new_snapshot(agent: CoreHarness) -> None:
    """Queued events survive a failed commit, but the core that requested them does not."""
    command = agent.start(checkpoint_interval_ms=1_000)
    agent.connect_supervisor(agent.process(command, running=True))
    agent.restart()
    agent.connect_supervisor(agent.process(command, running=True))
    agent.attach()
    agent.handle(SnapshotTaken(key=RunKey(command.task, command.token), saved=None))
    agent.clock.advance(1.5)
    out = agent.handle(Tick())
    assert any(isinstance(effect, TakeSnapshot) for effect in out), "no new snapshot was requested"


def test_run_assigned_to_earlier_supervisor_does_not_start(agent: CoreHarness) -> None:
    command = agent.start()
    agent.restart()
    assert not any(
        isinstance(effect, StartProcess) for effect in agent.connect_supervisor(incarnation="k2")
    )
    agent.attach()
    assert agent.updates(command)[-1].evidence == {Evidence.LOST: "1"}


def test_conditions_survive_a_restart_and_are_cleared_one_by_one(agent: CoreHarness) -> None:
    command = agent.start(checkpoint_interval_ms=1_000)
    key = RunKey(command.task, command.token)
    agent.connect_supervisor(agent.process(command, running=True))
    agent.handle(SnapshotBlocked(key=key, reason="disk full"))
    agent.handle(IdleChanged(key=key, is_idle=True))
    agent.restart()
    agent.connect_supervisor(agent.process(command, running=True))
    agent.attach()
    agent.handle(IdleChanged(key=key, is_idle=False))
    failing = RunCondition(kind=ConditionKind.CHECKPOINT_FAILING, detail="disk full")
    assert agent.updates(command)[-1].conditions == (failing,)
