"""Explain why a task fits no node, above all if it lists nodes (docs/tasks/scheduling.md).

The texts about listed nodes say which nodes exist. So they are only for the region's own people,
never for guests.
"""

from intertie.model.pool import ResourceRequest
from intertie.model.tags import suggestion
from intertie.model.texts import abbreviated
from regional.domain.pool.nodes import NodePool

GUESTS_NAME_NO_NODES = (
    "only the region's own projects may use placement.only_nodes, and its operator has not named "
    "this project in `home_projects`"
)
_MAX_EXPLAINED = 3


def unknown_nodes_warning(pool: NodePool, request: ResourceRequest) -> str:
    """Return which listed nodes have never joined the region, and the remedy, or ""."""
    problems = []
    lists = {"only_nodes": request.only_nodes, "never_nodes": request.never_nodes}
    for field, node_ids in lists.items():
        if unknown := [node_id for node_id in node_ids if not _is_known(pool, node_id)]:
            similar = suggestion(unknown[0], pool.nodes)
            problems.append(f"placement.{field}: unknown node {abbreviated(unknown)}{similar}")
    if not problems:
        return ""
    return f"{'; '.join(problems)}. Use the names of `intertie pool node list`."


def why_no_node(pool: NodePool, request: ResourceRequest) -> str:
    """Return why a request fits no idle node, if a stuck process or its node lists are the cause.

    Otherwise, return "".
    """
    if pool.is_blocked_by_unkillable(request):
        return (
            "a process that could not be killed holds the resources, "
            "until it ends or its node reboots"
        )
    if request.only_nodes:
        reasons = [each for id_ in request.only_nodes if (each := _obstacle(pool, id_, request))]
        text = "; ".join(reasons[:_MAX_EXPLAINED]) or "these nodes cannot form the gang"
        return f"placement.only_nodes: {text}"
    if request.never_nodes and pool.capacity().fits(request.as_guest()):
        return "placement.never_nodes leaves too few nodes that could run it"
    return ""


def _is_known(pool: NodePool, node_id: str) -> bool:
    allocation = pool.allocations.get(node_id)
    return node_id in pool.nodes or (allocation is not None and allocation.is_known)


def _obstacle(pool: NodePool, node_id: str, request: ResourceRequest) -> str:
    """Return why a node takes no rank of a request even when it is idle, or ""."""
    if not _is_known(pool, node_id):
        return f"there is no node {node_id}"
    node = pool.connected(node_id)
    if node is None:
        return f"{node_id} is not connected"
    if node.quarantined:
        release = f"intertie pool node release {node_id} --reason repaired"
        return f"{node_id} is quarantined, and an operator can end that with `{release}`"
    if not node.is_schedulable:
        return f"{node_id} takes no tasks now, and `intertie pool node show {node_id}` says why"
    capacity = pool.capacity()
    if capacity.has_space(capacity.nodes[node_id], request):
        return ""
    if node.reliability.quarantined and request.devices:
        return f"{node_id} does not fit the task while some of its devices are quarantined"
    return f"{node_id} lacks the resources, hardware or software that the task asks for"
