"""Train a queue score by direct policy search, a form of reinforcement learning.

The method is Augmented Random Search (ARS V1; Mania et al., NeurIPS 2018). Arrivals affect waits
far more than the order does, so only runs with the same arrivals are compared.
"""

from collections.abc import Sequence
from random import Random
from statistics import fmean

import numpy as np
from numpy.typing import NDArray

from intertie.errors import invalid
from intertie.model.units import HOUR_MS
from intertie.rules.scheduling.learned import MAX_WEIGHT, QueueScore
from twin.learning.episodes import Episode, EpisodeSimulation

MISS_MS = 50 * HOUR_MS
"""A missed deadline costs as much as this wait."""
PAIRS_PER_STEP = 8
_NOISE = 1.5
_STEP_SIZE = 1.0
_Weights = NDArray[np.float64]


def episode_cost(episode: Episode, score: QueueScore | None, seed: int) -> float:
    """Return the mean wait in milliseconds, with `MISS_MS` for each missed deadline."""
    tasks = EpisodeSimulation(episode, score, seed).run()
    return fmean([task.waited_ms + MISS_MS * task.has_missed_deadline for task in tasks] or [0])


class Trainer:
    """Starts at the configured order. `pairs` counts the comparisons so far."""

    def __init__(self, episodes: Sequence[Episode], seed: int) -> None:
        self.pairs = 0
        self._episodes = list(episodes)
        self._rng = Random(seed)
        self._steps: list[_Weights] = [np.zeros(len(QueueScore.__struct_fields__))]
        self._gains: list[float] = []
        self._gradient = np.zeros_like(self._steps[0])

    @property
    def score(self) -> QueueScore:
        """The mean weights of the later half of the steps, which are less noisy than the last."""
        return _as_score(np.mean(self._steps[len(self._steps) // 2 :], axis=0))

    def run_pair(self) -> None:
        """Compare a random change of the weights with its opposite, on the same arrivals.

        An episode in which no task waits is dropped. Raises INVALID_FIELD if none is left.
        """
        if not self._episodes:
            remedy = "Use a busier period, or import the trace with fewer --nodes."
            raise invalid("snapshot", "no task waits, so there is no order to learn", remedy=remedy)
        index, seed = self._rng.randrange(len(self._episodes)), self._rng.getrandbits(32)
        episode, weights = self._episodes[index], self._steps[-1]
        direction = np.array([self._rng.gauss() for _ in weights])
        forward = episode_cost(episode, _as_score(weights + _NOISE * direction), seed)
        backward = episode_cost(episode, _as_score(weights - _NOISE * direction), seed)
        if not forward + backward:
            del self._episodes[index]
            return
        self._gains.append((backward - forward) / (backward + forward))
        self._gradient += self._gains[-1] * direction / PAIRS_PER_STEP
        self.pairs += 1
        if self.pairs % PAIRS_PER_STEP == 0:
            spread = np.sqrt(np.mean(np.square(self._gains))) or 1.0
            self._steps.append(weights + _STEP_SIZE * self._gradient / spread)
            self._gradient.fill(0)
            self._gains.clear()


def _as_score(weights: _Weights) -> QueueScore:
    return QueueScore(*weights.clip(-MAX_WEIGHT, MAX_WEIGHT).round(3).tolist())
