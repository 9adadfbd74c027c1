"""Optional variations that are added to some of the generated plans.

Each variation has its own random stream, so adding one does not change the others.
"""

import random
from collections.abc import Callable
from dataclasses import replace

from intertie.twin.swarm import restores
from intertie.twin.swarm.correlated_faults import (
    blacked_out,
    followed,
    hung,
    parted,
    rolling,
    strained,
    written_off,
)
from intertie.twin.swarm.plan import Ask, Fault, Plan

Add = Callable[[random.Random, Plan], Plan]


def sometimes(plan: Plan) -> Plan:
    """Return the plan with the variations that its seed selects."""
    for name, (share, *adds) in _PARTS.items():
        rng = random.Random(f"{plan.seed}/{name}")
        if rng.random() < share:
            for add in adds:
                plan = add(rng, plan)
    return plan


def _crowd(rng: random.Random, plan: Plan) -> Plan:
    """Add a burst of requests."""
    asked = [ask for ask in plan.asks if ask.spec and not ask.spec.array] or list(plan.asks)
    since_ms = rng.randint(500, plan.safety_ms // 2)
    more = (
        replace(rng.choice(asked), at_ms=since_ms + rng.randint(0, 3_000))
        for _ in range(rng.randint(10, 30))
    )
    return replace(plan, asks=(*plan.asks, *more))


def _services(rng: random.Random, plan: Plan) -> Plan:
    """Make some tasks run until they are cancelled after healing, which exposes missed stops."""
    served = [
        number
        for number, ask in enumerate(plan.asks)
        if ask.kind == "submit" and ask.spec and not ask.spec.array and rng.random() < 0.5
    ]
    ends = (
        Ask(kind="end", at_ms=plan.safety_ms + rng.randint(100, 5_000), n=number)
        for number in served
    )
    return replace(plan, asks=(*plan.asks, *ends))


def _sick(rng: random.Random, plan: Plan) -> Plan:
    nodes = [node.id for region in plan.regions for node in region.nodes]
    return _faulty(rng, plan, "faulty_node", rng.sample(nodes, rng.randint(1, 2)), 40_000)


def _suspected(rng: random.Random, plan: Plan) -> Plan:
    region = rng.choice(plan.regions)
    ask = Ask(
        kind="quarantine",
        at_ms=rng.randint(1_000, plan.safety_ms // 2),
        region=region.id,
        node=rng.choice(region.nodes).id,
    )
    return replace(plan, asks=(*plan.asks, ask))


def _taken_back(rng: random.Random, plan: Plan) -> Plan:
    asks = (
        Ask(
            kind="reclaim",
            at_ms=rng.randint(2_000, plan.safety_ms),
            n=rng.randint(0, 1_000),
            region=region.id,
            ms=rng.choice((3_000, 8_000, 20_000)),
        )
        for region in plan.regions
        for _ in range(rng.randint(1, 3))
    )
    return replace(plan, asks=(*plan.asks, *asks))


def _frozen_owner(rng: random.Random, plan: Plan) -> Plan:
    if plan.replicas == 1:
        return plan
    return _faulty(rng, plan, "leader_pause", [plan.federations[0]], 25_000)


def _faulty(rng: random.Random, plan: Plan, kind: str, targets: list[str], longest_ms: int) -> Plan:
    made = (
        Fault(
            kind=kind,
            at_ms=rng.randint(500, plan.safety_ms // 2),
            for_ms=rng.randint(5_000, longest_ms),
            target=target,
        )
        for target in targets
    )
    return replace(plan, faults=(*plan.faults, *made))


_PARTS: dict[str, tuple[float, *tuple[Add, ...]]] = {
    "crowd": (0.15, _crowd),
    "services": (0.25, _services),
    "faulty_node": (0.2, _sick),
    "suspected": (0.15, _suspected),
    "frozen owner": (0.5, _frozen_owner),
    "taken back": (0.15, _taken_back, _services),
    "parted": (0.15, parted, _services),
    "rolling": (0.15, rolling, _services),
    "written off": (0.1, written_off),
    "hung": (0.15, _crowd, _services, hung),
    "followed": (0.1, followed),
    "strained": (0.4, strained),
    "blacked out": (0.06, blacked_out),
    "federation restored": (0.08, blacked_out, _services, restores.of_the_federation),
    "region restored": (0.09, restores.of_a_region),
}
"""For each variation: its probability, and the functions that apply it."""
