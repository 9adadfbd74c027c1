"""How much of a project's device quota a share of a device takes in a region."""

from federation.domain.membership.fleet import FleetMember
from federation.domain.routing.fitting import fits, free_units
from intertie.base.values import changed
from intertie.model.pool import WHOLE, LendingTerms, NodeClass, ResourceRequest
from intertie.rules.capability.matching import model_matches
from serverlib.rules.capability.matching import device_share, with_max_share

_MIN_USABLE_MEMORY = 0.9
"""A pilot that has not started has nominal memory. Its driver will report up to a tenth less."""


def counted_request(
    request: ResourceRequest,
    member: FleetMember,
    terms: LendingTerms | None,
    quota: tuple[int | None, int],
    units: int = 1,
) -> ResourceRequest:
    """Return the request with its `max_share` in a region, if it is for a share.

    `quota` is the project's limit, if any, and its use, in thousandths of a device. `units` is the
    number of such requests that are being assigned together. `terms` are its `guest_terms`.
    """
    if not request.sharing:
        return request
    lent = [c for c in member.classes if terms is None or model_matches(terms.models, c.model)]
    shares = {_occupied(request, c) for c in lent if fits(request, c)}
    limit, used = quota
    if limit is None:
        return changed(request, max_share=max(shares, default=0))

    def has_space(bounded: ResourceRequest, count: int) -> bool:
        return free_units(bounded, lent) >= min(count, units)

    return with_max_share(request, shares, (limit - used) // request.nodes, has_space)


def _occupied(request: ResourceRequest, c: NodeClass) -> int:
    if c.partition:  # Nobody else can use the rest of a MIG instance.
        return min(WHOLE, max(1, c.partition))
    memory = round(c.device_memory * _MIN_USABLE_MEMORY) if c.startable else c.device_memory
    return request.fraction or device_share(request, memory) or WHOLE
