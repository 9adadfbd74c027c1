"""A run's `resources.disk` bounds its snapshots, however short its checkpoint interval is."""

import pytest

from edge_agent.domain.events import RunKey, SavedCheckpoint, SnapshotTaken, TakeSnapshot
from intertie.model.agent_session import CheckpointVerdict
from intertie.runtime.effects import Tick
from tests.support.edge_agent import CoreHarness

DISK = 1 << 30


@pytest.mark.parametrize(("size", "expected"), [(DISK, 7), (DISK // 100, 20)])
def test_only_large_snapshots_are_delayed(agent: CoreHarness, size: int, expected: int) -> None:
    command = agent.start(checkpoint_interval_ms=100, disk=DISK)
    agent.connect_supervisor(agent.process(command, running=True))
    task, token = command.task, command.token

    def is_requested_after(seconds: float) -> bool:
        agent.clock.advance(seconds)
        return any(isinstance(effect, TakeSnapshot) for effect in agent.handle(Tick()))

    for step in range(1, 21):
        saved = SavedCheckpoint(step=step, manifest=f"{step:064x}", size=size, written_ns=0)
        agent.handle(SnapshotTaken(key=RunKey(task, token), saved=saved))
        agent.receive(CheckpointVerdict(task=task, token=token, step=step, committed=True))
        if not is_requested_after(0.2):
            assert is_requested_after(600)
            break
    assert step == expected
