"""Decide which replicas to start and to stop, so that each region has the desired number.

An outdated replica stops only after its replacement has been ready for `MIN_READY_MS`. A region
without capacity for a replacement stops an outdated replica first, if another replica is ready.
"""

from collections.abc import Callable, Mapping, Sequence
from math import ceil

from federation.domain.task_state.lifecycle import is_moving_soon
from intertie.model.services import Replica, ReplicaState
from intertie.model.states import RunState, TaskState, WaitReason
from intertie.model.task import Task

MIN_READY_MS = 3_000
STALLED_MS = 5_000
"""A replica that has waited this long for a node shows that its region is full."""
_SURGE = 0.25
"""The share of a region's replicas that an update may add. It is at least one replica."""
_INACTIVE = (ReplicaState.STOPPING, ReplicaState.EVICTED, ReplicaState.LOST)
_STOP_ORDER = (ReplicaState.PENDING, ReplicaState.STARTING, ReplicaState.NOT_READY)


def state_of(task: Task, is_ready: bool | None) -> ReplicaState:
    """Return the state of a live replica. `is_ready` is None if its region has not reported."""
    run = task.run
    if task.state is TaskState.PENDING or run is None:
        return ReplicaState.PENDING
    if task.state is TaskState.UNKNOWN or (run.wait and run.wait.reason is WaitReason.STALE):
        return ReplicaState.LOST
    if task.state is TaskState.CANCELLING:
        return ReplicaState.STOPPING
    if is_moving_soon(task):
        return ReplicaState.EVICTED
    if run.state is RunState.RUNNING and is_ready is not None:
        return ReplicaState.READY if is_ready else ReplicaState.NOT_READY
    return {
        RunState.STAGING: ReplicaState.STARTING,
        RunState.STARTING: ReplicaState.STARTING,
        RunState.RUNNING: ReplicaState.UNKNOWN,
        # Only a stop that the region requested has a cause. Otherwise the replica has exited.
        RunState.STOPPING: ReplicaState.EVICTED if run.cause else ReplicaState.STOPPING,
    }.get(run.state, ReplicaState.PENDING)


def is_active(replica: Replica) -> bool:
    """Return whether a replica serves requests, or is pending or starting."""
    return replica.state not in _INACTIVE


def is_available(replica: Replica) -> bool:
    """Return whether a replica has been ready for long enough to replace another."""
    return replica.state is ReplicaState.READY and replica.age_ms >= MIN_READY_MS


def is_stalled(replica: Replica) -> bool:
    """Return whether a replica has waited `STALLED_MS` for a node."""
    return replica.state is ReplicaState.PENDING and replica.age_ms >= STALLED_MS


def plan(
    replicas: Sequence[Replica],
    is_outdated: Callable[[Replica], bool],
    desired: Mapping[str, int],
    bounds: tuple[int, int],
) -> tuple[list[str], list[Replica]]:
    """Return the region of each replica to start, and the replicas to stop.

    Args:
        replicas: The live replicas, of any revision.
        is_outdated: Whether a replica must be replaced.
        desired: The number of replicas that each region should have.
        bounds: The minimum and maximum number of replicas of the service.
    """
    (low, high), total = bounds, sum(desired.values())
    active = sorted(filter(is_active, replicas), key=stop_order)
    # An update keeps surplus replicas, so that a full region can stop its only replica.
    keeps_surplus = total < high and any(map(is_outdated, active))
    starts: list[str] = []
    surplus: list[Replica] = []
    for region in dict.fromkeys([*desired, *(replica.region for replica in active)]):
        count = desired.get(region, 0)
        new = [r for r in active if r.region == region and not is_outdated(r)]
        old = [r for r in active if r.region == region and is_outdated(r)]
        stopping = sum(r.region == region and r.state is ReplicaState.STOPPING for r in replicas)
        max_starts = count + ceil(count * _SURGE) - len(new) - len(old) - stopping
        starts += [region] * min(count - len(new), max_starts)
        replaced = sum(is_available(r) or is_stalled(r) for r in new)
        extra = new[: max(0, len(new) - count)]
        surplus += [replica for replica in extra if not (keeps_surplus and is_available(replica))]
        surplus += old[: max(0, len(old) - max(0, count - replaced))]

    # Stop a ready replica only if enough others stay available.
    stops: list[Replica] = []
    available = sum(map(is_available, active))
    required = min(total, low) - sum(map(is_stalled, active))
    for replica in surplus:
        floor = max(required, min(total, 1)) if is_outdated(replica) else required
        if replica.state is not ReplicaState.READY or available - is_available(replica) >= floor:
            available -= is_available(replica)
            stops.append(replica)

    counted = [r for r in replicas if is_active(r) or r.state is ReplicaState.STOPPING]
    free = min(high - sum(not is_outdated(r) for r in counted), max_live(high) - len(replicas))
    return starts[: max(0, free)], stops


def max_live(high: int) -> int:
    """Return the limit on replicas in all states, which a region could misreport."""
    return 2 * high + 4


def stop_order(replica: Replica) -> tuple[int, int]:
    """Sort the replicas that are least useful first."""
    rank = _STOP_ORDER.index(replica.state) if replica.state in _STOP_ORDER else len(_STOP_ORDER)
    return rank, replica.age_ms
