"""A report or an assignment that the core cannot apply fails only its run."""

import pytest

from intertie.base.values import changed
from intertie.model.spec import TaskSpec
from intertie.model.states import FailureClass, Outcome, RunState
from regional.domain.core import RegionCore
from regional.domain.events import Assigned, NodeMessage, RegionEvent
from serverlib.model.agent_session import AgentRunUpdate, UsageSample
from serverlib.telemetry.metrics import ALARMS
from tests.support.regional_harness import RegionHarness, commit_loop_of
from tests.support.waiting import eventually


@pytest.mark.parametrize("poison", ["end", "sample"])
async def test_report_that_breaks_the_core_fails_only_its_run(
    harness: RegionHarness, spec: TaskSpec, monkeypatch: pytest.MonkeyPatch, poison: str
) -> None:
    application = await harness.start()
    agent = await harness.agent()
    await harness.wait_connected()
    updates = harness.federation.updates
    bad, good = (harness.federation.assign("eu", spec).task for _ in range(2))
    await eventually(
        lambda: all(t in updates and updates[t].state is RunState.RUNNING for t in (bad, good))
    )
    dispatch = RegionCore._dispatch

    def buggy(core: RegionCore, event: RegionEvent) -> None:
        dispatch(core, event)
        report = event.message if isinstance(event, NodeMessage) else None
        if isinstance(report, AgentRunUpdate) and poison == "end":
            assert report.exit_code != 13
        if isinstance(report, UsageSample) and poison == "sample":
            assert report.task != bad

    monkeypatch.setattr(RegionCore, "_dispatch", buggy)
    if poison == "end":
        agent.end(bad, exit_code=13)
    else:
        agent.sample(bad)
    await eventually(lambda: updates[bad].state is RunState.ENDED)
    assert updates[bad].failure_class is FailureClass.INTERNAL
    agent.end(good, exit_code=0)
    await eventually(lambda: updates[good].outcome is Outcome.SUCCEEDED)
    await eventually(lambda: not agent.runs, what="the acknowledgement of both ends")
    assert application.metrics.counter(ALARMS, "internal_error")._value.get() == 1
    assert application.metrics.counter(ALARMS, "input_replaced")._value.get() >= 1


async def test_assignment_that_breaks_the_core_is_rejected_when_it_is_repeated(
    harness: RegionHarness, spec: TaskSpec, monkeypatch: pytest.MonkeyPatch
) -> None:
    application = await harness.start()
    await harness.wait_connected()
    dispatch, seen = RegionCore._dispatch, []

    def buggy(core: RegionCore, event: RegionEvent) -> None:
        if isinstance(event, Assigned):
            seen.append(event)
            raise KeyError
        dispatch(core, event)

    monkeypatch.setattr(RegionCore, "_dispatch", buggy)
    task = harness.federation.assign("eu", spec).task
    loop = commit_loop_of(application)
    (client,) = application.memberships.own.clients
    await eventually(lambda: seen and client.number > seen[0].session_id)
    loop.post(changed(seen[0], session_id=client.number))
    assert (await harness.ack(task)).reason == "INTERNAL"
    assert len(seen) == 1
