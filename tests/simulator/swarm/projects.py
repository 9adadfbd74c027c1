"""Divides a plan among three projects, and adds the features that they use.

Each feature has its own random stream, and only the homes add faults.
"""

import random
from collections.abc import Callable
from dataclasses import replace

from intertie.base.values import changed
from intertie.model.money import Money
from intertie.model.project import ProjectSettings
from intertie.model.spec import (
    Accelerators,
    Budget,
    CheckpointSpec,
    DataItem,
    Estimate,
    Gang,
    Kind,
    Objective,
    Priority,
    Residency,
    Resources,
    RunSpec,
    TaskSpec,
    Tolerance,
    Variant,
    When,
    WorkspaceSpec,
)
from intertie.model.states import OnDisconnect
from intertie.model.units import DAY_MS, HOUR_MS, MIB
from intertie.model.validate import resource_requests
from intertie.model.validate.defaults import with_defaults
from tests.simulator.swarm.homes import add_homes
from tests.simulator.swarm.plan import DEVICE_MODELS, PROJECTS, ClientRequest, Plan

WEIGHTS = DataItem(name="weights", uri="s3://bucket/weights")
_MAX_PLAIN_TASKS = 10
_PRICES = (1_800, 3_400, 3_600, 7_200)
"""Euros per core-hour. Tasks run for seconds, so a core-second costs about one euro."""
_INTENSITIES = (50, 300, 320, 700)
"""Grams of CO2e per kWh. As with the prices, two values are too close to justify a move."""


def add_projects(plan: Plan) -> Plan:
    """Return the plan with three projects, and with the features that its seed selects."""
    for name, (probability, add) in _FEATURES.items():
        rng = random.Random(f"{plan.seed}/{name}")
        if rng.random() < probability:
            plan = add(rng, plan)
    return plan


def _fewer_tasks(rng: random.Random, plan: Plan) -> Plan:
    """Remove plain tasks in favor of those that the features add. Long queues simulate slowly."""
    submissions = [n for n, request in enumerate(plan.requests) if request.kind == "submit"]
    rng.shuffle(submissions)
    removed = set(submissions[_MAX_PLAIN_TASKS:])
    kept = [
        number
        for number, request in enumerate(plan.requests)
        if (request.n if request.kind == "end" else number) not in removed
    ]
    requests = tuple(
        replace(request, n=kept.index(request.n)) if request.kind == "end" else request
        for request in (plan.requests[number] for number in kept)
    )
    return replace(plan, requests=requests)


def _projects(rng: random.Random, plan: Plan) -> Plan:
    requests = [replace(request, project=rng.choice(PROJECTS)) for request in plan.requests]
    for project in PROJECTS:
        settings = ProjectSettings(weight=rng.choice((1, 1, 2, 7)))
        requests.append(ClientRequest(kind="project", at_ms=0, project=project, settings=settings))
    return replace(plan, requests=tuple(requests))


def _contention(rng: random.Random, plan: Plan) -> Plan:
    """One project fills a region. Then the others ask for their shares of it."""
    region = rng.choice(plan.regions)
    first, *others = rng.sample(PROJECTS, len(PROJECTS))
    filled_ms = rng.randint(500, plan.safety_ms // 3)

    def submit(project: str, cpu: int, at_ms: int, run_ms: int) -> ClientRequest:
        spec = changed(
            _checkpointing_spec(rng, cpu), residency=Residency(within=(region.jurisdiction,))
        )
        return ClientRequest(kind="submit", at_ms=at_ms, project=project, spec=spec, ms=run_ms)

    requests = [submit(first, node.cpu, filled_ms, 25_000) for node in region.nodes]
    for project in others:
        at_ms = filled_ms + rng.randint(1_000, 6_000)
        requests.append(submit(project, 1_000, at_ms, rng.choice((3_000, 12_000))))
    return replace(plan, requests=(*plan.requests, *requests))


def _savings(rng: random.Random, plan: Plan) -> Plan:
    """Add tasks that seek cheap or green regions, while prices or grids change."""
    objective, kind, values = rng.choice(
        ((Objective.COST, "tariff", _PRICES), (Objective.CARBON, "grid", _INTENSITIES))
    )
    since_ms = rng.randint(500, plan.safety_ms // 3)
    changes = ((since_ms, values[2:]), (since_ms + 4_000, values[:3]), (since_ms + 18_000, values))
    requests = [
        ClientRequest(kind=kind, at_ms=at_ms, region=region.id, n=rng.choice(choices))
        for at_ms, choices in changes
        for region in plan.regions
    ]
    for _ in range(rng.randint(1, 3)):
        spec = changed(
            _checkpointing_spec(rng, 250),
            objective=objective,
            estimate=Estimate(duration=8 * HOUR_MS),
        )
        project = rng.choice(PROJECTS)
        requests.append(
            ClientRequest(kind="submit", at_ms=since_ms, project=project, spec=spec, ms=30_000)
        )
    return _with_prices(rng, replace(plan, requests=(*plan.requests, *requests)))


def _variants(rng: random.Random, plan: Plan) -> Plan:
    """Mix the vendors of the nodes, and give some tasks a variant for each."""
    regions = []
    for region in plan.regions:
        nodes = tuple(
            replace(node, devices=2, vendor=rng.choice(tuple(DEVICE_MODELS)))
            if rng.random() < 0.6
            else node
            for node in region.nodes
        )
        regions.append(replace(region, nodes=nodes))
    return vary_specs(rng, replace(plan, regions=tuple(regions)), _with_variants)


def _with_variants(rng: random.Random, spec: TaskSpec) -> TaskSpec:
    speeds = rng.choice(((0,), (500, 1_000, 2_000)))
    variants = [
        Variant(
            name=vendor,
            when=When(vendor=(vendor,)),
            command=("train", vendor),
            resources=changed(spec.resources, accelerators=Accelerators(count=rng.choice((1, 2)))),
            gang=rng.choice((None, None, Gang(nodes=2, shared=()))),
            speed=rng.choice(speeds),
        )
        for vendor in DEVICE_MODELS
    ]
    variants.append(Variant(name="fallback", when=When()))
    checkpoint = spec.checkpoint and changed(spec.checkpoint, portable=rng.random() < 0.4)
    return changed(spec, run=changed(spec.run, variants=tuple(variants)), checkpoint=checkpoint)


def _workspaces(rng: random.Random, plan: Plan) -> Plan:
    """Add workspaces that stop and start. All have one name, so a project can have only one."""
    requests = list(plan.requests)
    for _ in range(rng.randint(1, 3)):
        spec = changed(
            _checkpointing_spec(rng, 500),
            name="lab",
            kind=Kind.WORKSPACE,
            workspace=WorkspaceSpec(retention=rng.choice((10_000, DAY_MS, DAY_MS))),
        )
        number = len(requests)
        at_ms = rng.randint(500, plan.safety_ms // 3)
        project = rng.choice(PROJECTS)
        requests.append(
            ClientRequest(kind="submit", at_ms=at_ms, project=project, spec=with_defaults(spec))
        )
        for kind in ("stop", "start", "stop", rng.choice(("start", "discard"))):
            at_ms += rng.randint(100, plan.safety_ms // 6)
            region = rng.choice(plan.regions).id
            requests.append(ClientRequest(kind=kind, at_ms=at_ms, n=number, region=region))
    return replace(plan, requests=tuple(requests))


def _task_budgets(rng: random.Random, plan: Plan) -> Plan:
    """Give some tasks a budget, and raise some of those that run out."""
    plan = vary_specs(rng, plan, _with_budget)
    long_running = {request.n for request in plan.requests if request.kind == "end"}
    raises = [
        ClientRequest(kind="raise_budget", at_ms=request.at_ms, n=number)
        for number, request in enumerate(plan.requests)
        if request.spec and request.spec.budget and number not in long_running
    ]
    return _with_prices(rng, replace(plan, requests=(*plan.requests, *raises[::2])))


def _with_budget(rng: random.Random, spec: TaskSpec) -> TaskSpec:
    """Add a budget that excludes no region: it covers the estimate, and one run at a time."""
    millicores = max(request.cpu * request.nodes for request in resource_requests(spec))
    per_hour = Money("EUR", millicores * max(_PRICES) // 1_000)
    total = Money("EUR", 1_000_000 if spec.estimate else rng.choice((2, 8, 25, 70)))
    return changed(spec, budget=Budget(total=total, per_hour=rng.choice((None, per_hour))))


def _monthly_budget(rng: random.Random, plan: Plan) -> Plan:
    """Limit one project until the faults have healed. All its tasks must then continue."""
    limit = ClientRequest(
        kind="project",
        at_ms=100,
        project=rng.choice(PROJECTS),
        settings=ProjectSettings(monthly_budget=Money("EUR", rng.choice((20, 60, 200)))),
    )
    reset = ProjectSettings(reset=("monthly_budget",))
    lift = replace(limit, at_ms=plan.safety_ms + 100, settings=reset)
    return _with_prices(rng, replace(plan, requests=(*plan.requests, limit, lift)))


def _default_policy(rng: random.Random, plan: Plan) -> Plan:
    """Leave it to the defaults what happens to some tasks when they are unreachable."""

    def vary(_rng: random.Random, spec: TaskSpec) -> TaskSpec:
        return changed(spec, tolerance=changed(spec.tolerance, on_disconnect=None, move_after=None))

    return vary_specs(rng, plan, vary)


def _checkpointing_spec(rng: random.Random, cpu: int) -> TaskSpec:
    return TaskSpec(
        run=RunSpec(command=("true",)),
        priority=rng.choice((*[Priority.NORMAL] * 7, Priority.OPPORTUNISTIC)),
        resources=Resources(cpu=cpu, memory=128 * MIB, disk=MIB),
        checkpoint=CheckpointSpec(interval=3_000, write_time=rng.choice((0, 500))),
        residency=Residency(within=rng.choice(((), (), ("CN",)))),
        tolerance=Tolerance(
            interruptible=rng.random() < 0.8,
            on_disconnect=rng.choice((OnDisconnect.STAY, OnDisconnect.MOVE)),
            move_after=8_000,
            max_attempts=rng.choice((1, 4, 4)),
            max_memory=512 * MIB,
        ),
    )


def vary_specs(
    rng: random.Random, plan: Plan, vary: Callable[[random.Random, TaskSpec], TaskSpec]
) -> Plan:
    """Change the specs of half of the submissions."""
    requests = tuple(
        replace(request, spec=vary(rng, request.spec))
        if request.kind == "submit" and request.spec and rng.random() < 0.5
        else request
        for request in plan.requests
    )
    return replace(plan, requests=requests)


def _with_prices(rng: random.Random, plan: Plan) -> Plan:
    regions = tuple(replace(region, price=rng.choice(_PRICES)) for region in plan.regions)
    return replace(plan, regions=regions)


def add_slow_staging(rng: random.Random, plan: Plan) -> Plan:
    """Give tasks weights and a time to save, and add reclaims with a long notice."""

    def vary(request: ClientRequest) -> ClientRequest:
        if (spec := request.spec) is None:
            return request
        checkpoint = spec.checkpoint or CheckpointSpec(interval=2_000)
        spec = changed(spec, model_weights=(WEIGHTS,))
        if spec.service is None and rng.random() < 0.7:
            spec = changed(
                spec, checkpoint=changed(checkpoint, write_time=checkpoint.interval // 2)
            )
        return replace(request, spec=spec)

    reclaims = (
        ClientRequest(
            kind="reclaim",
            at_ms=rng.randint(3_000, plan.safety_ms // 2),
            n=rng.randint(1, 2),
            region=region.id,
            ms=20_000,
        )
        for region in plan.regions[1:]
    )
    return replace(plan, requests=(*map(vary, plan.requests), *reclaims))


_FEATURES: dict[str, tuple[float, Callable[[random.Random, Plan], Plan]]] = {
    "fewer tasks": (0.75, _fewer_tasks),
    "projects": (1.0, _projects),
    "contention": (0.35, _contention),
    "savings": (0.4, _savings),
    "variants": (0.4, _variants),
    "workspaces": (0.4, _workspaces),
    "task budgets": (0.4, _task_budgets),
    "monthly budget": (0.2, _monthly_budget),
    "default policy": (0.4, _default_policy),
    "slow staging": (0.2, add_slow_staging),
    "homes": (0.45, add_homes),
}
"""The probability of each feature. The order matters: a workspace may have no variants."""
