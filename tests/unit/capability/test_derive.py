"""Derivation of node tags."""

import csv
from dataclasses import replace

import pytest

from intertie.base.values import changed
from intertie.model.pool import Device, NodeCapability, NodeClass, Performance, ResourceRequest
from intertie.model.requires import satisfies_requirements
from intertie.model.tags import SANDBOX_TAGS, TAGS
from intertie.rules.capability.devices import _TABLE, data_sheet
from regional.domain.derived_tags import NodeHistory, derive_tags
from regional.domain.placement.resources import Hardware, share_on
from serverlib.rules.capability.performance import capped
from serverlib.rules.capability.simulated import simulated_devices
from tests.support.datasets import data_file

SMALL = NodeCapability(
    cpu=8_000, memory=16 << 30, disk=1 << 40, architecture="x86_64", deployment="vm"
)


def with_devices(*links: str, model: str = "NVIDIA H100 80GB HBM3") -> NodeCapability:
    devices = tuple(
        Device(
            index=i, uuid=f"d{i}", vendor="nvidia", model=model, architecture="hopper", link=link
        )
        for i, link in enumerate(links)
    )
    return changed(SMALL, devices=devices)


def test_every_tag_is_derived_or_declared() -> None:
    node = changed(with_devices("nvlink"), network_bandwidth=400, storage_bandwidth=2.5)
    node = changed(node, isolation="sandbox", sandbox_tags=dict.fromkeys(SANDBOX_TAGS, "none"))
    node = changed(node, performance=(Performance("cpu", 0, 0.1, 10, "measured"),))
    device = changed(node.devices[0], compute_capability=90)
    node = changed(node, devices=(device,), software={"cuda": "12.4"})
    derived = set(derive_tags(node, NodeHistory()))
    declared = {name for name, tag in TAGS.items() if tag.declared}
    assert derived | declared == set(TAGS)
    assert not derived & declared


def test_interconnect_is_the_slowest_link() -> None:
    assert (
        derive_tags(with_devices("nvswitch", "nvswitch"), NodeHistory())["interconnect"]
        == "nvswitch"
    )
    assert derive_tags(with_devices("nvlink", "pcie"), NodeHistory())["interconnect"] == "pcie"
    assert derive_tags(with_devices("nvlink", ""), NodeHistory())["interconnect"] == "pcie"
    assert derive_tags(SMALL, NodeHistory())["interconnect"] == "none"


def simulated(*texts: str) -> NodeCapability:
    devices = (device for text in texts for device in simulated_devices(text))
    numbered = tuple(changed(device, index=i) for i, device in enumerate(devices))
    return changed(SMALL, cpu=64_000, memory=512 << 30, devices=numbered)


@pytest.mark.parametrize(
    ("requirement", "passing", "failing"),
    [
        ("device_bf16>=60", "A100:1 910B:1 H100:1/2", "V100:1 T4:1 310P:1 MLU590:1 A100:1/7"),
        ("device_fp16>=100", "V100:1", "T4:1"),
        ("bf16", "A10:1 MLU370:1 A100:1/7", "V100:1 T4:1 310P:1 MLU590:1"),
        ("bf16==false", "V100:1", "MLU590:1"),
        ("fp8", "H100:1 L4:1 B200:1 MI300X:1", "A100:1 910B:1"),
        ("tf32", "A30:1", "T4:1 910B:1"),
        ("high_concurrency", "H100:8 910B:8", "T4:4 L4:1 H100:1/7 MLU590:1"),
        ("interconnect>=nvlink", "A30:2 H100:8", "A30:4 H100:1"),
    ],
)
def test_tag_keeps_its_promise(requirement: str, passing: str, failing: str) -> None:
    def passes(text: str) -> bool:
        return satisfies_requirements([requirement], derive_tags(simulated(text), NodeHistory()))

    assert list(filter(passes, f"{passing} {failing}".split())) == passing.split()


@pytest.mark.parametrize("models", [("H100:1", "V100:1"), ("V100:1", "H100:1")])
@pytest.mark.parametrize("requirement", ["bf16", "device_bf16>=100", "device_architecture==hopper"])
def test_requirement_selects_devices_of_a_mixed_node(
    models: tuple[str, ...], requirement: str
) -> None:
    node = simulated(*models)
    kinds = Hardware.of("n1", node, derive_tags(node, NodeHistory())).devices
    request = ResourceRequest(cpu=1, memory=1, disk=1, devices=1, requires=(requirement,))
    (kind,) = (kind for kind in kinds if share_on(request, kind))
    assert "H100" in kind.model


def test_region_cannot_claim_bf16_for_a_v100() -> None:
    tags = {"bf16": "true", "device_bf16": "125"}
    claimed = NodeClass(architecture="", vendor="nvidia", model="Tesla V100-SXM2-32GB", tags=tags)
    assert capped(claimed).tags == {"bf16": "false", "device_bf16": "0"}


def test_card_without_its_bridge_has_no_link_figure() -> None:
    node = with_devices("pcie", "pcie", model="NVIDIA H100 PCIe")
    assert "device_link" not in derive_tags(node, NodeHistory())


def test_unknown_model_has_no_performance_tags() -> None:
    found = derive_tags(with_devices("pcie", model="NVIDIA X9000"), NodeHistory())
    assert found["bf16"] == "true", "its architecture is known"
    assert "device_bf16" not in found
    assert "device_memory_bandwidth" not in found


def test_long_run_depends_on_failure_history() -> None:
    assert derive_tags(SMALL, NodeHistory(connected_hours=71))["long_run"] == "false"
    bad = NodeHistory(hours=168, failures=3, connected_hours=72)
    assert derive_tags(SMALL, bad)["long_run"] == "false"
    assert derive_tags(SMALL, replace(bad, hours=6_000))["long_run"] == "true"


def test_operator_cannot_override_derived_tags() -> None:
    found = derive_tags(SMALL, NodeHistory(), {"sovereign": "true", "long_run": "true"})
    assert found["sovereign"] == "true"
    assert found["long_run"] == "false"


def test_high_concurrency_needs_a_large_node() -> None:
    large = changed(SMALL, cpu=64_000, memory=128 << 30)
    assert derive_tags(large, NodeHistory())["high_concurrency"] == "true"
    assert derive_tags(changed(large, cpu=8_000), NodeHistory())["high_concurrency"] == "false"


@pytest.mark.parametrize(
    ("model", "name"),
    [
        ("NVIDIA H100 80GB HBM3", "H100-SXM5"),
        ("NVIDIA H100 PCIe", "H100-PCIe"),
        ("NVIDIA H200", "H200-SXM"),
        ("NVIDIA A100-SXM4-80GB", "A100-80-SXM4"),
        ("Tesla V100-SXM2-32GB", "V100-SXM2-16/32"),
        ("Tesla T4", "T4"),
        ("NVIDIA H200 NVL", "H200-NVL"),
        ("NVIDIA H800 PCIe", "H800-PCIe"),
        ("NVIDIA GB200", "GB200"),
        ("NVIDIA GeForce RTX 4090 D", "RTX 4090 D"),
        ("NVIDIA L40S", "L40S"),
        ("NVIDIA L4", "L4"),
        ("NVIDIA A10G", "A10G"),
        ("NVIDIA GeForce RTX 4090", "RTX 4090"),
    ],
)
def test_data_sheet_is_found_by_driver_name(model: str, name: str) -> None:
    found = data_sheet("nvidia", model)
    assert found is not None
    assert found.name == name


def test_data_sheets_match_reference_data() -> None:
    with data_file("accelerators/specs.csv").open() as file:
        rows = {row["accelerator"]: row for row in csv.DictReader(file)}
    listed = [known for _, known in _TABLE if known.name in rows]
    assert len(listed) >= 31
    for known in listed:
        chips = 2 if known.name in ("MI250X", "MLU370-X8") else 1
        row = rows[known.name]
        assert known.vendor == row["vendor"].lower()
        assert chips * known.tflops == float(row["fp16_bf16_dense_tflops"])
        assert chips * known.memory_bandwidth == float(row["mem_bw_gb_s"])
        assert chips * known.link == float(row["interconnect_gb_s_bidirectional"])
