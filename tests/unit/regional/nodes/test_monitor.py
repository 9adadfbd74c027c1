"""An unreachable node and its runs report what will happen next, and when."""

import pytest

from intertie.model.run_update import RunUpdate
from intertie.model.spec import TaskSpec
from intertie.model.states import WaitReason
from serverlib.model.agent_session import StartRun
from serverlib.runtime.effects import Tick
from tests.support.regional import Region, move_spec, present, sent


@pytest.fixture
def unreachable(connected: Region) -> tuple[Region, str, StartRun]:
    """A `move` run on a node that has just disconnected."""
    task, out = connected.assign(move_spec())
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    connected.heartbeat("n1")
    connected.detach("n1")
    return connected, task, start


def _tick(region: Region, ms: int) -> list[object]:
    region.advance_ms(ms)
    return region.handle(Tick())


def test_move_run_reports_when_the_lease_expires(unreachable: tuple[Region, str, StartRun]) -> None:
    region, task, _ = unreachable
    assert region.run(task).wait is None, "a short outage is not reported"
    out = _tick(region, 3_000)
    (update,) = sent(out, RunUpdate)
    wait = present(update.wait)
    assert (wait.reason, "starts elsewhere" in wait.next) == (WaitReason.STALE, True)
    lease_ms = region.core.timing.agent_lease_over_ms
    assert wait.next_ms - region.now.utc_ms == lease_ms - 3_000
    action, due_ms = region.core.monitor.next_action("n1")
    assert action == "when its lease expires, 1 run is rescheduled"
    assert due_ms == wait.next_ms


def test_stay_run_reports_that_it_waits_for_an_attestation(
    connected: Region, spec: TaskSpec
) -> None:
    task, out = connected.assign(spec)
    connected.report_running("n1", sent(out, StartRun)[0])
    connected.detach("n1")
    _tick(connected, 3_000)
    wait = present(connected.run(task).wait)
    assert "attests" in wait.next
    assert wait.next_ms == 0
    assert "1 run waits" in connected.core.monitor.next_action("n1")[0]


def test_reconnect_clears_the_wait(unreachable: tuple[Region, str, StartRun]) -> None:
    region, task, start = unreachable
    _tick(region, 3_000)
    out = region.attach("n1", runs=[start])
    assert sent(out, RunUpdate)[-1].wait is None
    assert region.run(task).wait is None
    assert region.core.monitor.next_action("n1") == ("", 0)


def test_rescheduling_clears_the_wait(unreachable: tuple[Region, str, StartRun]) -> None:
    region, task, _ = unreachable
    region.attach("n2")
    _tick(region, 3_000)
    region.renew()
    _tick(region, region.core.timing.agent_lease_over_ms)
    run = region.run(task)
    assert (run.node, run.wait) == ("n2", None)
