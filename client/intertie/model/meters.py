"""The meters, with their base units and pricing units (docs/billing/metering.md).

`*.held_*` meters count allocated resources and are billable. `*.used_*` meters are informational.
Names and base units are part of the record format: add a new meter instead of changing one.
"""

from collections.abc import Mapping

from intertie.base.values import Value
from intertie.model.units import HOUR_MS

CPU_METER = "cpu.held_core_ms"
DEVICE_METER = "accelerator.held_device_ms"
CU_METER = "cu.held_ms"
STORAGE_METER = "storage.held_mib_ms"
EGRESS_METER = "net.egress_bytes"
ENERGY_METER = "energy.used_mj"
LINK_METER = "net.link_bytes"
USED_METERS = ("cpu.used_core_ms", "mem.used_mib_ms", LINK_METER)
"""What a run used of its CPU and memory, and sent over links. These are shown, and never billed."""
TIME_METERS = (DEVICE_METER, CU_METER, CPU_METER, "mem.held_mib_ms")
"""The billable meters whose quantity follows from the request and the run time alone."""


class Meter(Value, frozen=True):
    """Definition of a meter.

    Attributes:
        name: Name used in records.
        unit: Base unit of a record's integer `quantity`.
        pricing_unit: Unit in which price lists quote the price.
        per_pricing_unit: Number of base units in one pricing unit.
        billable: Whether the meter can have a price and is limited by grants.
        held: Whether it measures an allocation over time. Its intervals must not overlap.
    """

    name: str
    unit: str
    pricing_unit: str
    per_pricing_unit: int
    billable: bool
    held: bool


_ALL = (
    Meter(CPU_METER, "core ms", "core-hour", HOUR_MS, True, True),
    Meter("cpu.used_core_ms", "core ms", "core-hour", HOUR_MS, False, False),
    Meter("accelerator.held_device_ms", "device ms", "device-hour", HOUR_MS, True, True),
    Meter("accelerator.used_device_ms", "device ms", "device-hour", HOUR_MS, False, False),
    Meter("cu.held_ms", "CU ms", "CU-hour", HOUR_MS, True, True),
    Meter("mem.held_mib_ms", "MiB ms", "GiB-hour", 1024 * HOUR_MS, True, True),
    Meter("mem.used_mib_ms", "MiB ms", "GiB-hour", 1024 * HOUR_MS, False, False),
    Meter("storage.held_mib_ms", "MiB ms", "GiB-hour", 1024 * HOUR_MS, True, True),
    Meter("energy.used_mj", "mJ", "kWh", 3_600_000_000, False, False),
    Meter("net.egress_bytes", "byte", "GiB", 1 << 30, True, False),
    Meter("net.link_bytes", "byte", "GiB", 1 << 30, False, False),
)

METERS: Mapping[str, Meter] = {meter.name: meter for meter in _ALL}
