"""Unstated sizes grow with the accelerators, and `plan` describes what a task gets."""

from typing import Any

import pytest

from federation.domain.events import PlanTask
from federation.domain.routing import default_sizes
from federation.domain.routing.prices import Prices
from intertie.base.values import changed
from intertie.billing.metering.grant import parse_grant
from intertie.billing.pricing.prices import PriceList
from intertie.errors import CallerError
from intertie.formats.specfile import spec_from_dict
from intertie.model.lending import UNLIMITED, Lending, ProjectCap, Quantity
from intertie.model.money import Money
from intertie.model.pool import Location, NodeCapability, NodeClass, NodesAt, ResourceRequest
from intertie.model.sharing import with_exact_directories
from intertie.model.spec import BuildSpec, TaskSpec
from intertie.model.task import Plan
from intertie.model.units import GIB
from intertie.model.validate.requests import resource_requests
from regional.domain.placement.resources import Claim, Hardware, NodeResources
from regional.domain.pool.classes import NodeClasses
from regional.domain.terms.lending_rules import with_lent_ratios
from serverlib.model.federation_session import OfferRequest
from serverlib.rules.capability.simulated import simulated_devices
from tests.support.federation import CoreHarness, messages, present, reply

LARGE = ("H100:8", 192, 2_000)


def _classes(*nodes: tuple[str, int, int]) -> tuple[NodeClass, ...]:
    """Summarize nodes with these devices, cores and GiB of both memory and disk."""
    classes = NodeClasses()
    for devices, cores, gib in nodes:
        node = NodeCapability(cpu=cores * 1000, memory=gib * GIB, disk=gib * GIB, architecture="x")
        node = changed(node, devices=simulated_devices(devices))
        classes.count(NodeResources(Hardware.of("n", node, {})), 1)
    return classes.summary()


def _spec(accelerators: object, sizes: Any = (), **more: Any) -> TaskSpec:
    resources = {"accelerators": accelerators, **dict(sizes)}
    return spec_from_dict({"run": {"command": ["true"]}, "resources": resources, **more})


def _sizes(harness: CoreHarness, spec: TaskSpec, variant: int = 0) -> tuple[float, ...]:
    request = resource_requests(present(harness.submit(spec).spec))[variant]
    return request.cpu / 1000, request.memory / GIB, request.disk / GIB


def _plan(harness: CoreHarness, spec: TaskSpec) -> Plan:
    effects = harness.handle(PlanTask(correlation_id=9, spec=spec))
    ((region, request),) = messages(effects, OfferRequest)
    return reply(harness.offer(request, region), Plan)


def test_sizes_are_computed_again_only_if_the_capacity_changes(
    harness: CoreHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    (large,) = _classes(LARGE)
    harness.connect(classes=(large,))
    sizes = _sizes(harness, _spec(1))
    harness.send_summary(classes=(changed(large, free_cpu=0, free_blocks={}),))
    with monkeypatch.context() as patched:
        patched.setattr(default_sizes, "deciding_classes", None)
        assert _sizes(harness, _spec(1)) == sizes
    harness.send_summary(classes=_classes(("H100:8", 32, 2_000)))
    assert _sizes(harness, _spec(1)) == (3, *sizes[1:])


def test_only_unstated_sizes_grow(harness: CoreHarness) -> None:
    harness.connect(classes=_classes(LARGE))
    (shown,) = _plan(harness, _spec("H100:8")).sizes
    assert "64 cpu, 256GiB memory (/dev/shm up to 256GiB) and 400GiB disk" in shown
    assert _sizes(harness, _spec("H100:8")) == (64, 256, 400)
    assert _sizes(harness, _spec(8, {"cpu": 1, "memory": "512MiB"})) == (1, 0.5, 400)
    assert _sizes(harness, _spec({"fraction": 0.5})) == (4, 16, 25)
    assert _sizes(harness, _spec(1, {"shm": "64GiB"})) == (8, 64, 50)
    assert _sizes(harness, _spec(1, tolerance={"max_memory": "4GiB"})) == (8, 4, 50)
    assert _sizes(harness, _spec({})) == (1, 0.5, 1)


@pytest.mark.parametrize("name", ["cpu", "memory", "disk"])
def test_written_zero_is_not_a_default(name: str) -> None:
    with pytest.raises(CallerError, match=f"resources.{name}: must be above 0"):
        _spec(1, {name: 0})


def test_smallest_usable_node_decides(harness: CoreHarness) -> None:
    harness.connect("eu", classes=_classes(LARGE))
    harness.connect("lab", classes=_classes(("T4:4", 12, 16), ("T4:1", 64, 512)))
    assert _sizes(harness, _spec(1)) == (2, 3, 3)
    assert _sizes(harness, _spec("T4:4")) == (9, 12, 12)
    assert _sizes(harness, _spec(1, placement={"never": ["lab"]})) == (8, 32, 50)
    run = {"command": ["true"], "variants": [{"resources": {"accelerators": "H100:1"}}, {}]}
    assert [_sizes(harness, _spec("T4:1", run=run), i)[0] for i in (0, 1)] == [8, 2]


@pytest.mark.parametrize("size", ["cpu_per_device", "memory_per_device", "disk_per_device"])
def test_one_region_cannot_shrink_the_defaults_of_all(harness: CoreHarness, size: str) -> None:
    harness.connect("eu", classes=_classes(LARGE))
    harness.connect("us", classes=_classes(LARGE))
    harness.connect("lab", classes=(changed(_classes(LARGE)[0], **{size: 1}),))
    assert _sizes(harness, _spec(1)) == (8, 32, 50)
    assert min(_sizes(harness, _spec(1, placement={"prefer": ["lab"]}))) <= 1


def test_small_region_decides_while_it_is_the_only_one_left(harness: CoreHarness) -> None:
    harness.connect("eu", classes=_classes(LARGE))
    harness.connect("us", classes=_classes(LARGE))
    harness.advance(100)
    harness.connect("lab", classes=_classes(("T4:4", 12, 16)))
    assert _sizes(harness, _spec(1)) == (2, 3, 3)


def test_owner_lowers_the_defaults_only_by_using_every_node() -> None:
    node = NodeCapability(cpu=16_000, memory=64 * GIB, disk=GIB, architecture="x")
    idle = NodeResources(Hardware.of("n", changed(node, devices=simulated_devices("T4:1")), {}))
    owner = Claim(ResourceRequest(cpu=0, memory=63 * GIB, disk=0), "", (), 0)
    classes = NodeClasses()
    classes.count(idle.plus(owner), 1)
    assert classes.summary()[0].memory_per_device == GIB
    classes.count(idle, 1)
    assert classes.summary()[0].memory_per_device == 64 * GIB


@pytest.mark.parametrize(("cap", "cpu"), [(0, 24_000), (64_000, 8_000)])
def test_cap_of_one_project_is_not_spread_over_the_pool(cap: int, cpu: int) -> None:
    pool = Quantity(cpu=19_200_000, memory=200_000 * GIB, devices=800)
    policy = Lending(caps=(ProjectCap(project="other", limit=changed(UNLIMITED, cpu=cap)),))
    assert with_lent_ratios(_classes(LARGE)[0], policy, pool).cpu_per_device == cpu


def test_fallback_does_not_grow_into_another_variant(harness: CoreHarness) -> None:
    harness.connect(classes=_classes(LARGE))
    variants = [{"resources": {"accelerators": 1, **more}} for more in ({"cpu": 8}, {})]
    assert _sizes(harness, _spec(1, run={"command": ["true"], "variants": variants}), 1)[0] == 1


def test_defaults_stay_within_what_is_lent(harness: CoreHarness) -> None:
    pool = Quantity(cpu=192_000, memory=2_000 * GIB, devices=8)
    policy = Lending(floor=Quantity(cpu=176_000))
    harness.connect(classes=(with_lent_ratios(_classes(LARGE)[0], policy, pool),))
    assert _sizes(harness, _spec(8)) == (12, 256, 400)


def test_defaults_stay_within_the_budget(harness: CoreHarness) -> None:
    rates = {"cpu.held_core_ms": Money("EUR", 1)}
    harness.core.router.prices = Prices(PriceList("p1", "EUR", 2, rates))
    harness.connect(classes=_classes(LARGE))
    assert _sizes(harness, _spec(1, budget={"per_hour": "8 EUR"}))[0] == 8
    assert _sizes(harness, _spec(1, budget={"per_hour": "2 EUR"}))[0] == 1


def test_task_that_waited_for_its_first_node_is_granted_its_sizes(harness: CoreHarness) -> None:
    harness.submit(_spec(2))
    harness.connect(classes=_classes(LARGE))
    (sent,) = harness.place("eu")
    assert present(sent.task.spec).resources.cpu == 16_000
    assert parse_grant(sent.grant).resources["cpu.held_core_ms"] == 16_000


@pytest.mark.parametrize(
    ("fabric", "network", "rdma", "advice"),
    [
        ("ib", "filtered", False, ["set `gang.rdma: true`"]),
        ("", "filtered", False, ["operator"]),
        ("ib", "filtered", True, []),
        ("ib", "host", False, []),
    ],
)
def test_gang_that_would_use_tcp_beside_infiniband_is_warned(
    harness: CoreHarness, fabric: str, network: str, rdma: bool, advice: list[str]
) -> None:
    (c,) = _classes(LARGE, LARGE)
    c = changed(c, tags={"infiniband": "true", "gang_network": network})
    harness.connect(classes=(changed(c, locations=(NodesAt(Location(fabric=fabric), 2),)),))
    warnings = _plan(harness, _spec(1, gang={"nodes": 2, "rdma": rdma, "shared": []})).warnings
    assert all(text in warning for text, warning in zip(advice, warnings, strict=True))


def test_plan_names_the_drivers_for_software_that_it_cannot_check(harness: CoreHarness) -> None:
    tags = {"device_runtime": "cuda", "cuda_major": "12"}
    harness.connect(classes=(changed(_classes(LARGE)[0], tags=tags),))
    run = {"command": ["true"], "python": ["torch"]}
    assert "up to cuda12 (in eu)" in _plan(harness, _spec(1, run=run)).sizes[-1]
    for spec in (_spec(1), _spec({}, run=run), _spec({"count": 1, "runtime": "cuda12"}, run=run)):
        assert "drivers" not in "".join(_plan(harness, spec).sizes)


@pytest.mark.parametrize("devices", [{"count": 1}, {}], ids=["whole", "share"])
def test_routing_adds_unified_memory_to_the_hosts(
    harness: CoreHarness, devices: dict[str, int]
) -> None:
    (c,) = _classes(("H100:1@120GiB", 20, 120))
    harness.connect(classes=(changed(c, tags={"unified_memory": "true"}),))
    accelerators = {**devices, "memory": "100GiB"}
    large = _spec(accelerators, {"memory": "21GiB"})
    plan = reply(harness.handle(PlanTask(correlation_id=8, spec=large)), Plan)
    assert "has unified memory" in plan.remedy
    router = harness.core.router
    assert not router.could_ever(router.classes.of(large, (), "p"), harness.clock.now())
    assert _plan(harness, _spec(accelerators, {"memory": "20GiB"})).chosen


@pytest.mark.parametrize("tags", [{}, {"build_layers": "false"}])
def test_plan_says_that_no_node_keeps_layers(harness: CoreHarness, tags: dict[str, str]) -> None:
    (c,) = _classes(LARGE)
    harness.connect(classes=(changed(c, tags=tags),))
    spec = _spec({"count": 1}, {})
    built = changed(spec, run=changed(spec.run, image="app", build=BuildSpec(script="make")))
    plan = reply(harness.handle(PlanTask(correlation_id=8, spec=built)), Plan)
    assert "cannot keep the layer of `run.build`" in plan.remedy
    assert _plan(harness, changed(built, run=changed(built.run, build=None, setup="make"))).chosen


@pytest.mark.parametrize("one_is_upgraded", [False, True])
def test_plan_leads_a_gang_to_settings_that_its_nodes_support(
    harness: CoreHarness, one_is_upgraded: bool
) -> None:
    (c,) = _classes(LARGE, LARGE)
    tags = {"gang_directories": "own"}
    upgraded = _classes(LARGE) if one_is_upgraded else ()
    upgraded = tuple(changed(each, tags={"gang_directories": "shared"}) for each in upgraded)
    harness.connect(classes=(changed(c, tags=tags), *upgraded))

    def remedy(spec: TaskSpec) -> str:
        request = PlanTask(correlation_id=9, spec=with_exact_directories(spec))
        return reply(harness.handle(request), Plan).remedy

    default = remedy(_spec(1, gang={"nodes": 2}))
    spec = _spec(1, gang={"nodes": 2, "shared": []})
    assert "`gang.shared: []`, and save to a volume" in default
    assert _plan(harness, with_exact_directories(spec)).chosen
