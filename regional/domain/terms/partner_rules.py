"""What a partner may ask of a region, and what it is shown (ADR 74).

A partner's runs are always guests of weight 1 and of at most normal priority. The region does not
rely on the partner for that, because the partner's operator is not its own.
"""

from intertie.base.values import changed
from intertie.model.features import PARTNER_RUNS
from intertie.model.inputs import VOLUME, items_of
from intertie.model.partners import federation_of
from intertie.model.pool import (
    LEVELS,
    WHOLE,
    LendingTerms,
    NodeClass,
    ResourceRequest,
    UnavailableNodes,
)
from intertie.model.queueing import QueueInfo
from intertie.model.spec import Isolation, Priority, TaskSpec
from intertie.model.validate.limits import MAX_DEVICES, MAX_GANG, MAX_REQUIREMENTS, MAX_VARIANTS
from serverlib.model.federation_session import Assignment, OfferRequest

LEAVING = "the region no longer lends to this federation"
_MAX_HOLD_MS = 10_000
_MAX_OFFERED_UNITS = 1_024
"""A federation asks for at most a quarter of that."""


def partner_refusal(assignment: Assignment, spec: TaskSpec) -> str:
    """Return why a partner's task cannot run here under any lending policy, or ""."""
    if assignment.at_home or assignment.default_on_disconnect is not None:
        return "the region belongs to another federation, so it cannot be the task's home"
    uses = {
        "services": spec.service is not None,
        "workspaces": spec.workspace is not None,
        "links": bool(spec.connect),
        "volumes": any(item.uri.startswith(VOLUME) for _, item in items_of(spec)),
    }
    for name, is_used in uses.items():
        if is_used:
            return f"the region belongs to another federation, and offers only that one {name}"
    return ""


def is_valid_offer_request(request: OfferRequest) -> bool:
    """Return whether valid specs can lead to a request. The scheduler relies on that."""
    requests = request.resource_requests
    return (
        0 < len(requests) <= MAX_VARIANTS
        and 0 <= request.count <= _MAX_OFFERED_UNITS
        and all(map(_is_valid_resource_request, requests))
    )


def _is_valid_resource_request(request: ResourceRequest) -> bool:
    if request.sharing:
        has_size = request.fraction > 0 or request.device_memory > 0
        has_devices = request.sharing in tuple(Isolation) and request.devices == 1 and has_size
    else:
        has_devices = 0 <= request.devices <= MAX_DEVICES and not request.fraction
    return (
        has_devices
        and min(request.cpu, request.memory) > 0
        and min(request.disk, request.device_memory, request.link_bandwidth) >= 0
        and all(0 <= share <= WHOLE for share in (request.fraction, request.max_share))
        and 0 < request.nodes <= MAX_GANG
        and {request.topology, request.preferred_topology} <= {"", *LEVELS}
        and len(request.requires) + len(request.software) <= 2 * MAX_REQUIREMENTS
    )


def partner_queue_info(info: QueueInfo) -> QueueInfo:
    """Limit the place in the queue that a partner claims for a task."""
    priority = Priority.NORMAL if info.priority is Priority.GUARANTEED else info.priority
    return changed(info, weight=1, priority=priority, interactive=False)


def partner_resources(request: ResourceRequest) -> ResourceRequest:
    """Restrict a request to agents that keep a separate lease for each federation."""
    return changed(request, features=(*request.features, PARTNER_RUNS), native=False)


def partner_assignment(assignment: Assignment) -> Assignment:
    """Return an assignment as a guest's. Silence about reclaims counts as a refusal of them."""
    queue = partner_queue_info(assignment.queue)
    return changed(assignment, queue=queue, reclaimable=bool(assignment.reclaimable))


def partner_offer_request(request: OfferRequest) -> OfferRequest:
    """Return an offer request as a guest's."""
    return changed(
        request,
        at_home=False,
        hold_ms=min(request.hold_ms, _MAX_HOLD_MS),
        queue=partner_queue_info(request.queue),
        resource_requests=tuple(map(partner_resources, request.resource_requests)),
    )


def reason_for(project: str, operator_text: str) -> str:
    """Return what a project may read of an operator's words. They are not meant for partners."""
    return "a decision of the region's operator" if federation_of(project) else operator_text


def partner_classes(classes: tuple[NodeClass, ...]) -> tuple[NodeClass, ...]:
    """Return the node classes that can run a partner's tasks."""
    return tuple(each for each in classes if PARTNER_RUNS in each.features)


def partner_unavailable(groups: tuple[UnavailableNodes, ...]) -> tuple[UnavailableNodes, ...]:
    """Return the nodes out of service that could run a partner's tasks, as `partner_classes`."""
    shown = (changed(group, classes=partner_classes(group.classes)) for group in groups)
    return tuple(group for group in shown if group.classes)


def projects_of(projects: tuple[str, ...], federation: str) -> tuple[str, ...]:
    """Return those of some projects that belong to a federation."""
    return tuple(project for project in projects if federation_of(project) == federation)


def terms_for(terms: LendingTerms, federation: str) -> LendingTerms:
    """Return lending terms that name only the projects of one federation."""
    limits = (
        limit
        for limit in terms.limits
        if not limit.project or federation_of(limit.project) == federation
    )
    return changed(
        terms,
        projects=projects_of(terms.projects, federation),
        home_projects=projects_of(terms.home_projects, federation),
        limits=tuple(limits),
        booked_projects=projects_of(terms.booked_projects, federation),
        booked_users=() if federation else terms.booked_users,
    )
