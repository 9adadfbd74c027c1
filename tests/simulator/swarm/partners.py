"""Plans of two labs with equal names. Each has its own federation, and lends its region.

Both call their own region `oslo`, the borrowed one `berlin`, and the other federation `east`. They
have the same projects, and their clients choose the same task IDs. Only the nodes differ in name.
Each lab has an ordinary plan, without what only the owner of the borrowed region can do to it.
"""

import random
from collections.abc import Callable
from dataclasses import replace

from intertie.model.spec import Residency, Resources, RunSpec, TaskSpec, Tolerance
from intertie.model.states import OnDisconnect
from intertie.model.units import MIB
from tests.simulator.engine.views import is_fault_of_membership
from tests.simulator.services.federation import FEDERATION
from tests.simulator.swarm.cluster import LONG_RUNNING_MS
from tests.simulator.swarm.data import add_data
from tests.simulator.swarm.faulty_parties import generate_faulty_plan
from tests.simulator.swarm.generate import generate_base_plan, generate_regions
from tests.simulator.swarm.lying_regions import generate_lying_plan
from tests.simulator.swarm.plan import ClientRequest, Fault, Plan, RegionPlan
from tests.simulator.swarm.projects import add_projects
from tests.simulator.swarm.restores import add_region_restore
from tests.simulator.swarm.updates import add_updates

OWN, BORROWED = "oslo", "berlin"
_FIRST_SEED = 10**7
"""Keeps the random streams of the labs apart from those of ordinary seeds."""
_OPERATOR_REQUESTS = frozenset(
    {"native", "evict", "reclaim", "quarantine", "fence", "grid", "accept_home", "refuse_home"}
)
_MAX_PLAIN_TASKS = 5
_RESTORES = ("region_restore", "federation_restore")

Labs = tuple[Plan, Plan]


def partner_plan_of(seed: int) -> Plan:
    """Return the plan that `--partners` runs for a seed. Every tenth has a lying party."""
    rng = random.Random(f"{seed}/partners")
    labs = _beside_a_liar(seed) if seed % 10 == 9 else _ordinary_labs(seed, rng)
    join_ms = 0
    if seed % 10 != 9:
        story = rng.choice(_STORIES)
        labs = _with_safe_restores(story(rng, labs))
        join_ms = rng.choice((0, 0, 0, rng.randint(1_000, labs[0].safety_ms // 2)))
    first = _with_membership(rng, labs[0], join_ms)
    return replace(first, partner=_with_membership(rng, labs[1], 0))


def seed_of(plan: Plan) -> int:
    """Return the seed for which `partner_plan_of` has made a plan."""
    return (plan.seed - _FIRST_SEED) // 2


def _ordinary_labs(seed: int, rng: random.Random) -> Labs:
    one, other = (_named(region) for region in rng.sample(generate_regions(rng), 2))
    safety_ms = rng.choice((30_000, 45_000))
    plans = []
    for number, (own, borrowed) in enumerate(((one, other), (other, one))):
        regions = (replace(own, id=OWN), replace(borrowed, id=BORROWED))
        plan = generate_base_plan(_FIRST_SEED + 2 * seed + number, regions, safety_ms)
        plan = _with_fewer_tasks(rng, replace(plan, borrowed=BORROWED))
        plan = add_updates(add_data(add_projects(plan)))
        plans.append(replace(_as_borrower(plan), sample_ms=1_000 if seed % 2 else 60_000))
    return _with_nodes_of(plans[0], plans[1]), _with_nodes_of(plans[1], plans[0])


def _with_fewer_tasks(rng: random.Random, plan: Plan) -> Plan:
    """Two labs have as many nodes as one ordinary plan, and long queues simulate slowly."""
    submissions = [request for request in plan.requests if request.kind == "submit"]
    dropped = rng.sample(submissions, max(0, len(submissions) - _MAX_PLAIN_TASKS))
    return _without_requests(plan, lambda request: any(request is each for each in dropped))


def _named(region: RegionPlan) -> RegionPlan:
    """Give the nodes names that are not those of a region in either federation."""
    nodes = (replace(node, id=f"node-{node.id}") for node in region.nodes)
    return replace(region, nodes=tuple(nodes))


def _with_nodes_of(plan: Plan, lender: Plan) -> Plan:
    own, borrowed = plan.regions
    return replace(plan, regions=(own, replace(borrowed, nodes=lender.regions[0].nodes)))


def _beside_a_liar(seed: int) -> Labs:
    """The first lab borrows a region that lies to it. That region's own lab has a few tasks."""
    own_seed = _FIRST_SEED + 2 * seed
    plan = generate_lying_plan(own_seed) if seed % 20 == 19 else generate_faulty_plan(own_seed)
    regions = sorted(plan.regions, key=lambda region: (region.id != OWN, region.id != BORROWED))
    plan = replace(plan, regions=tuple(regions), borrowed=BORROWED)
    if plan.faulty is not None:
        own_nodes = {node.id for node in regions[0].nodes}
        failing = tuple(node for node in plan.faulty.failing_nodes if node in own_nodes)
        plan = replace(plan, faulty=replace(plan.faulty, failing_nodes=failing))
    liar = replace(regions[1], id=OWN)
    requests = [_task_in(liar, at_ms, 2_000, cpu=250) for at_ms in range(1_000, 15_000, 4_000)]
    return plan, Plan(
        seed=own_seed + 1,
        regions=(liar, replace(regions[0], id=BORROWED)),
        requests=tuple(requests),
        safety_ms=plan.safety_ms,
        borrowed=BORROWED,
    )


def _as_borrower(plan: Plan) -> Plan:
    """Leave out what happens to the borrowed machines. The plan of their owner decides that."""
    nodes = {node.id for node in plan.regions[1].nodes}

    def is_own_fault(fault: Fault) -> bool:
        if nodes & {fault.target, fault.other}:
            return False
        return fault.target != BORROWED or bool(fault.other) or is_fault_of_membership(fault.kind)

    def is_own_request(request: ClientRequest) -> bool:
        if request.kind == "remove":
            return request.node not in nodes
        return request.region != BORROWED or request.kind not in _OPERATOR_REQUESTS

    plan = _without_requests(plan, lambda request: not is_own_request(request))
    return replace(plan, faults=tuple(filter(is_own_fault, plan.faults)))


def _without_requests(plan: Plan, is_dropped: Callable[[ClientRequest], bool]) -> Plan:
    """Requests refer to each other by position, so a dropped one keeps its place."""
    requests = (
        replace(r, kind="nothing", spec=None) if is_dropped(r) else r for r in plan.requests
    )
    return replace(plan, requests=tuple(requests))


def _with_membership(rng: random.Random, plan: Plan, join_ms: int) -> Plan:
    """Add the partner, and let the federation change its residency policy now and then."""
    requests = [ClientRequest(kind="add_partner", at_ms=join_ms, region=OWN)]
    times = sorted(rng.randint(0, plan.safety_ms) for _ in range(rng.randint(0, 3)))
    requests += (ClientRequest(kind="policy", at_ms=at, n=n) for n, at in enumerate(times, 1))
    return replace(plan, requests=(*plan.requests, *requests))


def _with_safe_restores(labs: Labs) -> Labs:
    """Restore one region or only federations, and none beside a party that is gone (ADR 10)."""
    restores = [(n, f) for n, lab in enumerate(labs) for f in lab.faults if f.kind in _RESTORES]
    if not restores:
        return labs
    of_regions = [each for each in restores if each[1].kind == "region_restore"]
    kept = of_regions[:1] or restores

    def fixed(number: int, lab: Plan) -> Plan:
        faults = [f for f in lab.faults if f.kind not in _RESTORES or (number, f) in kept]
        if not is_dead(lab):
            faults = [
                f if f.kind == "power_loss" else replace(f, is_permanent=False) for f in faults
            ]
        return replace(lab, faults=tuple(faults))

    return fixed(0, labs[0]), fixed(1, labs[1])


def is_dead(plan: Plan) -> bool:
    """Return whether a plan's federation stops for good."""
    return any(fault.is_permanent and fault.target == FEDERATION for fault in plan.faults)


# --- What happens between the labs ---------------------------------------------------------------


def _nothing(_rng: random.Random, labs: Labs) -> Labs:
    return labs


def _partner_dies(rng: random.Random, labs: Labs) -> Labs:
    """The second lab's federation stops for good, while it has a guest that needs its lease."""
    at_ms = rng.randint(3_000, labs[0].safety_ms * 2 // 3)
    first = _without_faults(labs[0], "federation_restore")
    guest = _task_in(first.regions[0], at_ms - 2_000, 30_000, on_disconnect=OnDisconnect.MOVE)
    second = _with_requests(_without_faults(labs[1], *_RESTORES), [guest])
    return first, _with_outage(second, at_ms, for_ms=0)


def _restore_without_partner(rng: random.Random, labs: Labs) -> Labs:
    """Restore the first lab while the second is down, for good or until it is long overdue.

    The second has guests that end after the backup, and others that start after it and never end.
    The first then has a task for the whole of each node.
    """
    first = add_region_restore(rng, _only_own_region(_without_faults(labs[0], *_RESTORES)))
    first = replace(first, regions=labs[0].regions)
    restore = next(fault for fault in first.faults if fault.kind == "region_restore")
    restored_ms = restore.at_ms + restore.for_ms
    down_ms = rng.randint(restore.at_ms + restore.for_ms // 2, restored_ms)
    for_ms = rng.choice((0, 0, 8_000, restored_ms - down_ms + 20_000))
    region = first.regions[0]
    guests = []
    for _ in region.nodes:
        guests.append(_task_in(region, max(0, restore.at_ms - 1_500), 3_000))
        run_ms = 50_000 if for_ms else LONG_RUNNING_MS
        guests.append(_task_in(region, rng.randint(restore.at_ms, down_ms), run_ms))
    own = [_task_in(region, restored_ms + 2_000, 1_000, cpu=node.cpu) for node in region.nodes]
    second = _with_outage(_without_faults(labs[1], *_RESTORES), down_ms, for_ms)
    return _with_requests(first, own), _with_requests(second, guests)


def _restore_without_own_federation(rng: random.Random, labs: Labs) -> Labs:
    first = add_region_restore(rng, _only_own_region(_without_faults(labs[0], *_RESTORES)))
    restore = next(fault for fault in first.faults if fault.kind == "region_restore")
    first = _with_outage(first, restore.at_ms + restore.for_ms - 500, for_ms=25_000)
    return replace(first, regions=labs[0].regions), labs[1]


def _lab_leaves(rng: random.Random, labs: Labs) -> Labs:
    """The first lab stops to lend, perhaps to a dead partner, and perhaps after a restore."""
    first, second = rng.choice((_nothing, _partner_dies, _restore_without_partner))(rng, labs)
    at_ms = rng.randint(first.safety_ms // 2, first.safety_ms)
    leave = ClientRequest(kind="remove_partner", at_ms=at_ms, region=OWN, ms=rng.choice((0, 8_000)))
    # A restored federation would wait for the region until its administrator removes it.
    return _with_requests(first, [leave]), _without_faults(second, "federation_restore")


def _with_outage(plan: Plan, at_ms: int, for_ms: int) -> Plan:
    """Stop a federation, for good if `for_ms` is 0. The end of another fault could restart it."""
    crash = Fault(kind="crash", at_ms=at_ms, for_ms=for_ms, is_permanent=not for_ms)
    faults = []
    for replica in plan.federations:
        faults.append(replace(crash, target=replica))
        faults += (
            replace(crash, kind="partition", target=r, other=replica) for r in (OWN, BORROWED)
        )
    return replace(plan, faults=(*plan.faults, *faults))


def _task_in(
    region: RegionPlan,
    at_ms: int,
    run_ms: int,
    cpu: int = 500,
    on_disconnect: OnDisconnect = OnDisconnect.STAY,
) -> ClientRequest:
    spec = TaskSpec(
        run=RunSpec(command=("true",)),
        resources=Resources(cpu=cpu, memory=128 * MIB, disk=MIB),
        residency=Residency(within=(region.jurisdiction,)),
        tolerance=Tolerance(on_disconnect=on_disconnect),
    )
    return ClientRequest(kind="submit", at_ms=at_ms, spec=spec, ms=run_ms)


def _only_own_region(plan: Plan) -> Plan:
    return replace(plan, regions=plan.regions[:1])


def _without_faults(plan: Plan, *kinds: str) -> Plan:
    return replace(plan, faults=tuple(fault for fault in plan.faults if fault.kind not in kinds))


def _with_requests(plan: Plan, requests: list[ClientRequest]) -> Plan:
    return replace(plan, requests=(*plan.requests, *requests))


_STORIES = (
    *[_nothing] * 4,
    _partner_dies,
    *[_restore_without_partner] * 3,
    _restore_without_own_federation,
    _lab_leaves,
)
