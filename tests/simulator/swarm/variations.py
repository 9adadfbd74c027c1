"""Optional variations that are added to some of the generated plans.

Each variation has its own random stream, so adding one does not change the others.
"""

import random
from collections.abc import Callable
from dataclasses import replace

from intertie.base.values import changed
from tests.simulator.swarm import restores
from tests.simulator.swarm.correlated_faults import (
    degraded_backends,
    kernel_hang,
    network_split,
    removed_nodes_return,
    restart_during_partition,
    rolling_partitions,
    site_power_loss,
    stale_leader,
)
from tests.simulator.swarm.plan import ClientRequest, Fault, Plan

Variation = Callable[[random.Random, Plan], Plan]


def add_variations(plan: Plan) -> Plan:
    """Return the plan with the variations that its seed selects."""
    for name, (probability, *variations) in _VARIATIONS.items():
        rng = random.Random(f"{plan.seed}/{name}")
        if rng.random() < probability:
            for variation in variations:
                plan = variation(rng, plan)
    return plan


def _request_burst(rng: random.Random, plan: Plan) -> Plan:
    """Add a burst of requests."""
    templates = [
        request for request in plan.requests if request.spec and not request.spec.array
    ] or list(plan.requests)
    since_ms = rng.randint(500, plan.safety_ms // 2)
    burst = (
        replace(rng.choice(templates), at_ms=since_ms + rng.randint(0, 3_000))
        for _ in range(rng.randint(10, 30))
    )
    return replace(plan, requests=(*plan.requests, *burst))


def long_running_tasks(rng: random.Random, plan: Plan) -> Plan:
    """Make some tasks run until they are cancelled after healing, which exposes missed stops."""
    long_running = [
        number
        for number, request in enumerate(plan.requests)
        if request.kind == "submit"
        and request.spec
        and not request.spec.array
        and rng.random() < 0.5
    ]
    ends = (
        ClientRequest(kind="end", at_ms=plan.safety_ms + rng.randint(100, 5_000), n=number)
        for number in long_running
    )
    return replace(plan, requests=(*plan.requests, *ends))


def _faulty_nodes(rng: random.Random, plan: Plan) -> Plan:
    nodes = [node.id for region in plan.regions for node in region.nodes]
    return _add_faults(rng, plan, "faulty_node", rng.sample(nodes, rng.randint(1, 2)), 40_000)


def _quarantine(rng: random.Random, plan: Plan) -> Plan:
    region = rng.choice(plan.regions)
    request = ClientRequest(
        kind="quarantine",
        at_ms=rng.randint(1_000, plan.safety_ms // 2),
        region=region.id,
        node=rng.choice(region.nodes).id,
    )
    return replace(plan, requests=(*plan.requests, request))


def _reclaims(rng: random.Random, plan: Plan) -> Plan:
    requests = (
        ClientRequest(
            kind="reclaim",
            at_ms=rng.randint(2_000, plan.safety_ms),
            n=rng.randint(0, 1_000),
            region=region.id,
            ms=rng.choice((3_000, 8_000, 20_000)),
        )
        for region in plan.regions
        for _ in range(rng.randint(1, 3))
    )
    return replace(plan, requests=(*plan.requests, *requests))


def _leader_pause(rng: random.Random, plan: Plan) -> Plan:
    if plan.replicas == 1:
        return plan
    return _add_faults(rng, plan, "leader_pause", [plan.federations[0]], 25_000)


def _add_faults(rng: random.Random, plan: Plan, kind: str, targets: list[str], max_ms: int) -> Plan:
    faults = (
        Fault(
            kind=kind,
            at_ms=rng.randint(500, plan.safety_ms // 2),
            for_ms=rng.randint(5_000, max_ms),
            target=target,
        )
        for target in targets
    )
    return replace(plan, faults=(*plan.faults, *faults))


def _pipelines(rng: random.Random, plan: Plan) -> Plan:
    """Make some tasks depend on earlier ones, and limit how many members of an array run."""

    def vary(request: ClientRequest) -> ClientRequest:
        if request.kind != "submit" or request.spec is None:
            return request
        spec = request.spec
        if spec.array:
            spec = changed(spec, array=rng.choice((3, 6)), max_parallel=rng.choice((0, 1, 2)))
        return replace(request, spec=spec, n=rng.choice((0, rng.randint(1, 1_000))))

    return replace(plan, requests=tuple(map(vary, plan.requests)))


_VARIATIONS: dict[str, tuple[float, *tuple[Variation, ...]]] = {
    "crowd": (0.15, _request_burst),
    "services": (0.25, long_running_tasks),
    "sick": (0.2, _faulty_nodes),
    "suspected": (0.15, _quarantine),
    "frozen owner": (0.5, _leader_pause),
    "taken back": (0.15, _reclaims, long_running_tasks),
    "parted": (0.15, network_split, long_running_tasks),
    "rolling": (0.15, rolling_partitions, long_running_tasks),
    "written off": (0.1, removed_nodes_return),
    "hung": (0.15, _request_burst, long_running_tasks, kernel_hang),
    "followed": (0.1, stale_leader),
    "strained": (0.4, degraded_backends),
    "blacked out": (0.06, site_power_loss),
    "federation restored": (
        0.08,
        site_power_loss,
        long_running_tasks,
        restores.add_federation_restore,
    ),
    "pipelines": (0.15, _pipelines),
    "region restored": (0.09, restores.add_region_restore),
    "restart_during_partition": (0.04, restart_during_partition),
}
"""For each variation: its probability, and the functions that apply it.

The key only seeds the variation's random stream. Changing it changes the plans, and with them the
seeds that detect each mutant.
"""
