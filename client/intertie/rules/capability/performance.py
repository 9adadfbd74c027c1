"""Compute units: what a device can do, independently of its vendor (docs/tasks/compute-units.md).

One compute unit (CU) is one TFLOPS of dense matrix multiplication in BF16, or else FP16. Matching
and run-time estimates use a node's measurement, capped at the data sheet. Billing uses only the
data sheet.
"""

from intertie.base.values import changed
from intertie.model.pool import WHOLE, Device, NodeCapability, NodeClass, Performance
from intertie.rules.capability.devices import data_sheet


def nominal(device: Device | NodeClass) -> Performance | None:
    """Return the data sheet's figures for a device or a partition, or None for an unknown model."""
    if (sheet := data_sheet(device.vendor, device.model)) is None:
        return None
    share = (device.partition or WHOLE) / WHOLE
    tflops, bandwidth = sheet.tflops * share, sheet.memory_bandwidth * share
    return Performance(device.model, device.partition, tflops, bandwidth, "nominal")


def device_performance(node: NodeCapability, device: Device) -> Performance | None:
    """Return the node's measurement for a kind of device, or else the nominal figures."""
    limit = nominal(device)
    for each in node.performance:
        if (each.model, each.partition) == (device.model, device.partition):
            tflops = min(each.tflops, (limit or each).tflops)
            bandwidth = min(each.memory_bandwidth, (limit or each).memory_bandwidth)
            return changed(each, tflops=tflops, memory_bandwidth=bandwidth)
    return limit
