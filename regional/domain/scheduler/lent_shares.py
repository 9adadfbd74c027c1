"""How much of the lending limits a guest's share of a device takes before it is placed."""

from intertie.base.values import changed
from intertie.model.pool import ResourceRequest
from regional.domain.placement.placer import Placer
from regional.domain.terms.lending_rules import Quota, restrict_to_lent_models
from serverlib.rules.capability.matching import with_max_share

_MAX_COUNTED = 64
"""Limits the search for free devices. With a larger limit, a share may use any device."""


def with_lent_share(
    request: ResourceRequest, project: str, quota: Quota | None, capacity: Placer, available: Placer
) -> ResourceRequest:
    """Return a guest's request with its `max_share`, if it is a share and lending is limited.

    `capacity` has the region's nodes as if they were empty, and `available` as they are.
    """
    if quota is None or not request.sharing:
        return request
    lent = restrict_to_lent_models(quota.policy, request)
    if lent is None:
        return request

    def has_space(bounded: ResourceRequest, count: int) -> bool:
        return count <= _MAX_COUNTED and available.count(bounded, count) >= count

    left = quota.devices_left(project) // request.nodes
    bounded = with_max_share(lent, capacity.occupied_shares(lent), left, has_space)
    return changed(request, max_share=bounded.max_share)
