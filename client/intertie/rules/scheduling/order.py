"""The settings of the queue order, and the device time that it counts.

`serverlib.rules.queue_order` explains the order (docs/reference/scheduling.md).
"""

import bisect
from enum import StrEnum
from typing import Annotated

from msgspec import Meta

from intertie.base.values import Value
from intertie.model.pool import WHOLE, ResourceRequest
from intertie.model.queueing import QueueInfo
from intertie.model.states import Party
from intertie.model.task import Run, Task
from intertie.model.units import HOUR_MS
from intertie.model.validate import resource_requests

CORES_PER_DEVICE = 8
"""This many CPU cores count as much service as one accelerator."""
MAX_DELAY_MS = 14 * 24 * HOUR_MS
"""The longest time for which shorter tasks can pass a task because of its expected device time."""


Period = Annotated[int, Meta(gt=0, le=1 << 53)]
Weight = Annotated[float, Meta(ge=0, le=1_000)]
"""Decoding checks these ranges, because settings also come from regions and files."""
_Levels = Annotated[tuple[Period, ...], Meta(max_length=16)]


class OrderMode(StrEnum):
    """How tasks that cannot be preempted are ordered."""

    SHORT_FIRST = "short_first"
    ARRIVAL = "arrival"


class OrderPolicy(Value, frozen=True, kw_only=True):
    """Settings of the queue order.

    Attributes:
        level_limits_ms: Attained service, in device-milliseconds, at which each lower level begins.
        ageing_factor: A task's delay is this multiple of its expected device time, or of the
            service at which its level begins.
        deadline_horizon_ms: A task with this much slack ranks like a task that was just submitted.
        usage_half_life_ms: Past usage counts half as much after this time. Slurm has the same
            default. With one day, a project that works in bursts loses its turn within each burst.
    """

    mode: OrderMode = OrderMode.SHORT_FIRST
    level_limits_ms: _Levels = (HOUR_MS, 5 * HOUR_MS, 25 * HOUR_MS)
    ageing_factor: Weight = 8.0
    deadline_horizon_ms: Period = 24 * HOUR_MS
    usage_half_life_ms: Period = 7 * 24 * HOUR_MS

    def level(self, attained_ms: int) -> int:
        """Return the feedback level for attained service in device-ms. Level 0 goes first."""
        return bisect.bisect_right(self.level_limits_ms, attained_ms)

    def due_ms(self, info: QueueInfo, at_ms: int, service_ms: float = 0.0) -> int:
        """Return the due time of a task that entered a queue at `at_ms`.

        `service_ms` is its expected device time, or 0 if it can be preempted.
        The federation's clock has precedence, so network delays cannot reorder its tasks.
        """
        at_ms = info.as_of_ms or at_ms
        if info.slack_ms is not None:
            return at_ms + info.slack_ms - self.deadline_horizon_ms
        level = self.level(info.attained_ms)
        delay_ms = round(self.ageing_factor * self.level_limits_ms[level - 1]) if level else 0
        if self.mode is OrderMode.SHORT_FIRST and not info.interactive:
            delay_ms += min(MAX_DELAY_MS, round(self.ageing_factor * service_ms))
        return at_ms - info.waited_ms + delay_ms


DEFAULT_ORDER = OrderPolicy()


def service_rate(request: ResourceRequest) -> float:
    """Return the service that a run attains per unit of time, in devices."""
    return request.nodes * max(request.device_millis / WHOLE, request.cpu / 1000 / CORES_PER_DEVICE)


def run_rate(task: Task, run: Run) -> float:
    """Return the `service_rate` of a run of a live task."""
    assert task.spec is not None, "a live task has its spec"
    requests = resource_requests(task.spec)
    return service_rate(requests[run.variant if 0 <= run.variant < len(requests) else 0])


def served_time_ms(run: Run) -> int:
    """Return how much of an ended run's time counts in the queue order.

    What a guest has lost to work at home counts as waiting. A task would otherwise lose its place
    in its own home by borrowing.
    """
    return run.useful_ms if run.reclaimable and run.cause is Party.OWNER else run.ran_ms


def attained_ms(task: Task) -> int:
    """Return the service that the ended runs of a live task have attained, in device-ms."""
    return round(sum(served_time_ms(run) * run_rate(task, run) for run in task.runs if run.ran_ms))
