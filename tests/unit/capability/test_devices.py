"""Device requests: model names, validation, and what a node derives from its devices."""

from typing import Any

import pytest

from edge_agent.drivers.devices import nearby_cpus
from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.formats.specfile import spec_from_dict
from intertie.model.pool import NodeCapability
from intertie.model.validate import validate
from intertie.rules.capability.matching import model_matches
from serverlib.model.agent_session import StartRun
from serverlib.rules.capability.matching import common_models
from serverlib.rules.capability.simulated import simulated_devices
from serverlib.rules.capability.topology import topology_error
from tests.support.regional import CAPABILITY, Region, gpu_spec, new_region, sent


@pytest.mark.parametrize(
    ("name", "model", "matches"),
    [
        ("H100", "NVIDIA H100 80GB HBM3", True),
        ("a100-80gb", "NVIDIA A100-SXM4-80GB", True),
        ("RTX4090", "NVIDIA GeForce RTX 4090", True),
        ("910B", "Ascend910B", True),
        ("A100-80GB", "NVIDIA A100-SXM4-40GB", False),
        ("A10", "NVIDIA A100-SXM4-80GB", False),
        ("A10", "NVIDIA A10G", False),
        ("L4", "NVIDIA L40S", False),
        ("H200", "NVIDIA GH200 480GB", False),
    ],
)
def test_model_matches_by_whole_words(name: str, model: str, matches: bool) -> None:
    assert model_matches([name], model) is matches


def test_lent_and_requested_models_combine_to_the_narrower_name() -> None:
    assert common_models(["H100", "T4"], ["h100 pcie", "A100"]) == ("h100 pcie",)


@pytest.mark.parametrize(
    ("accelerators", "gang", "field"),
    [
        ({"fraction": 1.5}, {}, "resources.accelerators.fraction"),
        ({"fraction": 0.5, "count": 2}, {}, "resources.accelerators.fraction"),
        ({"count": 1, "isolation": "hw"}, {}, "resources.accelerators.isolation"),
        ({"count": 1, "min_bandwidth": 600}, {}, "resources.accelerators.min_bandwidth"),
        ({}, {"topology": {"required": "row"}}, "gang.topology.required"),
        ({}, {"topology": {"required": "node"}}, "gang.topology.required"),
        ({}, {"topology": {"required": "rack", "preferred": "block"}}, "gang.topology.preferred"),
    ],
)
def test_contradictory_request_names_its_field(
    accelerators: dict[str, Any], gang: dict[str, Any], field: str
) -> None:
    task = {"resources": {"accelerators": accelerators}, "gang": {"nodes": 2, **gang}}
    with pytest.raises(IntertieError) as raised:
        validate(spec_from_dict({"run": {"command": ["true"]}, **task}))
    assert [violation.field for violation in raised.value.fields] == [field]


def test_contradictory_devices_are_rejected() -> None:
    halves = simulated_devices("A100:1/2")

    def error_of(**second: Any) -> str:
        node: NodeCapability = changed(
            CAPABILITY, devices=(halves[0], changed(halves[1], **second))
        )
        return topology_error(node)

    assert not error_of()
    assert "more than one device" in error_of(partition=750)
    assert "listed twice" in error_of(uuid=halves[0].uuid)


def test_run_is_bound_to_nearby_cpus_unless_it_needs_more_than_its_part() -> None:
    region: Region = new_region()
    region.connect_federation()
    region.attach(capability=changed(CAPABILITY, devices=simulated_devices("H100:8")))
    (start,) = sent(region.assign(gpu_spec(2))[1], StartRun)
    devices = {device.index: device for device in simulated_devices("H100:8")}
    cpus = {0: frozenset(range(4)), 1: frozenset(range(4, 8))}
    assert nearby_cpus(changed(start, devices=(4, 5), cpu=2_000), devices, cpus) == (4, 5, 6, 7)
    assert nearby_cpus(changed(start, devices=(4, 5), cpu=3_000), devices, cpus) == ()
    assert nearby_cpus(start, devices, {}) == ()
