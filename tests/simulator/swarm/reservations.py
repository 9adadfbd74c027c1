"""Adds reservations of nodes, for maintenance and for projects, while tasks run and wait."""

import random
from dataclasses import replace

from tests.simulator.checkers.pool.reservations import ANNOUNCED_MS
from tests.simulator.swarm.plan import PROJECTS, ClientRequest, Fault, Plan
from tests.simulator.swarm.variations import long_running_tasks


def add_reservations(plan: Plan) -> Plan:
    """Reserve nodes in each region. Periods may overlap. The other requests keep their numbers."""
    rng = random.Random(f"{plan.seed}/reservations")
    if not any(request.kind == "end" for request in plan.requests):
        plan = long_running_tasks(rng, plan)  # Short runs would leave by themselves.
    requests: list[ClientRequest] = []
    for region in plan.regions:
        for _ in range(rng.randint(1, 3)):
            reserve = ClientRequest(
                kind="reserve",
                at_ms=rng.randint(1_000, plan.safety_ms - ANNOUNCED_MS),
                region=region.id,
                node=rng.choice(("", rng.choice(region.nodes).id)),
                project=rng.choice(("", *PROJECTS)),
                ms=rng.choice((5_000, 20_000)),
            )
            number = len(plan.requests) + len(requests)
            # After a step of the region's clock, a period can last an hour. So an operator ends it.
            end_ms = rng.choice((rng.randint(reserve.at_ms, plan.safety_ms), plan.safety_ms))
            requests += reserve, replace(reserve, kind="unreserve", at_ms=end_ms + 5_000, n=number)
    # Nodes are emptied in time only in a healthy region, and few regions of a plan stay healthy.
    calm = rng.choice(plan.regions)
    hosts = {calm.id, *(node.id for node in calm.nodes)}
    faults = (each for each in plan.faults if not _is_inside(each, hosts))
    return replace(plan, requests=(*plan.requests, *requests), faults=tuple(faults))


def _is_inside(fault: Fault, hosts: set[str]) -> bool:
    return fault.target in hosts and (not fault.other or fault.other in hosts)
