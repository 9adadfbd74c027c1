"""Gives some projects a home, and adds the outages that runs at home must survive."""

import random
from dataclasses import replace

from intertie.base.values import changed
from intertie.model.spec import CheckpointSpec, Placement, Resources, RunSpec, TaskSpec, Tolerance
from intertie.model.states import OnDisconnect
from intertie.model.units import MIB
from tests.simulator.swarm.plan import PROJECTS, ClientRequest, Fault, Plan, RegionPlan

_DEFAULTS = (None, None, None, OnDisconnect.STAY)


def add_homes(rng: random.Random, plan: Plan) -> Plan:
    """Give one project a home. Each other one has a home, a one-sided claim, or none."""
    first, *others = rng.sample(PROJECTS, len(PROJECTS))
    # A home is most interesting where a store is restored or runs are fenced.
    troubled = {fault.target for fault in plan.faults if fault.kind == "region_restore"}
    troubled |= {request.region for request in plan.requests if request.kind == "fence"}
    home = rng.choice([each for each in plan.regions if each.id in troubled] or plan.regions)
    requests = [_with_default_policy(rng, request) for request in plan.requests]
    requests += _agreement(rng, first, home.id, at_ms=50)
    for project in others:
        both_sides = _agreement(rng, project, rng.choice(plan.regions).id, at_ms=50)
        requests += rng.sample(both_sides, rng.choice((0, 1, 2)))
    for _ in range(rng.choice((0, 0, 1, 3))):
        requests += _change(rng, plan, rng.choice(PROJECTS), home.id)
    submitted_ms = rng.randint(2_500, plan.safety_ms // 5)
    for project in (first, rng.choice(PROJECTS)):
        spec = _training(home.id)
        requests.append(
            ClientRequest(kind="submit", at_ms=submitted_ms, project=project, spec=spec, ms=50_000)
        )
    faults = _outages(rng, plan, home, submitted_ms + rng.randint(100, 4_000))
    return replace(plan, requests=tuple(requests), faults=(*plan.faults, *faults))


def _agreement(rng: random.Random, project: str, region: str, at_ms: int) -> list[ClientRequest]:
    claim = ClientRequest(kind="name_home", at_ms=at_ms, project=project, region=region)
    return [
        replace(claim, on_disconnect=rng.choice(_DEFAULTS)),
        replace(claim, kind="accept_home", protect_guests=rng.random() < 0.2),
    ]


def _change(rng: random.Random, plan: Plan, project: str, home: str) -> list[ClientRequest]:
    """Move a project's home midway, or let either side end the agreement."""
    at_ms = rng.randint(3_000, plan.safety_ms * 3 // 4)
    moved = _agreement(rng, project, rng.choice(plan.regions).id, at_ms)
    left = [ClientRequest(kind="name_home", at_ms=at_ms, project=project)]
    refused = [ClientRequest(kind="refuse_home", at_ms=at_ms, project=project, region=home)]
    return rng.choice((moved, left, refused))


def _with_default_policy(rng: random.Random, request: ClientRequest) -> ClientRequest:
    spec = request.spec
    if request.kind != "submit" or spec is None or rng.random() < 0.5:
        return request
    move_after = rng.choice((None, None, spec.tolerance.move_after))
    tolerance = changed(spec.tolerance, on_disconnect=None, move_after=move_after)
    return replace(request, spec=changed(spec, tolerance=tolerance))


def _training(region: str) -> TaskSpec:
    return TaskSpec(
        run=RunSpec(command=("true",)),
        resources=Resources(cpu=250, memory=128 * MIB, disk=MIB),
        checkpoint=CheckpointSpec(interval=5_000),
        placement=Placement(prefer=(region,)),
        tolerance=Tolerance(max_attempts=4, max_memory=512 * MIB),
    )


def _outages(rng: random.Random, plan: Plan, home: RegionPlan, at_ms: int) -> list[Fault]:
    """Cut a home off from the federation, stop its head, and lose a node around that time."""
    restores = [f for f in plan.faults if f.kind == "region_restore" and f.target == home.id]
    if restores and rng.random() < 0.7:
        # An operator stops the region before a restore, so the backup lacks the extensions.
        restored_ms = restores[0].at_ms + restores[0].for_ms
        return [
            Fault(kind="planned_stop", at_ms=restored_ms - 900, for_ms=1_000, target=home.id),
            Fault(kind="home_node_partition", at_ms=restored_ms, target=home.id),
        ]
    faults = []
    if rng.random() < 0.4:
        faults += [
            Fault(kind="partition", at_ms=at_ms, for_ms=40_000, target=home.id, other=replica)
            for replica in plan.federations
        ]
    for _ in range(rng.choice((0, 1, 1, 2))):
        for_ms = rng.choice((1_000, 3_000, 18_000, 45_000))
        faults.append(Fault(kind="planned_stop", at_ms=at_ms, for_ms=for_ms, target=home.id))
        at_ms += for_ms + rng.choice((0, 0, 500, 1_500, 4_000))
    if rng.random() < 0.5:
        faults.append(Fault(kind="home_node_partition", at_ms=at_ms, target=home.id))
    elif rng.random() < 0.5:
        kind = rng.choice(("crash", "power_loss"))
        node = rng.choice(home.nodes).id
        faults.append(Fault(kind=kind, at_ms=at_ms, for_ms=45_000, target=node))
    return [fault for fault in faults if fault.at_ms < plan.safety_ms - 1_000]
