"""Sample who holds each device and whether it is idle, and add the samples up."""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from intertie.model.pool import WHOLE
from intertie.model.pool_overview import DeviceHistory, DeviceTime, PoolHour, UserDeviceTime
from intertie.model.states import RunState
from intertie.model.units import HOUR_MS
from regional.domain.pool.nodes import PoolNode

IDLE_BELOW = 0.05
"""A display server or a monitoring tool stays below this utilization."""

IdleTimes = Mapping[tuple[str, int], int]
"""For how many milliseconds a device has been idle, by placement ID and device index."""


class PoolSample(NamedTuple):
    """What one sample adds to the history, and the devices that are idle in it."""

    history: DeviceHistory
    idle: IdleTimes


def utilizations(node: PoolNode) -> dict[int, float]:
    """Return the known utilizations from 0 to 1, by device index. A lost node has none."""
    readings = node.telemetry.devices if node.session_id else ()
    return {each.index: each.utilization for each in readings if each.utilization is not None}


def sample_pool(
    nodes: Iterable[PoolNode], idle_before: IdleTimes, now_ms: int, span_ms: int
) -> PoolSample:
    """Count the present state of the connected nodes for the last `span_ms`."""
    users = []
    idle = {}
    total = DeviceTime()
    devices = 0
    for node in nodes:
        if not node.session_id:
            continue
        devices += len(node.hello.capability.devices)
        loads = utilizations(node)
        for run in node.allocation.runs.values():
            held_ms = span_ms * run.placement.share // WHOLE
            for index in run.held_devices:
                # A user is not to blame for the time that the node needs to stage the run.
                is_measured = run.state is RunState.RUNNING and index in loads
                is_idle = is_measured and loads[index] < IDLE_BELOW
                if is_idle:
                    key = (run.placement_id, index)
                    # One sample does not show for how long the device has been idle.
                    idle[key] = idle_before[key] + span_ms if key in idle_before else 0
                time = DeviceTime(
                    held_ms=held_ms,
                    measured_ms=held_ms if is_measured else 0,
                    idle_ms=held_ms if is_idle else 0,
                )
                total = total.plus(time)
                users.append(UserDeviceTime(project=run.project, user=run.request.user, time=time))
    hour = PoolHour(
        started_ms=now_ms - now_ms % HOUR_MS,
        sampled_ms=span_ms,
        capacity_ms=devices * span_ms,
        time=total,
    )
    return PoolSample(DeviceHistory(hours=(hour,) if devices else (), users=sum_users(users)), idle)


def sum_users(entries: Iterable[UserDeviceTime]) -> tuple[UserDeviceTime, ...]:
    """Return one entry for each user, largest first."""
    sums: dict[tuple[str, str], DeviceTime] = {}
    for entry in entries:
        key = (entry.project, entry.user)
        sums[key] = sums.get(key, DeviceTime()).plus(entry.time)
    users = (
        UserDeviceTime(project=project, user=user, time=time)
        for (project, user), time in sums.items()
    )
    return tuple(sorted(users, key=lambda each: -each.time.held_ms))


def sum_histories(*parts: DeviceHistory) -> DeviceHistory:
    """Return a history with one entry for each hour and each user."""
    hours: dict[int, PoolHour] = {}
    for hour in (hour for part in parts for hour in part.hours):
        before = hours.get(hour.started_ms, PoolHour(started_ms=hour.started_ms))
        hours[hour.started_ms] = PoolHour(
            started_ms=hour.started_ms,
            sampled_ms=before.sampled_ms + hour.sampled_ms,
            capacity_ms=before.capacity_ms + hour.capacity_ms,
            time=before.time.plus(hour.time),
        )
    return DeviceHistory(
        hours=tuple(hours[start] for start in sorted(hours)),
        users=sum_users(user for part in parts for user in part.users),
    )
