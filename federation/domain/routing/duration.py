"""Estimate the time E until a task succeeds at a region (docs/reference/routing.md).

    E = wait + transfer + (work / speed) * (1 + w/tau + lambda * (tau/2 + restart)) + interruption

`lambda` is the failure rate, `tau` the checkpoint interval (the whole run without checkpoints), and
`w` the time to write a checkpoint. `restart` includes reading the checkpoint. `interruption`
is the time lost if the lending hours end before the run does, plus the expected loss by reclaims.
The estimate lists its assumptions, so that a plan can print them.
"""

import math

from federation.domain.regions.fleet import FleetMember
from federation.domain.routing.facts import RoutingInputs
from federation.domain.routing.lending import guest_terms, is_home
from federation.domain.routing.move_time import resume_steps, steps_ms
from federation.domain.routing.scheduling_class import SchedulingClass
from federation.domain.routing.speeds import MAX_ESTIMATE_MS, speed_of
from federation.domain.routing.transfers import bandwidth_of, transfer_time
from intertie.base.values import Value, changed
from intertie.model.pool import NodeClass
from intertie.model.units import HOUR_MS

SPREAD_GANG_SLOWDOWN = 1.25
"""The assumed factor on the run time of a gang that does not get the topology that it prefers."""
RESTART_MS = 30_000
_MIN_EXPOSED_MS = HOUR_MS
"""Work of unknown length risks at least this much, because the long tasks cause most losses."""


class TimeEstimate(Value, frozen=True):
    """The terms of E. `rework` is the factor in brackets, and `assumed` lists the assumptions."""

    transfer_ms: float
    run_ms: float
    rework: float
    assumed: tuple[str, ...]
    interruption_ms: float = 0.0
    resume_ms: float = 0.0
    """The part of the transfer that brings the task's checkpoint. It is not in `transfer_ms`."""
    reclaim_ms: float = 0.0
    """The time that it is expected to lose as a guest."""

    def total_ms(self, wait_ms: float) -> float:
        """Return E for a given wait."""
        assert wait_ms >= 0, "a wait cannot be negative"
        total_ms = wait_ms + self.transfer_ms + self.run_ms * self.rework + self.interruption_ms
        return min(total_ms + self.resume_ms + self.reclaim_ms, MAX_ESTIMATE_MS)

    def miss_probability(self, wait_ms: float, deadline_ms: float) -> float:
        """Return the probability of missing a deadline (log-normal, wider with assumptions)."""
        if deadline_ms <= 0:
            return 0.0
        spread = 0.5 if self.assumed else 0.25
        score = math.log(self.total_ms(wait_ms) / deadline_ms) / (spread * math.sqrt(2.0))
        return 0.5 * (1.0 + math.erf(score))


def without_preferred_topology(estimate: TimeEstimate) -> TimeEstimate:
    """Return the estimate for a region that has no domain of the level that a gang prefers."""
    assumed = (*estimate.assumed, f"{SPREAD_GANG_SLOWDOWN - 1:.0%} slower without its topology")
    return changed(estimate, rework=estimate.rework * SPREAD_GANG_SLOWDOWN, assumed=assumed)


def lending_ends_ms(scheduling_class: SchedulingClass, member: FleetMember) -> int:
    """Return the time until a region's lending hours end for a class, or 0 if they do not."""
    terms = guest_terms(scheduling_class, member)
    return terms.closes_in_ms if terms is not None else 0


def _reclaim_loss_ms(
    single: SchedulingClass, member: FleetMember, facts: RoutingInputs, run_ms: float
) -> float:
    """Return the time that a guest is expected to lose because the owner takes machines back."""
    region = member.hello.region
    rate = facts.history.reclaims_per_hour(region, facts.now.utc_ms)
    if not rate or is_home(single, region, member.terms):
        return 0.0
    exposed_ms = run_ms
    if single.work.is_guess:
        exposed_ms = max(run_ms, min(_MIN_EXPOSED_MS, single.timeout_ms or _MIN_EXPOSED_MS))
    unsaved_ms = min(exposed_ms, single.checkpoint_ms or exposed_ms) / 2
    move_ms = 1000 * single.checkpoint_bytes / bandwidth_of(region, facts)[0]
    return rate * run_ms / HOUR_MS * (unsaved_ms + move_ms + RESTART_MS)


def _format_duration(ms: int) -> str:
    return f"{ms // 60_000} min" if ms >= 60_000 else f"{ms / 1000:g} s"


def estimate_time(
    scheduling_class: SchedulingClass,
    member: FleetMember,
    node: NodeClass | None,
    facts: RoutingInputs,
    ends_ms: int = 0,
) -> TimeEstimate:
    """Estimate a run on a node class of a region. Lending ends after `ends_ms` (0: never)."""
    region = member.hello.region
    assumed: list[str] = []
    transfer_ms, is_assumed = transfer_time(scheduling_class, member, facts)
    if is_assumed:
        assumed.append("bandwidth 1 Gbit/s")
    speed, is_assumed = speed_of(scheduling_class, node, facts)
    if is_assumed:
        reference = scheduling_class.work.on or "its usual model"
        assumed.append(f"{speed:.2g} times the speed of {reference}, by compute units")
    if scheduling_class.work.is_guess:
        assumed.append(f"duration {_format_duration(scheduling_class.work.ms)}")
    run_ms = min(scheduling_class.work.ms / speed, MAX_ESTIMATE_MS)
    assert run_ms > 0, "the run time must be positive"
    interval_ms = scheduling_class.checkpoint_ms or run_ms
    rate = facts.history.reliability(region, scheduling_class.kind, facts.now.utc_ms).rate
    restart_ms = float(RESTART_MS)
    resume_ms = 0.0
    if size := scheduling_class.checkpoint_bytes:
        restart_ms += steps_ms(resume_steps(scheduling_class, size, region, member, facts))
    if source := scheduling_class.checkpoint_region:
        resume_ms = steps_ms(resume_steps(scheduling_class, size, source, member, facts))
    write_overhead = (
        scheduling_class.write_ms / scheduling_class.checkpoint_ms
        if scheduling_class.checkpoint_ms
        else 0.0
    )
    rework = 1.0 + write_overhead + rate * (interval_ms / 2 + restart_ms) / HOUR_MS
    assert rework >= 1.0, "rework cannot shorten a run"
    transfer_ms = min(transfer_ms, MAX_ESTIMATE_MS)
    interruption_ms = 0.0
    if 0 < ends_ms < transfer_ms + run_ms * rework:
        lost_ms = (
            scheduling_class.checkpoint_ms / 2 if scheduling_class.checkpoint_ms else float(ends_ms)
        )
        interruption_ms = min(lost_ms, ends_ms) + restart_ms
    reclaim_ms = _reclaim_loss_ms(scheduling_class, member, facts, run_ms)
    return TimeEstimate(
        transfer_ms, run_ms, rework, tuple(assumed), interruption_ms, resume_ms, reclaim_ms
    )
