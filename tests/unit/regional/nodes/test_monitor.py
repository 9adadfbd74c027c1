"""A silent node says what happens next and when; so do its runs, up to whoever submitted them."""

from typing import Any

import pytest

from intertie.model.agent_session import StartRun
from intertie.model.federation_session import RunUpdate
from intertie.model.spec import TaskSpec
from intertie.model.states import WaitReason
from intertie.runtime.effects import Tick
from tests.support.regional import Ask, Region


@pytest.fixture
def silent(linked: Region, ask: Ask) -> tuple[Any, str, StartRun]:
    """A `move` run on a node that became UNKNOWN."""
    task, out = linked.assign(ask.moving())
    (order,) = ask.sent(out, StartRun)
    linked.runs_on("n1", order)
    linked.heartbeat("n1")
    linked.detach("n1")
    return linked, task, order


def _tick(region: Region, ms: int) -> list[object]:
    region.pass_ms(ms)
    return list(region.do(Tick()))


def test_a_move_run_of_a_silent_node_tells_when_its_lease_ends(
    silent: tuple[Any, str, StartRun], ask: Ask
) -> None:
    region, task, _ = silent
    assert region.run(task).wait is None, "a short break is no news"
    out = _tick(region, 3_000)
    (update,) = ask.sent(out, RunUpdate)
    wait = update.wait
    assert (wait.reason, "starts elsewhere" in wait.next) == (WaitReason.STALE, True)
    lease_ms = region.core.timing.agent_lease_over_ms
    assert wait.next_ms - region.now.utc_ms == lease_ms - 3_000
    told, due_ms = region.core.monitor.next_action("n1")
    assert told == "its lease ends: then 1 run goes elsewhere"
    assert due_ms == wait.next_ms


def test_a_run_that_stays_tells_that_only_a_word_moves_it(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    task, out = linked.assign(spec)
    linked.runs_on("n1", ask.sent(out, StartRun)[0])
    linked.detach("n1")
    _tick(linked, 3_000)
    wait = linked.run(task).wait
    assert "vouches" in wait.next
    assert wait.next_ms == 0
    assert "1 run waits" in linked.core.monitor.next_action("n1")[0]


def test_a_node_that_is_back_clears_what_was_told(
    silent: tuple[Any, str, StartRun], ask: Ask
) -> None:
    region, task, order = silent
    _tick(region, 3_000)
    out = region.attach("n1", runs=[order])
    assert ask.sent(out, RunUpdate)[-1].wait is None
    assert region.run(task).wait is None
    assert region.core.monitor.next_action("n1") == ("", 0)


def test_a_run_that_went_elsewhere_waits_for_nothing(
    silent: tuple[Any, str, StartRun], ask: Ask
) -> None:
    region, task, _ = silent
    region.attach("n2")
    _tick(region, 3_000)
    region.renew()
    _tick(region, region.core.timing.agent_lease_over_ms)
    run = region.run(task)
    assert (run.node, run.wait) == ("n2", None)
