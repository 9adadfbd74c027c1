"""A run begins only while its region would have said that it was given up (safety.md)."""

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
from tests.support.edge_agent import Desk


@pytest.fixture
def staged(desk: Desk) -> Staged:
    """What will end the staging of a `stay` run."""
    order = desk.start(files=(FileRef(path="a", sha256="a" * 64, size=1),))
    return Staged(key=RunKey(order.task, order.token), resumed_step=0)


def _launches(effects: list[object]) -> int:
    return sum(isinstance(effect, StartProcess) for effect in effects)


def test_a_restarted_link_begins_nothing_before_a_heartbeat_is_answered(desk: Desk) -> None:
    desk.start()
    desk.restart()
    assert _launches(desk.supervisor() + desk.welcome()) == 0
    assert _launches(desk.heartbeat() + desk.heartbeat()) == 1


def test_a_run_that_was_given_up_behind_a_cut_never_begins(desk: Desk, staged: Staged) -> None:
    desk.tell(RegionDown(session=desk.link))
    desk.tell(staged)
    desk.welcome()
    desk.stop(desk.core.store.commands[staged.key])
    desk.heartbeat()
    assert _launches(desk.outward) == 0


def test_an_answer_that_waited_for_a_frozen_link_begins_nothing(desk: Desk, staged: Staged) -> None:
    desk.tell(HeartbeatSent(seq=1, sent_ns=desk.clock.now().boot_ns))
    desk.clock.advance(6)
    assert _launches(desk.tell(staged) + desk.lease(1, 30_000)) == 0
    assert _launches(desk.heartbeat()) == 1


def test_staging_is_abandoned_when_another_supervisor_answers(desk: Desk, staged: Staged) -> None:
    assert CancelStaging(staged.key) in desk.supervisor(incarnation="k2")
