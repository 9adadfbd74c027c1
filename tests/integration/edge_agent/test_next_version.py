"""A real agent, with a region of an invented next version."""

import pytest

from intertie.api.agent.v1.session_pb2 import SchedulerMessage
from intertie.model.states import Outcome, RunState
from serverlib.model.agent_session import StopRun
from serverlib.model.evidence import Evidence
from tests.support.edge_agent_harness import Agent, Site
from tests.support.next_version import NEXT_VALUE, NextPeer, add_field, new_kind


@pytest.fixture
def region(monkeypatch: pytest.MonkeyPatch) -> NextPeer:
    return NextPeer(monkeypatch, "tests.support.fakes.region_server.scheduler_message_to_pb")


async def test_an_unknown_constraint_refuses_only_its_run_and_any_stop_works(
    region: NextPeer, site: Site, agent: Agent
) -> None:
    site.region.send("n1", new_kind(SchedulerMessage))
    running = site.command("sleep", "1000")
    site.region.send("n1", running)
    await site.region.reported(running, RunState.RUNNING)

    region.change("RunSpec", add_field)
    refused = site.command("true")
    site.region.send("n1", refused)
    end = await site.region.ended(refused)
    assert "start_run.execution: has the unknown field" in end.evidence[Evidence.STAGING]

    region.change("StopRun", lambda stop: setattr(stop, "outcome", NEXT_VALUE))
    stop = StopRun(
        task=running.task, token=running.token, outcome=Outcome.CANCELLED, reason="x", notice_ms=0
    )
    site.region.send("n1", stop)
    assert (await site.region.ended(running)).signal
