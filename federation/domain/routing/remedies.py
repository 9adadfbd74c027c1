"""Suggest the smallest change that lets a waiting task run.

The suggestion is for the region that comes closest to accepting the task. Each failed filter adds a
sentence about what to change or whom to ask. A remedy never suggests weakening residency.
"""

import math
from collections.abc import Collection, Mapping, Sequence

from federation.domain.membership.fleet import FleetMember
from federation.domain.routing import fitting
from federation.domain.routing.lending import (
    guest_terms,
    is_home,
    lendable_units,
    lending_rejection,
    policy_rejection,
    run_time_rejection,
    run_time_remedy,
    size_rejection,
)
from federation.domain.routing.links import link_remedy
from federation.domain.routing.mismatch import capability_remedy
from federation.domain.routing.partner_regions import only_lends_remedy
from federation.domain.routing.scheduling_class import SchedulingClass
from intertie.model.features import format_features, missing_features
from intertie.model.pool import NodeClass, ResourceRequest
from intertie.model.position import parse_position
from intertie.model.spec import Kind, Latency
from intertie.model.states import RegionState
from intertie.model.task import Check, CheckReason, Verdict
from intertie.model.texts import abbreviated
from intertie.model.units import format_bytes
from intertie.rules.residency.trust import TRUST_REMEDY

_WHEN_FREED = "the task starts when a run there ends or is preempted for it"
_NAMED_NODES_MISSING = (
    "A node of `placement.only_nodes` does not count while it is quarantined or offline; an "
    "operator sees that with `intertie pool node list`."
)
_GONE = (RegionState.LEFT, RegionState.REMOVED)
_ORDER = (
    "placement",
    "lending",
    "data",
    "latency",
    "budget",
    "deadline",
    "capability",
    "reachable",
    "state",
    "offer",
)
"""The order in which failed filters appear in a remedy, hardest to fix first."""


def remedy_for(
    scheduling_class: SchedulingClass,
    verdicts: Sequence[Verdict],
    members: Mapping[str, FleetMember],
    guests: Mapping[str, Collection[str]],
    timed_out: Collection[str] = (),
) -> str:
    """Return the remedy as text.

    `guests` holds the IDs of the tasks at each region. `timed_out` regions have sent no offer.
    """
    if not verdicts:
        return "No region is connected to the federation: see `intertie region list`."
    best = min(verdicts, key=lambda v: (_difficulty(v, members[v.region]), v.region))
    classes = _classes(members.get(best.region))
    if best.feasible:
        if best.region in timed_out:
            return f"{best.region} can run it, but did not report a start time before the timeout."
        if best.reservation:
            return (
                f"In {best.region}, {best.reservation}. The task starts when a node is free for it."
            )
        if _is_lending_exhausted(scheduling_class, best, members.get(best.region)):
            owner = f"The owner of {best.region} does not lend enough now. The task starts when"
            if guests.get(best.region):
                return f"{owner} a guest run ends or the owner lends more."
            return f"{owner} the owner lends more, or if it requests less."
        return _when_full(scheduling_class, best, classes)
    failed = {check.name: check for check in best.checks if not check.passed}
    if "residency" in failed:  # If the closest region fails residency, all regions do.
        return _residency(scheduling_class, failed["residency"])
    member = members[best.region]
    if member.state in _GONE:
        return f"{best.region} is no longer a member, and no other region may run the task."
    if _only_lends(best):  # No other change would help there.
        return only_lends_remedy(best.region, scheduling_class.own_region_need)
    if "reachable" in failed and not classes:
        failed.pop("capability", None)  # Its nodes are unknown.
    sentences = [
        _advice(failed[name], best, scheduling_class, member) for name in _ORDER if name in failed
    ]
    if "capability" in failed and scheduling_class.only_nodes:
        sentences.insert(0, _NAMED_NODES_MISSING)
    return f"Closest match: {best.region}. {' '.join(sentences)}"


def _difficulty(v: Verdict, member: FleetMember) -> tuple[float, ...]:
    """Sort key of a region: lower if it is easier to make it take the task."""
    failed = [check.name for check in v.checks if not check.passed]
    cost = 0.0
    if "budget" in failed:
        price = v.cost or v.per_hour
        cost = math.inf if price is None else price.total_nanos
    is_barred = ("residency" in failed, member.state in _GONE, "placement" in failed)
    is_lasting = all(check.reason is not CheckReason.UNAVAILABLE_NODES for check in v.checks)
    return *is_barred, _only_lends(v), len(failed), is_lasting, cost


def _only_lends(v: Verdict) -> bool:
    return any(check.reason is CheckReason.ONLY_LENDS for check in v.checks)


def _residency(scheduling_class: SchedulingClass, check: Check) -> str:
    if check.reason is CheckReason.LINK:
        return link_remedy(check)
    if check.reason is CheckReason.UNTRUSTED:
        return f"The project trusts no connected region that may run the task. {TRUST_REMEDY}"
    remedy = f"No connected region satisfies the task's residency ({check.need}): it waits for one."
    if scheduling_class.residency.sources:
        remedy += (
            " A transfer rule may need `residency.transfer_basis`: see `intertie admin policy get`."
        )
    return remedy


def _classes(member: FleetMember | None) -> tuple[NodeClass, ...]:
    return member.summary.classes if member is not None and member.summary is not None else ()


def _is_lending_exhausted(
    scheduling_class: SchedulingClass, v: Verdict, member: FleetMember | None
) -> bool:
    terms = guest_terms(scheduling_class, member) if member is not None else None
    return (
        terms is not None
        and lendable_units(scheduling_class.requests[max(v.variant, 0)], terms) < 1
    )


def _when_full(scheduling_class: SchedulingClass, v: Verdict, classes: Sequence[NodeClass]) -> str:
    request = scheduling_class.requests[max(v.variant, 0)]
    if request.only_nodes:
        return (
            f"It waits for the nodes that it names: {abbreviated(request.only_nodes)}. "
            "To use any node, submit it without `placement.only_nodes`."
        )
    if request.nodes > 1:
        return f"The task starts when it fits on {request.nodes} nodes of {v.region} at once."
    free = _largest_block(request, classes)
    if request.sharing or free >= request.devices or v.units_now:
        return f"{v.region} can run it but is full: {_WHEN_FREED}."
    need = f"It needs {request.devices} free {_device(request)} on one node"
    if not free:
        return f"{need}; {v.region} has none free: {_WHEN_FREED}."
    return f"{need}; {v.region} has {free}: ask for `count: {free}`, or wait."


def _largest_block(request: ResourceRequest, classes: Sequence[NodeClass]) -> int:
    blocks = [
        block
        for c in classes
        if fitting.fits(request, c)
        for block, nodes in c.free_blocks.items()
        if nodes > 0
    ]
    return max(blocks, default=0)


def _device(request: ResourceRequest) -> str:
    model = "/".join(request.device_models) or "/".join(request.device_vendors) or "device(s)"
    return f"{model} of {format_bytes(request.device_memory)}" if request.device_memory else model


def _latency_advice(check: Check, v: Verdict, bound: Latency) -> str:
    region, origin = v.region, bound.origin
    if v.rtt_p95_ms is None and parse_position(origin) is not None:
        return f"{region} has not declared its position: name a nearby region as `latency.origin`."
    if v.rtt_p95_ms is None:
        return f"{region} has not been measured from there: allow probes of its beacon."
    changes = ["`latency.allow_estimated: true`"] if check.reason is CheckReason.ESTIMATED else []
    if v.rtt_p95_ms > bound.max_rtt:
        changes.append(f"`latency.max_rtt` to at least {math.ceil(v.rtt_p95_ms)}ms")
    return f"Set {' and '.join(changes)}."


def price_warnings(verdicts: Sequence[Verdict]) -> tuple[str, ...]:
    """Name the cheapest region that only its unusual price excludes, if the task may wait."""
    feasible = [v for v in verdicts if v.feasible]
    if not feasible or any(v.units_now for v in feasible):  # With none, the remedy says it.
        return ()
    overpriced = {
        v.per_hour.total_nanos: v
        for v in verdicts
        if v.per_hour is not None
        and [check.reason for check in v.checks if not check.passed] == [CheckReason.UNUSUAL_PRICE]
    }
    return (_unusual_price_advice(overpriced[min(overpriced)]),) if overpriced else ()


def _unusual_price_advice(v: Verdict) -> str:
    return (
        f"{v.region} asks far more than the usual price, so the task does not run there. "
        f"To pay that, submit it with --set 'budget.per_hour={v.per_hour}'."
    )


def _budget_advice(check: Check, v: Verdict, scheduling_class: SchedulingClass) -> str:
    if check.reason is CheckReason.UNUSUAL_PRICE:
        return _unusual_price_advice(v)
    changes = []
    limits = (
        ("per_hour", scheduling_class.budget.per_hour, v.per_hour),
        ("total", scheduling_class.budget.total, v.cost),
    )
    for field, limit, price in limits:
        if limit is None or v.per_hour is None:
            continue
        if limit.currency != v.per_hour.currency:
            return f"{v.region} quotes {check.have}: give the budget in that currency."
        applies = field == "per_hour" or scheduling_class.work.source == "estimate"
        if applies and price is not None and limit.total_nanos < price.total_nanos:
            changes.append(f"Raise `budget.{field}` above {price}.")
    return " ".join(changes) or f"Raise `budget`: at the highest price, it needs {check.have}."


def _placement(scheduling_class: SchedulingClass, region: str) -> str:
    if region in scheduling_class.excluded:
        return f"The task was rejected or failed at {region}. Fix that, then: intertie task retry."
    if scheduling_class.only_nodes and region != scheduling_class.home:
        return f"{region} is not the project's home: remove `placement.only_nodes` to run there."
    if region in scheduling_class.placement.never:
        also = " and add it to `placement.only`" if scheduling_class.placement.only else ""
        return f"Remove {region} from `placement.never`{also}."
    return f"Add {region} to `placement.only`."


def _lending(scheduling_class: SchedulingClass, member: FleetMember) -> str:
    region = member.hello.region
    terms = guest_terms(scheduling_class, member) or member.terms
    assert terms is not None, "a region without lending terms accepts all tasks"
    refusal = f"The owner of {region} {lending_rejection(scheduling_class, region, terms)}"
    if scheduling_class.submitter.principal in terms.banned_users:
        return f"{refusal}: use another region, or contact the owner."
    is_guest = not is_home(scheduling_class, region, terms)
    if is_guest and not terms.open:
        return f"{refusal}: contact the owner, or wait."
    if is_guest and policy_rejection(scheduling_class, terms):
        return f"{refusal}: change the task to match, or ask the owner to lend on other terms."
    if run_time_rejection(scheduling_class, region, terms):
        return f"{refusal}. {run_time_remedy(scheduling_class, region, terms)}"
    if size_rejection(scheduling_class, terms):
        return f"{refusal}, so it can never run there: request less, or ask the owner to lend more."
    if scheduling_class.earlier.has_lost_too_much:
        return f"{refusal}. No safe region can run it now. To borrow again: `intertie task retry`."
    if scheduling_class.kind is Kind.WORKSPACE:
        return (
            f"{refusal}. To accept interruptions, stop the workspace, and start it with "
            "`--set tolerance.reclaimable=true`."
        )
    return f"{refusal}. To accept interruptions, set `tolerance.reclaimable: true`."


def _capability_advice(check: Check, scheduling_class: SchedulingClass, member: FleetMember) -> str:
    if check.reason is CheckReason.UNAVAILABLE_NODES:
        return f"Of the nodes that fit, it has {check.have}. The task starts when they return."
    region = member.hello.region
    requests = [scheduling_class.requests[index] for index in scheduling_class.variants]
    if missing := missing_features(requests[0].features, member.hello.features):
        return (
            f"{region} has version {member.hello.software}, which lacks "
            f"{format_features(missing)}: leave that out, or ask its operator to upgrade."
        )
    return capability_remedy(requests, _classes(member), region)


def _state_advice(check: Check, region: str) -> str:
    if check.reason is CheckReason.ASSUMED_DOWN:
        return f"No other region can run the task while {region} is down."
    return "Its operator or an administrator must make it active again."


def _advice(
    check: Check, v: Verdict, scheduling_class: SchedulingClass, member: FleetMember
) -> str:
    """Return the advice for one failed filter."""
    assert not check.passed, "the check has passed"
    region = v.region
    match check.name:
        case "placement":
            return _placement(scheduling_class, region)
        case "lending":
            return _lending(scheduling_class, member)
        case "data" if check.reason is CheckReason.STORAGE:
            return (
                f"`checkpoint.size` does not fit into {region}. Set `checkpoint.uri`, or ask its "
                "operator for a larger store (`retention.max_bytes`)."
            )
        case "data":
            return f"Give the data a `uri`, or copy it to {region}."
        case "latency" if check.reason in (CheckReason.LINK, CheckReason.LINK_UNMEASURED):
            return link_remedy(check)
        case "latency":
            assert scheduling_class.latency is not None, (
                "the latency filter fails only with a limit"
            )
            return _latency_advice(check, v, scheduling_class.latency)
        case "budget":
            return _budget_advice(check, v, scheduling_class)
        case "deadline":
            return f"{region} needs {check.have}: set `tolerance.deadline` above that."
        case "reachable":
            return f"The task can be routed when {region} is reachable and accepts tasks again."
        case "state":
            return _state_advice(check, region)
        case "offer":
            return f"The region rejects the task: {check.have}."
    return _capability_advice(check, scheduling_class, member)
