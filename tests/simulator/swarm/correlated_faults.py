"""Groups of faults with a common cause.

Independent random faults rarely overlap in the right way. For example, a lease only expires during
a long partition, and some bugs also need a second fault on the same host.
"""

import random
from collections.abc import Iterable
from dataclasses import replace

from intertie.model.spec import Residency, Resources, RunSpec, TaskSpec, Tolerance
from intertie.model.states import OnDisconnect
from tests.simulator.replicas.database import STORE
from tests.simulator.replicas.etcd import ETCD
from tests.simulator.services.federation import FEDERATION
from tests.simulator.swarm.plan import ClientRequest, Fault, Plan


def network_split(rng: random.Random, plan: Plan) -> Plan:
    """Split the network in two. One side has some regions and, if replicated, one replica."""
    regions = [region.id for region in plan.regions]
    one_side = rng.sample(regions, rng.randint(1, len(regions) - 1))
    pairs = [(region, replica) for region in regions for replica in plan.federations]
    if plan.replicas > 1:
        one_side.append(rng.choice(plan.federations))
        backends = [*plan.federations, STORE, ETCD]
        pairs += [
            (one, other) for i, one in enumerate(plan.federations) for other in backends[i + 1 :]
        ]
    at_ms = rng.randint(2_000, plan.safety_ms // 3)
    for_ms = rng.randint(20_000, plan.safety_ms)
    return _add_faults(
        plan,
        (
            Fault(kind="partition", at_ms=at_ms, for_ms=for_ms, target=one, other=other)
            for one, other in pairs
            if (one in one_side) is not (other in one_side)
        ),
    )


def rolling_partitions(rng: random.Random, plan: Plan) -> Plan:
    """Partition the nodes of a region one after another, each for about one lease period."""
    region = rng.choice(plan.regions)
    at_ms = rng.randint(2_000, plan.safety_ms // 3)
    partitions = []
    for node in region.nodes:
        for_ms = rng.randint(6_000, 12_000)
        partitions.append(
            Fault(kind="partition", at_ms=at_ms, for_ms=for_ms, target=node.id, other=region.id)
        )
        at_ms += rng.randint(3_000, 8_000)
    return _add_faults(plan, partitions)


def removed_nodes_return(rng: random.Random, plan: Plan) -> Plan:
    """Power off and remove all nodes of the smallest region, then let them return.

    The region has a task that cannot run anywhere else.
    """
    at_ms = rng.randint(2_000, plan.safety_ms // 3)
    region = min(plan.regions, key=lambda region: len(region.nodes))
    nodes = [node.id for node in region.nodes]
    spec = TaskSpec(
        run=RunSpec(command=("true",)),
        resources=Resources(cpu=250, memory=1 << 27, disk=1 << 20),
        residency=Residency(within=(region.jurisdiction,)),
    )
    restricted = ClientRequest(kind="submit", at_ms=at_ms - 500, spec=spec)
    requests = (
        ClientRequest(kind="remove", at_ms=at_ms + rng.randint(4_000, 7_000), node=n) for n in nodes
    )
    outages = (
        Fault(kind="power_loss", at_ms=at_ms, for_ms=rng.randint(8_000, 15_000), target=node)
        for node in nodes
    )
    return _add_faults(replace(plan, requests=(*plan.requests, restricted, *requests)), outages)


def site_power_loss(rng: random.Random, plan: Plan) -> Plan:
    """Power off all nodes of a region and, usually, its server. Operators then force-fence its
    runs.

    Power may return before the connection to the federation does.
    """
    region = rng.choice(plan.regions)
    at_ms, for_ms = rng.randint(4_000, plan.safety_ms // 3), rng.randint(10_000, 15_000)
    faults = [
        Fault(kind="power_loss", at_ms=at_ms, for_ms=for_ms, target=n.id) for n in region.nodes
    ]
    if rng.random() < 0.7:
        partition_ms = for_ms + rng.choice((0, 4_000, 15_000))
        faults.append(Fault(kind="crash", at_ms=at_ms, for_ms=for_ms, target=region.id))
        faults += [
            Fault(
                kind="partition", at_ms=at_ms, for_ms=partition_ms, target=region.id, other=replica
            )
            for replica in plan.federations
        ]
    request = ClientRequest(
        kind="fence", at_ms=at_ms + rng.randint(7_000, for_ms), region=region.id
    )
    submitted = [each for each in plan.requests if each.kind == "submit"]
    busy = (replace(rng.choice(submitted), at_ms=at_ms - 1_500) for _ in range(4))
    return _add_faults(replace(plan, requests=(*plan.requests, *busy, request)), faults)


def kernel_hang(rng: random.Random, plan: Plan) -> Plan:
    """Hang the kernel of a node: it is unreachable and its processes cannot be killed."""
    region = rng.choice(plan.regions)
    node = rng.choice(region.nodes).id
    at_ms = rng.randint(2_000, plan.safety_ms // 3)
    partition_ms = rng.randint(6_000, 12_000)
    return _add_faults(
        plan,
        (
            Fault(kind="unkillable", at_ms=at_ms, for_ms=plan.safety_ms, target=node),
            Fault(kind="partition", at_ms=at_ms, for_ms=partition_ms, target=node, other=region.id),
        ),
    )


def stale_leader(rng: random.Random, plan: Plan) -> Plan:
    """Restart the federation, and later route a region to the stale leader."""
    region = rng.choice(plan.regions).id
    at_ms = rng.randint(500, plan.safety_ms // 3)
    resumed_ms = at_ms + rng.randint(4_000, plan.safety_ms // 3)
    return _add_faults(
        plan,
        (
            Fault(kind="crash", at_ms=at_ms, for_ms=rng.randint(50, 2_000), target=FEDERATION),
            Fault(
                kind="stale_leader",
                at_ms=resumed_ms,
                for_ms=rng.randint(1_000, 10_000),
                target=region,
            ),
        ),
    )


def restart_during_partition(rng: random.Random, plan: Plan) -> Plan:
    """Partition a region that runs `move` tasks, and restart the federation within its lease."""
    region = rng.choice(plan.regions).id
    at_ms = rng.randint(4_000, plan.safety_ms // 3)
    spec = TaskSpec(
        run=RunSpec(command=("true",)),
        resources=Resources(cpu=250, memory=1 << 27, disk=1 << 20),
        tolerance=Tolerance(on_disconnect=OnDisconnect.MOVE, move_after=2_000),
    )
    movable = [ClientRequest(kind="submit", at_ms=at_ms - 1_500, spec=spec)] * 6
    crash_ms, down_ms = at_ms + rng.randint(50, 1_500), rng.randint(50, 1_000)
    faults = []
    for replica in plan.federations:
        faults += [
            Fault(kind="partition", at_ms=at_ms, for_ms=20_000, target=region, other=replica),
            Fault(kind="crash", at_ms=crash_ms, for_ms=down_ms, target=replica),
        ]
    return _add_faults(replace(plan, requests=(*plan.requests, *movable)), faults)


def degraded_backends(rng: random.Random, plan: Plan) -> Plan:
    """Slow down the shared database, and partition replicas from etcd from time to time."""
    if plan.replicas == 1:
        return plan
    at_ms = rng.randint(500, plan.safety_ms // 3)
    slow = Fault(
        kind="store_slow",
        at_ms=at_ms,
        for_ms=plan.safety_ms,
        target=FEDERATION,
        magnitude=rng.choice((50.0, 200.0, 800.0)),
    )
    partitions = (
        Fault(
            kind="etcd_partition",
            at_ms=rng.randint(at_ms, plan.safety_ms * 2 // 3),
            for_ms=rng.randint(4_000, 10_000),
            target=replica,
        )
        for replica in plan.federations * 2
    )
    return _add_faults(plan, (slow, *partitions))


def _add_faults(plan: Plan, faults: Iterable[Fault]) -> Plan:
    return replace(plan, faults=(*plan.faults, *faults))
