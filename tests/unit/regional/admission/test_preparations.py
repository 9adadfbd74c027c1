"""Preparations are free, their builds are limited, and they leave their runs alone."""

import pytest

from intertie.model.spec import PythonSpec, Resources, RunSpec, TaskSpec
from intertie.model.units import HOUR_MS
from regional.domain.moves import preparations
from serverlib.model.agent_session import CancelPreparation, PreparationUpdate, PrepareRun, StartRun
from serverlib.model.federation_session import PreparationEnded, StopPreparation
from tests.support.regional import Region, sent, task_name

SPEC = TaskSpec(
    run=RunSpec(command=("true",), python=PythonSpec(requirements=("x",))),
    resources=Resources(cpu=500, memory=1 << 20, disk=1 << 20),
)


def prepare(region: Region, task: str = "") -> StartRun:
    _, out = region.assign(SPEC, task, preparation=1)
    (request,) = sent(out, PrepareRun)
    return request.command


def test_builds_are_limited_for_each_project_and_hour(
    connected: Region, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(preparations, "BUILD_CPU_MS_PER_HOUR", 1_000)
    first, second = prepare(connected), prepare(connected)

    def report(command: StartRun, cpu_ms: int) -> list[object]:
        update = PreparationUpdate(task=command.task, token=command.token, build_cpu_ms=cpu_ms)
        return connected.from_node("n1", update)

    connected.advance_ms(600)
    assert not sent(report(first, 1 << 40) + report(second, 399), CancelPreparation)
    out = report(second, 400)
    assert sent(out, CancelPreparation)
    assert sent(out, PreparationEnded)[0].is_build_limited
    assert not connected.facts

    assert prepare(connected).execution.python is None
    assert prepare(connected, task_name(99).replace("vision", "other")).execution.python
    connected.base_ms += HOUR_MS
    assert prepare(connected).execution.python


def test_a_stopped_preparation_does_not_cancel_its_run(connected: Region) -> None:
    command = prepare(connected)
    stop = StopPreparation(task=command.task, epoch=command.token.epoch, number=1)
    assert sent(connected.from_federation(stop), CancelPreparation)
    assert not sent(connected.assign(SPEC, command.task, preparation=1)[1], PrepareRun)
    (start,) = sent(connected.assign(SPEC, command.task)[1], StartRun)
    assert (start.run, start.is_preparation) == (command.run, False)
    assert start.token != command.token
