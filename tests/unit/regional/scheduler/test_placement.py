"""Node selection and queue order, tested through the core."""

from typing import Any

import pytest

from intertie.base.values import changed
from intertie.model.pool import NodeCapability
from intertie.model.spec import Accelerators, Priority, Resources, RunSpec, TaskSpec, Variant, When
from intertie.model.states import RunState
from regional.domain.effects import ToNode
from regional.domain.events import CreateNative
from regional.domain.placement.placer import Placer
from serverlib.model.agent_session import StartRun
from serverlib.runtime.effects import Tick
from tests.support.configs import region_site
from tests.support.regional import (
    Region,
    gpus,
    move_spec,
    sent,
)

GIB = 1 << 30
SMALL = NodeCapability(cpu=2_000, memory=4 * GIB, disk=64 * GIB, architecture="x86_64")


def _cpu(cores: float, **changes: object) -> TaskSpec:
    resources = Resources(cpu=int(cores * 1000), memory=GIB, disk=GIB)
    return TaskSpec(run=RunSpec(command=("x",)), resources=resources, **changes)  # type: ignore[arg-type] # fields of a spec


def _devices(count: int) -> TaskSpec:
    resources = Resources(cpu=100, memory=GIB, disk=GIB, accelerators=Accelerators(count=count))
    return TaskSpec(run=RunSpec(command=("x",)), resources=resources)


def test_run_goes_to_the_fullest_node_that_fits(region: Region) -> None:
    region.connect_federation()
    region.attach("large")
    region.attach("small", capability=SMALL)
    _, out = region.assign(_cpu(1))
    assert [e.node for e in out if isinstance(e, ToNode)] == ["small"]
    _, out = region.assign(_cpu(3))
    assert len(sent(out, StartRun, "large")) == 1


def test_devices_are_given_whole_and_never_twice(region: Region) -> None:
    region.connect_federation()
    region.attach("n1", capability=changed(SMALL, devices=gpus(4)))
    taken: list[int] = []
    for _ in range(2):
        _, out = region.assign(_devices(2))
        (start,) = sent(out, StartRun)
        assert len(start.devices) == 2
        taken += start.devices
    assert sorted(taken) == [0, 1, 2, 3]
    _, out = region.assign(_devices(1))
    assert sent(out, StartRun) == []


def test_run_goes_only_to_a_node_that_meets_its_requirements(region: Region) -> None:
    region.connect_federation()
    nvlinked = tuple(changed(device, link="nvlink") for device in gpus(2))
    region.attach("bus", capability=changed(SMALL, devices=gpus(2)))
    region.attach("linked", capability=changed(SMALL, devices=nvlinked))
    _, out = region.assign(changed(_devices(1), requires=("interconnect>=nvlink",)))
    assert len(sent(out, StartRun, "linked")) == 1
    _, out = region.assign(changed(_devices(1), requires=("interconnect>=nvswitch",)))
    assert sent(out, StartRun) == []


def test_unreliable_node_gets_no_long_runs(region: Region) -> None:
    region.attach("n1", capability=SMALL)
    region.stay_connected(hours=72)
    region.connect_federation()
    for _ in range(3):
        region.attach("n1", capability=SMALL)
        region.detach("n1")
        region.advance_ms(60_000)
        region.handle(Tick())
    region.attach("n1", capability=SMALL)
    _, out = region.assign(_cpu(1, requires=("long_run",)))
    assert sent(out, StartRun) == []


def test_unhealthy_device_is_not_allocated(region: Region) -> None:
    region.connect_federation()
    devices = gpus(2)
    mixed = (changed(devices[0], healthy=False), devices[1])
    region.attach("n1", capability=changed(SMALL, devices=mixed))
    _, out = region.assign(_devices(1))
    (start,) = sent(out, StartRun)
    assert start.devices == (1,)


def test_a_node_without_devices_is_preferred_for_work_without_them(region: Region) -> None:
    region.connect_federation()
    region.attach("gpu", capability=changed(SMALL, devices=gpus(1)))
    region.attach("plain", capability=SMALL)
    _, out = region.assign(_cpu(1))
    assert len(sent(out, StartRun, "plain")) == 1


def test_excluded_node_is_not_chosen_even_if_it_is_the_only_one(
    connected: Region, spec: TaskSpec
) -> None:
    task, out = connected.assign(spec, excluded=("n1",))
    assert sent(out, StartRun) == []
    assert connected.run(task).state is RunState.QUEUED
    assert len(sent(connected.attach("n2"), StartRun, "n2")) == 1


def test_native_work_is_placed_before_guests_that_came_first(region: Region) -> None:
    region.connect_federation()
    guest, _ = region.assign(_cpu(4))
    native = "projects/eu/tasks/03-01890000-0000-7000-8000-00000000ffff"
    region.handle(
        CreateNative(
            correlation_id=1,
            task=native,
            spec=_cpu(4),
            principal="op-1",
            request_id="r",
            request_digest="d",
        )
    )
    (start,) = sent(region.attach("n1"), StartRun)
    assert start.task == native
    assert region.run(guest).state is RunState.QUEUED


def test_class_is_served_in_arrival_order(region: Region) -> None:
    region.connect_federation()
    names = []
    for _ in range(3):
        names.append(region.assign(_cpu(2))[0])
        region.advance_ms(1)
    starts = sent(region.attach("n1"), StartRun)
    assert [s.task for s in starts] == names[:2]


def test_a_guaranteed_run_passes_normal_ones(region: Region) -> None:
    region.connect_federation()
    region.assign(_cpu(4))
    region.advance_ms(5)
    urgent, _ = region.assign(_cpu(4, priority=Priority.GUARANTEED))
    starts = sent(region.attach("n1"), StartRun)
    assert [s.task for s in starts] == [urgent]


def test_a_small_run_passes_a_blocked_one_that_does_not_need_its_resources(region: Region) -> None:
    region.connect_federation()
    region.attach("n1")
    region.assign(_cpu(2))
    large, out = region.assign(_cpu(3))
    assert sent(out, StartRun) == []
    small, out = region.assign(_cpu(1))
    assert [s.task for s in sent(out, StartRun)] == [small]
    assert region.run(large).state is RunState.QUEUED


def test_a_variant_runs_only_where_its_software_is(region: Region) -> None:
    region.connect_federation()
    variant = Variant(when=When(software=("cuda>=12",)), command=("y",))
    run = RunSpec(command=("x",), variants=(variant,))
    task, out = region.assign(TaskSpec(run=run), variant=0)
    region.attach("old", capability=changed(SMALL, software={"cuda": "11.8"}))
    assert region.run(task).state is RunState.QUEUED
    out = region.attach("new", capability=changed(SMALL, software={"cuda": "12.4"}))
    (start,) = sent(out, StartRun, "new")
    assert start.execution.command == ("y",)


def test_a_move_run_is_placed_only_under_a_lease(region: Region) -> None:
    region.connect_federation(lease_ms=0)
    region.attach("n1")
    _, out = region.assign(move_spec())
    assert sent(out, StartRun) == []
    (start,) = sent(region.renew(), StartRun)
    assert start.is_move
    assert start.lease_ms == 6_000


def test_resources_are_freed_when_a_run_ends(connected: Region) -> None:
    _, out = connected.assign(_cpu(4))
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    waiting, out = connected.assign(_cpu(4))
    assert sent(out, StartRun) == []
    out = connected.report_ended("n1", start)
    assert [s.task for s in sent(out, StartRun)] == [waiting]


def test_blocked_class_is_checked_once_per_pass(
    region: Region, monkeypatch: pytest.MonkeyPatch
) -> None:
    region.connect_federation()
    region.attach("n1")
    for _ in range(90):
        region.assign(_cpu(4))
    calls: list[int] = []

    find = Placer.find

    def counting_find(*arguments: Any, **options: Any) -> object:
        calls.append(1)
        return find(*arguments, **options)

    monkeypatch.setattr(Placer, "find", counting_find)
    region.assign(_cpu(3))
    assert len(calls) <= 2 * 2  # Two classes, without and with the reserved node.


@pytest.mark.parametrize("settings", [(), ('declared_tags.sovereign="true"',)])
def test_declared_tag_applies_to_every_node(region: Region, settings: tuple[str, ...]) -> None:
    region.restart(site=region_site(*settings))
    region.connect_federation()
    region.attach("n1")
    _, out = region.assign(_cpu(1, requires=("sovereign",)))
    assert bool(sent(out, StartRun)) is bool(settings)
