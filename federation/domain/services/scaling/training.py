"""Search for a policy on the older part of a history, and test it on the newest quarter.

The search is the cross-entropy method (Rubinstein, 1999). The history is cut into episodes, and all
episodes of all candidates are replayed at once. The result depends only on the request.
"""

from collections.abc import Callable

import numpy as np

from federation.domain.scaling_policy import (
    DAY_STEPS,
    HOUR_STEPS,
    KEEP_WARM,
    MAX_IDLE_STEPS,
    PRIOR,
    STEP_MS,
    Floats,
    LoadFeatures,
    ScalingGoal,
    ScalingPolicy,
    recommend,
)
from federation.domain.services.scaling.history import decode_loads
from intertie.base.values import Value, changed

_GENERATIONS = 12
_POPULATION = 40
_ELITE = 8
_PRIOR_COST = 0.005
"""The relative cost of a weight that is one deviation from its prior. It limits overfitting."""
_WARM_UP_STEPS = HOUR_STEPS // 6


class TrainingRequest(Value, frozen=True, kw_only=True):
    """The input of a training. `untrained` has the goal and the start time."""

    untrained: ScalingPolicy
    days: tuple[bytes, ...]
    duration_steps: float


class _Episodes:
    """Steps `first` to `end` of a history, as hours that each follow an unscored warm-up."""

    def __init__(
        self, request: TrainingRequest, table: Floats, first: int, end: int, hold_steps: int = 0
    ) -> None:
        self._goal = request.untrained.goal
        self._duration_steps = request.duration_steps
        self._start_steps = max(1, round(request.untrained.start_ms / STEP_MS))
        self._hold_steps = hold_steps
        offsets = np.arange(-_WARM_UP_STEPS - self._start_steps - hold_steps, HOUR_STEPS)[:, None]
        steps = offsets + np.arange(first, end, HOUR_STEPS)
        self._is_scored = (offsets >= 0) & (steps < end)
        rows = table[steps.clip(0, end - 1)].transpose(0, 2, 1).copy()
        self._loads = rows[:, 0]
        self._features = rows[:, 1:]

    def replay_learned(self, weights: Floats) -> tuple[Floats, Floats]:
        """Return the cost and the replica-steps of each row of weights."""

        def decide(step: int, _: Floats, previous: Floats) -> Floats:
            return recommend(weights, self._features[step], previous)

        return self._replay(decide, len(weights))

    def replay_reactive(self) -> tuple[Floats, Floats]:
        """Return the cost and the replica-steps of the rule of `ReactiveScaler`."""
        needed = np.zeros_like(self._loads)

        def decide(step: int, demand: Floats, _: Floats) -> Floats:
            requests = np.maximum(np.floor(demand[0] + 0.1), demand[0] > 0.5)
            needed[step] = np.ceil(requests / self._goal.concurrency)
            held: Floats = needed[max(0, step - self._hold_steps) : step + 1].max(axis=0)
            return held

        return self._replay(decide, 1)

    def _replay(
        self, decide: Callable[[int, Floats, Floats], Floats], policies: int
    ) -> tuple[Floats, Floats]:
        """Return each policy's cost in replica-steps, with and without the cost of waiting."""
        goal = self._goal
        backlog = np.zeros((policies, self._loads.shape[1]), dtype=np.float32)
        cost = np.zeros_like(backlog)
        paid = np.zeros_like(backlog)
        replicas = np.zeros_like(backlog)
        recent = np.full((self._start_steps + 1, *backlog.shape), np.inf, dtype=np.float32)
        for step, load in enumerate(self._loads):
            demand = load + backlog
            replicas = np.maximum(decide(step, demand, replicas), demand > 0.5)
            replicas = replicas.clip(goal.min_replicas, goal.max_replicas)
            recent[step % len(recent)] = replicas
            ready = recent.min(axis=0)  # A replica is ready if it was wanted throughout its start.
            queued = np.maximum(demand - ready * goal.concurrency, 0)
            backlog += (queued - backlog) / self._duration_steps
            backlog *= backlog > 0.01
            cost += (replicas + goal.wait_cost / goal.concurrency * queued) * self._is_scored[step]
            paid += replicas * self._is_scored[step]
        return cost.sum(axis=1), paid.sum(axis=1)


def train(request: TrainingRequest) -> ScalingPolicy:
    """Return the best policy that was found, with its saving. This takes about a CPU-second."""
    goal = request.untrained.goal
    hold_steps = min(goal.scale_down_after_ms // STEP_MS, DAY_STEPS)
    table = _tabulate(decode_loads(request.days), goal, max(hold_steps, MAX_IDLE_STEPS))
    if len(table) < HOUR_STEPS:
        return changed(request.untrained, weights=tuple(PRIOR[:, 0].tolist()))
    split = len(table) * 3 // 4
    weights = _search(_Episodes(request, table, 0, split), _prior(request))
    held_out = _Episodes(request, table, split, len(table), hold_steps)
    reactive_cost, reactive_paid = held_out.replay_reactive()
    cost, paid = held_out.replay_learned(weights[None])
    return changed(
        request.untrained,
        weights=tuple(weights.tolist()),
        saving=(reactive_cost - cost).item() / max(1, reactive_cost.item()),
        replica_time_change=(paid - reactive_paid).item() / max(1, reactive_paid.item()),
        peak=float(table[:, 0].max()),
    )


def _tabulate(loads: Floats, goal: ScalingGoal, max_idle_steps: int) -> Floats:
    """Return the load and the features of each step, without gaps and long idle periods."""
    features = LoadFeatures()
    rows = []
    for load in loads.tolist():
        features.add(load)
        if load >= 0 and features.idle_steps <= max_idle_steps:
            rows.append((load, *features.row(goal.concurrency)))
    return np.array(rows).round(6).astype(np.float32)  # Subnormal numbers would be slow.


def _prior(request: TrainingRequest) -> Floats:
    """Return the first weights, for the cost that one unit of load has if each request is cold."""
    goal = request.untrained.goal
    start_steps = max(1, request.untrained.start_ms / STEP_MS)
    cold_cost = max(1, goal.wait_cost) / goal.concurrency * start_steps / request.duration_steps
    weights = PRIOR[:, 0].copy()
    weights[KEEP_WARM] += np.log(cold_cost)
    return weights


def _search(episodes: _Episodes, prior: Floats) -> Floats:
    rng = np.random.default_rng(0)
    scale = PRIOR[:, 1]
    mean = np.zeros_like(prior)
    deviation = np.ones_like(prior)
    for _ in range(_GENERATIONS):
        noise = rng.standard_normal((_POPULATION, len(prior)), dtype=np.float32)
        candidates = mean + deviation * noise
        costs, _ = episodes.replay_learned(prior + scale * candidates)
        costs *= 1 + _PRIOR_COST * np.square(candidates).sum(axis=1)
        elite = candidates[np.argsort(costs)[:_ELITE]]
        # The distance from the old mean keeps the search wide for as long as the mean moves.
        deviation = np.sqrt(np.square(elite - mean).mean(axis=0))
        mean = elite.mean(axis=0)
    weights: Floats = prior + scale * mean
    return weights
