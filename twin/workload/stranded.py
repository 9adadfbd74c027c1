"""Explain why no region can ever run a task."""

from collections.abc import Mapping
from functools import lru_cache

from federation.domain.core import FederationCore
from federation.domain.routing.lending import is_home
from federation.domain.routing.verdicts import verdict, why_waiting
from intertie.base.values import changed
from intertie.model.lending import Lending
from intertie.model.pool import ResourceRequest
from intertie.model.units import WEEK_MS
from intertie.model.validate import resource_requests
from regional.domain.scheduler.lent_shares import with_lent_share
from regional.domain.terms import lending_rules as rules
from twin.workload.region import SimulatedRegion
from twin.workload.tasks import SimulatedTask

_NO_NODE = "no node could ever run it"


def why_stranded(
    task: SimulatedTask, core: FederationCore, regions: Mapping[str, SimulatedRegion]
) -> str:
    """Return why no region would run a task even if it were idle, or "" if one would."""
    requests = resource_requests(task.spec, task.project)
    if task.arrival.is_native:
        region = regions[task.arrival.region]
        if region.is_lost:
            return f"{region.name} is lost"
        fits = any(region.pool.capacity().fits(changed(each, native=True)) for each in requests)
        return "" if fits else f"{region.name}: {_NO_NODE}"
    scheduling_class = core.router.classes.of(task.spec, (), task.project)
    facts = core.router.facts(core.effects.now)
    verdicts = []
    refusals = []
    for name, member in core.fleet.members.items():
        pool = regions[name].pool
        # Evaluate the region as it is at the start of its longest lending hours.
        at_ms = _best_opening_ms(pool.policy, facts.now.utc_ms)
        limit = rules.in_thousandths(rules.lent_quantity(pool.policy, pool.size, (), at_ms))
        quota = rules.Quota(pool.policy, limit, limit.minus(limit), {})
        summary = changed(
            regions[name].summary(), lending=pool.quota() and quota.terms(pool.size, at_ms)
        )
        verdicts.append(verdict(scheduling_class, changed(member, summary=summary), facts))
        if is_home(scheduling_class, name, summary.lending):
            quota = changed(quota, policy=Lending(), limit=rules.in_thousandths(pool.size))
        if verdicts[-1].feasible:
            reasons = [_refusal(regions[name], quota, task.project, each) for each in requests]
            if not all(reasons):
                return ""
            refusals.append(f"{name}: {reasons[0]}")
    return "; ".join(refusals) or why_waiting(verdicts)[1]


def _refusal(
    region: SimulatedRegion, quota: rules.Quota, project: str, request: ResourceRequest
) -> str:
    lent = rules.restrict_to_lent_models(quota.policy, request)
    if lent is None or not region.pool.capacity().fits(lent):
        return _NO_NODE
    empty = region.pool.capacity()
    lent = with_lent_share(lent, project, quota, empty, empty)
    return "" if quota.could_admit(project, lent) else "it needs more than the region lends"


@lru_cache(maxsize=1_024)
def _best_opening_ms(policy: Lending, now_ms: int) -> int:
    edges = [now_ms]
    while edges[-1] < now_ms + WEEK_MS and (edge := rules.next_change_ms(policy.hours, edges[-1])):
        edges.append(edge)
    return max(edges, key=lambda at_ms: rules.open_ms(policy.hours, at_ms))
