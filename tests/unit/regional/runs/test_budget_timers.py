"""When a region requests a grant renewal, and when it stops a run for its budget or deadline."""

import pytest

from intertie.base.values import changed
from intertie.model.spec import CheckpointSpec, TaskSpec
from serverlib.model.agent_session import StartRun, StopRun
from serverlib.model.federation_session import GrantRenewal, GrantRequest
from serverlib.runtime.effects import Tick
from tests.support.regional import Region, sent


def after(region: Region, ms: int) -> list[object]:
    region.advance_ms(ms)
    return region.handle(Tick())


@pytest.mark.parametrize(
    ("budget_ms", "write_ms", "sigterm_ms", "grace_ms"),
    [(60_000, 0, 50_000, 10_000), (60_000, 25_000, 35_000, 25_000), (8_000, 0, 4_000, 10_000)],
)
def test_sigterm_comes_a_grace_period_early_and_an_outage_in_staging_is_free(
    connected: Region, spec: TaskSpec, budget_ms: int, write_ms: int, sigterm_ms: int, grace_ms: int
) -> None:
    spec = changed(spec, checkpoint=CheckpointSpec(write_time=write_ms))
    (start,) = sent(connected.assign(spec, budget_ms=budget_ms)[1], StartRun)
    after(connected, 100_000)
    connected.report_running("n1", start)
    assert not sent(after(connected, sigterm_ms - 1), StopRun)
    (stop,) = sent(after(connected, 1), StopRun)
    assert stop.notice_ms == grace_ms


def test_a_renewal_postpones_the_stop_also_across_a_restart(
    connected: Region, spec: TaskSpec
) -> None:
    (start,) = sent(connected.assign(spec, budget_ms=30_000)[1], StartRun)
    connected.report_running("n1", start)
    (request,) = sent(after(connected, 10_000), GrantRequest)
    connected.from_federation(
        GrantRenewal(task=request.task, epoch=request.epoch, budget_ms=90_000)
    )
    connected.restart()
    connected.attach("n1", runs=[start])
    assert not sent(after(connected, 69_999), StopRun)
    assert sent(after(connected, 1), StopRun)


@pytest.mark.heavy
def test_a_run_without_a_budget_is_metered_for_a_month_without_the_federation(
    connected: Region, spec: TaskSpec
) -> None:
    task, out = connected.assign(spec)
    (start,) = sent(out, StartRun)
    connected.report_running("n1", start)
    connected.restart()
    connected.attach("n1", runs=[start])
    for hour in range(1, 721):
        connected.sample("n1", start, hour, ms=3_600_000)
    assert connected.run(task).stop is None
    assert connected.run(task).billing.billed["cpu.held_core_ms"] == 720 * 3_600_000


@pytest.mark.parametrize("starts", [False, True])
def test_slow_staging_does_not_extend_a_deadline(
    connected: Region, spec: TaskSpec, starts: bool
) -> None:
    (start,) = sent(connected.assign(spec, deadline_ms=60_000)[1], StartRun)
    after(connected, 50_000)
    if starts:
        connected.report_running("n1", start)
    (stop,) = sent(after(connected, 10_000), StopRun)
    assert "deadline" in stop.reason
