"""The chance that a task is lost: that every attempt it has left fails as one at a region would.

    P(success) = share * (1 + work / hours) ** -failures
    P(lost)    = (1 - P(success)) ** attempts left

`share` are the runs there that succeed, `failures` and `hours` what the region has seen with the
prior. The second factor is the chance that nothing fails for so long where the rate is not known
but learned: of few hours it promises less than the mean rate would. Numbers or columns, as in
`weights`.
"""

from federation.domain.routing.history import Keeps
from federation.domain.routing.scheduling_class import SchedulingClass
from federation.domain.routing.weights import N

HOUR_MS = 3_600_000.0
NEAR = 0.05
"""Chances that differ by no more are alike: nothing waits for the better one."""


def lost(share: N, failures: N, hours: N, work_ms: float, attempts: int) -> N:
    """P(lost) of a task that goes there, with so many attempts left."""
    assert attempts > 0, "a task that is placed has an attempt left"
    succeeds = share * (1.0 + work_ms / HOUR_MS / hours) ** -failures
    chance: N = (1.0 - succeeds) ** attempts
    return chance


def lost_at(keeps: Keeps, scheduling_class: SchedulingClass) -> float:
    """The same of a class at a region that keeps runs so."""
    known = keeps.share, keeps.failures, keeps.hours
    return float(lost(*known, scheduling_class.work.ms, scheduling_class.attempts))


def patience_ms(more: N, work_ms: float) -> N:
    """How long a task waits rather than bear so much more of a chance: the work it would lose."""
    wait: N = (more > NEAR) * work_ms * more
    return wait
