"""Chapters: price, distance and policy, each changing where a task goes."""

import asyncio
from dataclasses import replace

from examples.demo.scene import CORE, WEST, Change, Scene
from examples.demo.verdicts import fails, show_verdicts
from intertie.model.states import TaskState
from intertie.model.task import Plan, Verdict
from intertie.residency import Policy, Zone

CHEAPEST = "cheapest"
NEAR, FAR_MS = "near", 120.0
CONTRACTED, ZONE, LEFT = "contracted", "contracted", "CN/CN-JS"


async def cost(scene: Scene) -> None:
    """With `objective: cost`, and nothing that forbids it, the cheapest region is taken."""
    tell = scene.tell
    tell.heading("Price: with `objective: cost` a task goes where it is cheap")
    tell.command(f"intertie plan {scene.file(CHEAPEST)}")
    plan = await scene.until_plan(CHEAPEST, lambda plan: plan.chosen == WEST, f"room in {WEST}")
    show_verdicts(tell, plan)
    quotes = {v.region: v.cost.total_nanos for v in plan.verdicts if v.feasible and v.cost}
    least = min(quotes, key=lambda region: quotes[region])
    tell.check(
        plan.chosen == least and len(set(quotes.values())) > 1,
        f"nothing forbids it to go west: {plan.chosen} has the lowest of {len(quotes)} quotes",
    )
    name = await scene.submit(CHEAPEST)
    run = await scene.running(name, lambda run: run.node, f"{CHEAPEST} at work")
    tell.check(run.region == WEST, f"{CHEAPEST} runs on {run.node}")


async def distance(scene: Scene) -> None:
    """`max_rtt` is held against what the regions measure; a longer way changes the decision."""
    tell = scene.tell
    tell.heading(f"Distance: no farther from {CORE} than 80 ms, as measured")
    near = await scene.until_plan(NEAR, lambda plan: plan.chosen == WEST, "a measured way west")
    show_verdicts(tell, near)
    _show_ways(scene, near)
    far = [v.region for v in near.verdicts if "latency" in fails(v)]
    tell.check(far, f"too far: {', '.join(far)}; the plan names {near.chosen}")
    ended = await scene.ended(await scene.submit(NEAR))
    tell.check(
        (ended.state, ended.region) == (TaskState.SUCCEEDED, WEST),
        f"{NEAR} has {ended.state} in {ended.region}",
    )
    was_ms = _planned_ms(scene)
    tell.command(f"intertie dev rtt {CORE} {WEST} {FAR_MS:g}")
    await asyncio.to_thread(scene.cluster.change_delay, CORE, WEST, FAR_MS)
    after = await scene.until_plan(
        NEAR, lambda plan: "latency" in fails(_of(plan, WEST)), "the longer way to be measured"
    )
    _show_ways(scene, after)
    tell.check(after.chosen != WEST, f"{WEST} fails max_rtt: now {_decision(after)}")
    scene.changes.append(Change("a round trip", NEAR, near.chosen, _decision(after)))
    await asyncio.to_thread(scene.cluster.change_delay, CORE, WEST, was_ms)


def _show_ways(scene: Scene, plan: Plan) -> None:
    ways = [f"{v.region} {v.rtt_p95_ms:.1f} ms" for v in plan.verdicts if v.rtt_p95_ms is not None]
    scene.tell.fact(f"p95 from {CORE}: {', '.join(ways)}")


def _planned_ms(scene: Scene) -> float:
    rtts = scene.cluster.description.rtts
    return next(rtt.ms for rtt in rtts if {rtt.first, rtt.second} == {CORE, WEST})


async def policy(scene: Scene) -> None:
    """A new version of the residency policy takes a place out of a zone."""
    tell = scene.tell
    tell.heading("Policy: the zone that a task is bound to loses a place")
    before = await scene.until_plan(CONTRACTED, lambda p: p.chosen == WEST, "a plan in the west")
    tell.fact(f"within {ZONE}, the plan names {before.chosen}")
    async with scene.policies() as policies:
        standing = await policies.get()
        old = standing.policy
        tell.command("intertie policy set NEW.yaml --reason 'contract over'")
        made = await policies.set(_without_west(old), etag=standing.etag, reason="contract over")
        tell.fact(f"revision {made.revision}: {ZONE} is {LEFT} only, sha256 {made.sha256[:12]}")
        after = await scene.plan(CONTRACTED)
        show_verdicts(tell, after)
        tell.check(
            after.chosen != WEST and fails(_of(after, WEST)) == ["residency"],
            f"{WEST} fails the law at once: now {_decision(after)}",
        )
        scene.changes.append(Change("the policy", CONTRACTED, before.chosen, _decision(after)))
        await policies.set(old, etag=made.etag, reason="contract renewed")


def _without_west(policy: Policy) -> Policy:
    zones = tuple(Zone(z.name, (LEFT,)) if z.name == ZONE else z for z in policy.zones)
    assert zones != policy.zones, f"the example policy has the zone {ZONE}"
    return replace(policy, zones=zones)


def _decision(plan: Plan) -> str:
    """Where it would go; all others may be full with what ran in the region that is lost."""
    return plan.chosen or "nowhere yet, it waits"


def _of(plan: Plan, region: str) -> Verdict:
    return next(verdict for verdict in plan.verdicts if verdict.region == region)
