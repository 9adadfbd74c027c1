"""A run starts only after a recent heartbeat acknowledgement shows that it was not fenced."""

from collections.abc import Sequence

import pytest

from edge_agent.domain.events import (
    CancelStaging,
    HeartbeatSent,
    RegionDown,
    RunKey,
    Staged,
    StartProcess,
)
from intertie.model.spec import FileRef
from tests.support.edge_agent import CoreHarness


@pytest.fixture
def staged(agent: CoreHarness) -> Staged:
    """The event that completes the staging of a `stay` run."""
    command = agent.start(files=(FileRef(path="a", sha256="a" * 64, size=1),))
    return Staged(key=RunKey(command.task, command.token), resumed_step=0)


def _launches(effects: Sequence[object]) -> int:
    return sum(isinstance(effect, StartProcess) for effect in effects)


def test_restarted_agent_waits_for_heartbeat_ack_before_starting_runs(agent: CoreHarness) -> None:
    agent.start()
    agent.restart()
    assert _launches(agent.connect_supervisor() + agent.welcome()) == 0
    assert _launches(agent.heartbeat() + agent.heartbeat()) == 1


def test_run_fenced_during_partition_never_starts(agent: CoreHarness, staged: Staged) -> None:
    agent.handle(RegionDown(session=agent.session))
    agent.handle(staged)
    agent.welcome()
    agent.stop(agent.core.store.commands[staged.key])
    agent.heartbeat()
    assert _launches(agent.effects) == 0


def test_stale_heartbeat_ack_does_not_start_runs(agent: CoreHarness, staged: Staged) -> None:
    agent.handle(HeartbeatSent(seq=1, sent_ns=agent.clock.now().boot_ns))
    agent.clock.advance(6)
    assert _launches(agent.handle(staged) + agent.lease(1, 30_000)) == 0
    assert _launches(agent.heartbeat()) == 1


def test_staging_is_cancelled_when_supervisor_is_replaced(
    agent: CoreHarness, staged: Staged
) -> None:
    assert CancelStaging(staged.key) in agent.connect_supervisor(incarnation="k2")
