"""A simulated service with a queue, and the scalers that bench/scaling.py compares on it.

The simulation has single requests and whole seconds, and shares no code with the trainer's replay.
It runs many copies of the service at once, one for each setting of a scaler.
"""

import itertools
import time
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple, Protocol

import numpy as np

from federation.domain.scaling_policy import ScalingGoal
from federation.domain.services.autoscaling import ReactiveScaler
from federation.domain.services.scaling.history import RegionDemand
from federation.domain.services.scaling.scaler import RegionScaler
from federation.domain.services.scaling.training import train
from intertie.model.services import ScalingRule

Request = tuple[float, float]
"""The arrival and the duration, in seconds."""
IDLE_S = 10
"""The interval of decisions while no request is present. Otherwise it is one second."""


class SimulatedScalers(Protocol):
    """Decides for `count` copies of a service. All arrays have one number for each copy."""

    count: int

    def decide(
        self, second: int, busy: np.ndarray, queued: np.ndarray, ready: np.ndarray, /
    ) -> np.ndarray:
        """Return the wanted replicas."""


class ProductionScalers:
    """Copy 0 has the production scaler and trainer. Copy 1 has only the reactive rule."""

    count = 2

    def __init__(self, requests: Sequence[Request], goal: ScalingGoal, start_s: int) -> None:
        self.scaler = RegionScaler()
        self.scaler.record_start(start_s * 1000)
        self.training_s = [0.0]
        self.is_learned: dict[int, bool] = {}
        self._reactive = ReactiveScaler()
        self._goal = goal
        self._future = deque(at for at, _ in requests)
        self._arrived = 0
        self._ended = deque([(0, 0)])

    def decide(
        self, second: int, busy: np.ndarray, queued: np.ndarray, _ready: np.ndarray, /
    ) -> np.ndarray:
        """Report what a gateway would report, and train when the scaler asks for it."""
        if second // 60 not in self.is_learned:
            self.is_learned[second // 60] = self.scaler.describe().rule is ScalingRule.LEARNED
            self._train_if_due()
        ours, theirs = (busy + queued).tolist()
        demand = RegionDemand(ours, int(queued[0]), self._ended_in_last_minute(second, ours))
        learned = self.scaler.update(demand, self._goal, second * 1000)
        return np.array([learned, self._reactive.update(theirs, self._goal, second * 1000)])

    def _ended_in_last_minute(self, second: int, present: int) -> int:
        while self._future and self._future[0] < second + 1:
            self._future.popleft()
            self._arrived += 1
        self._ended.append((second, self._arrived - present))
        while self._ended[1][0] <= second - 60:
            self._ended.popleft()
        return self._ended[-1][1] - self._ended[0][1]

    def _train_if_due(self) -> None:
        if self.scaler.needs_training():
            began_s = time.thread_time()
            self.scaler.history.flush()
            self.scaler.policy = train(self.scaler.training_request())
            self.training_s.append(time.thread_time() - began_s)


class ReactiveSetting(NamedTuple):
    """Knative's settings. `retention_s` keeps the last replica; inf is min-scale 1."""

    utilization: float
    window_s: int
    scale_down_delay_s: int
    retention_s: float


SETTINGS = [
    ReactiveSetting(utilization, window_s, delay_s, retention_s)
    for utilization, window_s, delay_s, retention_s in itertools.product(
        (0.3, 0.5, 0.7, 0.85, 1.0, 1.5, 2.0),
        (3, 60, 300),
        (1, 120, 300, 600, 1_200, 2_400),
        (0, 900, 1_800, 3_600, np.inf),
    )
    if not 0 < retention_s <= delay_s
]


class ReactiveScalers:
    """Knative's rule, with its default panic mode. A window of 3 s has none, and is our own rule.

    Panic begins when a tenth of the window needs twice the ready replicas. It follows that shorter
    window, does not scale down, and lasts for a window.
    """

    def __init__(self, settings: Sequence[ReactiveSetting], goal: ScalingGoal) -> None:
        self.count = len(settings)
        utilization, window_s, self._delay_s, self._retention_s = np.array(settings).T.copy()
        self._target = utilization * goal.concurrency
        self._has_panic = window_s > 3
        self._windows_s = np.array([window_s, np.maximum(3, window_s // 10)], dtype=int)
        self._max = goal.max_replicas
        self._copies = np.arange(self.count)
        self._sums = np.zeros((int(window_s.max()) + 1, self.count))
        self._held_until_s = np.zeros((self._max + 1, self.count))
        self._panic_until_s = np.zeros(self.count)
        self._needed_s = np.zeros(self.count)
        self._needed = np.zeros(self.count, dtype=int)
        self._held = np.zeros(self.count, dtype=int)
        self._second = -1

    def decide(
        self, second: int, busy: np.ndarray, queued: np.ndarray, ready: np.ndarray, /
    ) -> np.ndarray:
        """Return the highest need within the scale-down delay."""
        stable, panic = np.ceil(self._means(second, busy + queued) / self._target)
        begins = self._has_panic & (panic >= 2 * np.maximum(1, ready))
        np.putmask(self._panic_until_s, begins, second + self._windows_s[0])
        in_panic = np.maximum(panic, self._needed) * (second < self._panic_until_s)
        self._needed = np.minimum(np.maximum(stable, in_panic), self._max).astype(int)
        np.putmask(self._needed_s, self._needed > 0, second)
        self._held_until_s[self._needed, self._copies] = second + self._delay_s
        self._held = np.maximum(self._held, self._needed)
        while (expired := self._held_until_s[self._held, self._copies] <= second).any():
            self._held -= expired
        wanted: np.ndarray = np.maximum(self._held, second - self._needed_s < self._retention_s)
        return wanted

    def _means(self, second: int, demand: np.ndarray) -> np.ndarray:
        sums, size = self._sums, len(self._sums)
        for skipped in range(self._second + 1, second + 1):
            sums[skipped % size] = sums[self._second % size]
        self._second = second
        sums[second % size] += demand
        before = sums[second % size - self._windows_s, self._copies]
        means: np.ndarray = (sums[second % size] - before) / self._windows_s
        return means


@dataclass
class ScalingOutcome:
    """The totals of each copy. A request is late if it waits past the second of its arrival."""

    replica_s: np.ndarray
    waiting_s: np.ndarray
    late: np.ndarray
    requests: int = 0

    def cost(self, goal: ScalingGoal) -> np.ndarray:
        """Return replica time plus `wait_cost` times the demand, in replicas, that found none."""
        cost: np.ndarray = self.replica_s + goal.wait_cost * self.waiting_s / goal.concurrency
        return cost


def simulate(
    requests: Sequence[Request],
    scalers: SimulatedScalers,
    goal: ScalingGoal,
    start_s: int,
    scored: range,
) -> ScalingOutcome:
    """Play sorted requests from second 0, and return the totals of the `scored` seconds.

    A replica is paid for while it starts and while it finishes its requests. A request waits until
    it is served, as if its caller retried after `queue_timeout`, so no scaler gains by losing it.
    """
    arrivals = [*(int(at) for at, _ in requests), scored.stop]
    durations = np.array([max(1, round(duration)) for _, duration in requests])
    ends = np.zeros((durations.max() + 1, scalers.count), dtype=np.int32)
    recent = np.zeros((start_s, scalers.count), dtype=np.int16)
    busy, started = np.zeros((2, scalers.count), dtype=int)
    replica_s, waiting_s, late = np.zeros((3, scalers.count))
    second = arrived = count = 0
    while second < scored.stop:
        before = arrived
        while arrivals[arrived] <= second:
            arrived += 1
        busy -= ends[second % len(ends)]
        ends[second % len(ends)] = 0
        ready = recent.min(axis=0).astype(int)
        slots = ready * goal.concurrency
        while len(copies := ((started < arrived) & (busy < slots)).nonzero()[0]):
            ends[(second + durations[started[copies]]) % len(ends), copies] += 1
            started[copies] += 1
            busy[copies] += 1
        queued = arrived - started
        wanted = scalers.decide(second, busy, queued, ready)
        wanted = np.minimum(np.maximum(wanted, goal.min_replicas), goal.max_replicas)
        is_idle = not np.count_nonzero(busy + queued)
        step_s = min(IDLE_S - second % IDLE_S, arrivals[arrived] - second) if is_idle else 1
        for each in range(second, second + step_s):
            recent[each % start_s] = wanted
        if second >= scored.start:
            replica_s += step_s * np.maximum(wanted, np.ceil(busy / goal.concurrency))
            waiting_s += queued
            late += np.minimum(queued, arrived - before)
            count += arrived - before
        second += step_s
    return ScalingOutcome(replica_s, waiting_s, late, count)
