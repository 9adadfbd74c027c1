"""The names of other labs. tests/sites/test_three_labs.py shares machines between them."""

from pathlib import Path

import pytest

from intertie.model.names import REGION
from intertie.model.partners import PartnerState, PartnerStatus
from intertie.model.states import Reachability, RegionState
from intertie.sdk.resources import Region
from servercli.lab.sharing import OtherLab, current_lab, suggested_name
from servercli.lab.steps import LabSettings


@pytest.mark.parametrize(
    ("name", "host", "expected"),
    [
        ("north", "head.example.net", "north"),
        ("lab", "head.example.net", "head-example-net"),
        ("lab", "192.0.2.1", "lab-192-0-2-1"),
        ("lab", "h", "lab-h"),
        ("lab", "gpu-head.physics.uni-frankfurt.example.de", "gpu-head-physics-uni-frankfurt"),
    ],
)
def test_a_lab_with_the_default_name_is_named_after_its_host(
    name: str, host: str, expected: str
) -> None:
    lab = LabSettings(directory=Path(), name=name, host=host, jurisdiction="DE", port_offset=0)
    assert suggested_name(lab) == expected
    assert REGION.fullmatch(expected)


def other_lab(name: str, state: RegionState, *, is_partner: bool = False) -> dict[str, OtherLab]:
    region = Region(name=f"regions/{name}", state=state, reachability=Reachability.UNKNOWN)
    partner = PartnerStatus(name=name, state=PartnerState.ACTIVE) if is_partner else None
    return {name: OtherLab(name=name, region=region, partner=partner)}


@pytest.mark.parametrize(
    ("labs", "expected"),
    [
        ({}, "east"),
        (other_lab("east", RegionState.DRAINING), "east"),
        (other_lab("east", RegionState.LEFT, is_partner=True), "east"),
        (other_lab("east", RegionState.LEFT), "east-2"),
        (other_lab("east", RegionState.LEFT) | other_lab("east-2", RegionState.ACTIVE), "east-2"),
        (other_lab("east", RegionState.LEFT) | other_lab("east-2", RegionState.REMOVED), "east-3"),
    ],
)
def test_a_name_is_used_up_when_both_directions_have_ended(
    labs: dict[str, OtherLab], expected: str
) -> None:
    assert current_lab(labs, "east").name == expected


def test_the_next_name_is_not_too_long() -> None:
    name = "a" * 31
    assert REGION.fullmatch(current_lab(other_lab(name, RegionState.LEFT), name).name)
