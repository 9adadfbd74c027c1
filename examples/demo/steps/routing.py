"""Steps: price, latency and residency policy each change where a task is routed."""

import asyncio
from dataclasses import replace

from examples.demo.context import CORE, WEST, Change, Demo
from examples.demo.verdicts import failed_checks, show_verdicts
from intertie.model.states import TaskState
from intertie.model.task import Plan, Verdict
from intertie.residency import Policy, Zone

CHEAPEST = "cheapest"
NEAR, FAR_MS = "near", 120.0
CONTRACTED, ZONE, LEFT = "contracted", "contracted", "CN/CN-JS"


async def cost(demo: Demo) -> None:
    """Show that a task with `objective: cost` goes to the cheapest region."""
    reporter = demo.reporter
    reporter.heading("Price: a task with `objective: cost` goes to the cheapest region")
    reporter.command(f"intertie plan {demo.file(CHEAPEST)}")
    plan = await demo.until_plan(
        CHEAPEST, lambda plan: plan.chosen == WEST, f"free capacity in {WEST}"
    )
    show_verdicts(reporter, plan)
    quotes = {v.region: v.cost.total_nanos for v in plan.verdicts if v.feasible and v.cost}
    lowest = min(quotes, key=lambda region: quotes[region])
    reporter.check(
        plan.chosen == lowest and len(set(quotes.values())) > 1,
        f"the plan chooses {plan.chosen}, which has the lowest of {len(quotes)} quotes",
    )
    name = await demo.submit(CHEAPEST)
    run = await demo.running(name, lambda run: run.node, f"{CHEAPEST} to start")
    reporter.check(run.region == WEST, f"{CHEAPEST} runs on {run.node}")


async def distance(demo: Demo) -> None:
    """Show that `max_rtt` uses measured latency, so a slower link changes the decision."""
    reporter = demo.reporter
    reporter.heading(f"Latency: a task must run within 80 ms of {CORE}, as measured")
    near = await demo.until_plan(
        NEAR, lambda plan: plan.chosen == WEST, f"a latency measurement to {WEST}"
    )
    show_verdicts(reporter, near)
    _show_latencies(demo, near)
    far = [v.region for v in near.verdicts if "latency" in failed_checks(v)]
    reporter.check(far, f"too far: {', '.join(far)}; the plan chooses {near.chosen}")
    ended = await demo.ended(await demo.submit(NEAR))
    reporter.check(
        (ended.state, ended.region) == (TaskState.SUCCEEDED, WEST),
        f"{NEAR} ended as {ended.state} in {ended.region}",
    )
    was_ms = _planned_ms(demo)
    reporter.command(f"intertie dev rtt {CORE} {WEST} {FAR_MS:g}")
    await asyncio.to_thread(demo.cluster.change_delay, CORE, WEST, FAR_MS)
    after = await demo.until_plan(
        NEAR,
        lambda plan: "latency" in failed_checks(_verdict_for(plan, WEST)),
        "the higher latency to be measured",
    )
    _show_latencies(demo, after)
    reporter.check(
        after.chosen != WEST, f"{WEST} now exceeds max_rtt; new decision: {_decision(after)}"
    )
    demo.changes.append(Change("round-trip time", NEAR, near.chosen, _decision(after)))
    await asyncio.to_thread(demo.cluster.change_delay, CORE, WEST, was_ms)


def _show_latencies(demo: Demo, plan: Plan) -> None:
    latencies = [
        f"{v.region} {v.rtt_p95_ms:.1f} ms" for v in plan.verdicts if v.rtt_p95_ms is not None
    ]
    demo.reporter.info(f"p95 from {CORE}: {', '.join(latencies)}")


def _planned_ms(demo: Demo) -> float:
    rtts = demo.cluster.description.rtts
    return next(rtt.ms for rtt in rtts if {rtt.first, rtt.second} == {CORE, WEST})


async def policy(demo: Demo) -> None:
    """Show that removing a jurisdiction from a policy zone changes the decision."""
    reporter = demo.reporter
    reporter.heading("Policy: remove a jurisdiction from the zone that a task is restricted to")
    before = await demo.until_plan(
        CONTRACTED, lambda p: p.chosen == WEST, f"a plan that chooses {WEST}"
    )
    reporter.info(f"within the zone {ZONE}, the plan chooses {before.chosen}")
    async with demo.policies() as policies:
        current = await policies.get()
        old = current.policy
        reporter.command("intertie policy set NEW.yaml --reason 'contract ended'")
        updated = await policies.set(_without_west(old), etag=current.etag, reason="contract ended")
        reporter.info(
            f"revision {updated.revision}: {ZONE} is only {LEFT}, sha256 {updated.sha256[:12]}"
        )
        after = await demo.plan(CONTRACTED)
        show_verdicts(reporter, after)
        reporter.check(
            after.chosen != WEST and failed_checks(_verdict_for(after, WEST)) == ["residency"],
            f"{WEST} immediately fails the residency check; new decision: {_decision(after)}",
        )
        demo.changes.append(Change("residency policy", CONTRACTED, before.chosen, _decision(after)))
        await policies.set(old, etag=updated.etag, reason="contract renewed")


def _without_west(policy: Policy) -> Policy:
    zones = tuple(Zone(z.name, (LEFT,)) if z.name == ZONE else z for z in policy.zones)
    assert zones != policy.zones, f"the example policy has the zone {ZONE}"
    return replace(policy, zones=zones)


def _decision(plan: Plan) -> str:
    """Return the chosen region. All others may be full with tasks from the failed region."""
    return plan.chosen or "wait for capacity"


def _verdict_for(plan: Plan, region: str) -> Verdict:
    return next(verdict for verdict in plan.verdicts if verdict.region == region)
