"""Describe the hardware that a quarantine or a reservation has taken out of a region's summary.

The federation would otherwise tell users that the region has no such hardware.
"""

from collections.abc import Iterable

from intertie.model.days import format_utc
from intertie.model.pool import NodeClass, UnavailableNodes
from intertie.model.report_limits import MAX_DETAIL_BYTES
from intertie.model.texts import shortened
from regional.domain.health.store import Quarantined
from regional.domain.placement.resources import Hardware, NodeResources
from regional.domain.pool.classes import NodeClasses
from regional.domain.pool.nodes import NodePool
from regional.domain.reservation_texts import format_reservation, nodes_are

_MAX_GROUPS = 16
_MAX_CLASSES = 4
"""For each group. These limits leave the space of a summary to the nodes that can take runs."""


def unavailable_nodes(
    pool: NodePool,
    quarantines: Iterable[Quarantined],
    declared: Iterable[str],
    *,
    for_partner: bool,
) -> tuple[UnavailableNodes, ...]:
    """Return the quarantined hardware, and the nodes that are off for maintenance, by reason."""
    now_ms = pool.effects.now.utc_ms
    schedulable = pool.capacity().nodes
    groups: dict[str, list[str]] = {}
    for each in pool.reservations:
        nodes = [node for node in each.nodes if node not in schedulable]
        if nodes and each.is_active(now_ms) and each.is_maintenance:
            text = format_reservation(each, nodes, now_ms, for_partner=for_partner)
            groups.setdefault(text, []).extend(nodes)
    by_cause: dict[str, dict[str, None]] = {}
    for row in quarantines:
        by_cause.setdefault(_cause(row, for_partner=for_partner), {})[row.node] = None
    for cause, ids in by_cause.items():
        groups[f"{nodes_are(list(ids), for_partner=for_partner)} {cause}"] = list(ids)
    return tuple(
        UnavailableNodes(
            reason=shortened(reason, MAX_DETAIL_BYTES), classes=_classes(pool, nodes, declared)
        )
        for reason, nodes in list(groups.items())[:_MAX_GROUPS]
    )


def _cause(row: Quarantined, *, for_partner: bool) -> str:
    what = "partly quarantined" if row.device else "quarantined"
    if row.until_ms:  # An automatic reason can describe the run of another project.
        return f"{what} after a fault, until {format_utc(row.until_ms)} at the earliest"
    return f"{what} until further notice" + ("" if for_partner else f" ({row.reason})")


def _classes(
    pool: NodePool, node_ids: Iterable[str], declared: Iterable[str]
) -> tuple[NodeClass, ...]:
    """Return the classes that the nodes would have without any quarantine."""
    classes = NodeClasses()
    for node in filter(None, map(pool.nodes.get, node_ids)):
        hardware = node.hardware
        if hardware.reliability.quarantined:
            hardware = Hardware.of(
                node.id, hardware.capability, hardware.tags, location=hardware.location
            )
        classes.count(NodeResources(hardware), 1)
    return classes.summary(declared)[:_MAX_CLASSES]
