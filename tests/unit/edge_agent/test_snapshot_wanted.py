"""Snapshots ahead of the interval are not lost, and obey the token bucket."""

import pytest

from edge_agent.domain.events import (
    Event,
    SavedCheckpoint,
    SnapshotTaken,
    SnapshotWanted,
    TakeSnapshot,
)
from serverlib.model.agent_session import CheckpointOffer, CheckpointVerdict
from serverlib.runtime.effects import Tick
from tests.support.edge_agent import CoreHarness, key_of

DISK = 1 << 30


class Running:
    """A run whose first request is in progress. Methods return `is_forced` of the new requests."""

    def __init__(self, agent: CoreHarness) -> None:
        self._agent = agent
        command = agent.start(checkpoint_interval_ms=600_000, disk=DISK)
        agent.connect_supervisor(agent.process(command, running=True))
        self.key = key_of(command)

    def handle(self, event: Event | Tick) -> list[bool]:
        return [
            each.is_forced for each in self._agent.handle(event) if isinstance(each, TakeSnapshot)
        ]

    def want(self, *, is_forced: bool = True) -> list[bool]:
        return self.handle(SnapshotWanted(self.key, is_forced))

    def upload(self, step: int, size: int = 1, *, is_forced: bool = True) -> None:
        saved = SavedCheckpoint(step=step, manifest=f"{step:064x}", size=size, written_ns=0)
        assert not self.handle(SnapshotTaken(key=self.key, saved=saved, is_forced=is_forced))

    def commit(self, step: int) -> list[bool]:
        verdict = CheckpointVerdict(
            task=self.key.task, token=self.key.token, step=step, committed=True
        )
        return [
            each.is_forced
            for each in self._agent.receive(verdict)
            if isinstance(each, TakeSnapshot)
        ]

    def wait(self, seconds: float) -> list[bool]:
        self._agent.clock.advance(seconds)
        return self.handle(Tick())


@pytest.mark.parametrize("is_forced", [False, True])
def test_a_request_waits_for_the_pending_verdict(agent: CoreHarness, is_forced: bool) -> None:
    run = Running(agent)
    run.upload(1, is_forced=False)
    assert not run.want(is_forced=is_forced)
    assert not run.want(is_forced=False)
    assert run.commit(1) == [is_forced]


def test_a_forced_request_replaces_only_an_ordinary_one(agent: CoreHarness) -> None:
    run = Running(agent)
    assert not run.want(is_forced=False)
    assert run.want() == [True]
    run.upload(1, is_forced=False)
    assert not any(isinstance(each, CheckpointOffer) for each in agent.sent)
    assert not run.want()
    run.upload(1)
    assert run.commit(1) == [True]


def test_the_replaced_request_continues_if_nothing_was_saved(agent: CoreHarness) -> None:
    run = Running(agent)
    run.want()
    assert run.handle(SnapshotTaken(key=run.key, saved=None, is_forced=True)) == [False]


def test_the_interval_counts_from_the_last_snapshot(agent: CoreHarness) -> None:
    run = Running(agent)
    for step in range(1, 5):
        assert run.want() == [True]
        run.upload(step)
        assert not run.commit(step)
        assert not run.wait(100)
    assert not run.wait(499)
    assert run.wait(2) == [False]


def test_the_token_bucket_delays_forced_snapshots(agent: CoreHarness) -> None:
    run = Running(agent)
    for step in range(1, 8):
        assert run.want() == [True]
        run.upload(step, DISK)
        run.commit(step)
    assert not run.want()
    assert not run.wait(599)
    assert run.wait(2) == [True]
