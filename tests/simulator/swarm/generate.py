"""Generates a test plan from a seed.

Each seed enables a random subset of the fault kinds and request kinds, with its own rates. Plans
that omit most features reach states that a uniform mix does not (Groce et al., "Swarm Testing",
ISSTA 2012).
"""

import random
from dataclasses import replace

from intertie.base.values import changed
from intertie.model.spec import (
    Accelerators,
    CheckpointSpec,
    Gang,
    IfUnavailable,
    Priority,
    Residency,
    Resources,
    RunSpec,
    TaskSpec,
    Tolerance,
)
from intertie.model.states import OnDisconnect
from tests.simulator.replicas.faults import MAGNITUDES as SHARED_SHARES
from tests.simulator.replicas.faults import REPLICA_FAULTS
from tests.simulator.services.workload import Workload
from tests.simulator.swarm.data import add_data
from tests.simulator.swarm.faults import KINDS
from tests.simulator.swarm.faulty_parties import generate_faulty_plan
from tests.simulator.swarm.lying_regions import generate_lying_plan
from tests.simulator.swarm.plan import ClientRequest, Fault, NodePlan, Plan, RegionPlan
from tests.simulator.swarm.projects import add_projects
from tests.simulator.swarm.reservations import add_reservations
from tests.simulator.swarm.updates import add_updates
from tests.simulator.swarm.variations import add_variations

SITES = (
    ("suzhou", "CN/CN-JS/park"),
    ("hangzhou", "CN/CN-ZJ/lake"),
    ("berlin", "DE/DE-BE/spree"),
    ("oslo", "NO/NO-03/fjord"),
)
MIB = 1 << 20
_NETWORK_FAULTS = frozenset(
    {"partition", "partition_one_way", "flap", "delay", "loss", "drop", "duplicate", "reorder"}
)
_NODE_FAULTS = frozenset({"power_loss", "supervisor_crash", "unkillable", "staging_failure"})
_MAGNITUDES = {
    "flap": (0.3, 4.0),
    "delay": (20.0, 3_000.0),
    "loss": (0.02, 0.3),
    "drop": (0.02, 0.3),
    "duplicate": (0.05, 0.5),
    "reorder": (0.05, 0.5),
    "staging_failure": (0.2, 1.0),
    "slow_disk": (20.0, 4_000.0),
    "failing_disk": (0.1, 1.0),
    "unknown_commit": (0.1, 0.7),
    "utc_step": (-3_600_000.0, 3_600_000.0),
}
_DISK_FAULTS = frozenset({"slow_disk", "failing_disk", "unknown_commit"})
REPLICAS = (1, 1, 1, 1, 1, 2, 2, 3)
"""Distribution of the replica count. Most seeds use one replica, which is fastest to simulate."""
_REQUEST_KINDS = ("cancel", "native", "evict", "reclaim", "drain", "cordon", "remove", "retry")


def plan_of(seed: int, *, has_updates: bool = True) -> Plan:
    """Return the plan that the command line runs for a seed.

    Every fifth has faulty parties. Of the others, every fourth has reservations of nodes.
    """
    if seed % 20 == 19:
        return generate_lying_plan(seed)
    plan = add_data(generate_faulty_plan(seed) if seed % 5 == 4 else generate_plan(seed))
    if has_updates:
        plan = add_updates(plan)
    if seed % 4 == 1 and plan.faulty is None:
        plan = add_reservations(plan)
    return replace(plan, sample_ms=1_000) if seed % 2 else plan


def generate_plan(seed: int) -> Plan:
    """Return a plan whose hosts may fail, but report the truth. It has no files or copies yet."""
    return add_projects(generate_base_plan(seed))


def generate_base_plan(seed: int, regions: tuple[RegionPlan, ...] = (), safety_ms: int = 0) -> Plan:
    """Return the layout, faults and plain tasks of a seed, in one project.

    `regions` and `safety_ms` replace those of the seed, if they are given.
    """
    regions = regions or generate_regions(_random_stream(seed, "layout"))
    rng = _random_stream(seed, "plan")
    sampled_ms = rng.choice((30_000, 45_000, 60_000))
    safety_ms = safety_ms or sampled_ms
    workload = Workload(
        min_duration_ms=rng.choice((200, 2_000)),
        max_duration_ms=rng.choice((3_000, 15_000, 40_000)),
        failure_rate=rng.choice((0.0, 0.0, 0.1, 0.3)),
        disk_full_rate=rng.choice((0.0, 0.0, 0.15)),
        ignores_sigterm_rate=rng.choice((0.0, 0.2)),
        diagnosed_rate=_random_stream(seed, "diagnoses").choice((0.0, 0.0, 0.0, 0.4)),
    )
    faults = _faults(random.Random(f"{seed}/faults"), regions, safety_ms)
    replica_rng = _random_stream(seed, "replicas")
    replicas = replica_rng.choice(REPLICAS)
    plan = Plan(
        seed=seed,
        regions=regions,
        requests=_with_gangs(
            _random_stream(seed, "gangs"),
            _requests(_random_stream(seed, "asks"), regions, safety_ms),
        ),
        replicas=replicas,
        faults=_spread_over_replicas(replica_rng, faults, replicas, safety_ms)
        if replicas > 1
        else faults,
        workload=workload,
        delay_ms=rng.choice((0.5, 2.0, 20.0)),
        federation_ppm=rng.randint(-1_000, 1_000),
        safety_ms=safety_ms,
    )
    return add_variations(plan)


def _random_stream(seed: int, name: str) -> random.Random:
    return random.Random(f"{seed}/{name}")


def generate_regions(rng: random.Random) -> tuple[RegionPlan, ...]:
    """Return two to four regions, with their nodes and clocks."""
    drifts = rng.random() < 0.5
    has_offsets = rng.random() < 0.3

    def ppm() -> int:
        return rng.randint(-1_000, 1_000) if drifts else 0

    def offset() -> int:
        return rng.randint(-3_600_000, 3_600_000) if has_offsets else 0

    regions = []
    for name, jurisdiction in SITES[: rng.randint(2, 4)]:
        nodes = tuple(
            NodePlan(
                id=f"{name}-{i}",
                cpu=rng.choice((1_000, 2_000, 4_000)),
                devices=rng.choice((0, 0, 2)),
                ppm=ppm(),
                offset_ms=offset(),
            )
            for i in range(1, rng.randint(2, 3) + 1)
        )
        regions.append(
            RegionPlan(
                id=name, jurisdiction=jurisdiction, nodes=nodes, ppm=ppm(), offset_ms=offset()
            )
        )
    return tuple(regions)


# --- Faults --------------------------------------------------------------------------------------


def _faults(
    rng: random.Random, regions: tuple[RegionPlan, ...], safety_ms: int
) -> tuple[Fault, ...]:
    kinds = [kind for kind in KINDS if rng.random() < 0.3]
    if not kinds:
        return ()
    count = rng.choice((1, 3, 8, 16, 30))
    faults = [_fault(rng, rng.choice(kinds), regions, safety_ms) for _ in range(count)]
    if rng.random() < 0.25:
        faults.append(_permanent_fault(rng, regions, safety_ms))
    return tuple(sorted(faults, key=lambda fault: fault.at_ms))


def _fault(rng: random.Random, kind: str, regions: tuple[RegionPlan, ...], safety_ms: int) -> Fault:
    at_ms = rng.randint(500, safety_ms * 2 // 3)
    max_ms = rng.choice((1_000, 15_000, 30_000, safety_ms))
    for_ms = rng.randint(50, max(51, min(max_ms, safety_ms - at_ms)))
    target, other = _target(rng, kind, regions)
    low, high = _MAGNITUDES.get(kind, (0.0, 0.0))
    magnitude = low + (high - low) * rng.random()
    if kind == "slow_disk" and rng.random() < 0.1:
        magnitude = 30_000.0  # A hung fsync.
    return Fault(
        kind=kind, at_ms=at_ms, for_ms=for_ms, target=target, other=other, magnitude=magnitude
    )


def _target(rng: random.Random, kind: str, regions: tuple[RegionPlan, ...]) -> tuple[str, str]:
    region = rng.choice(regions)
    node = rng.choice(region.nodes).id
    if kind in _NETWORK_FAULTS:
        pair = (region.id, "federation") if rng.random() < 0.5 else (node, region.id)
        return pair if rng.random() < 0.5 else (pair[1], pair[0])
    if kind in _NODE_FAULTS:
        return node, ""
    sample = rng.random()
    return ("federation" if sample < 0.25 else region.id if sample < 0.6 else node), ""


def _spread_over_replicas(
    rng: random.Random, faults: tuple[Fault, ...], replicas: int, safety_ms: int
) -> tuple[Fault, ...]:
    """Spread the federation's faults over its replicas, and add etcd and database faults."""
    names = Plan(seed=0, regions=(), replicas=replicas).federations
    spread = [
        replace(
            fault,
            target=rng.choice(names) if fault.target == names[0] else fault.target,
            other=rng.choice(names) if fault.other == names[0] else fault.other,
        )
        for fault in faults
        if fault.target != names[0]
        or fault.kind not in _DISK_FAULTS  # Replicas have no local disk.
    ]
    kinds = [kind for kind in REPLICA_FAULTS if rng.random() < 0.4] or ["stop"]
    for _ in range(rng.choice((1, 3, 6, 12))):
        kind = rng.choice(kinds)
        at_ms = rng.randint(500, safety_ms * 2 // 3)
        low, high = SHARED_SHARES.get(kind, (0.0, 0.0))
        spread.append(
            Fault(
                kind=kind,
                at_ms=at_ms,
                for_ms=rng.randint(50, rng.choice((1_000, 15_000, safety_ms - at_ms))),
                target=rng.choice(names),
                magnitude=low + (high - low) * rng.random(),
            )
        )
    return tuple(sorted(spread, key=lambda fault: fault.at_ms))


def _permanent_fault(rng: random.Random, regions: tuple[RegionPlan, ...], safety_ms: int) -> Fault:
    """Return a fault that is never healed."""
    region = rng.choice(regions)
    at_ms = rng.randint(safety_ms // 3, safety_ms - 2_000)
    kind = rng.choice(("partition", "crash", "power_loss"))
    if kind == "partition":
        return Fault(
            kind=kind, at_ms=at_ms, target=region.id, other="federation", is_permanent=True
        )
    target = region.id if kind == "crash" else rng.choice(region.nodes).id
    return Fault(kind=kind, at_ms=at_ms, target=target, is_permanent=True)


# --- Requests ------------------------------------------------------------------------------------


def _requests(
    rng: random.Random, regions: tuple[RegionPlan, ...], safety_ms: int
) -> tuple[ClientRequest, ...]:
    kinds = [kind for kind in _REQUEST_KINDS if rng.random() < 0.4]
    modes = rng.choice(
        ((OnDisconnect.STAY,), (OnDisconnect.MOVE,), (OnDisconnect.STAY, OnDisconnect.MOVE))
    )
    requests = [
        ClientRequest(
            kind="submit", at_ms=rng.randint(0, safety_ms * 3 // 4), spec=_spec(rng, modes)
        )
        for _ in range(rng.choice((3, 8, 15, 25)))
    ]
    if kinds:
        requests += [
            _request(rng, rng.choice(kinds), regions, safety_ms)
            for _ in range(rng.choice((1, 4, 10)))
        ]
    return tuple(sorted(requests, key=lambda request: request.at_ms))


def _with_gangs(
    rng: random.Random, requests: tuple[ClientRequest, ...]
) -> tuple[ClientRequest, ...]:
    """In a third of the plans, turn some tasks into gangs."""
    gang_rate = rng.choice((0.0, 0.0, 0.3))
    return tuple(
        replace(
            request, spec=changed(request.spec, gang=Gang(nodes=rng.choice((2, 2, 3)), shared=()))
        )
        if request.spec is not None and rng.random() < gang_rate
        else request
        for request in requests
    )


def _request(
    rng: random.Random, kind: str, regions: tuple[RegionPlan, ...], safety_ms: int
) -> ClientRequest:
    region = rng.choice(regions)
    spec = None
    if kind == "native":
        spec = TaskSpec(
            run=RunSpec(command=("true",)),
            resources=Resources(cpu=rng.choice((300, 1_000)), memory=256 * MIB, disk=MIB),
        )
    return ClientRequest(
        kind=kind,
        at_ms=rng.randint(1_000, safety_ms),
        n=rng.randint(0, 1_000),
        region=region.id,
        node=rng.choice(region.nodes).id,
        ms=rng.choice((3_000, 8_000, 20_000)),
        spec=spec,
    )


def _spec(rng: random.Random, modes: tuple[OnDisconnect, ...]) -> TaskSpec:
    residency = Residency()
    sample = rng.random()
    if sample < 0.2:
        residency = Residency(within=("CN",))
    elif sample < 0.3:
        residency = Residency(not_within=("CN/CN-JS",))
    devices = rng.choice((0, 0, 0, 1))
    fraction = (0, 0, 300, 600)[int(sample * 1_000) % 4] if devices else 0
    checkpoint = None
    if (share := rng.random()) < 0.4:
        policy = IfUnavailable.RESTART if share < 0.2 else IfUnavailable.WAIT
        checkpoint = CheckpointSpec(interval=1_000, write_time=500, if_unavailable=policy)
    return TaskSpec(
        run=RunSpec(command=("true",), timeout=rng.choice((0, 0, 12_000))),
        array=rng.choice((0, 0, 0, 3)),
        priority=(Priority.NORMAL, *Priority)[int(sample * 100_000) % 4],
        resources=Resources(
            cpu=rng.choice((250, 500, 1_000)),
            memory=rng.choice((128, 512)) * MIB,
            disk=MIB,
            accelerators=Accelerators(
                count=devices, memory=1 << 30 if devices else 0, fraction=fraction
            ),
        ),
        checkpoint=checkpoint,
        residency=residency,
        tolerance=Tolerance(
            interruptible=rng.random() < 0.5,
            on_disconnect=rng.choice(modes),
            move_after=rng.choice((2_000, 8_000, 25_000)),
            max_attempts=rng.choice((2, 4, 8)),
            max_memory=512 * MIB,
        ),
    )
