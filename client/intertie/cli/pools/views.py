"""Table columns for regions, nodes and regional runs."""

from collections import Counter
from collections.abc import Callable
from typing import TypeVar

from intertie.cli.homes import format_guest_term
from intertie.cli.pools.health import health_summary
from intertie.cli.printing import Column, View
from intertie.formats.run_status import format_role, format_status
from intertie.formats.text import (
    format_age,
    format_cores,
    format_number,
    format_size,
    format_time,
    format_time_left,
    with_due_time,
)
from intertie.model.home_agreement import HomeState
from intertie.model.names import TaskName
from intertie.model.pool import NO_TASKS, Capacity, NodeClass
from intertie.model.states import Reachability
from intertie.model.units import format_millis
from intertie.sdk.protojson import json_of
from intertie.sdk.resources import Node, PoolRun, Region

T = TypeVar("T", Region, Node)


def _if_reachable(text: Callable[[T], str]) -> Callable[[T], str]:
    """Hide a value while the region or node is unreachable, because it is stale."""
    return lambda value: text(value) if value.reachability is Reachability.REACHABLE else "-"


def _classes(region: Region) -> tuple[NodeClass, ...]:
    return region.summary.classes if region.summary is not None else ()


def _nodes(region: Region) -> str:
    capacity = Capacity.of(_classes(region))
    nodes, saturated = capacity.nodes - capacity.startable, capacity.saturated
    text = f"{nodes} ({saturated} saturated)" if saturated else str(nodes)
    return f"{text} (+{capacity.startable} on demand)" if capacity.startable else text


def _free_cpu(region: Region) -> str:
    return format_cores(Capacity.of(_classes(region)).free_cpu)


def _free_memory(region: Region) -> str:
    return format_size(Capacity.of(_classes(region)).free_memory)


def _free_devices(region: Region) -> str:
    return str(Capacity.of(_classes(region)).free_devices)


def _queue(region: Region) -> str:
    summary = region.summary
    return f"{summary.running} running, {summary.queued} queued" if summary is not None else ""


def _kinds(region: Region) -> str:
    """Count nodes by kind. Classes that differ only in what is not shown count together."""
    nodes: Counter[str] = Counter()
    for node_class in _classes(region):
        kind = node_class.architecture
        if node_class.max_devices:
            kind = f"{node_class.model or kind} (up to {node_class.max_devices} devices)"
        nodes[kind] += node_class.nodes
    return ", ".join(f"{count} x {kind}" for kind, count in nodes.items())


def _state(region: Region) -> str:
    """Format the region's state, the time remaining if it is temporary, and if it only lends."""
    state = str(region.state)
    if region.until_ms:
        state += f" for {format_time_left(region.until_ms)}"
    return f"{state} (only lends)" if region.only_lends else state


def _bandwidth(region: Region) -> str:
    """Format the bandwidth from the federation in Mbit/s. Empty if it is unknown."""
    if not region.bandwidth:
        return ""
    age_ms = region.bandwidth_age_ms
    source = "declared" if age_ms < 0 else f"{format_millis(age_ms // 1_000 * 1_000)} ago"
    return f"{region.bandwidth * 8 / 1e6:.0f} Mbit/s ({source})"


def _home_of(region: Region) -> str:
    return ", ".join(home.project for home in region.homes if home.state is HomeState.AGREED)


def _guest_term(region: Region) -> str:
    terms = region.summary.lending if region.summary else None
    if terms is None or not terms.home_projects:
        return ""
    return format_guest_term(reclaims_for_home=terms.reclaims_for_home, notice_ms=terms.notice_ms)


REGIONS: View[Region] = View(
    "regions",
    (
        Column("REGION", lambda region: region.id),
        Column("STATE", _state),
        Column("REACHABLE", lambda region: region.reachability),
        Column("JURISDICTION", lambda region: region.jurisdiction),
        Column("NODES", _if_reachable(_nodes)),
        Column("FREE CPU", _if_reachable(_free_cpu)),
        Column("FREE DEVICES", _if_reachable(_free_devices)),
        Column("FREE MEMORY", _if_reachable(_free_memory)),
        Column("LAST SEEN", lambda region: format_age(region.seen_ms), wide=True),
        Column("ASSIGNED", lambda region: str(region.assigned_runs), wide=True),
        Column("REASON", lambda region: region.state_reason, wide=True),
        Column("BY", lambda region: region.state_actor, wide=True),
        Column("RUNS", _if_reachable(_queue), wide=True),
        Column("KINDS", _kinds, wide=True),
        Column("HOME OF", _home_of, wide=True),
        Column("GUESTS", _guest_term, wide=True),
        Column("GATEWAY", lambda region: region.gateway, wide=True),
        Column("BANDWIDTH", _bandwidth, wide=True),
        Column("VERSION", lambda region: region.software, wide=True),
    ),
    lambda region: region.id,
    json_of,
)


def _devices(node: Node) -> str:
    devices = node.capability.devices if node.capability is not None else ()
    models = sorted({device.model for device in devices})
    return f"{node.free_devices}/{len(devices)} {', '.join(models)}" if devices else "0"


def _of(free: str, total: str) -> str:
    return f"{free}/{total}"


def _cpu(node: Node) -> str:
    total = node.capability.cpu if node.capability is not None else 0
    return _of(format_cores(node.free_cpu), format_cores(total))


def _memory(node: Node) -> str:
    total = node.capability.memory if node.capability is not None else 0
    return _of(format_size(node.free_memory), format_size(total))


def _disk(node: Node) -> str:
    total = node.capability.disk if node.capability is not None else 0
    return _of(format_size(node.free_disk), format_size(total))


def _software(node: Node) -> str:
    software = node.capability.software if node.capability is not None else {}
    return ", ".join(f"{name} {version}" for name, version in sorted(software.items()))


def _architecture(node: Node) -> str:
    return node.capability.architecture if node.capability is not None else ""


def _runs(node: Node) -> str:
    return f"{node.runs}, {node.unfenced_runs} unfenced" if node.unfenced_runs else str(node.runs)


def _performance(node: Node) -> str:
    """Format the figures of a CPU core and of each kind of device, and why a probe failed."""
    if node.capability is None:
        return ""
    texts = [
        f"{each.model}: {each.tflops:.4g} TFLOPS, {each.memory_bandwidth:.4g} GB/s ({each.source})"
        for each in node.capability.performance
    ]
    texts += (v for k, v in node.capability.probe_details.items() if k.startswith("performance/"))
    return "; ".join(texts)


def _problems(node: Node) -> str:
    problems = node.capability.problems if node.capability is not None else {}
    return "\n".join(f"{part}: {text}" for part, text in sorted(problems.items()))


def _shortages(node: Node) -> list[str]:
    notes = [f"missing device {uuid}" for uuid in node.missing_devices]
    if node.telemetry is not None and node.telemetry.disk_problem is not None:
        notes.append(node.telemetry.disk_problem.message)
    return notes


def _note(node: Node) -> str:
    """Describe why the node gets no new runs and what happens next."""
    quarantine = node.quarantine
    quarantined = (
        f"quarantined {format_age(quarantine.since_ms)} ago by {quarantine.by}: {quarantine.reason}"
        if quarantine
        else ""
    )
    is_reachable = node.reachability is Reachability.REACHABLE
    since = f"for {format_age(node.seen_ms)}" if node.seen_ms else "since the scheduler started"
    unreachable = "" if is_reachable else f"unreachable {since}"
    saturated = f"saturated ({', '.join(node.saturated)})" if node.saturated else ""
    owner = ", ".join(f"device {index}" for index in node.owner_devices)
    broken = ", ".join(sorted(node.capability.problems)) if node.capability is not None else ""
    if node.capability is not None and NO_TASKS in node.capability.problems:
        broken = f"it runs no tasks: {node.capability.problems[NO_TASKS]}"
    elif broken:
        broken = f"unavailable: {broken}"
    notes = (
        unreachable,
        quarantined,
        node.reservation,
        *_shortages(node),
        broken,
        saturated,
        owner and f"the owner uses {owner}",
    )
    return "; ".join(
        filter(None, (*notes, node.topology_error, with_due_time(node.next, node.next_ms)))
    )


NODES: View[Node] = View(
    "nodes",
    (
        Column("NODE", lambda node: node.id),
        Column("STATUS", lambda node: node.reachability),
        Column("HEALTH", health_summary),
        Column("RUNS", _runs),
        Column("FREE CPU", _if_reachable(_cpu)),
        Column("FREE MEMORY", _if_reachable(_memory)),
        Column("FREE DISK", _if_reachable(_disk), wide=True),
        Column("FREE DEVICES", _if_reachable(_devices)),
        Column("LAST SEEN", lambda node: format_age(node.seen_ms), wide=True),
        Column("NOTE", _note),
        Column("VERSION", lambda node: node.version, wide=True),
        Column("ARCHITECTURE", _architecture, wide=True),
        Column("SOFTWARE", _software, wide=True),
        Column("PERFORMANCE", _performance, wide=True),
        Column("PROBLEMS", _problems, wide=True),
        Column("INCARNATION", lambda node: node.incarnation, wide=True),
    ),
    lambda node: node.id,
    json_of,
)


def _run_reason(run: PoolRun) -> str:
    parts = [run.message]
    if (wait := run.wait) is not None:
        parts = [wait.detail, with_due_time(wait.next, wait.next_ms)]
    return "; ".join(filter(None, (format_status(run.conditions, run.progress), *parts)))


def _role(run: PoolRun) -> str:
    return "native" if run.native else format_role(at_home=run.at_home, reclaimable=run.reclaimable)


RUNS: View[PoolRun] = View(
    "runs",
    (
        Column("TASK", lambda run: TaskName.parse(run.task).id),
        Column("PROJECT", lambda run: TaskName.parse(run.task).project),
        Column("USER", lambda run: run.user or run.principal),
        Column("PSEUDONYM", lambda run: run.principal, wide=True),
        Column("TOKEN", lambda run: str(run.token), wide=True),
        Column("STATE", lambda run: run.state),
        Column("OUTCOME", lambda run: run.outcome.value if run.outcome else ""),
        Column("NODE", lambda run: run.node),
        Column("ROLE", _role),
        Column("RANK", lambda run: str(run.rank), wide=True),
        Column("EXIT", lambda run: format_number(run.exit_code), wide=True),
        Column("AGE", lambda run: format_age(run.queued_ms)),
        Column("REASON", _run_reason, brief=True),
        Column("STARTED", lambda run: format_time(run.started_ms), wide=True),
        Column("ENDED", lambda run: format_time(run.ended_ms), wide=True),
    ),
    lambda run: run.task,
    json_of,
)
