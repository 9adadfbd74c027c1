"""Steps: price, latency and residency policy each change where a task is routed."""

import asyncio
from dataclasses import replace

from intertie.model.states import TaskState
from intertie.model.task import Plan, Verdict
from intertie.rules.residency import Policy, Zone
from tests.e2e.tour.context import CORE, WEST, Tour, failed_checks

CHEAPEST = "cheapest"
NEAR, FAR_MS = "near", 120.0
CONTRACTED, ZONE, LEFT = "contracted", "contracted", "CN/CN-JS"


async def cost(tour: Tour) -> None:
    """Check that a task with `objective: cost` goes to the cheapest region."""
    plan = await tour.until_plan(
        CHEAPEST, lambda plan: plan.chosen == WEST, f"free capacity in {WEST}"
    )
    quotes = {v.region: v.per_hour.total_nanos for v in plan.verdicts if v.feasible and v.per_hour}
    lowest = min(quotes, key=lambda region: quotes[region])
    assert plan.chosen == lowest
    assert len(set(quotes.values())) > 1
    name = await tour.submit(CHEAPEST)
    run = await tour.running(name, lambda run: run.node, f"{CHEAPEST} to start")
    assert run.region == WEST


async def distance(tour: Tour) -> None:
    """Check that `max_rtt` uses measured latency, so a slower link changes the decision."""
    near = await tour.until_plan(
        NEAR, lambda plan: plan.chosen == WEST, f"a latency measurement to {WEST}"
    )
    far = [v.region for v in near.verdicts if "latency" in failed_checks(v)]
    assert far, f"too far: {', '.join(far)}; the plan chooses {near.chosen}"
    ended = await tour.ended(await tour.submit(NEAR))
    assert (ended.state, ended.region) == (TaskState.SUCCEEDED, WEST)
    was_ms = _planned_ms(tour)
    await asyncio.to_thread(tour.cluster.change_delay, CORE, WEST, FAR_MS)
    after = await tour.until_plan(
        NEAR,
        lambda plan: "latency" in failed_checks(_verdict_for(plan, WEST)),
        "the higher latency to be measured",
    )
    assert after.chosen != WEST
    await asyncio.to_thread(tour.cluster.change_delay, CORE, WEST, was_ms)


def _planned_ms(tour: Tour) -> float:
    rtts = tour.cluster.description.rtts
    return next(rtt.ms for rtt in rtts if {rtt.first, rtt.second} == {CORE, WEST})


async def policy(tour: Tour) -> None:
    """Check that removing a jurisdiction from a policy zone changes the decision."""
    await tour.until_plan(CONTRACTED, lambda p: p.chosen == WEST, f"a plan that chooses {WEST}")
    async with tour.policies() as policies:
        current = await policies.get()
        old = current.policy
        updated = await policies.set(_without_west(old), etag=current.etag, reason="contract ended")
        after = await tour.plan(CONTRACTED)
        assert after.chosen != WEST
        assert failed_checks(_verdict_for(after, WEST)) == ["residency"]
        await policies.set(old, etag=updated.etag, reason="contract renewed")


def _without_west(policy: Policy) -> Policy:
    zones = tuple(Zone(z.name, (LEFT,)) if z.name == ZONE else z for z in policy.zones)
    assert zones != policy.zones
    return replace(policy, zones=zones)


def _verdict_for(plan: Plan, region: str) -> Verdict:
    return next(verdict for verdict in plan.verdicts if verdict.region == region)
