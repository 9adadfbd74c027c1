"""Work goes only to a region and to nodes that declare all the features that it uses."""

from collections.abc import Iterator

import pytest

from federation.domain.events import PlanTask
from intertie.base.values import changed
from intertie.formats.specfile import spec_from_dict
from intertie.model.spec import TaskSpec
from intertie.model.task import Plan
from tests.support.features import as_new_features
from tests.support.federation import CoreHarness, make_node_class, reply

PLAIN = spec_from_dict({"run": {"command": ["true"]}})
NEWER = spec_from_dict({"run": {"command": ["true"]}, "objective": "cost"})


@pytest.fixture
def harness() -> Iterator[CoreHarness]:
    with as_new_features("Objective.cost"):
        harness = CoreHarness()
        harness.connect(classes=(make_node_class(features=()),))
        yield harness


def plan(harness: CoreHarness, spec: TaskSpec) -> Plan:
    return reply(harness.handle(PlanTask(correlation_id=1, spec=spec)), Plan)


def test_a_task_waits_for_the_upgrade_of_the_region(harness: CoreHarness) -> None:
    member = harness.core.fleet.members["eu"]
    harness.core.fleet.update(member, hello=changed(member.hello, software="0.6.1", features=()))
    assert "eu has version 0.6.1, which lacks `objective: cost`" in plan(harness, NEWER).remedy
    harness.submit(NEWER)
    assert not harness.place()
    harness.submit(PLAIN)
    (sent,) = harness.place()
    assert sent.task.spec == PLAIN
    harness.connect(classes=(make_node_class(),))
    assert harness.place_after_backoff()


def test_a_task_waits_for_the_upgrade_of_one_agent(harness: CoreHarness) -> None:
    assert "The agent of the closest node lacks `objective: cost`" in plan(harness, NEWER).remedy
    harness.submit(NEWER)
    assert not harness.place()
    harness.connect(classes=(make_node_class(features=()), make_node_class()))
    assert harness.place_after_backoff()
