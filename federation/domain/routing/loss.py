"""The probability that all remaining attempts of a task fail at a region.

    P(success) = share * (1 + work / hours) ** -failures
    P(lost)    = (1 - P(success)) ** attempts left, or the owner reclaims the run

`share`, `failures` and `hours` come from the region's `RegionReliability`. The second factor is the
probability of no failure during the work when the failure rate is itself uncertain: with few
observed hours it is lower than the mean rate would suggest. The functions accept numbers or arrays.
"""

import numpy as np

from federation.domain.regions.fleet import FleetMember
from federation.domain.routing.history import RegionReliability
from federation.domain.routing.scheduling_class import SchedulingClass
from federation.domain.routing.weights import N
from intertie.model.forecast import STEP_MS
from intertie.model.units import HOUR_MS

RISK_TOLERANCE = 0.05
"""Differences in probability up to this value are ignored: no task waits for the safer region."""
MAX_RISK_WAIT_MS = 24 * HOUR_MS
"""Other parties affect the ratings, so they must not keep a long task waiting for weeks."""


def loss_probability(share: N, failures: N, hours: N, work_ms: float, attempts: int) -> N:
    """Return P(lost) for a task with `attempts` attempts left."""
    assert attempts > 0, "a queued task has an attempt left"
    succeeds = share * (1.0 + work_ms / HOUR_MS / hours) ** -failures
    chance: N = (1.0 - succeeds) ** attempts
    return chance


def reclaim_exposure(scheduling_class: SchedulingClass) -> float:
    """Return the part of a region's reclaim risk that applies. Short work ends before a reclaim."""
    return 0.0 if scheduling_class.interruptible else min(1.0, scheduling_class.work.ms / STEP_MS)


def with_reclaims(lost: N, reclaim_risk: N, exposure: float) -> N:
    """Add the risk of a reclaim to P(lost). It uses up no attempt, but the run's work is lost."""
    return lost + (1.0 - lost) * reclaim_risk * exposure


def class_loss_probability(
    reliability: RegionReliability, scheduling_class: SchedulingClass, member: FleetMember
) -> float:
    """Return P(lost) for a scheduling class at a region with the given reliability."""
    stats = reliability.share, reliability.failures, reliability.hours
    lost = float(loss_probability(*stats, scheduling_class.work.ms, scheduling_class.attempts))
    risk = member.pressure(devices=scheduling_class.uses_devices).reclaim_risk
    return with_reclaims(lost, risk, reclaim_exposure(scheduling_class))


def risk_wait_ms(extra_risk: N, work_ms: float) -> N:
    """Return how long a task waits before it accepts an extra risk: the expected lost work."""
    wait: N = np.minimum((extra_risk > RISK_TOLERANCE) * work_ms * extra_risk, MAX_RISK_WAIT_MS)
    return wait
