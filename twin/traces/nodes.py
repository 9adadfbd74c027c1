"""The nodes of an imported cluster: described, listed in a file, or inferred from peak use."""

import math
import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import accumulate
from pathlib import Path

from intertie.base.values import Value
from intertie.errors import invalid
from intertie.model.features import declared_features
from intertie.model.pool import Device, NodeCapability
from intertie.rules.scheduling.snapshot import NodeGroup
from serverlib.rules.capability.simulated import nominal_devices
from twin.traces import gres
from twin.traces.rows import TraceJob, TraceRow, read_trace
from twin.traces.table import TraceTable

AMPLE_CPU, AMPLE_BYTES = 4_096_000, 1 << 46
"""Millicores and bytes that never limit a job. They stand for an unknown size."""
NODES_REMEDY = (
    "Import with --nodes 16xA100:8:cpu=64:mem=512G,4xcpu:64:mem=256G, or with --nodes FILE from: "
    "sinfo --Node --format '%N|%c|%m|%G'"
)
_TYPICAL_NODE_SIZE = 8
_COLUMNS = ("NodeList", "HostNames", "CPUs", "Memory", "GRES", "cpu_milli", "memory_mib", "gpu")
_GROUP = re.compile(
    r"([1-9]\d{0,4})x([^=]+):([1-9]\d{0,2})"
    r"((?::(?:cpu|shard|mps)=[1-9]\d{0,6}|:mem=[1-9]\d{0,6}[MGT](?:i?B)?)*)"
)


class TraceNode(Value, frozen=True):
    """A node as its owner describes it. Millicores and bytes are 0 if they are not given."""

    model: str
    gpus: int
    cpu: int
    memory: int
    shared: tuple[tuple[str, float], ...] = ()  # units of `shard` or `mps` on all of its GPUs


def parse_nodes(text: str) -> Counter[TraceNode]:
    """Parse groups such as `16xA100:8,4xcpu:64`, or read a node list of sinfo or of openb."""
    kinds = Counter[TraceNode]()
    groups = [_GROUP.fullmatch(group) for group in text.split(",")]
    if all(groups):
        for count, model, size, options in (group.groups() for group in groups if group):
            kinds[_described_node(model, int(size), options)] += int(count)
    elif Path(text).exists():
        table = TraceTable(read_trace(Path(text)), text, _COLUMNS)
        if "cpu_milli" in table.header:
            kinds.update(map(_openb_node, _whole_rows(table)))
        elif table.header:
            # sinfo lists a node once for each of its partitions.
            rows = _whole_rows(table)
            by_name = {row.text("NodeList", "HostNames") or row.where: row for row in rows}
            kinds.update(map(_sinfo_node, by_name.values()))
    if not kinds:
        raise invalid("--nodes", f"{text!r} does not describe nodes", remedy=NODES_REMEDY)
    return kinds


def _whole_rows(table: TraceTable) -> Iterator[TraceRow]:
    for row in table.rows():
        row.check_whole()
        yield row


def node_groups(kinds: Counter[TraceNode], jobs: Sequence[TraceJob] = ()) -> tuple[NodeGroup, ...]:
    """Return the nodes of a snapshot. Sizes that are not given do not limit the GPU `jobs`."""
    with_gpus = [(job, job.cpu_milli or 1000.0) for job in jobs if job.gpus]
    per_gpu = max((cpu / job.gpus for job, cpu in with_gpus), default=1000)
    peak = _peak(with_gpus) or math.inf
    groups = []
    for node, count in kinds.items():
        cpu = node.cpu or AMPLE_CPU
        if not node.cpu and any(other.cpu for other in kinds):
            # With ample cores, it would take all the work of the other nodes.
            cpu = math.ceil(min(per_gpu * node.gpus, peak))
        capability = _node(node.model, node.gpus, cpu, node.memory or AMPLE_BYTES)
        groups.append(NodeGroup(count=count, capability=capability))
    return tuple(groups)


def _described_node(model: str, size: int, text: str) -> TraceNode:
    options = {
        name: int(amount) * 1024 ** "BKMGT".index(unit or "B")
        for name, amount, unit in re.findall(r"(\w+)=(\d+)([MGT]?)", text)
    }
    memory = options.get("mem", 0)
    if model == "cpu":
        return TraceNode("", 0, 1000 * size, memory)
    counts = {(name, ""): options.get(name, 0) for name in gres.SHARED} | {("gpu", model): size}
    return _with_devices(counts, 1000 * options.get("cpu", 0), memory)


def _sinfo_node(row: TraceRow) -> TraceNode:
    if re.search(r"[\[,]", row.text("NodeList")):
        raise row.error("NodeList", "names several nodes; run sinfo with --Node")
    counts = gres.parse_gres(row.text("GRES"))
    return _with_devices(counts, row.number("CPUs", 1000), row.number("Memory", 1 << 20))


def _openb_node(row: TraceRow) -> TraceNode:
    counts = {("gpu", row.text("model")): row.number("gpu", 1000) / 1000}
    return _with_devices(counts, row.number("cpu_milli"), row.number("memory_mib", 1 << 20))


def _with_devices(counts: Mapping[tuple[str, str], float], cpu: int, memory: int) -> TraceNode:
    """Return a node with the fewest physical GPUs that can have these MIG instances."""
    model = next(iter(gres.models_of(counts)), "GPU")
    shared = tuple(gres.count_shared(counts).items())
    return TraceNode(model, math.ceil(gres.count_gpus(counts)), cpu, memory, shared)


def _peak(used: Sequence[tuple[TraceJob, float]]) -> float:
    starts = [(job.start_ms, n) for job, n in used]
    ends = [(job.start_ms + job.work_ms, -n) for job, n in used]
    return round(max(accumulate(n for _, n in sorted(starts + ends)), default=0), 6)


def infer_nodes(jobs: Sequence[TraceJob]) -> str:
    """Describe, as `parse_nodes` parses it, the fewest nodes that cover each model's peak use."""
    by_model = defaultdict[str, list[tuple[TraceJob, float]]](list)  # with its GPUs, or else cores
    for job in jobs:
        if job.gpus:
            by_model[job.models[0] if job.models else "GPU"].append((job, job.gpus))
        else:
            by_model["cpu"].append((job, max(1, job.cpu_milli / 1000)))
    groups = []
    for model, used in by_model.items():
        per_node = (n / job.nodes if job.nodes else min(n, _TYPICAL_NODE_SIZE) for job, n in used)
        size = math.ceil(max(per_node))
        count = max(1, math.ceil(_peak(used) / size), *(job.nodes for job, _ in used))
        groups.append(f"{count}x{model}:{size}")
    return ",".join(groups)


def _node(model: str, gpus: int, cpu: int, memory: int) -> NodeCapability:
    try:
        devices = nominal_devices(f"{model}:{gpus}")
    except ValueError:  # an unknown model; its memory is arbitrary, as traces do not ask for any
        devices = tuple(
            Device(index=i, uuid=str(i), vendor="nvidia", model=model, memory=80 << 30)
            for i in range(gpus)
        )
    return NodeCapability(
        cpu=cpu,
        memory=memory,
        disk=AMPLE_BYTES,
        architecture="x86_64",
        devices=devices,
        features=declared_features(),
    )
