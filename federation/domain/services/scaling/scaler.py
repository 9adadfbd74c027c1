"""Scale one service in one region, with the better of its learned and reactive rules."""

from statistics import median_low

import numpy as np

from federation.domain.scaling_policy import (
    DAY_STEPS,
    HOUR_STEPS,
    STEP_MS,
    ScalingGoal,
    ScalingPolicy,
    recommend,
)
from federation.domain.services.autoscaling import ReactiveScaler
from federation.domain.services.scaling.history import LoadHistory, RegionDemand
from federation.domain.services.scaling.training import TrainingRequest
from intertie.model.services import ScalingReason, ScalingRule, ScalingStatus

MIN_SAVING = 0.03
"""A smaller estimated saving may be an error of the replay."""
MIN_HISTORY_STEPS = 3 * HOUR_STEPS
_GAP_STEPS = 6
_MAX_START_MS = 1_800_000
_KEPT_STARTS = 5


class RegionScaler:
    """The history and the scaling rules of one service in one region. Times are boot time.

    Attributes:
        policy: The result of the last training.
        starts_ms: How long the last replicas took to become ready.
    """

    def __init__(self) -> None:
        self.history = LoadHistory()
        self.reactive = ReactiveScaler()
        self.policy: ScalingPolicy | None = None
        self.starts_ms: tuple[int, ...] = ()
        self._goal: ScalingGoal | None = None
        self._demand = RegionDemand()
        self._boot_step: int | None = None
        self._had_request = False
        self._was_idle = True
        self._learned = 0
        self._queue_empty_ms = 0
        self._fallback: ScalingReason | None = None
        self._fallback_until_ms = 0

    @property
    def step(self) -> int:
        """The number of steps since the first request."""
        return self.history.summary.features.step

    def record_start(self, duration_ms: int) -> None:
        """Record how long a replica took from its placement until it was ready."""
        self.starts_ms = (*self.starts_ms, min(duration_ms, _MAX_START_MS))[-_KEPT_STARTS:]

    def update(self, demand: RegionDemand | None, goal: ScalingGoal, now_ms: int) -> int:
        """Record the demand, which is None if the region is unreachable. Return the replicas."""
        self._goal = goal
        if demand is None and self.describe().rule is ScalingRule.LEARNED:
            self.reactive.hold(self._learned, now_ms)  # The region may only be reconnecting.
        reactive = self.reactive.update(demand.requests if demand else 0, goal, now_ms)
        if now_ms >= self._fallback_until_ms:
            self._fallback = None
        if demand is None:
            self._fall_back(ScalingReason.LOAD_UNKNOWN, goal, now_ms)
            return reactive
        is_new_step = self._record(demand, goal, now_ms)
        policy = self._current_policy()
        if policy is None or policy.saving < MIN_SAVING:
            self._learned = reactive
            return reactive
        if is_new_step:
            row = self.history.summary.features.row(goal.concurrency)
            weights = np.array([policy.weights], dtype=np.float32)
            features = np.array([row], dtype=np.float32).T
            self._learned = int(recommend(weights, features, self._learned).item())
        self._learned = max(self._learned, min(1, demand.requests))
        # Replays say nothing about a much higher load, or about requests that time out.
        is_stuck = now_ms - self._queue_empty_ms > 2 * policy.start_ms + 60_000
        if is_stuck or demand.requests > 2 * policy.peak:
            self._fall_back(ScalingReason.UNUSUAL_LOAD, goal, now_ms)
        return reactive if self._fallback else self._learned

    def limit(self, reason: ScalingReason, now_ms: int) -> int:
        """Keep no spare replicas for a while, after an update. Return the replicas."""
        assert self._goal is not None, "there was no update"
        self._fall_back(reason, self._goal, now_ms)
        return self.reactive.replicas

    def _fall_back(self, reason: ScalingReason, goal: ScalingGoal, now_ms: int) -> None:
        self._fallback = reason
        self._fallback_until_ms = now_ms + goal.scale_down_after_ms

    def _record(self, demand: RegionDemand, goal: ScalingGoal, now_ms: int) -> bool:
        """Add the steps that have ended to the history, and return whether a new step began."""
        boot_step = now_ms // STEP_MS
        steps = 0 if self._boot_step is None else boot_step - self._boot_step
        is_first = self._boot_step is None
        if is_first or steps > _GAP_STEPS:
            self.history.skip(steps if self.step else 0)
            self._fall_back(ScalingReason.LOAD_UNKNOWN, goal, now_ms)
            self._queue_empty_ms = now_ms
        elif self.step or self._had_request:
            for _ in range(steps):
                self._end_step()
        self._boot_step = boot_step
        self._demand = demand
        self._had_request |= demand.requests > 0
        if not demand.queued:
            self._queue_empty_ms = now_ms
        return is_first or steps > 0

    def _end_step(self) -> None:
        sample = self._demand
        is_idle = not sample.requests
        if self._had_request and is_idle and self._was_idle:  # It fell between two samples.
            sample = RegionDemand(1, 0, sample.per_minute)
        self.history.add(sample)
        self._was_idle = is_idle
        self._had_request = False

    def _current_policy(self) -> ScalingPolicy | None:
        """Return the policy, unless the settings or the start time have changed since."""
        policy = self.policy
        if policy is None or policy.goal != self._goal or not policy.goal.allows_learning:
            return None
        shorter, longer = sorted((policy.start_ms, median_low(self.starts_ms)))
        return policy if longer <= 2 * shorter + STEP_MS else None

    def needs_training(self) -> bool:
        """Return whether a training is due: when the history has grown by a third, or by a day."""
        if not (self._goal and self._goal.allows_learning and self.starts_ms):
            return False
        policy = self._current_policy()
        if policy is None:
            return self.step >= MIN_HISTORY_STEPS
        new_steps = self.step - policy.step
        was_used = self.history.summary.features.idle_steps < new_steps
        interval = min(policy.step // 3, DAY_STEPS) if policy.weights else HOUR_STEPS
        return was_used and new_steps >= interval

    def training_request(self) -> TrainingRequest:
        """Return the input of a training that is due. It has the history up to the last flush."""
        assert self._goal is not None, "no training is due"
        start_ms = median_low(self.starts_ms)
        return TrainingRequest(
            untrained=ScalingPolicy(goal=self._goal, start_ms=start_ms, step=self.step),
            days=tuple(loads for _, loads in sorted(self.history.days.items())),
            duration_steps=self.history.summary.duration_steps,
        )

    def describe(self) -> ScalingStatus:
        """Return which rule acts, and why."""
        policy = self._current_policy()
        if self._goal is not None and not self._goal.allows_learning:
            is_on = self._goal.wait_cost > 0
            return ScalingStatus(reason=ScalingReason.FIXED if is_on else ScalingReason.DISABLED)
        if policy is None:
            return ScalingStatus(reason=ScalingReason.NOT_TRAINED)
        if not policy.weights:
            return ScalingStatus(reason=ScalingReason.TRAINING_FAILED)
        reason = ScalingReason.NO_SAVING if policy.saving < MIN_SAVING else self._fallback
        rule = ScalingRule.REACTIVE if reason else ScalingRule.LEARNED
        return ScalingStatus(
            rule=rule,
            reason=reason,
            saving=policy.saving,
            replica_time_change=policy.replica_time_change,
        )
