"""The learned scaling policy. Replays and live services run the same code.

The number of replicas is a weighted sum of recent loads. Square roots provide for random peaks, as
in the staffing rule of Halfin and Whitt (Operations Research, 1981). A second sum estimates what
waiting would cost without any replica. The last replica stays while it costs less than that.
"""

from dataclasses import dataclass, field
from math import isnan, sqrt

import numpy as np
from numpy.typing import NDArray

from intertie.base.values import Value
from intertie.model.units import DAY_MS

Floats = NDArray[np.float32]

STEP_MS = 10_000
DAY_STEPS = DAY_MS // STEP_MS
HOUR_STEPS = DAY_STEPS // 24
MAX_IDLE_STEPS = 2 * HOUR_STEPS
"""No policy keeps a replica for longer than this after the last request."""
_MIN_IDLE_STEPS = 3
_MEAN_STEPS = (3, 12, 60, 360)
"""The time constants of the moving averages: 30 seconds, and 2, 10 and 60 minutes."""
_PEAK_DECAY = 1 - 1 / 120
_DAILY_STEPS = 4 * HOUR_STEPS
"""The usual load of an hour is a moving average over about four days."""

PRIOR = np.array(
    [
        # The number of replicas.
        (0.5, 0.3),  # constant
        (1.0, 0.1),  # mean of 10 minutes
        (0.2, 0.2),  # mean of 30 seconds, above that of 2 minutes
        (0.4, 0.3),  # mean of 2 minutes, above that of 10 minutes
        (0.1, 0.2),  # peak, above the mean of 10 minutes
        (0.6, 0.6),  # square root of the mean of 10 minutes
        (0.6, 0.6),  # square root of the mean of an hour
        (0.6, 0.6),  # square root of the usual load at this time of day
        # The expected load of an idle service. These weights are logarithms.
        (-0.7, 0.8),  # mean of 10 minutes
        (-2.0, 0.8),  # mean of an hour
        (-0.7, 0.8),  # usual load at this time of day
        (-0.2, 0.8),  # geometric mean of the last two
        # How far the number must fall before a replica stops.
        (0.4, 0.3),
    ],
    dtype=np.float32,
)
"""The mean and the standard deviation with which the search for each weight begins."""
_COUNT = slice(0, 8)
KEEP_WARM = slice(8, 12)


class ScalingGoal(Value, frozen=True, kw_only=True):
    """The settings of a service in one region. A policy is valid only for its own goal."""

    concurrency: int
    wait_cost: int
    scale_down_after_ms: int
    min_replicas: int
    max_replicas: int

    @property
    def allows_learning(self) -> bool:
        """Whether learning is turned on, and has anything to decide."""
        return self.wait_cost > 0 and self.min_replicas < self.max_replicas


class ScalingPolicy(Value, frozen=True, kw_only=True):
    """The result of a training.

    Attributes:
        start_ms: The start time of a replica in the replays.
        step: The end of the history that was used.
        weights: In the order of `PRIOR`. Empty if the training failed.
        saving: The share of the reactive rule's cost that it saved on held-out history.
        replica_time_change: The share by which it used more replica time there.
        peak: The highest load in the history, in concurrent requests.
    """

    goal: ScalingGoal
    start_ms: int
    step: int
    weights: tuple[float, ...] = ()
    saving: float = 0.0
    replica_time_change: float = 0.0
    peak: float = 0.0


@dataclass(slots=True)
class LoadFeatures:
    """A summary of the load before `step`. Loads are concurrent requests."""

    step: int = 0
    idle_steps: int = 0
    peak: float = 0.0
    means: list[float] = field(default_factory=lambda: [0.0] * len(_MEAN_STEPS))
    hourly: list[float] = field(default_factory=lambda: [0.0] * 24)

    def add(self, load: float) -> None:
        """Advance by one step. NaN means that the load is unknown."""
        hour = self.step // HOUR_STEPS % 24
        self.step += 1
        if isnan(load):
            return
        self.idle_steps = 0 if load else self.idle_steps + 1
        self.peak = max(load, self.peak * _PEAK_DECAY)
        self.hourly[hour] += (load - self.hourly[hour]) / _DAILY_STEPS
        for index, steps in enumerate(_MEAN_STEPS):
            self.means[index] += (load - self.means[index]) / steps

    def row(self, concurrency: int) -> tuple[float, ...]:
        """Return the features in the order of `PRIOR`. The last is the number of idle steps."""
        latest, short, medium, long = self.means
        # Interpolate between the middles of two hours, ten minutes ahead.
        hour, share = divmod(self.step / HOUR_STEPS - 1 / 3, 1)
        usual = (1 - share) * self.hourly[int(hour) % 24] + share * self.hourly[int(hour + 1) % 24]
        return (
            1.0,
            medium / concurrency,
            (latest - short) / concurrency,
            (short - medium) / concurrency,
            (self.peak - medium) / concurrency,
            sqrt(medium) / concurrency,
            sqrt(long) / concurrency,
            sqrt(usual) / concurrency,
            medium,
            long,
            usual,
            sqrt(long * usual),
            self.idle_steps,
        )


def recommend(weights: Floats, features: Floats, previous: Floats | int) -> Floats:
    """Return the replicas that P policies want in N situations, with shape (P, N).

    Args:
        weights: Shape (P, len(PRIOR)).
        features: Shape (len(PRIOR), N). Each column is a `LoadFeatures.row`.
        previous: The replicas of the previous step.
    """
    idle_steps = features[-1]
    count = weights[:, _COUNT] @ features[_COUNT]
    margin = np.abs(weights[:, -1:])
    replicas = np.minimum(np.maximum(previous, np.floor(count)), np.floor(count + margin))
    is_warm = np.exp(weights[:, KEEP_WARM]) @ features[KEEP_WARM] > 1
    is_warm |= idle_steps < _MIN_IDLE_STEPS
    is_warm &= idle_steps < MAX_IDLE_STEPS
    wanted: Floats = np.maximum(replicas, 1) * is_warm
    return wanted
