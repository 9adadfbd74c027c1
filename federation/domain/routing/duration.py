"""Estimate how long a run takes in a region, and what it loses (docs/reference/routing.md).

Failures and reclaims stop a run at the rate `lambda`, and each costs the work since the last
checkpoint. So `tau` of work takes `(exp(lambda * tau) - 1) / lambda` on average (Daly, FGCS 2006).
The estimate lists its assumptions, so that a plan can print them.
"""

import math

from federation.domain.membership.fleet import FleetMember
from federation.domain.routing.facts import RoutingInputs
from federation.domain.routing.history import RegionReliability
from federation.domain.routing.lending import guest_terms, is_home
from federation.domain.routing.move_time import resume_steps, steps_ms
from federation.domain.routing.scheduling_class import SchedulingClass
from federation.domain.routing.speeds import MAX_ESTIMATE_MS, speed_of
from federation.domain.routing.transfers import transfer_time
from intertie.base.values import Value, changed
from intertie.model.pool import NodeClass
from intertie.model.spec import Kind
from intertie.model.units import HOUR_MS, format_estimate

SPREAD_GANG_SLOWDOWN = 1.25
"""The assumed factor on the run time of a gang that does not get the topology that it prefers."""
RESTART_MS = 30_000
UNKNOWN_RUN_MS = 12 * HOUR_MS
"""Chosen with `bench.sharing`. A shorter run would make a slow device look harmless."""
MAX_LOST_RUNS = 4
"""Other parties feed the rates, so the lost work counts as at most this many run times."""
_HEALTH_HOURS = 72
"""A region's health is the probability that a run of this length meets no failure."""


class TimeEstimate(Value, frozen=True, kw_only=True):
    """What a run in one region is expected to take. Times are in ms, and rates per hour.

    Attributes:
        transfer_ms: The time to fetch and install the inputs.
        resume_ms: The time to bring the task's checkpoint to the nodes.
        run_ms: The work on the region's devices.
        overhead: The factor on `run_ms` for writing checkpoints and for a gang that is spread out.
        checkpoint_ms: The checkpoint interval, or 0.
        restart_ms: What a restart costs besides the unsaved work.
        ends_ms: When the lending hours end, or 0 if they do not.
        min_failure_rate: What follows from the health that the region reports.
    """

    transfer_ms: float
    resume_ms: float
    run_ms: float
    overhead: float
    checkpoint_ms: int
    restart_ms: float
    ends_ms: int
    reliability: RegionReliability
    min_failure_rate: float
    reclaim_rate: float
    is_speed_guessed: bool
    is_length_guessed: bool
    assumed: tuple[str, ...]

    @property
    def failure_rate(self) -> float:
        """The expected failures per hour."""
        return max(self.reliability.rate(self.run_ms / HOUR_MS), self.min_failure_rate)

    @property
    def failure_probability(self) -> float:
        """The probability that a run fails, which uses an attempt."""
        return -math.expm1(-self.failure_rate * self.run_ms / HOUR_MS)

    @property
    def lost_ms(self) -> float:
        """The expected time for repeated work and for restarts."""
        run_ms = self.run_ms * self.overhead
        unsaved_ms = min(run_ms, self.checkpoint_ms or run_ms)
        rate_per_ms = (self.failure_rate + self.reclaim_rate) / HOUR_MS
        rate_per_ms = min(rate_per_ms, 10 / unsaved_ms)  # Larger values could overflow.
        stops = math.expm1(rate_per_ms * unsaved_ms) * run_ms / unsaved_ms
        lost_ms = max(0.0, stops / rate_per_ms - run_ms) + stops * self.restart_ms
        lost_ms = min(lost_ms, MAX_LOST_RUNS * (run_ms + RESTART_MS))
        if 0 < self.ends_ms < self.transfer_ms + run_ms:
            lost_ms += min(self.ends_ms, self.checkpoint_ms / 2 or self.ends_ms) + self.restart_ms
        return lost_ms

    def total_ms(self, wait_ms: float) -> float:
        """Return the expected time until the task succeeds, after a given wait."""
        assert wait_ms >= 0, "a wait cannot be negative"
        start_ms = wait_ms + self.transfer_ms + self.resume_ms
        return min(start_ms + self.run_ms * self.overhead + self.lost_ms, MAX_ESTIMATE_MS)

    def miss_probability(self, wait_ms: float, deadline_ms: float) -> float:
        """Return the probability of missing a deadline (log-normal, wider with assumptions)."""
        if deadline_ms <= 0:
            return 0.0
        spread = 0.5 if self.assumed or self.is_length_guessed else 0.25
        score = math.log(self.total_ms(wait_ms) / deadline_ms) / (spread * math.sqrt(2.0))
        return 0.5 * (1.0 + math.erf(score))


def without_preferred_topology(estimate: TimeEstimate) -> TimeEstimate:
    """Return the estimate for a region that has no domain of the level that a gang prefers."""
    assumed = (*estimate.assumed, f"{SPREAD_GANG_SLOWDOWN - 1:.0%} slower without its topology")
    return changed(estimate, overhead=estimate.overhead * SPREAD_GANG_SLOWDOWN, assumed=assumed)


def lending_ends_ms(scheduling_class: SchedulingClass, member: FleetMember) -> int:
    """Return the time until a region's lending hours end for a class, or 0 if they do not."""
    terms = guest_terms(scheduling_class, member)
    return terms.closes_in_ms if terms is not None else 0


def scored_work_ms(scheduling_class: SchedulingClass) -> int:
    """Return the length of the work that is scored and shown."""
    work = scheduling_class.work
    # A service or a workspace does not end sooner on a faster device, and the peers of a task with
    # links are billed while it waits. So these do not wait long for a better region.
    is_urgent = scheduling_class.links or scheduling_class.kind in (Kind.SERVICE, Kind.WORKSPACE)
    if is_urgent or not work.is_guess:
        return work.ms
    return max(work.ms, min(UNKNOWN_RUN_MS, scheduling_class.total_timeout_ms or UNKNOWN_RUN_MS))


def at_scored_length(
    estimate: TimeEstimate, scheduling_class: SchedulingClass, slowdown: float = 1.0
) -> TimeEstimate:
    """Return an estimate for `scored_work_ms`. Limits and deadlines assume less for a guess."""
    factor = slowdown * scored_work_ms(scheduling_class) / scheduling_class.work.ms
    return changed(estimate, run_ms=min(estimate.run_ms * factor, MAX_ESTIMATE_MS))


def describe_length(scheduling_class: SchedulingClass) -> str:
    """Return the length of the work with its source."""
    work = scheduling_class.work
    length = format_estimate(scored_work_ms(scheduling_class))
    if work.is_guess:
        return f"unknown, so {length} is a guess; state it with `estimate.duration`"
    model = work.on or (work.model.name if work.model else "")
    source = "`estimate.duration`" if work.source == "estimate" else "earlier runs of its name"
    return f"{length} on {model}, from {source}" if model else f"{length}, from {source}"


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
    speed, is_speed_guessed = speed_of(scheduling_class, node, facts, region)
    if is_speed_guessed:
        reference = scheduling_class.work.on or "its usual model"
        assumed.append(f"{speed:.2g} times the speed of {reference}, by compute units")
    run_ms = min(scheduling_class.work.ms / speed, MAX_ESTIMATE_MS)
    assert run_ms > 0, "the run time must be positive"
    restart_ms = float(RESTART_MS)
    resume_ms = 0.0
    if size := scheduling_class.checkpoint_bytes:
        restart_ms += steps_ms(resume_steps(scheduling_class, size, region, member, facts))
    if source := scheduling_class.checkpoint_region:
        resume_ms = steps_ms(resume_steps(scheduling_class, size, source, member, facts))
    interval_ms = scheduling_class.checkpoint.interval
    reclaim_rate = member.pressure(devices=scheduling_class.uses_devices).reclaim_risk
    if not is_home(scheduling_class, region, member.terms):
        reclaim_rate = max(reclaim_rate, facts.history.reclaims_per_hour(region, facts.now.utc_ms))
    health = member.summary.health if member.summary is not None else 1.0
    return TimeEstimate(
        transfer_ms=min(transfer_ms, MAX_ESTIMATE_MS),
        resume_ms=resume_ms,
        run_ms=run_ms,
        overhead=1.0
        + (scheduling_class.checkpoint.write_time / interval_ms if interval_ms else 0.0),
        checkpoint_ms=interval_ms,
        restart_ms=restart_ms,
        ends_ms=ends_ms,
        reliability=facts.history.reliability(region, scheduling_class.kind, facts.now.utc_ms),
        min_failure_rate=-math.log(max(health, 0.01)) / _HEALTH_HOURS,
        reclaim_rate=reclaim_rate,
        is_speed_guessed=is_speed_guessed,
        is_length_guessed=scheduling_class.work.is_guess,
        assumed=tuple(assumed),
    )
