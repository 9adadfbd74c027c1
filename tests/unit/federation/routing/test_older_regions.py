"""A region of 0.5 gets only the specs that it can read."""

import re
from typing import Any

import pytest

from federation.adapters.assignments import SpecCache
from federation.domain.events import PlanTask
from intertie.base.values import changed
from intertie.formats.specfile import spec_from_dict
from intertie.model.compatibility import PROTOCOL_OF_0_5
from intertie.model.spec import TaskSpec
from intertie.model.task import Plan
from intertie.model.validate import with_defaults
from tests.support.federation import CoreHarness, make_node_class, present, reply

RUN = {"command": ["true"]}
NODES = (make_node_class(nodes=2),)


@pytest.fixture
def harness() -> CoreHarness:
    harness = CoreHarness()
    harness.connect(classes=NODES)
    member = harness.core.fleet.members["eu"]
    harness.core.fleet.update(member, hello=changed(member.hello, protocol_max=PROTOCOL_OF_0_5))
    return harness


def accepted(fields: dict[str, Any]) -> TaskSpec:
    return with_defaults(spec_from_dict({"run": RUN, **fields}))


@pytest.mark.parametrize(
    "fields",
    [
        {"tolerance": {"reclaimable": False}},
        {"gang": {"nodes": 2}, "checkpoint": {"restore": "all"}},
    ],
)
def test_a_field_without_an_effect_in_the_region_is_not_sent(
    harness: CoreHarness, fields: dict[str, Any]
) -> None:
    harness.submit(accepted(fields))
    (sent,) = harness.place()
    assert not re.search(b"reclaimable|directories", SpecCache().bytes_of(present(sent.task.spec)))


@pytest.mark.parametrize(
    ("name", "variant"),
    [
        ("run.build", {"image": "debian:12", "build": "true", "resources": {"cpu": 2}}),
        ("gang.shared", {"gang": {"nodes": 2}}),
        ("gang.end_with_rank0", {"gang": {"nodes": 2, "end_with_rank0": True}}),
    ],
)
def test_a_new_field_in_any_variant_waits_for_the_upgrade(
    harness: CoreHarness, name: str, variant: dict[str, Any]
) -> None:
    spec = accepted({"run": {**RUN, "variants": [variant, {"name": "plain"}]}})
    plan = reply(harness.handle(PlanTask(correlation_id=1, spec=spec)), Plan)
    assert f"eu has version 0.5, which lacks `{name}`" in plan.remedy
    harness.submit(spec)
    assert not harness.place()
    harness.connect(classes=NODES)
    assert harness.place_after_backoff()
