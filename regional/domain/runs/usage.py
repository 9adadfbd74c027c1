"""From what agents report to pending usage: records that commit together with the run's transition.

Held meters count what the run kept others from using, by the boot clock: that is what is billed.
Used meters inform. A sample is taken once: intervals are numbered, and a repeated one changes
nothing. A guest is never billed more than its grant allows: quantities are cut at the cap, exactly.
"""

from collections.abc import Mapping

from intertie.metering import records
from intertie.metering.grant import resources_of
from intertie.metering.intervals import INTERVAL_MS, RunTime
from intertie.metering.observation import timeout_limit_ms, with_tolerance
from intertie.metering.records import Body, RunKey, Span
from intertie.model.agent_session import UsageSample
from intertie.model.meters import HOUR_MS
from intertie.model.names import TaskName
from intertie.model.pool import NodeCapability
from intertie.ports import Now
from intertie.residency import ResidencyDecision
from intertie.values import Value, changed
from regional.domain.runs.run import RegionRun, placement_age_ms
from regional.domain.settings import Timing

MIB = 1 << 20
MAX_SAMPLE_MS = 3_600_000
"""Longest sample: they are cut at each UTC minute, and a suspended host may be late."""
MAX_INSTANT_MS = 1 << 43
MAX_SKEW_MS = 600_000
"""How far the clock of a node may be off: what a verifier of usage lets pass as well."""
_USED_SLACK = 2
"""Used time is counted in other ticks than run time: what informs is bounded, not judged."""
NEVER_PLACED = "none"
"""Stands in `node` for a run that ended before any node had it."""


def run_key(run: RegionRun, region: str) -> RunKey:
    """What every record of the present placement carries."""
    return RunKey(
        region=region,
        project=run.project,
        payer=run.payer,
        principal=run.principal,
        task=TaskName.parse(run.task).id,
        run=str(run.token),
        rank=run.rank,
        node=run.node or NEVER_PLACED,
        grant_sha256=run.grant_sha256,
    )


class MeteredSample(Value, frozen=True):
    """What one sample comes to: its records and the run's new sums."""

    bodies: list[Body]
    billed: Mapping[str, int]


def max_run_ms(run: RegionRun, now: Now, timing: Timing) -> int:
    """The longest that the present placement can have run, by the region's own clock.

    A node that counts too fast, or lies, is believed no more time than has passed since its
    placement, a drift and a delay allowed.
    """
    return int(placement_age_ms(run, now) * (1 + 2 * timing.drift)) + timing.delta_ms


def clamp_sample(
    run: RegionRun, reported: UsageSample, now: Now, timing: Timing, node: NodeCapability
) -> UsageSample:
    """The sample, as far as the region can believe it.

    No longer than the placement can have run, and no more used in that time than the whole node
    has. It lasts as long as the boot clock says, and only its place may be wrong: intervals of a
    run, and of a node, follow each other whatever their clocks say, and a clock that is wrong by
    more than a verifier lets pass counts as wrong by that much.
    """
    boot_ms = max(0, min(reported.boot_ms, max_run_ms(run, now, timing) - run.placed_ms))
    latest_ms = now.utc_ms + MAX_SKEW_MS - INTERVAL_MS - boot_ms
    floor_ms = max(run.metered_until_ms, run.placement_ms - MAX_SKEW_MS)
    start_ms = _within_hour(max(min(reported.start_ms, latest_ms), floor_ms), boot_ms, floor_ms)
    assert start_ms >= floor_ms, "no interval begins before the last one was over (I8)"
    return changed(
        reported,
        start_ms=start_ms,
        end_ms=start_ms + boot_ms,
        boot_ms=boot_ms,
        cpu_used_ms=min(reported.cpu_used_ms, _USED_SLACK * boot_ms * node.cpu // 1000),
        memory_peak=min(reported.memory_peak, node.memory),
    )


def _within_hour(start_ms: int, boot_ms: int, floor_ms: int) -> int:
    """Where an interval begins so that it crosses no UTC hour: before the hour if there is room.

    The node has cut it at its own hours; it crosses one only if it was moved.
    """
    assert start_ms >= floor_ms, "it is moved later, or not before what it follows"
    hour_ms = (start_ms + boot_ms - 1) // HOUR_MS * HOUR_MS
    if start_ms >= hour_ms or boot_ms > HOUR_MS:
        return start_ms
    return hour_ms - boot_ms if hour_ms - boot_ms >= floor_ms else hour_ms


def meter_sample(run: RegionRun, sample: UsageSample, region: str, now_ms: int) -> MeteredSample:
    """The records of one interval, one per meter that applies, within what the grant allows."""
    assert not sample_error(sample), "the shell has checked the sample"
    assert sample.interval == run.intervals + 1, "intervals are metered once and in order"
    key = run_key(run, region)
    span = Span(sample.start_ms, sample.end_ms, sample.boot_ms)
    allocated, billed = _within_limits(run, sample, now_ms)
    used = {
        "cpu.used_core_ms": sample.cpu_used_ms,
        "mem.used_mib_ms": sample.boot_ms * (sample.memory_peak // MIB),
    }
    bodies = [
        records.usage(key, span, meter=meter, interval=sample.interval, quantity=quantity)
        for meter, quantity in (allocated | used).items()
        if quantity
    ]
    if not bodies and span.start_ms < span.end_ms:  # or a complete log would show a gap here
        empty = records.usage(
            key, span, meter="cpu.used_core_ms", interval=sample.interval, quantity=0
        )
        bodies.append(empty)
    return MeteredSample(bodies, billed)


def billing_limits(run: RegionRun, now_ms: int) -> dict[str, int]:
    """Return the largest net quantity of each meter that this rank may be billed.

    The time from acceptance to end lies within what the federation observes. Under a budget only
    metered time counts, because the federation releases the remaining money when the run ends.
    """
    if run.budget_ms:
        limit_ms = min(run.run_ms, run.budget_ms)
    else:
        limit_ms = max(run.run_ms, with_tolerance((run.ended_ms or now_ms) - run.queued_ms))
    timeout_ms = timeout_limit_ms(run.spec.run.timeout, run.placements)
    return _allocated_quantities(run, min(limit_ms, timeout_ms or limit_ms))


def _allocated_quantities(run: RegionRun, duration_ms: int) -> dict[str, int]:
    resources = resources_of(run.resources).items()
    return {meter: rate // run.resources.nodes * duration_ms // 1000 for meter, rate in resources}


def _within_limits(
    run: RegionRun, sample: UsageSample, now_ms: int
) -> tuple[dict[str, int], Mapping[str, int]]:
    """Return the billable quantities of a sample, and the run's new sums."""
    allocated = _allocated_quantities(run, sample.boot_ms)
    if run.native:  # the owner's own: no grant, never priced
        return allocated, run.billed
    caps = billing_limits(changed(run, placed_ms=run.placed_ms + sample.boot_ms), now_ms)
    billed, allowed = dict(run.billed), dict[str, int]()
    for meter, quantity in allocated.items():
        before = billed.get(meter, 0)
        allowed[meter] = min(quantity, max(0, caps[meter] - before))
        if allowed[meter]:
            billed[meter] = before + allowed[meter]
    return allowed, billed


def sample_error(sample: UsageSample) -> str:
    """Why a sample can be no record, empty if it can: an agent's fault, found before it is kept."""
    if sample.interval < 1:
        return "interval: is not counted from 1"
    if not 0 < sample.start_ms <= sample.end_ms < MAX_INSTANT_MS:
        return "end_ms: is before start_ms, or no instant"
    if not 0 <= sample.boot_ms <= MAX_SAMPLE_MS:
        return f"boot_ms: is not between 0 and {MAX_SAMPLE_MS}"
    if not 0 <= sample.cpu_used_ms <= MAX_SAMPLE_MS * 10_000 or sample.memory_peak < 0:
        return "cpu_used_ms, memory_peak: are not what a node can use"
    return ""


def placement_body(
    run: RegionRun, region: str, jurisdiction: str, policy_sha256: str, ruling: ResidencyDecision
) -> Body:
    """Where the present placement is, by which policy, and which rule allowed it."""
    assert ruling.allowed, "nothing is placed where it may not be"
    assert run.node, "a placement is on a node"
    return records.placement(
        run_key(run, region),
        start_ms=run.placement_ms,
        jurisdiction=jurisdiction,
        policy_sha256=policy_sha256,
        verdict=f"allowed: {ruling.rule}",
        relay=", ".join(run.relays),
    )


def run_end_body(run: RegionRun, region: str) -> Body:
    """How the run ended, with useful and lost time apart."""
    assert run.outcome is not None, "a run that has not ended"
    assert 0 <= run.lost_ms <= run.run_ms, "lost time is a part of run time"
    time = RunTime(
        useful_ms=run.run_ms - run.lost_ms,
        reclaimed_ms=run.reclaimed_ms,
        lost_ms=run.lost_ms,
    )
    start_ms = run.first_started_ms or run.started_ms or run.ended_ms
    return records.run_end(
        run_key(run, region),
        Span(start_ms, max(run.ended_ms, start_ms), run.run_ms),
        outcome=run.outcome,
        time=time,
        cause=run.cause,
        complete=(run.usage_complete or not run.placements) and not run.usage_lost,
        failure_class=run.failure_class,
        checkpoint=run.checkpoint.manifest if run.checkpoint else "",
    )
