"""How long until a task has succeeded: wait, transfer, the work on that hardware, and rework.

    E = wait + transfer + (work / speed) * (1 + w/tau + lambda * (tau/2 + restart)) + interruption

lambda in failures an hour, tau the checkpoint interval (the whole work without checkpoints), both
in hours inside the bracket; w is what writing a checkpoint takes, restart includes reading it. An
owner whose hours end before the work does interrupts it for certain (routing.md). What is assumed
is named, so that a plan can print it.
"""

import math

from federation.domain.routing.facts import Facts
from federation.domain.routing.scheduling_class import SchedulingClass, bytes_to_move
from intertie.model.pool import NodeClass, Summary
from intertie.values import Value

ASSUMED_BANDWIDTH = 125_000_000.0
"""Bytes a second towards a region that nobody measured or declared: one Gbit/s."""
RESTART_MS = 30_000
HOUR_MS = 3_600_000.0


class Expected(Value, frozen=True):
    """The parts of E in ms, and what of them is assumed."""

    transfer_ms: float
    run_ms: float
    rework: float
    assumed: tuple[str, ...]
    interruption_ms: float = 0.0

    def total_ms(self, wait_ms: float) -> float:
        """E for a wait."""
        assert wait_ms >= 0, "no wait is shorter than none"
        return wait_ms + self.transfer_ms + self.run_ms * self.rework + self.interruption_ms

    def miss(self, wait_ms: float, deadline_ms: float) -> float:
        """P(deadline miss): a log-normal around E whose spread grows with what is assumed."""
        if deadline_ms <= 0:
            return 0.0
        spread = 0.5 if self.assumed else 0.25
        score = math.log(self.total_ms(wait_ms) / deadline_ms) / (spread * math.sqrt(2.0))
        return 0.5 * (1.0 + math.erf(score))


def in_time(scheduling_class: SchedulingClass, ahead: Expected) -> bool:
    """Whether a run that starts now is expected to succeed before the task's deadline.

    Of work whose length is only assumed nobody says so: it is let through, and told as assumed.
    """
    if not scheduling_class.deadline_ms or scheduling_class.work.is_guess:
        return True
    return ahead.total_ms(0.0) <= scheduling_class.deadline_ms


def bandwidth_of(region: str, facts: Facts) -> tuple[float, bool]:
    """Bytes a second, and whether that is only assumed."""
    known = facts.latencies.bandwidth(region)
    return (known, False) if known else (ASSUMED_BANDWIDTH, True)


def speed_of(
    scheduling_class: SchedulingClass, node: NodeClass | None, facts: Facts
) -> tuple[float, bool]:
    """How fast the work runs there, 1 = as the estimate says; whether that is only assumed.

    From finished runs of this kind of work on both device models, never from their data sheets: a
    recommender can run faster on the older card (routing.md).
    """
    model = node.model if node is not None else ""
    if not model or not scheduling_class.shapes[0].devices or scheduling_class.work.on == model:
        return 1.0, False
    there = facts.history.speed(scheduling_class.kind, model)
    here = (
        facts.history.speed(scheduling_class.kind, scheduling_class.work.on)
        if scheduling_class.work.on
        else None
    )
    if there is None or (scheduling_class.work.on and here is None):
        return 1.0, True
    return there.value / (here.value if here is not None else 1.0), False


def closes_ms(summary: Summary | None) -> int:
    """For how long the owner still lends by its hours; 0 = without an end."""
    terms = summary.lending if summary is not None else None
    return terms.closes_in_ms if terms is not None else 0


def _coarse(ms: int) -> str:
    return f"{ms // 60_000} min" if ms >= 60_000 else f"{ms / 1000:g} s"


def expected(
    scheduling_class: SchedulingClass,
    region: str,
    node: NodeClass | None,
    facts: Facts,
    ends_ms: int = 0,
) -> Expected:
    """What is expected of a run at a region, on a class of its nodes that are lent for so long.

    `ends_ms` 0 = the owner lends without an end.
    """
    assumed: list[str] = []
    moved = bytes_to_move(scheduling_class.inputs, region)
    bandwidth, is_assumed = bandwidth_of(region, facts)
    if moved and is_assumed:
        assumed.append("bandwidth 1 Gbit/s")
    speed, is_assumed = speed_of(scheduling_class, node, facts)
    if is_assumed:
        assumed.append("speed as anywhere")
    if scheduling_class.work.is_guess:
        assumed.append(f"duration {_coarse(scheduling_class.work.ms)}")
    run_ms = scheduling_class.work.ms / speed
    assert run_ms > 0, "work takes time"
    interval_ms = scheduling_class.checkpoint_ms or run_ms
    rate = facts.history.keeps(region, scheduling_class.kind, facts.now.utc_ms).rate
    restart_ms = RESTART_MS + scheduling_class.checkpoint_bytes / bandwidth * 1000.0
    writing = (
        scheduling_class.write_ms / scheduling_class.checkpoint_ms
        if scheduling_class.checkpoint_ms
        else 0.0
    )
    rework = 1.0 + writing + rate * (interval_ms / 2 + restart_ms) / HOUR_MS
    assert rework >= 1.0, "failures do not save time"
    transfer_ms = moved / bandwidth * 1000.0
    cut_ms = 0.0
    if 0 < ends_ms < transfer_ms + run_ms * rework:
        lost_ms = (
            scheduling_class.checkpoint_ms / 2 if scheduling_class.checkpoint_ms else float(ends_ms)
        )
        cut_ms = min(lost_ms, ends_ms) + restart_ms
    return Expected(transfer_ms, run_ms, rework, tuple(assumed), cut_ms)
