"""A task with newer fields waits until a region is upgraded."""

import pytest

from intertie.model.feature_level import level_2_field
from intertie.model.spec import Placement, RunSpec, TaskSpec, Variant, When
from intertie.rules.residency.payload import without_payload
from tests.support.federation import CoreHarness, make_spec


def test_only_tasks_with_newer_fields_wait_for_the_upgrade() -> None:
    harness = CoreHarness(old_regions=("eu",))
    harness.connect()
    newer = harness.submit(make_spec(placement=Placement(spread=True)))
    older = harness.submit(make_spec())
    harness.place()
    assert harness.task(older).runs
    assert not harness.task(newer).runs

    harness.old_regions = ()
    harness.connect()
    harness.advance(5)
    harness.place()
    assert harness.task(newer).runs


@pytest.mark.parametrize(
    ("variant", "field"),
    [
        (Variant(when=When(), command=("true",)), ""),
        (Variant(when=When(), setup="true"), "run.variants[0].setup"),
        (Variant(when=When(), env={"A": "b"}), "run.variants[0].env"),
    ],
)
def test_newer_fields_are_known_without_the_payload(variant: Variant, field: str) -> None:
    spec = TaskSpec(run=RunSpec(command=("true",), variants=(variant,)))
    assert level_2_field(spec) == level_2_field(without_payload(spec)) == field
