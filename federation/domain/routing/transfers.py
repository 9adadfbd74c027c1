"""How long a region takes to fetch data (docs/reference/routing.md, "Transfer rates").

A link between two regions is measured by its receiver, for all projects. A download from a server
is measured by the run that needs it, and counts only for that project, unless the server is in a
region. No filter may use a rate.
"""

import math
from statistics import median_high, median_low
from typing import NamedTuple

from federation.domain.membership.fleet import FleetMember
from federation.domain.routing.facts import RoutingInputs
from federation.domain.routing.scheduling_class import Input, SchedulingClass, staging_ms
from intertie.model.checkpoint_rates import ASSUMED_BANDWIDTH, MAX_BYTES_PER_S, bounded_rate
from intertie.model.dependencies import TASK, own_spec, with_input_locations
from intertie.model.inputs import items_of
from intertie.model.run_conditions import ProgressStep
from intertie.model.spec import DataItem
from intertie.model.states import RunState
from intertie.model.task import Task


def bandwidth_of(region: str, facts: RoutingInputs) -> tuple[float, bool]:
    """Return the bandwidth to a region in bytes per second, and whether it is assumed."""
    known = facts.latencies.bandwidth(region)
    return (min(known, MAX_BYTES_PER_S), False) if known else (ASSUMED_BANDWIDTH, True)


def link_rate(
    project: str, source: str, member: FleetMember, facts: RoutingInputs
) -> tuple[float, bool]:
    """Return the bytes per second from the region `source`, and whether they are assumed."""
    region = member.hello.region
    measured = bounded_rate(member.rates.fetch.get(source, 0))
    if rate := measured or facts.history.fetch_rate(project, source, region, facts.now.utc_ms):
        return rate, False
    bandwidth, is_assumed = bandwidth_of(region, facts)
    # What the source reports about itself must not change the estimates of other regions.
    limit = facts.latencies.declared_bandwidth(source) or math.inf
    usual = min(limit, bandwidth)
    # A project chooses the server behind its `at`. So the usual rate has a vote too, and wins a
    # tie, and no single project can change the estimates of another.
    votes = [usual, *facts.history.fetch_rates(source, region, facts.now.utc_ms)]
    agreed = min(max(usual, median_low(votes)), median_high(votes))
    return agreed, is_assumed and agreed == bandwidth


class MeasuredCopy(NamedTuple):
    """An input that a run is fetching, at `rate` bytes per second."""

    item: DataItem
    rate: int
    left_ms: int


def measured_copy(task: Task) -> MeasuredCopy | None:
    """Return the copy that a run has measured. What is left counts by the input's stated `size`."""
    run = task.run
    progress = run.progress if run is not None and run.state is RunState.STAGING else None
    if progress is None or not progress.bytes_per_s or task.spec is None:
        return None
    item = dict(items_of(with_input_locations(own_spec(task), task.producers))).get(progress.field)
    if item is None or not (total := progress.total_bytes or item.size):
        return None
    if item.uri.startswith(TASK) and progress.step is not ProgressStep.FETCHING:
        return None  # It has reached the region, and is on its way to the node.
    rate = bounded_rate(progress.bytes_per_s)
    left_bytes = item.size * max(0.0, 1 - progress.done_bytes / total)
    return MeasuredCopy(item, rate, round(1000 * left_bytes / rate))


def transfer_time(
    scheduling_class: SchedulingClass, member: FleetMember, facts: RoutingInputs
) -> tuple[float, bool]:
    """Return the ms to fetch and install what a region lacks, and whether a rate is assumed."""
    region = member.hello.region
    total_ms = 0.0
    is_any_assumed = False
    for item in scheduling_class.inputs:
        if item.size and item.missing_share(region):
            rate, is_assumed = input_rate(scheduling_class.project, item, member, facts)
            total_ms += staging_ms((item,), region, rate)
            is_any_assumed |= is_assumed
    return total_ms, is_any_assumed


def input_rate(
    project: str, item: Input, member: FleetMember, facts: RoutingInputs
) -> tuple[float, bool]:
    """Return the bytes per second at which a region gets an input, and whether they are assumed."""
    region = member.hello.region
    if item.source and (
        rate := facts.history.fetch_rate(project, item.source, region, facts.now.utc_ms)
    ):
        return rate, False
    if not item.at:
        return bandwidth_of(region, facts)
    rates = (link_rate(project, source, member, facts) for source in item.at)
    return min(rates, key=lambda rate: (rate[1], -rate[0]))  # The fastest link that is known.
