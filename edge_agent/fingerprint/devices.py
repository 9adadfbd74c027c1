"""Convert an NVIDIA inventory to the devices that a node advertises, with their topology."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import count

from edge_agent.fingerprint.model import (
    Found,
    LinkPeer,
    Mig,
    NotFound,
    NvidiaDevice,
    NvidiaInventory,
    NvLinkGroup,
)
from intertie.model.pool import WHOLE, Device
from intertie.values import changed

_MEMORY_SLICES = 8
"""A MIG instance has a whole number of eighths of its device's memory (NVIDIA MIG User Guide)."""


def advertised_devices(inventory: NvidiaInventory) -> Iterator[Device]:
    """Yield each GPU, or its MIG instances. Instances are numbered after the last GPU."""
    islands = _islands(inventory.devices)
    switches = sorted({device.pcie_root for device in inventory.devices} - {""})
    indices = count(len(inventory.devices) + len(inventory.failures))
    for gpu in inventory.devices:
        device = Device(
            index=gpu.index,
            uuid=gpu.uuid,
            vendor="nvidia",
            model=gpu.name,
            architecture=gpu.architecture,
            memory=gpu.memory_bytes,
            numa=gpu.numa_node.value if isinstance(gpu.numa_node, Found) else -1,
            healthy=_healthy(gpu),
            link=_link(gpu),
            link_group=islands.get(gpu.index, -1),
            link_bandwidth=_bandwidth(gpu) if gpu.index in islands else 0,
            pcie_group=switches.index(gpu.pcie_root) if gpu.pcie_root else -1,
        )
        if isinstance(gpu.mig, Found) and gpu.mig.value.enabled:
            yield from _partitions(device, gpu.mig.value, indices)
        else:
            yield device


def _partitions(gpu: Device, mig: Mig, indices: Iterator[int]) -> Iterator[Device]:
    if not mig.instances:  # CUDA cannot use a GPU in MIG mode that has no instances.
        yield changed(gpu, healthy=False)
    # The compute instances of one GPU instance share its memory, so only one is advertised.
    for instance in {each.gpu_instance: each for each in mig.instances}.values():
        slices = max(1, round(_MEMORY_SLICES * instance.memory_bytes / gpu.memory))
        yield changed(
            gpu,
            index=next(indices),
            uuid=instance.uuid,
            memory=instance.memory_bytes,
            link="pcie",
            link_group=-1,
            link_bandwidth=0,
            partition=WHOLE * slices // _MEMORY_SLICES,
            parent=gpu.uuid,
        )


def _links(gpu: NvidiaDevice, peer: LinkPeer) -> list[NvLinkGroup]:
    groups = gpu.nvlinks.value if isinstance(gpu.nvlinks, Found) else ()
    return [group for group in groups if group.peer is peer]


def _islands(gpus: Sequence[NvidiaDevice]) -> Mapping[int, int]:
    """Map each GPU that has NVLink to the lowest index of the GPUs that it can reach."""
    by_bus = {gpu.bus_id.lower(): gpu.index for gpu in gpus}
    switched = {gpu.index for gpu in gpus if _links(gpu, LinkPeer.SWITCH)}
    islands = [switched] if switched else []
    for gpu in gpus:
        buses = {group.bus_id.lower() for group in _links(gpu, LinkPeer.GPU)}
        if peers := {by_bus[bus] for bus in buses & by_bus.keys()}:
            peers.add(gpu.index)
            joined = peers.union(*(island for island in islands if island & peers))
            islands = [island for island in islands if not island & peers] + [joined]
    return {index: min(island) for island in islands for index in island}


def _bandwidth(gpu: NvidiaDevice) -> int:
    """Return the GB/s to a peer: over all switch links, or else over the weakest direct link."""

    def of(group: NvLinkGroup) -> int:
        # nvmlNvlinkVersion_t: 1 is NVLink 1.0, 2 to 6 are 2.0 to 4.0, and 7 is 5.0.
        return group.links * (40 if group.version <= 1 else 50 if group.version < 7 else 100)

    switched = sum(map(of, _links(gpu, LinkPeer.SWITCH)))
    return switched or min(map(of, _links(gpu, LinkPeer.GPU)), default=0)


def _link(gpu: NvidiaDevice) -> str:
    """Classify the device's interconnect as NVSwitch, NVLink or PCIe."""
    if isinstance(gpu.nvlinks, NotFound):
        return ""
    if _links(gpu, LinkPeer.SWITCH):
        return "nvswitch"
    return "nvlink" if _links(gpu, LinkPeer.GPU) else "pcie"


def _healthy(gpu: NvidiaDevice) -> bool:
    """Return False after uncorrected ECC errors, or if a row remapping is pending or failed."""
    rows = gpu.row_remapping
    if isinstance(rows, Found) and (rows.value.pending or rows.value.failed):
        return False
    return not (isinstance(gpu.ecc, Found) and gpu.ecc.value.uncorrected_volatile > 0)
