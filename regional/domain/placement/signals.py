"""What PCIe congestion, heat and a load forecast cost a placement (docs/tasks/compute-units.md).

A cost of 1 equals one device that fragmentation makes unusable. A signal therefore never keeps a
run waiting, and does not break up a node that larger runs need more.
"""

from collections.abc import Sequence

from intertie.base.values import Value
from intertie.model.pool import Device

_FORECAST_COST = 0.25
"""Less than a reading, because the load may not come."""


class NodeSignals(Value, frozen=True, kw_only=True, cache_hash=True):
    """What would slow a new run on a node. `congested` and `hot` have device indices."""

    congested: frozenset[int] = frozenset()
    hot: frozenset[int] = frozenset()
    has_warm_coolant: bool = False
    expects_load: bool = False

    def costs(self, devices: Sequence[Device]) -> dict[str, float]:
        """Return the cost of each signal that affects a rank on these devices."""
        indices = {device.index for device in devices}
        costs = {
            "PCIe congestion": len(indices & self.congested),
            "low thermal headroom": len(indices & self.hot),
            "low coolant headroom": self.has_warm_coolant * max(1, len(devices)),
            "load forecast": self.expects_load * _FORECAST_COST,
        }
        return {name: cost for name, cost in costs.items() if cost}

    def unaffected(self, devices: Sequence[Device]) -> list[Device]:
        """Return the devices that are neither congested nor hot."""
        return [d for d in devices if d.index not in self.congested and d.index not in self.hot]


NO_SIGNALS = NodeSignals()
