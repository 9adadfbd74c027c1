"""Estimate how long a checkpoint takes to move, from the rates that regions have measured.

The results rank regions and appear in plans. No filter may use them.
"""

import math
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from federation.domain.membership.fleet import FleetMember
from federation.domain.routing.facts import RoutingInputs
from federation.domain.routing.scheduling_class import SchedulingClass
from federation.domain.routing.transfers import bandwidth_of, link_rate
from intertie.base.values import changed
from intertie.model.checkpoint_rates import bounded_rate
from intertie.model.requires import SHARED_DIRECTORIES
from intertie.model.task import Plan
from intertie.model.units import GIB, format_millis, format_size

UNMEASURED_NODE_BYTES_PER_S = GIB
"""It is optimistic, so that a warning is rarely wrong and a new region gets measured."""


class StepTime(NamedTuple):
    """The duration of one step of a move."""

    name: str
    ms: float
    is_assumed: bool
    overlap_ms: float = 0.0
    """How much of it passes during the step before."""

    def __str__(self) -> str:
        return f"{self.name} {_format_seconds(self.ms)}{' (assumed)' if self.is_assumed else ''}"


def upload_time(size: int, nodes: int, member: FleetMember) -> StepTime:
    """Return the time in which some nodes of a region upload `size` bytes together."""
    return _step("upload", size / nodes, member.rates.upload, UNMEASURED_NODE_BYTES_PER_S)


def resume_steps(
    single: SchedulingClass, size: int, source: str, member: FleetMember, facts: RoutingInputs
) -> list[StepTime]:
    """Return the steps that bring `size` bytes from the region `source` to a member's nodes."""
    region, rates = member.hello.region, member.rates
    if single.checkpoint.uri:
        return [_step("restore", size, 0, bandwidth_of(region, facts)[0])]
    request = single.requests[0]
    is_divided = SHARED_DIRECTORIES not in request.requires
    node_bytes = size / request.nodes if is_divided else size
    assumed = bounded_rate(rates.upload) or UNMEASURED_NODE_BYTES_PER_S
    restore = _step("restore", node_bytes, rates.restore, assumed)
    if source == region:
        return [restore]
    rate, _ = link_rate(single.project, source, member, facts)
    transfer = _step("transfer", size, rates.fetch.get(source, 0), rate)
    return [transfer, restore._replace(overlap_ms=min(transfer.ms, restore.ms))]


def move_steps(
    single: SchedulingClass, size: int, old: FleetMember, new: FleetMember, facts: RoutingInputs
) -> list[StepTime]:
    """Return the steps between SIGTERM and the next start, for a class with one variant."""
    source = old.hello.region
    save = (
        [StepTime("save", single.checkpoint.write_time, is_assumed=False)]
        if single.checkpoint.write_time
        else []
    )
    request = single.requests[0]
    upload = upload_time(size, 1 if SHARED_DIRECTORIES in request.requires else request.nodes, old)
    if single.checkpoint.uri:
        upload = _step("upload", size, 0, bandwidth_of(source, facts)[0])
    return [*save, upload, *resume_steps(single, size, source, new, facts)]


def steps_ms(steps: Sequence[StepTime]) -> float:
    """Return the duration of consecutive steps."""
    return sum(step.ms - step.overlap_ms for step in steps)


def with_move_pause(
    plan: Plan,
    scheduling_class: SchedulingClass,
    members: Mapping[str, FleetMember],
    facts: RoutingInputs,
) -> Plan:
    """Describe the fastest move out of the chosen region, or within it if no other is feasible."""
    verdicts = (v for v in plan.verdicts if v.region in members)
    usable = {v.region: v for v in verdicts if v.feasible or v.region == plan.chosen}
    source = plan.chosen or next(iter(usable), "")
    size = scheduling_class.checkpoint_bytes
    if source not in usable or not (size or scheduling_class.checkpoint.interval):
        return plan
    single = scheduling_class.of_variant(usable.pop(source).variant)
    moves = {
        region: move_steps(single, size or GIB, members[source], members[region], facts)
        for region in usable or (source,)
    }
    region, steps = min(moves.items(), key=lambda move: steps_ms(move[1]))
    route = f"from {source} to {region}" if usable else f"within {source}"
    amount = format_size(size) if size else "1GiB (checkpoint.size is not set)"
    text = (
        f"A move of {amount} {route} would pause it for about {_format_seconds(steps_ms(steps))}, "
        f"plus the program's start: {', '.join(map(str, steps))}."
    )
    if steps[-1].overlap_ms:
        text += " The last two overlap."
    if not single.checkpoint.uri:
        text += " If the destination is free, the upload overlaps with the later steps."
    return changed(plan, move_pause=text)


def _step(name: str, size: float, reported_rate: int, assumed_rate: float) -> StepTime:
    rate = bounded_rate(reported_rate)
    return StepTime(name, 1000 * size / (rate or assumed_rate), is_assumed=not rate)


def _format_seconds(ms: float) -> str:
    return format_millis(1000 * math.ceil(ms / 1000))
