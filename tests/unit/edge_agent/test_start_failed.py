"""A start command that the core cannot apply fails its run, unless the run already exists."""

from edge_agent.domain.bulkhead import replacement_for
from edge_agent.domain.events import RegionMessage
from intertie.model.states import RunState
from serverlib.model.evidence import Evidence
from tests.support.edge_agent import CoreHarness


def test_run_is_reported_as_failed_and_does_not_start_later() -> None:
    node = CoreHarness().ready()
    command = node.command()
    node.handle(replacement_for(RegionMessage(session=node.session, message=command)))
    assert Evidence.INTERNAL in node.end(command).evidence
    node.receive(command)
    assert not node.core.store.runs


def test_run_that_was_accepted_before_is_not_reported_as_ended() -> None:
    node = CoreHarness().ready()
    command = node.start()
    node.handle(replacement_for(RegionMessage(session=node.session, message=command)))
    assert RunState.ENDED not in {update.state for update in node.updates(command)}
