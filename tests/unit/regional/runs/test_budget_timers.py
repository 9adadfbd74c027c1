"""When a region asks for a renewal, and when it stops a run for its budget or deadline."""

import pytest

from intertie.model.agent_session import StartRun, StopRun
from intertie.model.federation_session import GrantRenewal, GrantRequest
from intertie.model.spec import CheckpointSpec, TaskSpec
from intertie.runtime.effects import Tick
from intertie.values import changed
from tests.unit.regional.conftest import Ask, Region


def after(region: Region, ms: int) -> list[object]:
    region.pass_ms(ms)
    return region.do(Tick())


@pytest.mark.parametrize(
    ("budget_ms", "write_ms", "sigterm_ms", "grace_ms"),
    [(60_000, 0, 50_000, 10_000), (60_000, 25_000, 35_000, 25_000), (8_000, 0, 4_000, 10_000)],
)
def test_sigterm_comes_a_grace_period_early_and_staging_is_free(
    linked: Region, spec: TaskSpec, budget_ms: int, write_ms: int, sigterm_ms: int, grace_ms: int
) -> None:
    spec = changed(spec, checkpoint=CheckpointSpec(write_time=write_ms))
    (order,) = Ask.sent(linked.assign(spec, budget_ms=budget_ms)[1], StartRun)
    after(linked, 100_000)
    linked.runs_on("n1", order)
    assert not Ask.sent(after(linked, sigterm_ms - 1), StopRun)
    (stop,) = Ask.sent(after(linked, 1), StopRun)
    assert stop.notice_ms == grace_ms


def test_a_renewal_postpones_the_stop_also_across_a_restart(linked: Region, spec: TaskSpec) -> None:
    (order,) = Ask.sent(linked.assign(spec, budget_ms=30_000)[1], StartRun)
    linked.runs_on("n1", order)
    (request,) = Ask.sent(after(linked, 10_000), GrantRequest)
    linked.said(GrantRenewal(task=request.task, epoch=request.epoch, budget_ms=90_000))
    linked.restart()
    linked.attach("n1", runs=[order])
    assert not Ask.sent(after(linked, 69_999), StopRun)
    assert Ask.sent(after(linked, 1), StopRun)


def test_a_run_without_a_budget_is_metered_for_a_month_without_the_federation(
    linked: Region, spec: TaskSpec
) -> None:
    task, out = linked.assign(spec)
    (order,) = Ask.sent(out, StartRun)
    linked.runs_on("n1", order)
    linked.restart()
    linked.attach("n1", runs=[order])
    for hour in range(1, 721):
        linked.sample("n1", order, hour, ms=3_600_000)
    assert linked.run(task).stop is None
    assert linked.run(task).billing.billed["cpu.held_core_ms"] == 720 * 3_600_000


@pytest.mark.parametrize("starts", [False, True])
def test_slow_staging_does_not_extend_a_deadline(
    linked: Region, spec: TaskSpec, starts: bool
) -> None:
    (order,) = Ask.sent(linked.assign(spec, deadline_ms=60_000)[1], StartRun)
    after(linked, 50_000)
    if starts:
        linked.runs_on("n1", order)
    (stop,) = Ask.sent(after(linked, 10_000), StopRun)
    assert "deadline" in stop.reason
