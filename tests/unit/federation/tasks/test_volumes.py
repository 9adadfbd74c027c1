"""A task must name its regions if several of them use the name of its volume."""

from typing import Any

import pytest

from intertie.errors import CallerError
from intertie.model.spec import DataItem, Placement, Residency
from tests.support.federation import PROJECT, CoreHarness, make_node_class, make_spec


def test_a_volume_name_that_two_regions_use_needs_a_choice() -> None:
    harness = CoreHarness()

    def offer(region: str, country: str, project: str, state: str) -> None:
        node = make_node_class(software={f"volume:corpus@{project}": state})
        harness.connect(region, jurisdiction=country, classes=(node,))

    def check(**fields: Any) -> None:
        spec = make_spec(data=(DataItem(name="in", uri="volume:corpus/a"),), **fields)
        harness.core.admission.check_volumes(PROJECT, spec)

    offer("eu", "DE", PROJECT, "rw")
    offer("private", "DE", "other", "rw")
    check()

    offer("us", "US", "*", "unavailable")
    harness.disconnect("us")
    with pytest.raises(CallerError, match=r"placement\.only: is required.*\(eu, us\)"):
        check(placement=Placement(prefer=("eu",)))
    check(placement=Placement(only=("eu", "us")))
    check(placement=Placement(never=("us",)))
    check(residency=Residency(within=("DE",)))
    harness.core.admission.check_volumes(PROJECT, make_spec())
