"""A core that was discarded may have launched what the next one does not know of."""

from edge_agent.domain.events import RunKey, SnapshotTaken, StartProcess, StopProcess, TakeSnapshot
from intertie.model.states import Outcome, RunState
from intertie.runtime.effects import Tick
from tests.support.edge_agent import Desk


def test_no_end_is_told_before_the_supervisor_was_asked(desk: Desk) -> None:
    order = desk.start()
    desk.restart()
    desk.attach()
    desk.stop(order, Outcome.SUPERSEDED)
    assert RunState.ENDED not in [update.state for update in desk.updates(order)]
    out = desk.supervisor(desk.process(order, running=True))
    assert [effect.key.token for effect in out if isinstance(effect, StopProcess)] == [order.token]


def test_an_answer_to_the_core_before_is_none_to_this_one(desk: Desk) -> None:
    """Events that wait outlive a failed commit; the core that asked for them does not."""
    order = desk.start(checkpoint_interval_ms=1_000)
    desk.supervisor(desk.process(order, running=True))
    desk.restart()
    desk.supervisor(desk.process(order, running=True))
    desk.attach()
    desk.tell(SnapshotTaken(key=RunKey(order.task, order.token), saved=None))
    desk.clock.advance(1.5)
    out = desk.tell(Tick())
    assert any(isinstance(effect, TakeSnapshot) for effect in out), "it looks by itself"


def test_what_was_ordered_under_an_earlier_supervisor_does_not_begin(desk: Desk) -> None:
    order = desk.start()
    desk.restart()
    assert not any(isinstance(effect, StartProcess) for effect in desk.supervisor(incarnation="k2"))
    desk.attach()
    assert desk.updates(order)[-1].evidence == {"lost": "1"}
