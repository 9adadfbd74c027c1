"""Names and types of the capability tags (docs/reference/capability-tags.md).

A tag describes a capability of a node independently of its vendor. Values are transmitted as
strings, and the tag's type defines how they compare. Versioned rules derive the values
(`regional.domain.derived_tags`), except for `declared` tags, which an operator sets.
"""

import difflib
import heapq
from collections.abc import Mapping

from intertie.base.values import Value
from intertie.model.runtimes import VENDOR_RUNTIMES
from intertie.model.site_network import SOURCE_TAGS


class Flag(Value, frozen=True):
    """`true` or `false`."""


class Number(Value, frozen=True):
    """A decimal number with a unit."""

    unit: str


class Choice(Value, frozen=True):
    """One of a set of unordered values."""

    values: tuple[str, ...]


class Level(Value, frozen=True):
    """One of a set of ranked values, lowest rank first. Values of the same rank are equal."""

    ranks: tuple[tuple[str, ...], ...]

    def rank(self, value: str) -> int | None:
        """Return the rank of a value, or None if it is unknown."""
        return next((i for i, values in enumerate(self.ranks) if value in values), None)

    @property
    def values(self) -> tuple[str, ...]:
        """All values, lowest rank first."""
        return tuple(value for values in self.ranks for value in values)


class Word(Value, frozen=True):
    """Any single word. Supports only equality comparisons."""


TagType = Flag | Number | Choice | Level | Word


class Tag(Value, frozen=True):
    """Definition of a tag. A `declared` tag is set by an operator and cannot be measured.

    `default` is the value for a node that does not have the tag, such as a simulated one.
    """

    type: TagType
    text: str
    declared: bool = False
    default: str | None = None


NUMBER_FORMATS = ("fp8", "bf16", "fp16", "tf32", "int8")
"""The flags for number formats. Floating-point formats come first, the fastest one first."""

TAGS: Mapping[str, Tag] = {
    "interconnect": Tag(
        Level((("none",), ("pcie",), ("nvlink", "xgmi", "hccs", "mlu_link"), ("nvswitch",))),
        "Type of the slowest link between two devices of the node.",
    ),
    "deployment": Tag(
        Choice(("bare_metal", "vm", "container")), "Environment in which the agent runs."
    ),
    "task_isolation": Tag(
        Level((("none",), ("user",), ("sandbox",))),
        "Isolation of tasks from the node and from each other.",
    ),
    "task_network": Tag(
        Choice(("none", "restricted", "filtered", "host")),
        "Network of a task. `restricted` is only what the operator lists. `filtered` is the "
        "internet. `host` is weaker isolation.",
        default="host",
    ),
    "gang_network": Tag(
        Choice(("none", "filtered", "host")),
        "Network of a gang. `host` is weaker isolation. With `none`, the node runs no gangs.",
        default="host",
    ),
    "network_namespaces": Tag(
        Flag(), "A sandbox can have its own network, as `run.network: none` needs.", default="true"
    ),
    "gang_directories": Tag(
        Level((("own",), ("shared",))),
        "`shared` if a gang can share directories, `own` if it needs `gang.shared: []`.",
        default="shared",
    ),
    "infiniband": Tag(Flag(), "The node has an active InfiniBand port.", default="false"),
    "images": Tag(Flag(), "The node can run container images.", default="true"),
    "device_images": Tag(
        Flag(), "An image can use the node's accelerators and their driver.", default="true"
    ),
    "image_users": Tag(
        Flag(), "An image can change its user, as with `su` or `gosu`.", default="false"
    ),
    "python_builds": Tag(
        Flag(), "The node can build the environment of `run.python`.", default="true"
    ),
    "build_layers": Tag(Flag(), "The node can keep the layer of `run.build`.", default="false"),
    "conda_builds": Tag(Flag(), "The node has micromamba, for `environment.yml`.", default="false"),
    **{
        tag: Tag(Flag(), f"False while the node cannot reach the source `{name}`.", default="true")
        for name, tag in SOURCE_TAGS.items()
    },
    "bucket_mounts": Tag(Flag(), "An input can have `mode: mount`.", default="false"),
    "input_space": Tag(
        Number("MiB"), "Space for the inputs of a run, rounded up.", default=str(1 << 60)
    ),
    "services": Tag(
        Flag(), "The node runs replicas of services: its gateway can reach it.", default="false"
    ),
    "links": Tag(Flag(), "The node can link tasks with each other (`connect`).", default="false"),
    "shared_ports": Tag(
        Flag(),
        "Replicas would share the node's ports, so they need `run.network: none`.",
        default="false",
    ),
    "guests": Tag(
        Flag(),
        "The node runs the federation's tasks: it has a sandbox, or its operator opted in. "
        "It is false while lending is paused.",
        default="true",
    ),
    "device_architecture": Tag(Word(), "Device architecture as named by the driver."),
    "soft_shares": Tag(
        Flag(), "Several runs can use one device, each within a memory limit.", default="true"
    ),
    "unified_memory": Tag(Flag(), "The device uses the host's memory.", default="false"),
    "compute_capability": Tag(Number("version"), "CUDA compute capability, such as 8.9."),
    "device_runtime": Tag(Choice(tuple(VENDOR_RUNTIMES.values())), "The vendor's runtime."),
    "cuda_major": Tag(Number("version"), "Newest major CUDA version for the device and driver."),
    "cuda_compat_major": Tag(Number("version"), "The same with a forward compatibility package."),
    "device_memory_bandwidth": Tag(Number("GB/s"), "Nominal memory bandwidth of one device."),
    **{
        name: Tag(Flag(), f"The device computes in {name.upper()} without emulation.")
        for name in NUMBER_FORMATS
    },
    "device_bf16": Tag(
        Number("TFLOPS"), "Nominal dense BF16 throughput of one device. 0 if it lacks BF16."
    ),
    "device_fp16": Tag(Number("TFLOPS"), "Nominal dense FP16 throughput of one device."),
    "device_tflops": Tag(
        Number("TFLOPS"), "Compute units of one device, in BF16 or else FP16: measured, or nominal."
    ),
    "device_bandwidth": Tag(
        Number("GB/s"), "Memory bandwidth of one device: measured, or nominal."
    ),
    "device_performance": Tag(
        Choice(("nominal", "measured")), "Source of `device_tflops` and `device_bandwidth`."
    ),
    "cpu_gflops": Tag(Number("GFLOPS"), "Measured FP32 matrix multiplication of one CPU core."),
    "device_link": Tag(
        Number("GB/s"), "Nominal bandwidth of all links of one device, in both directions."
    ),
    "network_bandwidth": Tag(Number("Gbit/s"), "Bandwidth to other nodes, as the node declares."),
    "storage_bandwidth": Tag(Number("GB/s"), "Read bandwidth of storage, as the node declares."),
    "numa_nodes": Tag(Number("nodes"), "Number of NUMA nodes."),
    "high_concurrency": Tag(
        Flag(),
        "Suits inference with many concurrent requests. The device has at least 20 GiB of memory "
        "at 500 GB/s, and 2 cores. A node without accelerators needs 32 cores and 64 GiB.",
    ),
    "long_run": Tag(
        Flag(),
        "The node has been connected for 72 hours in total, and by its history a 72-hour run has "
        "at least a 95% chance of meeting no node failure.",
    ),
    "sovereign": Tag(
        Flag(), "The owner, staff and suppliers are subject only to local law.", declared=True
    ),
}

SANDBOX_TAGS = (
    "task_network",
    "gang_network",
    "gang_directories",
    "network_namespaces",
    "infiniband",
    "images",
    "device_images",
    "image_users",
    "python_builds",
    "conda_builds",
    "build_layers",
    *SOURCE_TAGS.values(),
    "bucket_mounts",
    "input_space",
    "services",
    "links",
    "shared_ports",
    "guests",
)
"""The tags in `NodeCapability.sandbox_tags`, which the agent reports."""


_MAX_SUGGESTED_CHARS = 64


def suggestion(value: str, known: Mapping[str, object] | tuple[str, ...]) -> str:
    """Return a message suffix that suggests the closest known value, or "" if none is close."""
    if len(value) > _MAX_SUGGESTED_CHARS:
        return ""
    # An exact comparison takes cubic time at worst, so only the five best estimates get one.
    matcher = difflib.SequenceMatcher(b=value)

    def max_similarity(candidate: str) -> float:
        matcher.set_seq1(candidate)
        return matcher.quick_ratio()

    short = (each for each in known if len(each) <= _MAX_SUGGESTED_CHARS)
    near = difflib.get_close_matches(
        value, heapq.nlargest(5, short, max_similarity), n=1, cutoff=0.5
    )
    return f"; the nearest is {near[0]}" if near else ""
