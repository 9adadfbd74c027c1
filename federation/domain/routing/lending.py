"""Check tasks against the lending terms in a region's summary.

The region enforces its own lending policy on every offer and assignment. This check only avoids
requests that would be rejected.
"""

from collections.abc import Mapping, Sequence

from federation.domain.membership.fleet import FleetMember
from federation.domain.routing.fitting import format_count
from federation.domain.routing.scheduling_class import SchedulingClass
from intertie.base.values import changed
from intertie.model.lending import UNLIMITED
from intertie.model.pool import WHOLE, LendingLimit, LendingTerms, ResourceRequest
from intertie.model.requires import BUCKET_MOUNTS, INTERNET, LINKS
from intertie.model.reservations import is_holder
from intertie.model.run_limits import RunLimits, run_limits
from intertie.model.spec import Kind
from intertie.model.task import Verdict
from intertie.model.texts import abbreviated
from intertie.model.units import format_millis, format_size
from serverlib.rules.capability.matching import common_models


def is_home(scheduling_class: SchedulingClass, region: str, terms: LendingTerms | None) -> bool:
    """Return whether both the project and a region say that this region is the project's home."""
    is_named = region == scheduling_class.home
    return is_named and terms is not None and scheduling_class.project in terms.home_projects


def guest_terms(scheduling_class: SchedulingClass, member: FleetMember) -> LendingTerms | None:
    """Return the terms that limit a class in a region. At home there are none."""
    region, terms = member.hello.region, member.terms
    if terms is None or is_home(scheduling_class, region, terms):
        return None
    return _with_booking(scheduling_class, region, terms)


def _with_booking(
    scheduling_class: SchedulingClass, region: str, terms: LendingTerms
) -> LendingTerms:
    """Drop the terms that a reservation replaces for its holder. The region's offer decides."""
    if not (terms.booked_projects or terms.booked_users) or not is_holder(
        terms.booked_projects,
        terms.booked_users,
        project=scheduling_class.project,
        user=scheduling_class.name_at(region),
        principal=scheduling_class.submitter.principal,
    ):
        return terms
    return changed(
        terms,
        open=True,
        projects=(),
        models=(),
        closes_in_ms=0,
        left_cpu=UNLIMITED.cpu,
        left_memory=UNLIMITED.memory,
        left_devices=UNLIMITED.devices,
        reclaims_for_home=False,
        limits=(),
    )


def lending_rejection(scheduling_class: SchedulingClass, region: str, terms: LendingTerms) -> str:
    """Return why a region's terms exclude a scheduling class, or "" if they allow it."""
    if scheduling_class.submitter.principal in terms.banned_users:
        return f"has banned the user {scheduling_class.submitter.principal}"
    if is_home(scheduling_class, region, terms):
        return run_time_rejection(scheduling_class, region, terms)
    terms = _with_booking(scheduling_class, region, terms)
    return (
        policy_rejection(scheduling_class, terms)
        or run_time_rejection(scheduling_class, region, terms)
        or size_rejection(scheduling_class, terms)
        or _reclaim_rejection(scheduling_class, terms)
    )


def run_limits_in(scheduling_class: SchedulingClass, region: str, terms: LendingTerms) -> RunLimits:
    """Return the default and the longest run time of a class in a region."""
    return run_limits(
        default_ms=terms.default_run_ms,
        guest_ms=terms.longest_run_ms,
        home_ms=terms.longest_home_run_ms,
        at_home=is_home(scheduling_class, region, terms),
        is_endless=scheduling_class.kind in (Kind.SERVICE, Kind.WORKSPACE),
    )


def run_time_rejection(scheduling_class: SchedulingClass, region: str, terms: LendingTerms) -> str:
    """Return why a task asks for more time than it would get in a region, or ""."""
    if not (terms.longest_run_ms or terms.longest_home_run_ms or terms.default_run_ms):
        return ""
    limits = run_limits_in(scheduling_class, region, terms)
    if not limits.admits(scheduling_class.timeout_ms):
        return f"takes only tasks with a run.timeout of up to {format_millis(limits.longest_ms)}"
    has_only_estimate = (
        not scheduling_class.timeout_ms and scheduling_class.work.source == "estimate"
    )
    total_ms = limits.default_ms * (1 + scheduling_class.checkpoint.max_requeues)
    if has_only_estimate and 0 < total_ms < _known_ms(scheduling_class):
        default = format_millis(limits.default_ms)
        return f"stops a task without run.timeout after {default}, and estimate.duration is longer"
    return ""


def run_time_remedy(scheduling_class: SchedulingClass, region: str, terms: LendingTerms) -> str:
    """Return what to change after a `run_time_rejection`."""
    longest_ms = run_limits_in(scheduling_class, region, terms).longest_ms
    if not longest_ms:
        return "Set `run.timeout`."
    remedy = f"Set `run.timeout: {format_millis(longest_ms)}` or less."
    if scheduling_class.kind is Kind.WORKSPACE:
        return remedy
    return f"{remedy} With `checkpoint.max_requeues`, longer work continues from its checkpoint."


def run_time_warnings(
    scheduling_class: SchedulingClass,
    verdicts: Sequence[Verdict],
    members: Mapping[str, FleetMember],
) -> list[str]:
    """Warn if a task is too long for its home, or may be stopped at a limit that it has not set."""
    warnings = []
    defaults = []
    for verdict in verdicts:
        region = verdict.region
        terms = members[region].terms if region in members else None
        if terms is None:
            continue
        default_ms = run_limits_in(scheduling_class, region, terms).default_ms
        if verdict.feasible and default_ms:
            defaults.append(f"{format_millis(default_ms)} in {region}")
        rejection = run_time_rejection(scheduling_class, region, terms)
        is_refused_at_home = rejection and is_home(scheduling_class, region, terms)
        # If no region can run it, the plan's remedy has the reason.
        if is_refused_at_home and any(each.feasible for each in verdicts):
            remedy = run_time_remedy(scheduling_class, region, terms)
            warnings.append(f"it cannot run at home, because {region} {rejection}. {remedy}")
    if defaults and not (scheduling_class.timeout_ms or scheduling_class.checkpoint.max_requeues):
        warnings.append(f"it has no run.timeout, so it is stopped after {abbreviated(defaults)}.")
    return warnings


def size_rejection(scheduling_class: SchedulingClass, terms: LendingTerms) -> str:
    """Return which limit a guest would exceed even in an empty region, or ""."""
    for limit in terms.limits:
        if limit.project in ("", scheduling_class.project):
            exceeded = [_exceeded(request, limit) for request in scheduling_class.requests]
            if all(exceeded):
                return f"lends at most {exceeded[0]} to {limit.project or 'guests'}"
    return ""


def _exceeded(request: ResourceRequest, limit: LendingLimit) -> str:
    if _min_device_millis(request) * request.nodes > limit.devices * WHOLE:
        return format_count(limit.devices, "device")
    if request.cpu * request.nodes > limit.cpu:
        return f"{limit.cpu / 1000:g} cpu"
    if request.memory * request.nodes > limit.memory:
        return f"{format_size(limit.memory)} of memory"
    return ""


def _min_device_millis(request: ResourceRequest) -> int:
    # The region knows how large a share is that is given as memory, and decides in its offer.
    return max(1, request.fraction) if request.sharing else request.device_millis


def _reclaim_rejection(scheduling_class: SchedulingClass, terms: LendingTerms) -> str:
    if not terms.reclaims_for_home:
        return ""
    term = "takes machines back for its own people"
    if scheduling_class.earlier.has_lost_too_much:
        return f"{term}, and the task has already lost much unsaved work that way"
    return (
        ""
        if scheduling_class.reclaimable
        else f"{term}, which the task does not accept (`tolerance.reclaimable`)"
    )


def policy_rejection(scheduling_class: SchedulingClass, terms: LendingTerms) -> str:
    """Return why a region does not lend to such a guest at this time, whatever its size, or ""."""
    if not terms.open:
        return "does not lend at this hour"
    if (
        terms.projects
        and scheduling_class.project
        and scheduling_class.project not in terms.projects
    ):
        return "lends only to other projects"
    if terms.kinds and scheduling_class.kind not in terms.kinds:
        return f"lends only to {', '.join(terms.kinds)} tasks"
    if terms.forbids_exec and scheduling_class.kind == Kind.WORKSPACE:
        return "does not allow `task exec`, which a workspace needs"
    residency = scheduling_class.residency
    classes = {residency.data_class, *(source.data_class for source in residency.sources)} - {""}
    if terms.data_classes and not classes <= {*terms.data_classes}:
        return f"accepts only {', '.join(terms.data_classes)} data"
    if terms.models and not any(
        _accepts_model(request, terms.models) for request in scheduling_class.requests
    ):
        return f"lends only {', '.join(terms.models)}"
    if terms.network == "none" and all(map(_needs_network, scheduling_class.requests)):
        return (
            "gives guests no network, which gangs, links, mounts and `run.network: internet` need"
        )
    if scheduling_class.checkpoint.write_time > terms.notice_ms:
        notice, takes = (
            format_millis(terms.notice_ms),
            format_millis(scheduling_class.checkpoint.write_time),
        )
        return f"gives notice of {notice}, and writing a checkpoint takes {takes}"
    if not scheduling_class.interruptible and 0 < terms.closes_in_ms < _known_ms(scheduling_class):
        left = terms.closes_in_ms // 60_000
        return f"lends for {left} min more, and the work takes longer and is not interruptible"
    return ""


def _accepts_model(request: ResourceRequest, models: Sequence[str]) -> bool:
    """Return whether a request needs no devices, or accepts one of these models."""
    return not request.devices or bool(common_models(models, request.device_models))


def _known_ms(scheduling_class: SchedulingClass) -> int:
    """Return the duration that the task has stated or has already run, and not a learned one."""
    work = scheduling_class.work
    is_own = work.source in ("estimate", "ran")
    return round(work.ms / (scheduling_class.speed or 1)) if is_own else 0


def _needs_network(request: ResourceRequest) -> bool:
    return request.nodes > 1 or not {INTERNET, LINKS, BUCKET_MOUNTS}.isdisjoint(request.requires)


def lendable_units(request: ResourceRequest, terms: LendingTerms) -> float:
    """Return how many more units of a request the region lends."""
    assert request.cpu > 0 < request.memory, "a request needs CPU and memory"
    nodes = request.nodes
    assert nodes > 0, "a request needs at least one node"
    bounds = [
        terms.left_cpu // (request.cpu * nodes),
        terms.left_memory // (request.memory * nodes),
    ]
    if request.devices:
        needed = _min_device_millis(request)
        bounds.append((terms.left_devices * WHOLE + terms.left_share) // (needed * nodes))
    return float(max(0, min(bounds)))
