"""What a region forecasts, and what its summary reports."""

import pytest

from intertie.base.values import changed
from intertie.model.forecast import Forecast, Pressure
from intertie.model.pool import Summary
from intertie.model.spec import Resources, RunSpec, TaskSpec
from regional.domain.events import CreateNative
from serverlib.model.agent_session import StartRun
from serverlib.runtime.effects import Tick
from tests.support.regional import CAPABILITY, TIMING, Region, present, sent, task_name

FAST = changed(TIMING, forecast_step_ms=4_000)
CORES = CAPABILITY.cpu / 1000


def cores(count: float) -> TaskSpec:
    return TaskSpec(run=RunSpec(command=("true",)), resources=Resources(cpu=round(count * 1000)))


def wait(region: Region, seconds: int) -> Summary:
    out: list[object] = []
    for _ in range(seconds):
        region.advance_ms(1_000)
        out += [*region.renew(), *region.heartbeat(), *region.handle(Tick())]
    return sent(out, Summary)[-1]


def native(region: Region, number: int, spec: TaskSpec) -> list[StartRun]:
    request = CreateNative(
        correlation_id=1,
        task=task_name(1_000 + number),
        spec=spec,
        principal="op",
        request_id=str(number),
        request_digest="d",
    )
    return sent(region.handle(request), StartRun)


def forecasts(region: Region) -> dict[str, Forecast]:
    return {forecast.name: forecast for forecast in region.core.forecasts.describe()}


@pytest.fixture
def pool(region: Region) -> Region:
    region.restart(timing=FAST)
    region.connect_federation()
    region.attach()
    return region


def test_queued_demand_counts_as_load_and_history_survives_a_restart(pool: Region) -> None:
    for _ in range(2):
        pool.assign(cores(CORES))
    assert wait(pool, 12).cpu_pressure == Pressure(), "there is too little history"
    summary, before = wait(pool, 30), forecasts(pool)
    assert (summary.cpu_pressure, summary.device_pressure) == (Pressure(1.0, 0.0), Pressure())
    assert present(before["pool/cores"].quantiles).median == pytest.approx(2 * CORES)
    assert present(before["owner/cores"].quantiles).high == 0
    (node,) = pool.core.forecasts.describe_nodes()
    assert node.name == "node/n1"
    assert present(node.quantiles).median == 0, "allocations are known, so they are not forecast"

    pool.restart(timing=FAST)
    assert forecasts(pool)["pool/cores"].quantiles == before["pool/cores"].quantiles
    pool.restart()
    assert not forecasts(pool), "steps of another length are not reused"


@pytest.mark.parametrize(("share", "is_at_risk"), [(1.0, True), (0.25, False)])
def test_only_bursts_of_the_owner_beyond_idle_capacity_are_a_risk(
    pool: Region, share: float, is_at_risk: bool
) -> None:
    for number in range(10):
        (start,) = native(pool, number, cores(share * CORES))
        pool.report_running("n1", start)
        wait(pool, 2)
        pool.report_ended("n1", start)
        summary = wait(pool, 2)
    assert (summary.cpu_pressure.reclaim_risk > 0.5) == is_at_risk
    assert summary.cpu_pressure.saturation == 0


def test_a_native_run_that_fits_no_node_is_no_risk(pool: Region) -> None:
    assert not native(pool, 1, cores(2 * CORES))
    assert wait(pool, 40).cpu_pressure == Pressure()
