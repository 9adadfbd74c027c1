"""Decide whether a run leaves for another offer (docs/reference/routing.md, "Leaving").

The run may be queued, still fetching its inputs, or running with a checkpoint. It leaves if the
ranking that placed it prefers the other offer by a margin. The margin grows each time that the task
leaves, so neither a bad estimate nor a lying region can keep it moving.
"""

from federation.domain.routing.ranking import (
    MEASURES,
    REROUTE_MS,
    TIE,
    first_choice,
    rank,
    starts_soon,
)
from federation.domain.routing.scheduling_class import withdrawn_runs
from intertie.base.values import changed
from intertie.model.decision import OfferPart
from intertie.model.spec import Objective
from intertie.model.task import Task

MIN_GAIN = 0.15
PAYBACK = 3
"""A run that holds a node leaves for this share. A saving must also repay the move this often."""
_MIN_SHARE = 0.05
"""A task whose `max_share` is below this has left five times, and now keeps its node."""
SAVINGS = (Objective.COST, Objective.CARBON)
RETURN_HOME_MS = 60_000
"""A run that has waited this long as a guest goes back to the queue of its home."""


def should_leave(
    task: Task, stay: OfferPart, other: OfferPart, objective: Objective, move_cost: float = 0
) -> bool:
    """Return whether another offer is clearly better than the rest of a task's run.

    Args:
        task: The task with the run.
        stay: What the run has left to do where it is. It has a wait if the run is queued.
        other: The same work elsewhere. Its transfer includes the pause of the move.
        objective: The task's objective.
        move_cost: What the move costs, in the unit of an objective in `SAVINGS`.
    """
    if stay.wait_ms:
        # A move takes time, and a wait elsewhere is only an estimate, so it counts twice.
        margin_ms = REROUTE_MS + (0 if other.preempts else other.wait_ms)
        if other.is_home and not starts_soon(other):
            margin_ms = 0
        if stay.wait_ms <= margin_ms:
            return False
        score = changed(stay.score, wait_ms=stay.score.wait_ms - margin_ms)
        stay = changed(stay, wait_ms=stay.wait_ms - margin_ms, score=score)
        return first_choice(rank([stay, other], objective)) is other
    share, score = max_share(task), stay.score
    is_worthwhile = share >= _MIN_SHARE
    if objective in SAVINGS:
        here, there = MEASURES[objective](stay), MEASURES[objective](other)
        if move_cost or abs(here - there) > TIE * min(here, there):
            is_worthwhile = there <= here * (1 - MIN_GAIN) and here - there >= PAYBACK * move_cost
    if not is_worthwhile:
        return False
    score = changed(score, transfer_ms=round(score.transfer_ms * share))
    if task.runs[-1].started_ms:
        score = changed(score, run_ms=round(score.run_ms * share))
        score = changed(score, lost_ms=round(score.lost_ms * share))
    # Neither a tie nor a preference for a region is worth giving up a node.
    handicapped = changed(
        other.score,
        transfer_ms=other.score.transfer_ms + REROUTE_MS,
        penalty_ms=other.score.penalty_ms + round(TIE * other.score.finish_ms),
    )
    other = changed(other, score=handicapped, is_preferred=other.is_preferred and stay.is_preferred)
    return first_choice(rank([changed(stay, score=score), other], objective)) is other


def max_share(task: Task) -> float:
    """Return the share of its remaining time that a run must undercut: 85%, 72%, 52%, 27%, 7%."""
    times = len(withdrawn_runs(task)) + sum(bool(run.moved_to) for run in task.runs)
    return float((1 - MIN_GAIN) ** (1 << times))


def min_stay_ms(task: Task) -> int:
    """Return how long a run that has not started stays. That doubles each time that it leaves."""
    return REROUTE_MS * ((1 << len(withdrawn_runs(task))) - 1)
