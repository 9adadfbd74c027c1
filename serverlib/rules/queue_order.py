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

import math
import zlib
from dataclasses import dataclass

from intertie.base.values import changed
from intertie.model.queueing import QueueInfo
from intertie.model.spec import Priority, TaskSpec
from intertie.model.states import Outcome, Party
from intertie.model.task import Task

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
_LOOKAHEAD_MS = 60_000
"""Current allocations count as this much usage, so a project's turn ends as soon as runs start."""
_USER_HALF_LIFE_MS = 60_000
"""It is short, so that yesterday's training does not put a user behind a whole sweep."""
UserTurn = tuple[float, int]
"""A user's recent usage, and when one of their runs last started or ended (UTC ms)."""
OrderKey = tuple[int, float, UserTurn, int]
"""Priority number, usage per weight, the user's turn and due time. The lowest key goes first."""


def priority_number(priority: Priority, *, at_home: bool) -> int:
    """Return the number of a priority class in a region's queue."""
    return HOME_NUMBERS[priority] if at_home else PRIORITY_NUMBERS[priority]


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
