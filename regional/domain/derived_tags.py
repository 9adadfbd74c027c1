"""Derives the tags of a node from its detected capabilities and its failure history.

If no rule produces a value, the tag is absent and satisfies no requirement. Operators can set only
the tags that cannot be measured, and those are marked as declared.
"""

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from intertie.model.pool import Device, NodeCapability
from intertie.model.runtimes import RUNTIME_TAGS
from intertie.model.tags import NUMBER_FORMATS, SANDBOX_TAGS, TAGS, Level
from intertie.rules.capability.devices import data_sheet
from intertie.rules.capability.performance import device_performance
from serverlib.rules.capability.matching import nominal_memory
from serverlib.rules.capability.performance import (
    PERFORMANCE_TAGS,
    data_sheet_tags,
    performance_tags,
    round_down,
)
from serverlib.rules.capability.runtimes import runtime_tags

RULES_VERSION = 4
"""Increase this when a rule changes. The same version must produce the same tags."""

LONG_RUN_HOURS = 72.0
LONG_RUN_LIKELIHOOD = 0.95
HIGH_CONCURRENCY_CPU = 32_000
HIGH_CONCURRENCY_MEMORY = 64 << 30
# Each concurrent request needs device memory for its cache, and reads it for every token.
HIGH_CONCURRENCY_DEVICE_MEMORY = 20 << 30
HIGH_CONCURRENCY_DEVICE_BANDWIDTH = 500
HIGH_CONCURRENCY_CPU_PER_DEVICE = 2_000
_MAX_PCIE_LINK = 64
"""A data sheet's link of more GB/s than this is not PCIe, and may need an optional bridge."""

DEVICE_TAGS = frozenset(
    (
        *NUMBER_FORMATS,
        *PERFORMANCE_TAGS,
        *("device_bf16", "device_fp16", "device_memory_bandwidth", "device_link"),
        *("device_architecture", "high_concurrency", "soft_shares", "unified_memory"),
        *RUNTIME_TAGS,
        "compute_capability",
    )
)
"""The tags that describe one kind of device, and can therefore differ within a node."""

# Prior for the node failure rate: 2.7e-4 per hour, weighted as 720 hours of observation.
PRIOR_RATE = 2.7e-4
PRIOR_HOURS = 720.0


@dataclass(frozen=True, slots=True)
class NodeHistory:
    """Failure history of a node: `failures` caused by the node in `hours` of observation.

    Both decay. `connected_hours` is how long its region has seen it connected, and does not.
    """

    hours: float = 0.0
    failures: float = 0.0
    connected_hours: float = 0.0

    @property
    def rate(self) -> float:
        """Expected failures per hour, combining the prior and the history (Gamma-Poisson)."""
        return (PRIOR_RATE * PRIOR_HOURS + self.failures) / (PRIOR_HOURS + self.hours)

    def survival_probability(self, hours: float) -> float:
        """Return the probability of no failure within `hours`."""
        return math.exp(-self.rate * hours)


@dataclass(frozen=True, slots=True)
class _NodeFacts:
    """Input of the rules."""

    node: NodeCapability
    history: NodeHistory


def derive_tags(
    node: NodeCapability, history: NodeHistory, declared: Mapping[str, str] | None = None
) -> Mapping[str, str]:
    """Return a node's tags, with those of its first device. `declared` has the operator's."""
    facts = _NodeFacts(node, history)
    derived = {name: value for name, rule in _RULES.items() if (value := rule(facts))}
    derived |= {name: node.sandbox_tags[name] for name in SANDBOX_TAGS if name in node.sandbox_tags}
    derived |= device_tags(node, node.devices[0]) if node.devices else {}
    operator_tags = {name: value for name, value in (declared or {}).items() if TAGS[name].declared}
    return dict(sorted({**operator_tags, **derived}.items()))


def device_tags(node: NodeCapability, device: Device) -> dict[str, str]:
    """Return the known values of `DEVICE_TAGS` for one of a node's devices."""
    figures = device_performance(node, device)
    tags = data_sheet_tags(device, device.architecture) | performance_tags(figures)
    if device.architecture:
        tags["device_architecture"] = device.architecture
    if device.compute_capability:
        tags["compute_capability"] = f"{device.compute_capability / 10:.1f}"
    tags["unified_memory"] = _flag(device.unified_memory)
    tags |= runtime_tags(device, node.software)
    sheet = None if device.partition else data_sheet(device.vendor, device.model)
    if sheet and (device.link not in ("", "pcie") or sheet.link <= _MAX_PCIE_LINK):
        tags["device_link"] = f"{sheet.link:g}"
    # One answer for a model, so that a task can still get all of its devices.
    alike = (d for d in node.devices if (d.model, d.partition) == (device.model, device.partition))
    tags["soft_shares"] = _flag(not any(d.exclusive for d in alike))
    tags["high_concurrency"] = _flag(
        figures is not None
        and figures.memory_bandwidth >= HIGH_CONCURRENCY_DEVICE_BANDWIDTH
        and nominal_memory(device.memory) >= HIGH_CONCURRENCY_DEVICE_MEMORY
        and node.cpu >= HIGH_CONCURRENCY_CPU_PER_DEVICE * len(node.devices)
    )
    return tags


def _interconnect(facts: _NodeFacts) -> str:
    """Return the type of the slowest link between the node's devices."""
    devices = facts.node.devices
    if not devices:
        return "none"
    if len(devices) == 1 or len({device.link_group for device in devices}) > 1:
        return "pcie"
    level = TAGS["interconnect"].type
    assert isinstance(level, Level), "interconnect is defined as a Level"
    return min((d.link or "pcie" for d in devices), key=lambda link: level.rank(link) or 0)


def _cpu_gflops(facts: _NodeFacts) -> str:
    core = next((each for each in facts.node.performance if each.model == "cpu"), None)
    return f"{round_down(1000 * core.tflops):g}" if core else ""


def _flag(value: bool) -> str:
    return "true" if value else "false"


def _declared(value: float) -> str:
    return f"{value:g}" if value else ""


_RULES: Mapping[str, Callable[[_NodeFacts], str]] = {
    "interconnect": _interconnect,
    "deployment": lambda s: s.node.deployment,
    "task_isolation": lambda s: s.node.isolation,
    "cpu_gflops": _cpu_gflops,
    "network_bandwidth": lambda s: _declared(s.node.network_bandwidth),
    "storage_bandwidth": lambda s: _declared(s.node.storage_bandwidth),
    "numa_nodes": lambda s: str(s.node.numa_nodes),
    "high_concurrency": lambda s: _flag(
        s.node.cpu >= HIGH_CONCURRENCY_CPU and s.node.memory >= HIGH_CONCURRENCY_MEMORY
    ),
    "long_run": lambda s: _flag(
        s.history.connected_hours >= LONG_RUN_HOURS
        and s.history.survival_probability(LONG_RUN_HOURS) >= LONG_RUN_LIKELIHOOD
    ),
}
