"""The queue order of the federation and the regions (docs/reference/scheduling.md).

Tasks are sorted by four keys:

1. Priority class: guaranteed, normal, opportunistic. In a region, native tasks come first, then
   the three classes of its home projects, and then those of guests.
2. The project's decayed usage divided by its weight, as in Slurm's classic fair share. Under
   `short_first`, a region ranks all projects that have used less than their share equally.
3. Within a project, what the task's user holds now or has just held (`UserShares`).
4. Due time: the time of submission plus a delay. A task passes newer ones once it has waited for
   its delay, so none starves. The delay grows with the task's attained service, in feedback levels
   (Tiresias, NSDI 2019). Under `short_first`, it also grows with the expected device time of a task
   that cannot be preempted. The due time of a task with a deadline depends only on its slack.

A due time does not depend on the current time, so queues can stay sorted. Price is not an input.
"""

import bisect
import math
import zlib
from dataclasses import dataclass
from enum import StrEnum
from typing import Annotated

from msgspec import Meta

from intertie.base.values import Value, changed
from intertie.model.pool import WHOLE, ResourceRequest
from intertie.model.queueing import QueueInfo
from intertie.model.spec import Priority, TaskSpec
from intertie.model.states import Outcome, Party
from intertie.model.task import Run, Task
from intertie.model.units import HOUR_MS
from intertie.model.validate import resource_requests

OWNER = 0
"""The priority number of the pool owner's own work. Lower numbers go first."""
HOME_NUMBERS = {Priority.GUARANTEED: 1, Priority.NORMAL: 2, Priority.OPPORTUNISTIC: 3}
"""The priority numbers of runs at home."""
PRIORITY_NUMBERS = {Priority.GUARANTEED: 4, Priority.NORMAL: 5, Priority.OPPORTUNISTIC: 6}
"""The priority numbers of guests, and of all tasks in the federation's queue."""
FIRST_GUEST = PRIORITY_NUMBERS[Priority.GUARANTEED]
PRIORITY_NAMES = (
    "owner",
    *(f"{priority.value} at home" for priority in HOME_NUMBERS),
    *(priority.value for priority in PRIORITY_NUMBERS),
)
"""The name of each priority number."""
CORES_PER_DEVICE = 8
"""This many CPU cores count as much service as one accelerator."""
MAX_DELAY_MS = 14 * 24 * HOUR_MS
"""The longest time for which shorter tasks can pass a task because of its expected device time."""

_LOOKAHEAD_MS = 60_000
"""Current allocations count as this much usage, so a project's turn ends as soon as runs start."""
_USER_HALF_LIFE_MS = 60_000
"""It is short, so that yesterday's training does not put a user behind a whole sweep."""

Period = Annotated[int, Meta(gt=0, le=1 << 53)]
Weight = Annotated[float, Meta(ge=0, le=1_000)]
"""Decoding checks these ranges, because settings also come from regions and files."""
_Levels = Annotated[tuple[Period, ...], Meta(max_length=16)]
UserTurn = tuple[float, int]
"""A user's recent usage, and when one of their runs last started or ended (UTC ms)."""
OrderKey = tuple[int, float, UserTurn, int]
"""Priority number, usage per weight, the user's turn and due time. The lowest key goes first."""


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


def priority_number(priority: Priority, *, at_home: bool) -> int:
    """Return the number of a priority class in a region's queue."""
    return HOME_NUMBERS[priority] if at_home else PRIORITY_NUMBERS[priority]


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


def count_preemptions(task: Task) -> int:
    """Return how many runs of a task were preempted for other guests."""
    return sum(
        run.outcome is Outcome.PREEMPTED and run.cause is not Party.OWNER for run in task.runs
    )


def with_spec(info: QueueInfo, spec: TaskSpec) -> QueueInfo:
    """Add the order inputs that depend only on a task's spec."""
    interactive = spec.service is not None or spec.workspace is not None
    return changed(info, name_hash=zlib.crc32(spec.name.encode()), interactive=interactive)


@dataclass(slots=True)
class _Account:
    usage_ms: float
    at_ms: int
    rate: float = 0.0


class FairShare:
    """Tracks the usage of each project in device-milliseconds, with exponential decay."""

    def __init__(self, half_life_ms: int) -> None:
        self._mean_life_ms = half_life_ms / math.log(2)
        self._accounts: dict[str, _Account] = {}

    @property
    def projects(self) -> list[str]:
        """The projects that have had any usage."""
        return list(self._accounts)

    def set_half_life(self, half_life_ms: int, now_ms: int) -> None:
        """Change how fast usage decays from now on."""
        if (mean_life_ms := half_life_ms / math.log(2)) != self._mean_life_ms:
            for project in self._accounts:
                self.allocate(project, 0.0, now_ms)
            self._mean_life_ms = mean_life_ms

    def restore(self, project: str, usage_ms: float, at_ms: int) -> None:
        """Set a project's usage to a stored value. Call this before `allocate`."""
        self._accounts[project] = _Account(usage_ms, at_ms)

    def allocate(self, project: str, rate: float, now_ms: int) -> None:
        """Add the `service_rate` of a run that starts. Pass it negated when the run ends."""
        account = self._accounts.setdefault(project, _Account(0.0, now_ms))
        account.usage_ms, account.at_ms = self.usage_ms(project, now_ms), now_ms
        account.rate = max(0.0, round(account.rate + rate, 6))

    def rate(self, project: str) -> float:
        """Return the sum of the service rates of a project's runs, in devices."""
        account = self._accounts.get(project)
        return account.rate if account is not None else 0.0

    def usage_ms(self, project: str, now_ms: int) -> float:
        """Return a project's decayed usage, including that of the runs that are still active."""
        account = self._accounts.get(project)
        if account is None:
            return 0.0
        kept = math.exp(-max(0, now_ms - account.at_ms) / self._mean_life_ms)
        return account.usage_ms * kept + account.rate * self._mean_life_ms * (1 - kept)

    def key(self, project: str, weight: int, now_ms: int, planned_rate: float = 0.0) -> float:
        """Return the second part of an `OrderKey`.

        Args:
            project: The project.
            weight: Its fair-share weight, at least 1.
            now_ms: The current time.
            planned_rate: The service rate of runs that the caller is about to start for it.
        """
        rate = self.rate(project) + planned_rate
        return (self.usage_ms(project, now_ms) + rate * _LOOKAHEAD_MS) / weight


class UserShares(FairShare):
    """Orders the users of a project. Their usage decays within minutes, so it is not stored.

    An account is named by the user's pseudonym, which differs between projects.
    """

    def __init__(self) -> None:
        super().__init__(_USER_HALF_LIFE_MS)

    def turn(self, principal: str, now_ms: int, planned_rate: float = 0.0) -> UserTurn:
        """Return the third part of an `OrderKey`. The arguments are those of `key`."""
        account = self._accounts.get(principal)
        # Usage decays to exactly 0 during a colleague's long run, and users must still take turns.
        return self.key(principal, 1, now_ms, planned_rate), account.at_ms if account else 0
