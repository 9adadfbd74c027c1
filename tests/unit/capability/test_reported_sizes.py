"""What real drivers report is matched, rated and priced as the product that it is."""

from pathlib import Path

import pytest

from edge_agent.devices.amd import AmdPlugin
from federation.domain.routing.fitting import fits
from federation.domain.routing.mismatch import capability_remedy
from intertie.base.values import changed
from intertie.model.pool import WHOLE, Device, NodeCapability, NodeClass, ResourceRequest
from intertie.model.units import GIB, MIB
from intertie.rules.capability.devices import data_sheet, virtual_partition
from regional.domain.derived_tags import NodeHistory, derive_tags
from regional.domain.placement.resources import Hardware, NodeResources
from regional.domain.pool.classes import NodeClasses
from serverlib.rules.capability.matching import device_share
from serverlib.rules.capability.topology import topology_error

ONE = ResourceRequest(cpu=1, memory=1, disk=1, devices=1)
SHARE = changed(ONE, sharing="none")
CARD = Device(index=0, uuid="", vendor="nvidia", model="NVIDIA H100 80GB HBM3", memory=81_559 * MIB)


def _node(*devices: Device) -> NodeResources:
    numbered = tuple(changed(d, index=i, uuid=f"d{i}") for i, d in enumerate(devices))
    node = NodeCapability(cpu=8_000, memory=GIB, disk=GIB, architecture="x86_64", devices=numbered)
    assert not topology_error(node)
    return NodeResources(Hardware.of("n1", node, derive_tags(node, NodeHistory())))


def _classes(node: NodeResources) -> tuple[NodeClass, ...]:
    classes = NodeClasses()
    classes.count(node, 1)
    return classes.summary()


def _runs(request: ResourceRequest, *devices: Device) -> bool:
    node = _node(*devices)
    is_placed = any(node.max_ranks(request, kind, ()) for kind in node.devices)
    assert any(fits(request, c) for c in _classes(node)) == is_placed, "the router agrees"
    return is_placed


@pytest.mark.parametrize(
    ("mib", "gib"),
    [(81_559, 80), (143_771, 141), (46_068, 48), (15_360, 16), (21_527, 24), (11_019, 11)],
)
def test_device_matches_the_size_with_which_it_is_sold(mib: int, gib: int) -> None:
    device = changed(CARD, memory=mib * MIB)
    assert _runs(changed(ONE, device_memory=gib * GIB), device)
    assert _runs(changed(SHARE, device_memory=gib * GIB), device)
    assert _runs(changed(SHARE, fraction=500, device_memory=gib * GIB // 2), device)
    assert not _runs(changed(ONE, device_memory=(gib + 1) * GIB), device)


def test_share_of_a_size_gets_all_of_it() -> None:
    share = device_share(changed(SHARE, device_memory=12 * GIB), 46_068 * MIB)
    assert 46_068 * MIB * share // WHOLE >= 12 * GIB


def test_equal_devices_with_different_readings_serve_one_task() -> None:
    two = changed(ONE, devices=2)
    assert _runs(two, *(changed(CARD, memory=mib * MIB) for mib in (44_280, 43_693)))
    assert not _runs(two, *(changed(CARD, memory=gib * GIB) for gib in (10, 12)))
    linked = [changed(CARD, link_group=0, link_bandwidth=speed) for speed in (900, 850)]
    assert _runs(changed(ONE, devices=3), *linked, CARD)
    assert _runs(changed(two, link_bandwidth=850), *linked, CARD)
    assert not _runs(changed(two, link_bandwidth=900), *linked, CARD)


def test_exclusive_device_has_no_soft_shares() -> None:
    device = changed(CARD, exclusive=True)
    half = changed(SHARE, fraction=500)
    assert not _runs(half, device)
    assert "`accelerators.count: 1`" in capability_remedy([half], _classes(_node(device)), "north")
    assert _runs(half, changed(device, partition=500))
    assert _runs(changed(ONE, devices=2), device, CARD)


@pytest.mark.parametrize("model", ["RTX 4090 Laptop GPU", "RTX 3060 Ti", "H800 NVL", "T400"])
def test_unknown_sibling_has_no_data_sheet(model: str) -> None:
    assert data_sheet("nvidia", f"NVIDIA {model}") is None


@pytest.mark.parametrize(
    ("vendor", "model", "size"),
    [
        ("nvidia", "NVIDIA A10-4Q", 166),
        ("nvidia", "NVIDIA A10-24Q", 0),
        ("nvidia", "GRID A100D-3-40C", 500),
        ("nvidia", "NVIDIA A100-SXM4-40GB", 0),
        ("huawei", "Ascend 310P3vir02", 250),
    ],
)
def test_virtual_device_is_a_part(vendor: str, model: str, size: int) -> None:
    assert virtual_partition(model) == size
    assert data_sheet(vendor, model) is not None
    assert _runs(changed(SHARE, fraction=100), *[changed(CARD, partition=size)] * 3)


@pytest.mark.parametrize(
    ("device_id", "simds", "visible", "size"),
    [(0x74A1, 152, 7, 125), (0x74B5, 608, 1, 500), (0x74A1, 1216, 1, 0), (0x7FFF, 80, 4, 250)],
)
def test_amd_compute_partition_is_a_part(
    tmp_path: Path, device_id: int, simds: int, visible: int, size: int
) -> None:
    for part in range(visible):
        node = tmp_path / f"sys/class/kfd/kfd/topology/nodes/{part}"
        node.mkdir(parents=True)
        (node / "properties").write_text(
            f"simd_count {simds}\ndevice_id {device_id}\nlocation_id {256 + part}\n"
            f"drm_render_minor {128 + part}\ngfx_target_version 90402\n"
        )
    devices = AmdPlugin(tmp_path).discover().devices
    assert [device.partition for device in devices] == [size] * visible
    assert _runs(ONE, *devices) == (not size)
