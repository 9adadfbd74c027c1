"""A simple reference router for property tests: plain loops, no classes, arrays or caches.

It follows docs/tasks/routing.md and shares only value types with the real router.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field

from intertie.base.values import changed
from intertie.billing.pricing.prices import PriceList
from intertie.model.pool import NodeClass, Summary
from intertie.model.spec import TaskSpec

MAX_AGE_MS = 30_000


@dataclass
class Region:
    """The state of one region."""

    id: str
    place: str
    active: bool
    connected: bool
    age_ms: float
    inflight: int
    summary: Summary | None


@dataclass
class World:
    """All inputs of a verdict."""

    regions: list[Region]
    rtts: Mapping[tuple[str, str], tuple[float, bool]] = field(default_factory=dict)
    bandwidths: Mapping[str, float] = field(default_factory=dict)
    prices: PriceList | None = None


def _has_software(condition: str, software: Mapping[str, str]) -> bool:
    name, _, need = condition.partition(">=")
    if name not in software:
        return False
    if not need:
        return True
    left = [int(part) for part in software[name].split(".")]
    right = [int(part) for part in need.split(".")]
    width = max(len(left), len(right))
    return left + [0] * (width - len(left)) >= right + [0] * (width - len(right))


def _node_fits(spec: TaskSpec, variant: int, c: NodeClass) -> bool:
    resources, when = spec.resources, None
    if variant >= 0:
        chosen = spec.run.variants[variant]
        resources, when = chosen.resources or spec.resources, chosen.when
    devices = resources.accelerators
    if resources.filled().cpu > c.max_cpu or resources.filled().memory > c.max_memory:
        return False
    if resources.filled().disk > c.max_disk or devices.count > c.max_devices:
        return False
    if devices.count or devices.memory:
        if not c.max_devices or devices.memory > c.device_memory:
            return False
        if devices.model and c.model not in devices.model:
            return False
        if when is not None and when.vendor and c.vendor not in when.vendor:
            return False
    if when is not None:
        return all(_has_software(condition, c.software) for condition in when.software)
    return True


def _variants(spec: TaskSpec) -> list[int]:
    return list(range(len(spec.run.variants))) or [-1]


def _split(spec: TaskSpec) -> list[TaskSpec]:
    """Return a spec for each variant."""
    return [
        changed(spec, run=changed(spec.run, variants=(variant,))) for variant in spec.run.variants
    ] or [spec]


def _node_of(spec: TaskSpec, region: Region) -> tuple[int, NodeClass] | None:
    for variant in _variants(spec):
        fitting = [
            c
            for c in (region.summary.classes if region.summary else ())
            if _node_fits(spec, variant, c)
        ]
        resources = spec.resources
        if variant >= 0:
            resources = spec.run.variants[variant].resources or resources
        has_devices = resources.accelerators.count or resources.accelerators.memory
        groups = [[c for c in fitting if c.model == o.model or not has_devices] for o in fitting]
        if any(sum(c.nodes for c in group) >= _nodes(spec) for group in groups):
            return variant, fitting[0]
    return None


def _nodes(spec: TaskSpec) -> int:
    if spec.run.variants and (gang := spec.run.variants[0].gang):
        return gang.nodes
    return spec.gang.nodes if spec.gang else 1


def _free_and_capacity(spec: TaskSpec, region: Region, variant: int) -> tuple[float, float]:
    resources = spec.resources
    if variant >= 0:
        resources = spec.run.variants[variant].resources or resources
    free = capacity = 0
    assert region.summary is not None
    for c in region.summary.classes:
        if not _node_fits(spec, variant, c):
            continue
        units = min(
            c.free_cpu // resources.filled().cpu,
            c.free_memory // resources.filled().memory,
            c.free_disk // resources.filled().disk,
        )
        per_node = min(
            c.max_cpu // resources.filled().cpu, c.max_memory // resources.filled().memory
        )
        count = resources.accelerators.count
        if count:
            blocks = 0
            for size, nodes in c.free_blocks.items():
                blocks += nodes * (size // count)
            units, per_node = min(units, blocks), min(per_node, c.max_devices // count)
        elif resources.accelerators.memory:
            shares = c.device_memory // resources.accelerators.memory
            whole = sum(size * nodes for size, nodes in c.free_blocks.items())
            units, per_node = min(units, whole * shares), min(per_node, c.max_devices * shares)
        free += units
        capacity += c.nodes * per_node
    return float(free // _nodes(spec)), float(capacity // _nodes(spec))


def _inside(path: str, area: str) -> bool:
    return path == area or path.startswith(area + "/")


def failing(world: World, spec: TaskSpec, region: Region, excluded: tuple[str, ...]) -> set[str]:
    """Return the names of the filters that a region fails, for the variant that is closest."""
    results = [_failing(world, each, region, excluded) for each in _split(spec)]
    return min(results, key=lambda names: 99 if "capability" in names else len(names))


def _failing(world: World, spec: TaskSpec, region: Region, excluded: tuple[str, ...]) -> set[str]:
    result = set()
    if not region.active:
        result.add("state")
    summary = region.summary
    if (
        not region.connected
        or summary is None
        or not summary.accepting
        or region.age_ms > MAX_AGE_MS
    ):
        result.add("reachable")
    placement = spec.placement
    named = not placement.only or region.id in placement.only
    if not named or region.id in placement.never or region.id in excluded:
        result.add("placement")
    within, not_within = spec.residency.within, spec.residency.not_within
    if within and not any(_inside(region.place, area) for area in within):
        result.add("residency")
    if any(_inside(region.place, area) for area in not_within):
        result.add("residency")
    if any(not item.uri and region.id not in item.at for item in spec.data):
        result.add("data")
    node = _node_of(spec, region)
    if node is None:
        result.add("capability")
    if spec.latency is not None:
        p95, estimated = _round_trips(world, spec, region).get(region.id, (1e9, False))
        if p95 > spec.latency.max_rtt or (estimated and not spec.latency.allow_estimated):
            result.add("latency")
    if spec.budget is not None and not _affordable(world, spec, node[0] if node else -1):
        result.add("budget")
    deadline = spec.tolerance.deadline
    if deadline and _expected_ms(world, spec, region) > deadline:
        result.add("deadline")
    return result


def _round_trips(world: World, spec: TaskSpec, region: Region) -> dict[str, tuple[float, bool]]:
    """Return the round-trip times from the task's origin."""
    assert spec.latency is not None, "asked for a bound"
    if spec.latency.origin == "here":
        return {rtt.region: (float(rtt.p95), False) for rtt in spec.latency.measured}
    known = world.rtts.get((spec.latency.origin, region.id))
    return {region.id: known} if known is not None else {}


def _moved(spec: TaskSpec, region: Region) -> int:
    return sum(item.size for item in spec.data if region.id not in item.at)


def _expected_ms(world: World, spec: TaskSpec, region: Region) -> float:
    """Return transfer, work and rework time for a region without history and with speed 1."""
    work = _work_ms(spec) / _speed(spec)
    transfer = 1e3 * _moved(spec, region) / world.bandwidths.get(region.id, 125e6)
    return transfer + work * (1 + 2.7e-4 * (work / 2 + 30e3) / 3.6e6)


def _speed(spec: TaskSpec) -> float:
    return (spec.run.variants[0].speed if spec.run.variants else 0) / 1000 or 1.0


def _work_ms(spec: TaskSpec) -> int:
    """Return the duration of the work, capped by its timeout."""
    work = spec.estimate.duration if spec.estimate else 600_000
    return min(work, spec.run.timeout) if spec.run.timeout else work


def _affordable(world: World, spec: TaskSpec, variant: int) -> bool:
    budget, prices = spec.budget, world.prices
    assert budget is not None
    if prices is None or not prices.rates:
        return True
    resources = spec.resources
    if variant >= 0:
        resources = spec.run.variants[variant].resources or resources
    elif spec.run.variants:
        resources = spec.run.variants[0].resources or resources
    hours = _work_ms(spec) / _speed(spec) / 3.6e6
    hourly = float(prices.price("cpu.held_core_ms")) * resources.filled().cpu / 1000
    hourly += float(prices.price("accelerator.held_device_ms")) * resources.accelerators.count
    hourly *= _nodes(spec)
    for bound, cost in ((budget.per_hour, hourly), (budget.total, hourly * hours)):
        if bound is not None and bound.currency != prices.currency:
            return False
        if bound is not None and cost > float(bound.to_decimal()) + 1e-6:
            return False
    return True


def weight(world: World, spec: TaskSpec, region: Region) -> float:
    """Return the weight of a region without history."""
    assert region.summary is not None
    feasible = [each for each in _split(spec) if not failing(world, each, region, ())]
    units = [_free_and_capacity(each, region, _variants(each)[0]) for each in feasible]
    free = max(free for free, _ in units)
    capacity = max(capacity for _, capacity in units)
    value = max(free - region.inflight, 0.05 * capacity) * 0.5 * region.summary.health
    if spec.latency is not None:
        p95, _ = _round_trips(world, spec, region)[region.id]
        bound = spec.latency.max_rtt
        value *= min(1.0, max(0.05, (bound - p95) / bound))
    moved = _moved(spec, region)
    work_s = _work_ms(spec) / 1e3
    return value / (1 + moved / (world.bandwidths.get(region.id, 125e6) * work_s))
