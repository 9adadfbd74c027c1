"""Gives a plan the data of the default configuration, and the events that put it at risk.

In every plan, runs leave logs, outputs and last disks, and regions hold copies for each other.
Each further feature has its own random stream.
"""

import random
from collections.abc import Callable
from dataclasses import replace

from intertie.base.values import changed
from intertie.model.spec import OutputSpec, PayloadRef, Placement, Resources, RunSpec, TaskSpec
from intertie.model.units import GIB, MIB, MINUTE_MS
from tests.simulator.swarm.plan import ClientRequest, Fault, Plan
from tests.simulator.swarm.projects import vary_specs

LONG_OUTAGE_MS = 11 * MINUTE_MS
STUCK_MS = 45_000


def add_data(plan: Plan) -> Plan:
    """Return the plan with files and copies, and with the features that its seed selects."""
    torn_rate = random.Random(f"{plan.seed}/torn saves").choice((0.0, 0.3))
    workload = replace(plan.workload, leaves_files=True, torn_rate=torn_rate)
    plan = replace(plan, has_copies=True, workload=workload)
    if plan.faulty is not None:
        return plan  # Its one healthy region must stay able to run everything.
    for name, (probability, add) in _FEATURES.items():
        rng = random.Random(f"{plan.seed}/{name}")
        if rng.random() < probability:
            plan = add(rng, plan)
    return plan


def _checkpoint_settings(rng: random.Random, plan: Plan) -> Plan:
    """Let some tasks save to a bucket, or ask for another number of copies."""

    def vary(rng: random.Random, spec: TaskSpec) -> TaskSpec:
        if spec.checkpoint is None or spec.workspace is not None:
            return spec
        if rng.random() < 0.5:
            return changed(spec, checkpoint=changed(spec.checkpoint, uri="s3://bucket/saves"))
        return changed(spec, checkpoint=changed(spec.checkpoint, copies=rng.choice((1, 3))))

    return vary_specs(rng, plan, vary)


def _payloads(rng: random.Random, plan: Plan) -> Plan:
    """Keep the payloads of some tasks from the federation. The client chooses their regions."""

    def vary(rng: random.Random, spec: TaskSpec) -> TaskSpec:
        return changed(spec, payload=PayloadRef(sha256=f"{rng.getrandbits(32):064x}"))

    return vary_specs(rng, plan, vary)


def _inputs(rng: random.Random, plan: Plan) -> Plan:
    """Declare outputs, and let some tasks read those of an earlier one."""

    def vary(request: ClientRequest) -> ClientRequest:
        if request.kind != "submit" or request.spec is None or request.spec.workspace:
            return request
        request = replace(request, spec=changed(request.spec, outputs=(OutputSpec(path="model"),)))
        if request.ms or rng.random() < 0.6:
            return request
        return replace(request, n=rng.randint(1, 1_000), reads_upstream=True)

    return replace(plan, requests=tuple(map(vary, plan.requests)))


def _departures(rng: random.Random, plan: Plan) -> Plan:
    """Let a region leave, during the faults or after them. Sometimes its successor leaves too."""
    count = min(rng.choice((1, 1, 2)), len(plan.regions) - 1)
    leaves = (
        ClientRequest(
            kind="leave",
            at_ms=rng.randint(plan.safety_ms // 4, plan.safety_ms + 10_000),
            region=region.id,
            ms=rng.choice((1_000, 5_000, 20_000)),
        )
        for region in rng.sample(plan.regions, count)
    )
    return replace(plan, requests=(*plan.requests, *leaves))


def _slow_uploads(rng: random.Random, plan: Plan) -> Plan:
    """Let last snapshots upload for longer than the owners' frequent reclaims last."""
    reclaims = [
        ClientRequest(kind="reclaim", at_ms=at_ms, n=rng.choice((1, 2)), region=region.id, ms=3_000)
        for region in plan.regions
        for at_ms in range(rng.randint(5_000, 10_000), plan.safety_ms, rng.choice((7_000, 12_000)))
    ]
    workload = replace(plan.workload, upload_ms=10_000)
    return replace(plan, workload=workload, requests=(*plan.requests, *reclaims))


def _failing_copies(rng: random.Random, plan: Plan) -> Plan:
    """Let transfers fail, and cut two regions off from each other."""
    one, other = rng.sample(plan.regions, 2)
    faults = [replace(_fault(rng, plan, "partition", one.id), other=other.id)]
    for region in plan.regions:
        fault = _fault(rng, plan, "failing_copies", region.id)
        faults.append(replace(fault, magnitude=rng.choice((0.1, 0.5))))
    return replace(plan, faults=(*plan.faults, *faults))


def _full_store(rng: random.Random, plan: Plan) -> Plan:
    fault = _fault(rng, plan, "full_store", rng.choice(plan.regions).id)
    return replace(plan, faults=(*plan.faults, replace(fault, is_permanent=rng.random() < 0.4)))


def _owner_needs_the_disk(rng: random.Random, plan: Plan) -> Plan:
    """Let a native task ask for a whole disk, while the guests of its region cannot save.

    Half of these regions have no other fault, so that the owner's start is due.
    """
    chosen = rng.choice(plan.regions)
    region = chosen.id
    spared = {region, *(node.id for node in chosen.nodes)} if rng.random() < 0.5 else set()
    faults = (each for each in plan.faults if spared.isdisjoint((each.target, each.other)))
    at_ms = rng.randint(5_000, 15_000)
    fault = Fault(kind="stuck_saves", at_ms=2_000, for_ms=at_ms + STUCK_MS, target=region)
    resources = Resources(cpu=300, memory=256 * MIB, disk=100 * GIB)
    spec = TaskSpec(run=RunSpec(command=("true",)), resources=resources)
    request = ClientRequest(kind="native", at_ms=at_ms, region=region, spec=spec)
    large = changed(resources, disk=60 * GIB)
    guest = changed(spec, resources=large, placement=Placement(prefer=(region,)))
    guests = [ClientRequest(kind="submit", at_ms=2_500, spec=guest)] * len(chosen.nodes)
    return replace(
        plan,
        faults=(*faults, fault),
        requests=(*plan.requests, *guests, request),
        safety_ms=max(plan.safety_ms, fault.at_ms + fault.for_ms),
    )


def _confined_tasks(rng: random.Random, plan: Plan) -> Plan:
    """Keep some tasks out of one region."""
    never = (rng.choice(plan.regions).id,)

    def vary(rng: random.Random, spec: TaskSpec) -> TaskSpec:
        if spec.payload or spec.placement != Placement() or rng.random() < 0.5:
            return spec
        return changed(spec, placement=Placement(never=never))

    return vary_specs(rng, plan, vary)


def _damage(rng: random.Random, plan: Plan) -> Plan:
    at_ms = rng.randint(plan.safety_ms // 2, plan.safety_ms - 1_000)
    region = rng.choice(plan.regions).id
    fault = Fault(kind="damaged_files", at_ms=at_ms, target=region, magnitude=0.4)
    return replace(plan, faults=(*plan.faults, fault))


def _fault(rng: random.Random, plan: Plan, kind: str, region: str) -> Fault:
    at_ms = rng.randint(500, plan.safety_ms - 1_000)
    return Fault(kind=kind, at_ms=at_ms, for_ms=rng.randint(2_000, 40_000), target=region)


def _long_outage(rng: random.Random, plan: Plan) -> Plan:
    """Let tasks end while the only other region is down, for longer than any retry waits.

    Minutes of virtual time are cheap only in the smallest federations.
    """
    if len(plan.regions) > 2 or plan.replicas > 1 or plan.borrowed:
        return plan
    at_ms = rng.randint(2_000, plan.safety_ms // 2)
    outage = Fault(kind="long_outage", at_ms=at_ms, target=rng.choice(plan.regions).id)
    # The end of another fault can start the region again.
    partition = replace(outage, kind="partition", other=plan.federations[0])
    return replace(
        plan, faults=(*plan.faults, outage, partition), safety_ms=plan.safety_ms + LONG_OUTAGE_MS
    )


_FEATURES: dict[str, tuple[float, Callable[[random.Random, Plan], Plan]]] = {
    "checkpoint settings": (0.4, _checkpoint_settings),
    "payloads": (0.5, _payloads),
    "inputs": (0.3, _inputs),
    "departures": (0.5, _departures),
    "failing copies": (0.4, _failing_copies),
    "full store": (0.25, _full_store),
    "damage": (0.25, _damage),
    "slow uploads": (0.2, _slow_uploads),
    "owner needs the disk": (0.12, _owner_needs_the_disk),
    "confined tasks": (0.12, _confined_tasks),
    "long outage": (0.15, _long_outage),
}
"""The probability of each feature. The long outage is last, because it postpones the healing."""
