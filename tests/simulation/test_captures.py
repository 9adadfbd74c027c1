"""Captures go through the plug-in, summary, routing, placement, task environment and price."""

import json
from collections.abc import Callable
from decimal import Decimal
from pathlib import Path

import pytest

from bench.datasets import DATA
from edge_agent.drivers.devices import format_variables
from intertie.billing.metering.grant import parse_grant
from intertie.billing.pricing import rating, skus
from intertie.billing.pricing.prices import PriceList
from intertie.formats.specfile import spec_from_dict
from intertie.model.money import Money
from intertie.model.pool import WHOLE
from intertie.model.spec import TaskSpec
from intertie.model.task import Task
from intertie.rules.capability.devices import data_sheet
from serverlib.model.agent_session import StartRun
from tests.simulation.single_region import SingleRegion
from tests.support.captures import ReplayedMachine, gpu_xml
from tests.support.datasets import data_file

Start = Callable[..., StartRun | None]
CAPTURES = "accelerators/captures"
VENDORS = ("nvidia", "ascend", "cambricon", "amd")
PATTERNS = ("doctor/*", *(f"{v}/*" for v in VENDORS), *(f"inventories/{v}_*" for v in VENDORS))
NAMES = sorted(f"{p.parent.name}/{p.name}" for at in PATTERNS for p in (DATA / CAPTURES).glob(at))
VARIABLES = {
    "nvidia": "CUDA_VISIBLE_DEVICES",
    "huawei": "ASCEND_RT_VISIBLE_DEVICES",
    "cambricon": "MLU_VISIBLE_DEVICES",
    "amd": "HIP_VISIBLE_DEVICES",
}
RATES = {"cu.held_ms": "0.0036", "accelerator.held_device_ms": "3.60"}
PRICES = PriceList("prices-1", "EUR", 6, {m: Money.parse("EUR", r) for m, r in RATES.items()})
UNRATED = {"Ascend 310", "Ascend 310B4", "Ascend xxx", "Graphics Device", "NVIDIA Z9"}
"""Models without a published memory bandwidth, and names that identify no model."""


@pytest.fixture
def world() -> SingleRegion:
    return SingleRegion(PRICES)


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ReplayedMachine:
    return ReplayedMachine(tmp_path, monkeypatch)


@pytest.fixture
def start(
    machine: ReplayedMachine, world: SingleRegion, submit: Callable[[TaskSpec], Task]
) -> Start:
    """A function that submits a task with some resources, and returns its run on the machine."""

    def start(**resources: object) -> StartRun | None:
        node = world.nodes["n1"]
        if not node.capability.devices:
            node.capability = machine.capability()
            world.attach(node)
            world.run(2_000)
        task = submit(spec_from_dict({"run": {"command": ["true"]}, "resources": resources}))
        world.run(2_000)
        return node.runs.get(str(task.name))

    return start


def euros(world: SingleRegion, meter: str) -> Decimal:
    """Rate the only run's usage of one meter."""
    (grant,) = (row for (kind, _), row in world.federation_rows.items() if kind == "grant")
    assert isinstance(grant, bytes)
    (record,) = (each for each in world.records("usage") if each["meter"] == meter)
    price = skus.sku_of(record, parse_grant(grant), PRICES).price
    return rating.cost(rating.pricing_quantity(meter, int(str(record["quantity"]))), price)


def check_whole_way(machine: ReplayedMachine, world: SingleRegion, start: Start) -> None:
    node = machine.capability()
    assert node.devices
    assert len(machine.samples()) == len(node.devices)
    healthy = [device for device in node.devices if device.healthy]
    assert len(node.problems) == len(node.devices) - len(healthy), node.problems
    if not healthy:
        assert start(accelerators=1) is None
        return
    first = healthy[0]
    count = 1 if first.partition else sum(each.model == first.model for each in healthy)
    request: dict[str, object] = {"count": count}
    if first.partition:
        request = {"fraction": first.partition / WHOLE, "isolation": "hw"}
    elif first.memory:
        request["memory"] = f"{round(first.memory / 2**30)}GiB"

    run = start(accelerators=request | {"vendor": [first.vendor]})

    assert run is not None
    variables = machine.discover().variables(run.devices, sandboxed=True)
    assert variables[VARIABLES[first.vendor]] == ",".join(map(str, range(count)))
    assert "fp32" in format_variables(run, {d.index: d for d in healthy})["INTERTIE_FORMATS"]
    world.end("n1", run.task, exit_code=0, ran_ms=1_000)
    usage = {each["meter"]: int(str(each["quantity"])) for each in world.records("usage")}
    device_ms = count * (first.partition or WHOLE)
    assert usage["accelerator.held_device_ms"] == device_ms
    # One second costs 0.001 EUR for each device, and 0.000001 EUR for each compute unit.
    assert round(euros(world, "accelerator.held_device_ms"), 8) == Decimal(device_ms) / 10**6
    if sheet := data_sheet(first.vendor, first.model):
        assert usage["cu.held_ms"] == pytest.approx(sheet.tflops * device_ms, rel=0.05)
        expected = sheet.tflops * device_ms / 10**9
        assert float(euros(world, "cu.held_ms")) == pytest.approx(expected, rel=0.05)
    else:
        assert first.model in UNRATED
        assert "cu.held_ms" not in usage


@pytest.mark.parametrize("name", NAMES or ["nvidia/h100.xml"])
def test_published_capture(
    name: str, machine: ReplayedMachine, world: SingleRegion, start: Start
) -> None:
    machine.load(data_file(f"{CAPTURES}/{name}").read_text())
    check_whole_way(machine, world, start)


@pytest.mark.parametrize(
    "devices",
    [
        [("nvidia", "NVIDIA H100 80GB HBM3", 81_559, "9.0")] * 2,
        [("nvidia", "NVIDIA GB10", 0, "12.1")],
        [("nvidia", "NVIDIA Z9", 30_001, "N/A"), ("nvidia", "Tesla T4", 15_360, "7.5")],
        [("ascend", "310P3", 44_200, ""), ("ascend", "310P3", 43_700, "")],
        [("amd", "Radeon RX 7900 XTX", 24_560, "gfx1100")],
    ],
    ids=lambda devices: str(devices[0][1]),
)
def test_own_machine(
    devices: list[tuple[object, ...]], machine: ReplayedMachine, world: SingleRegion, start: Start
) -> None:
    keys = ("manufacturer", "name", "memory", "compute_capability")
    machine.load(json.dumps([dict(zip(keys, device, strict=True)) for device in devices]))
    check_whole_way(machine, world, start)


def test_unified_memory_is_one_budget(
    machine: ReplayedMachine, world: SingleRegion, start: Start
) -> None:
    machine.nvidia(gpu_xml(0, "NVIDIA GB10", "N/A"))
    assert start(accelerators={"count": 1, "memory": "100GiB"})
    assert start(memory="8GiB")
    assert not start(memory="8GiB")


def test_default_memory_fits_beside_unified_memory(machine: ReplayedMachine, start: Start) -> None:
    machine.nvidia(gpu_xml(0, "NVIDIA GB10", "N/A"))
    assert start(accelerators={"count": 1, "memory": "115GiB"})


def test_gpu_with_unified_memory_waits_for_tasks_that_hold_it(
    machine: ReplayedMachine, world: SingleRegion, start: Start
) -> None:
    machine.nvidia(gpu_xml(0, "NVIDIA GB10", "N/A"))
    holder = start(memory="100GiB")
    assert holder
    assert not start(accelerators=1, memory="1GiB")
    world.end("n1", holder.task, exit_code=0)
    world.run(10_000)
    assert [run.devices for run in world.nodes["n1"].runs.values()] == [(0,)]
