"""What routing must know from the other components of the core."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from federation.domain.membership.registry import RegionRecord
from federation.domain.routing.links import LinkPeer
from intertie.errors import IntertieError
from intertie.model.project import ProjectTrust
from intertie.model.spec import TaskSpec
from intertie.model.task import Task
from intertie.rules.scheduling.order import OrderPolicy


@dataclass(frozen=True, slots=True, kw_only=True)
class RoutingLookups:
    """None has a default, because a forgotten one would allow what it should restrict.

    Attributes:
        records: The regions that have joined, by ID.
        order: The settings of the queue order.
        count_writes: Returns how many rows the core has written.
        trust_of: Returns the regions that a project trusts.
        home_of: Returns the home that a project has named, or "".
        device_quota: See `DeviceQuota`.
        limited_user: Returns a task's user if a quota for each user applies, or "".
        approval_error: Returns an error if a task needs approval because its user was removed.
        forbidden_regions: Returns the regions that a task's checkpoint may not enter.
        link_peers: Returns the peers of a task, given its project, spec and ID.
        is_link_target: Returns whether any task connects to the task with an ID.
        regions_near_sources: Returns the regions near the tasks that connect to a task.
        prepared_region: Returns the region that has prepared a task's next run, or "".
        spread_region: Returns the region that a task of a spread group should use, or "".
    """

    records: Mapping[str, RegionRecord]
    order: OrderPolicy
    count_writes: Callable[[], int]
    trust_of: Callable[[str], ProjectTrust]
    home_of: Callable[[str], str]
    device_quota: Callable[[str, str], tuple[int | None, int]]
    limited_user: Callable[[Task], str]
    approval_error: Callable[[Task], IntertieError | None]
    forbidden_regions: Callable[[Task], tuple[str, ...]]
    link_peers: Callable[[str, TaskSpec, str], tuple[LinkPeer, ...]]
    is_link_target: Callable[[str], bool]
    regions_near_sources: Callable[[Task], tuple[str, ...]]
    prepared_region: Callable[[Task], str]
    spread_region: Callable[[Task], str]
