"""Compare the variants of a task within one region (docs/tasks/variants.md).

The federation knows prices, budgets and quotas, so it filters and orders the variants. The region
knows what is free, so it offers the first of them that can start. Offers of different regions are
then ranked as for any task. A task without variants counts as having one.
"""

from collections.abc import Sequence
from enum import IntEnum
from itertools import islice

from federation.domain.membership.fleet import FleetMember
from federation.domain.routing import fitting
from federation.domain.routing.duration import (
    TimeEstimate,
    at_scored_length,
    estimate_time,
    lending_ends_ms,
    without_preferred_topology,
)
from federation.domain.routing.facts import RoutingInputs
from federation.domain.routing.filters import BY_NAME, FilterInput
from federation.domain.routing.lending import guest_terms, lendable_units
from federation.domain.routing.quote import Quote, quote_class
from federation.domain.routing.scheduling_class import SchedulingClass
from federation.domain.routing.shares import counted_request
from federation.domain.routing.speeds import expected_node
from intertie.base.values import Value
from intertie.model.pool import WHOLE, NodeClass, ResourceRequest
from intertie.model.spec import Objective
from intertie.model.task import Check, VariantVerdict

_FILTERS = ("lending", "budget", "deadline")
"""The filters, besides `capability`, whose result depends on the variant."""


class QuotaFit(IntEnum):
    """When a variant fits into its project's device quota."""

    NOW = 0
    LATER = 1
    NEVER = 2


class VariantOption(Value, frozen=True, kw_only=True):
    """One variant in one region. `node` is None if none fits. `free` counts units."""

    variant: int
    node: NodeClass | None
    failed: tuple[Check, ...]
    quota: QuotaFit
    device_millis: int
    estimate: TimeEstimate
    price: Quote
    free: float

    @property
    def obstacles(self) -> tuple[bool, int, QuotaFit]:
        """A sort key that is lower for a variant that is closer to running."""
        return self.node is None, len(self.failed), self.quota if self.feasible else QuotaFit.NOW

    @property
    def feasible(self) -> bool:
        """Whether it passes the filters that depend on the variant."""
        return self.node is not None and not self.failed


def estimate_variant(
    scheduling_class: SchedulingClass, variant: int, member: FleetMember, facts: RoutingInputs
) -> tuple[NodeClass | None, TimeEstimate]:
    """Return the node class on which filters check a variant in a region, and its expected time."""
    single = scheduling_class.of_variant(variant)
    (request,) = single.requests
    node = fitting.first_fit(request, member.classes)
    ends_ms = lending_ends_ms(single, member)
    expected = node and expected_node(single, member, facts)
    estimate = estimate_time(single, member, expected, facts, ends_ms)
    if node is not None and fitting.misses_preference(request, member.classes):
        estimate = without_preferred_topology(estimate)
    return node, estimate


def rank_variants(
    scheduling_class: SchedulingClass, member: FleetMember, facts: RoutingInputs
) -> list[VariantOption]:
    """Evaluate the usable variants, best first. Equal ones keep the order of the task file."""
    is_compared = _are_comparable(scheduling_class)

    def score(option: VariantOption) -> tuple[float, ...]:
        if not (is_compared and option.feasible):
            return ()
        time_ms = option.estimate.total_ms(0)
        if scheduling_class.objective is Objective.CARBON:
            energy = option.estimate.run_ms * scheduling_class.relative_size(option.variant)
            return energy, option.price.nanos, time_ms
        if scheduling_class.objective is Objective.COST:
            return option.price.nanos, time_ms
        return time_ms, option.price.nanos

    variants = _shortlist(scheduling_class, member, facts.max_variants)
    options = [_evaluate(scheduling_class, variant, member, facts) for variant in variants]
    return sorted(options, key=lambda option: (option.obstacles, score(option)))


def acceptable(ranked: Sequence[VariantOption]) -> list[VariantOption]:
    """Return the variants to ask a region for: those with no more obstacles than the best."""
    return [option for option in ranked if option.obstacles == ranked[0].obstacles]


def expected_choice(ranked: Sequence[VariantOption]) -> VariantOption:
    """Return the variant that the region is expected to offer, going by its summary."""
    return next((each for each in acceptable(ranked) if each.feasible and each.free), ranked[0])


def best_variant(
    scheduling_class: SchedulingClass, member: FleetMember, facts: RoutingInputs
) -> VariantOption:
    """Return the variant that a task would get in a region, or that it would wait for."""
    ranked = rank_variants(scheduling_class, member, facts)
    return ranked[0] if waits_for_best(scheduling_class) else expected_choice(ranked)


def waits_for_best(scheduling_class: SchedulingClass) -> bool:
    """Return whether a class accepts only its best variant until `spill_after` has passed."""
    return bool(scheduling_class.placement.spill_after) and not scheduling_class.placement.prefer


def variant_verdict(scheduling_class: SchedulingClass, option: VariantOption) -> VariantVerdict:
    """Describe a variant for `plan` and `explain`."""
    request, node = scheduling_class.requests[option.variant], option.node
    reasons = [f"{check.name}: needs {check.need}, has {check.have}" for check in option.failed]
    if node is None:
        reasons = ["no nodes fit"]
    elif option.quota is not QuotaFit.NOW:
        reasons.append("quota: needs more devices than the project has left")
    count = option.device_millis / WHOLE
    return VariantVerdict(
        variant=option.variant,
        name=scheduling_class.names[option.variant],
        nodes=request.nodes,
        devices=f"{count:g} x {node.model}" if node and count else "",
        speed=scheduling_class.work.ms / option.estimate.run_ms,
        feasible=option.feasible,
        reason="; ".join(reasons),
        units_now=0 if reasons else int(option.free),
        success_ms=round(at_scored_length(option.estimate, scheduling_class).total_ms(0)),
        cost=option.price.total if node and not scheduling_class.work.is_guess else None,
    )


def _shortlist(scheduling_class: SchedulingClass, member: FleetMember, limit: int) -> Sequence[int]:
    """Return all usable variants or, if they are over `limit`, the fastest that fit the region."""
    variants, requests = scheduling_class.variants, scheduling_class.requests
    if len(variants) <= limit:
        return variants
    fastest = sorted(variants, key=lambda index: -(scheduling_class.speeds[index] or 1))
    possible = (index for index in fastest if fitting.first_fit(requests[index], member.classes))
    return sorted(islice(possible, limit)) or variants[:1]


def _are_comparable(scheduling_class: SchedulingClass) -> bool:
    """Return whether enough is known to overrule the order of the task file.

    Without speeds, a fallback to the CPU would look as fast as a GPU, and cheaper.
    """
    if any(scheduling_class.speeds):
        return True
    devices = {request.device_millis * request.nodes for request in scheduling_class.requests}
    if scheduling_class.objective in (Objective.COST, Objective.CARBON):
        return 0 not in devices
    return bool(scheduling_class.work.on) and len(devices) == 1


def _evaluate(
    scheduling_class: SchedulingClass, variant: int, member: FleetMember, facts: RoutingInputs
) -> VariantOption:
    single = scheduling_class.of_variant(variant)
    (request,) = single.requests
    node, estimate = estimate_variant(single, 0, member, facts)
    checks, free = [], 0.0
    if node is not None and member.summary is not None:
        subject = FilterInput(single, member, facts, node)
        checks = [BY_NAME[name].check(subject) for name in _FILTERS]
        free = fitting.free_units(request, member.classes)
        if (terms := guest_terms(single, member)) is not None:
            free = min(free, lendable_units(request, terms))
    quota = facts.device_quota(single.project, single.submitter.limited_user)
    counted = counted_request(request, member, guest_terms(single, member), quota)
    return VariantOption(
        variant=variant,
        node=node,
        failed=tuple(check for check in checks if not check.passed),
        quota=_quota_fit(counted, *quota),
        device_millis=counted.device_millis,
        estimate=estimate,
        price=quote_class(single, 0, member, facts, estimate.run_ms),
        free=free,
    )


def _quota_fit(request: ResourceRequest, limit: int | None, used: int) -> QuotaFit:
    needed = request.device_millis * request.nodes
    if limit is None or not needed or used + needed <= limit:
        return QuotaFit.NOW
    return QuotaFit.LATER if needed <= limit else QuotaFit.NEVER
