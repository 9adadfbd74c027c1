"""The filters: named checks that compare what a task needs with what a region has.

Every filter runs even after one has failed, because `explain` shows them all.
`vectorized/candidates.py` implements the same filters for all regions at once, and a property test
compares the two. Add a new filter in both places.
"""

from collections.abc import Callable

from federation.domain.membership.fleet import FleetMember
from federation.domain.routing.facts import RoutingInputs
from federation.domain.routing.fitting import (
    first_fit,
    fits,
    format_classes,
    format_domains,
    format_request,
    missing_on_all,
)
from federation.domain.routing.latency import Estimated, round_trip
from federation.domain.routing.lending import guest_terms, is_home, lending_rejection
from federation.domain.routing.links import failed_latency, failed_residency
from federation.domain.routing.partner_regions import only_lends_check
from federation.domain.routing.price_limit import typical_nanos
from federation.domain.routing.quote import Quote, quote
from federation.domain.routing.scheduling_class import SchedulingClass, unavailable_inputs
from federation.domain.routing.speeds import stated_run_ms
from intertie.base.interfaces import NS_PER_MS
from intertie.base.values import Value
from intertie.model.features import format_features, missing_features
from intertie.model.money import Money
from intertie.model.pool import NodeClass, ResourceRequest, Summary
from intertie.model.report_limits import MAX_DETAIL_BYTES
from intertie.model.states import RegionState, WaitReason
from intertie.model.task import Check, CheckReason
from intertie.model.texts import shortened
from intertie.model.units import format_millis, format_size
from intertie.rules.residency import day_of, decide
from intertie.rules.residency.links import LinkEnd
from intertie.rules.residency.trust import destination_refusal


class FilterInput(Value, frozen=True):
    """A region and a scheduling class with one variant. `node` is None if no node fits."""

    scheduling_class: SchedulingClass
    member: FleetMember
    facts: RoutingInputs
    node: NodeClass | None

    @property
    def region(self) -> str:
        """The region's ID."""
        return self.member.hello.region


class RoutingFilter(Value, frozen=True, gc=True):
    """A filter. `evaluate` returns (need, have, passed), or a check that has a reason.

    `reason` is the task's wait reason if this is the only filter that fails.
    """

    name: str
    evaluate: Callable[[FilterInput], tuple[str, str, bool] | Check]
    reason: WaitReason

    def check(self, subject: FilterInput) -> Check:
        """Run the filter."""
        assert len(subject.scheduling_class.requests) == 1, "filters check one variant"
        result = self.evaluate(subject)
        if isinstance(result, Check):
            return result
        need, have, passed = result
        # `have` can quote every class of the region's summary.
        return Check(self.name, need, shortened(have, MAX_DETAIL_BYTES), passed)


def _state(s: FilterInput) -> tuple[str, str, bool] | Check:
    if s.region in s.facts.down:
        have = "one that is assumed to be down"
        return Check("state", "an active region", have, False, CheckReason.ASSUMED_DOWN)
    state = s.member.state
    if state is RegionState.ACTIVE:
        return "an active region", "active", True
    why = f" ({s.member.state_reason})" if s.member.state_reason else ""
    return "an active region", f"one that is {state.lower()}{why}", False


def _reachable(s: FilterInput) -> tuple[str, str, bool]:
    member, facts = s.member, s.facts
    need = f"a capacity report within {facts.timing.summary_max_age_ms / 1000:g} s"
    if not member.session:
        unreachable_s = max(0, facts.now.boot_ns - member.last_seen_ns) // (1000 * NS_PER_MS)
        return "a connection", f"no connection for {format_millis(unreachable_s * 1000)}", False
    if member.summary is None:
        return need, "no summary yet", False
    age_ms = (facts.now.boot_ns - member.summary_ns) / NS_PER_MS
    if not member.summary.accepting:
        return "a region that accepts tasks", "one that is not accepting", False
    return need, f"{age_ms / 1000:.1f} s", age_ms <= facts.timing.summary_max_age_ms


def _placement(s: FilterInput) -> tuple[str, str, bool]:
    scheduling_class, need = s.scheduling_class, []
    if scheduling_class.placement.only:
        need.append("one of " + ", ".join(scheduling_class.placement.only))
    if scheduling_class.barred:
        need.append(
            "none of " + ", ".join((*scheduling_class.placement.never, *scheduling_class.excluded))
        )
    if scheduling_class.only_nodes:
        need.append("the project's home, because the task names nodes")
    passed = scheduling_class.is_placement_allowed(s.region)
    have = f"{s.region} (excluded)" if s.region in scheduling_class.excluded else s.region
    return " and ".join(need) or "any", have, passed


def _residency(s: FilterInput) -> tuple[str, str, bool] | Check:
    within = s.scheduling_class.within
    not_within = s.scheduling_class.not_within
    need = []
    if within:
        need.append("within " + ", ".join(within))
    if not_within:
        need.append("not within " + ", ".join(not_within))
    if s.scheduling_class.residency.sources:
        need.append(
            "a transfer rule for " + ", ".join(i.name for i in s.scheduling_class.residency.sources)
        )
    path = s.member.hello.jurisdiction
    if refusal := destination_refusal(s.facts.policy, s.scheduling_class.trust, s.region, path):
        have = f"{path} ({refusal})"
        return Check("residency", "a trusted region", have, False, CheckReason.UNTRUSTED)
    ruling = decide(s.facts.policy, s.scheduling_class.residency, path, day_of(s.facts.now.utc_ms))
    if ruling.allowed and (failed := link_residency(s.scheduling_class, s.region, path, s.facts)):
        return failed
    is_explained = ruling.allowed or ruling.rule in need  # Need and path already explain it.
    have = path if is_explained else f"{path} ({ruling.rule}: {ruling.reason})"
    return " and ".join(need) or "any", have, ruling.allowed


def link_residency(
    scheduling_class: SchedulingClass, region: str, path: str, facts: RoutingInputs
) -> Check | None:
    """Return a failed check if residency forbids a link from a region at `path`, or None."""
    own = LinkEnd(scheduling_class.residency, path)
    day = day_of(facts.now.utc_ms)
    return failed_residency(scheduling_class.links, own, region, facts.policy, day)


def _lending(s: FilterInput) -> tuple[str, str, bool] | Check:
    if s.member.hello.only_lends and s.scheduling_class.own_region_need:
        return only_lends_check(s.scheduling_class.own_region_need)
    terms = s.member.terms
    need = f"an owner that lends to {s.scheduling_class.kind} tasks" + (
        f" of project {s.scheduling_class.project}" if s.scheduling_class.project else ""
    )
    if terms is None:
        return need, "no lending restrictions", True
    if rejection := lending_rejection(s.scheduling_class, s.region, terms):
        return need, f"an owner that {rejection}", False
    if is_home(s.scheduling_class, s.region, terms):
        return need, "the project's home", True
    if (own := guest_terms(s.scheduling_class, s.member)) and own.reclaims_for_home:
        return need, "an owner that lends to them until its own people need the machine", True
    return need, "an owner that lends to them", True


def _data(s: FilterInput) -> tuple[str, str, bool] | Check:
    if 0 < (limit := s.member.hello.max_project_bytes) < s.scheduling_class.stored_bytes:
        need = f"{format_size(s.scheduling_class.stored_bytes)} for three snapshots"
        return Check("data", need, f"{format_size(limit)} per project", False, CheckReason.STORAGE)
    if s.scheduling_class.needs_gateway and s.member.hello.gateway is None:
        return "a gateway, because the task's data bypasses the federation", "no gateway", False
    if not s.scheduling_class.inputs:
        return "no inputs", "-", True
    missing = unavailable_inputs(s.scheduling_class.inputs, s.region)
    have = "no copy of " + ", ".join(missing) if missing else "a copy or a URI of each"
    return ", ".join(item.name for item in s.scheduling_class.inputs), have, not missing


def _capability(s: FilterInput) -> tuple[str, str, bool] | Check:
    (request,) = s.scheduling_class.requests
    summary = s.member.summary
    classes = s.member.classes
    if s.node is not None:
        have = "nodes that fit" if request.nodes > 1 else "a node that fits"
        return format_request(request), have + format_domains(request, classes), True
    if missing := missing_features(request.features, s.member.hello.features):
        return format_features(missing), f"version {s.member.hello.software}", False
    if classes and (missing := missing_on_all(request, classes)):
        return format_features(missing), "agents of an older version", False
    if summary is not None and (reasons := _unavailable_reasons(request, summary)):
        have = shortened(f"none in service: {reasons}", MAX_DETAIL_BYTES)
        need = format_request(request)
        return Check("capability", need, have, False, CheckReason.UNAVAILABLE_NODES)
    have = format_classes(classes) if summary is not None else "no node summary yet"
    have += format_domains(request, classes)
    return format_request(request), have or "no nodes", False


def _unavailable_reasons(request: ResourceRequest, summary: Summary) -> str:
    """Return why the nodes that a request needs are out of service, or "" if there are none."""
    groups = summary.unavailable
    returning = tuple(each for group in groups for each in group.classes)
    if first_fit(request, (*summary.classes, *returning)) is None:
        # A node that has been off since its scheduler started may be of any kind.
        return "; ".join(group.reason for group in groups if not group.classes)
    useful = (group for group in groups if any(fits(request, each) for each in group.classes))
    return "; ".join(group.reason for group in useful)


def _latency(s: FilterInput) -> tuple[str, str, bool] | Check:
    if failed := failed_latency(s.scheduling_class.links, s.region, s.facts.latencies):
        return failed
    bound = s.scheduling_class.latency
    if bound is None:
        return "any", "-", True
    need = f"p95 <= {bound.max_rtt} ms from {bound.origin}"
    rtt = round_trip(bound, s.region, s.facts.latencies)
    if rtt is None:
        return need, "no measurement", False
    is_estimated = isinstance(rtt, Estimated)
    have = f"{rtt.p95_ms:.1f} ms"
    if is_estimated and not bound.allow_estimated:
        have += " (estimated; requires `latency.allow_estimated`)"
        return Check("latency", need, have, False, CheckReason.ESTIMATED)
    return need, f"{have} (estimated)" if is_estimated else have, rtt.p95_ms <= bound.max_rtt


def usual_price_check(s: FilterInput) -> Check:
    """Check a region's price against the limit for tasks without `budget.per_hour`."""
    limit = s.facts.price_limit(s.scheduling_class, s.facts.prices, s.facts.now)
    prices = s.facts.prices.of(s.region, s.scheduling_class.price_epoch)
    if limit is None or not prices.meters:
        return Check("budget", "any", "-", True)
    asked = typical_nanos(s.scheduling_class, prices, s.member.classes)
    need = f"`budget.per_hour`, or at most {Money.of_nanos(prices.currency, limit)} per hour"
    have = f"a price of {Money.of_nanos(prices.currency, asked)} per hour"
    if asked > limit:
        return Check("budget", need, have, False, CheckReason.UNUSUAL_PRICE)
    return Check("budget", need, have, True)


def _budget(s: FilterInput) -> tuple[str, str, bool] | Check:
    total, per_hour = s.scheduling_class.budget.total, s.scheduling_class.budget.per_hour
    usual = usual_price_check(s)
    if not usual.passed or (total is None and per_hour is None):
        return usual
    bounds = [
        f"{m} {of}" for m, of in ((total, "in total"), (per_hour, "per hour")) if m is not None
    ]
    need = "at most " + " and ".join(bounds)
    (request,) = s.scheduling_class.requests
    run_ms = stated_run_ms(s.scheduling_class, s.node) or s.scheduling_class.work.ms
    prices = s.facts.prices.of(s.region, s.scheduling_class.price_epoch)
    price = quote(request, prices, run_ms, s.member.classes, s.scheduling_class.priority)
    if price.total is None or price.per_hour is None:
        return need, "no prices, so it costs nothing", True
    have = f"{price.total} in total, {price.per_hour} per hour"
    return need, have, within_budget(s.scheduling_class, price)


def within_budget(scheduling_class: SchedulingClass, price: Quote) -> bool:
    """Return whether a quote fits the budget well enough to start a run.

    The ledger enforces the total while the task runs. Here the total excludes a region only if the
    user's own estimate does not fit, never because of an assumed duration.
    """
    if price.total is None or price.per_hour is None:
        return True
    cost = (
        price.total
        if scheduling_class.work.source == "estimate"
        else Money(price.total.currency, 0)
    )
    return _covers(scheduling_class.budget.total, cost) and _covers(
        scheduling_class.budget.per_hour, price.per_hour
    )


def _covers(bound: Money | None, price: Money) -> bool:
    """Return whether a price is within a limit. Different currencies cannot be compared."""
    if bound is None:
        return True
    return bound.currency == price.currency and price.total_nanos <= bound.total_nanos


def _deadline(s: FilterInput) -> tuple[str, str, bool]:
    deadline_ms = s.scheduling_class.deadline_ms
    if not deadline_ms:
        return "any", "-", True
    run_ms = stated_run_ms(s.scheduling_class, s.node)
    have = format_millis(round(run_ms)) if run_ms else "no `estimate.duration` to check"
    return f"success within {format_millis(deadline_ms)}", have, run_ms <= deadline_ms


FILTERS: tuple[RoutingFilter, ...] = (
    RoutingFilter("state", _state, WaitReason.NO_MATCHING_REGION),
    RoutingFilter("reachable", _reachable, WaitReason.STALE),
    RoutingFilter("placement", _placement, WaitReason.NO_MATCHING_REGION),
    RoutingFilter("residency", _residency, WaitReason.RESIDENCY),
    RoutingFilter("lending", _lending, WaitReason.NO_MATCHING_REGION),
    RoutingFilter("data", _data, WaitReason.NO_MATCHING_REGION),
    RoutingFilter("capability", _capability, WaitReason.NO_MATCHING_REGION),
    RoutingFilter("latency", _latency, WaitReason.LATENCY),
    RoutingFilter("budget", _budget, WaitReason.BUDGET),
    RoutingFilter("deadline", _deadline, WaitReason.NO_MATCHING_REGION),
)
"""All filters, in display order."""

BY_NAME = {row.name: row for row in FILTERS}


def reason_of(failed: set[str]) -> WaitReason:
    """Return the wait reason for a set of failed filter names."""
    assert failed, "no filter has failed"
    if "residency" in failed:
        return WaitReason.RESIDENCY
    if len(failed) == 1:
        return BY_NAME[failed.pop()].reason
    return WaitReason.NO_MATCHING_REGION
