"""A run that is withdrawn from a slow copy pays nothing, and one that has started stays."""

import pytest

from intertie.base.values import changed
from intertie.billing.pricing.prices import PriceList
from intertie.billing.pricing.skus import credits_of
from intertie.model.meters import DEVICE_METER
from intertie.model.money import Money
from intertie.model.run_conditions import ProgressStep, StagingProgress
from intertie.model.run_update import RunUpdate
from intertie.model.spec import BuildSpec, Tolerance
from intertie.model.states import RunState
from intertie.model.token import Epoch
from serverlib.model.agent_session import AgentRunUpdate, StartRun, StopRun
from serverlib.model.federation_session import CancelRun, RunClosed
from tests.support.regional import CAPABILITY, Region, gpu_spec, gpus, sent
from tests.unit.billing.test_tariffs import GRANT
from tests.unit.regional.runs.test_driver_mismatch import region_with
from tests.unit.regional.runs.test_free_time import credited_ms
from tests.unit.regional.runs.test_overhead import billed_s, end_unstarted, wait

COPYING = StagingProgress(ProgressStep.DOWNLOADING, "data[0]", 1, 10**9, 10**6)


def stage(region: Region, progress: StagingProgress, run: int = 1, build: str = "") -> StartRun:
    spec = gpu_spec(1)
    spec = changed(spec, run=changed(spec.run, build=BuildSpec(script=build) if build else None))
    (start,) = sent(region.assign(spec, epoch=Epoch(1, run))[1], StartRun)
    update = AgentRunUpdate(task=start.task, token=start.token, state=RunState.STAGING)
    region.from_node("n1", changed(update, progress=progress))
    return start


def withdraw(region: Region, start: StartRun) -> list[StopRun]:
    cancel = CancelRun(task=start.task, epoch=start.token.epoch, reason="slow", evict=True)
    return sent(region.from_federation(changed(cancel, if_queued=True, or_fetching=True)), StopRun)


def test_all_of_its_billed_time_is_credited_by_every_tariff() -> None:
    region = region_with("n1")
    start = stage(region, COPYING)
    wait(region, 900)
    assert withdraw(region, start)
    end_unstarted(region, start, stopped="1")
    assert billed_s(region) > 0
    assert credited_ms(region) == 840_000
    rates = {DEVICE_METER: Money("EUR", 1)}
    without_credits = PriceList("p1", "EUR", 2, rates)
    (credit,) = credits_of(region.records("run_end")[0], GRANT, without_credits)
    assert credit.sku.meter == DEVICE_METER


@pytest.mark.parametrize(("run", "build"), [(20, ""), (1, "make")])
def test_a_late_run_or_one_that_builds_gets_no_credit(run: int, build: str) -> None:
    region = region_with()
    node = changed(CAPABILITY, devices=gpus(1), sandbox_tags={"build_layers": "true"})
    region.attach("n1", capability=node)
    start = stage(region, COPYING, run, build)
    wait(region, 900)
    assert withdraw(region, start)
    end_unstarted(region, start, stopped="1")
    assert "abandoned_ms" not in region.records("run_end")[0]


@pytest.mark.parametrize("has_started", [True, False])
def test_a_run_that_is_past_its_copy_stays(has_started: bool) -> None:
    region = region_with("n1")
    start = stage(region, COPYING if has_started else StagingProgress(ProgressStep.BUILDING))
    if has_started:
        region.report_running("n1", start)
    assert not withdraw(region, start)


@pytest.mark.parametrize("nodes", [("n1",), ("n1", "n2")])
def test_a_retry_for_an_exit_code_tries_another_node(nodes: tuple[str, ...]) -> None:
    region = region_with(*nodes)
    spec = changed(gpu_spec(1), tolerance=Tolerance(retry_on_exit_codes=(42,)))
    task, out = region.assign(spec)
    first = region.run(task).node
    (start,) = sent(out, StartRun)
    region.report_running(first, start)
    (failure,) = sent(region.report_ended(first, start, exit_code=42), RunUpdate)[-1].failures
    assert failure.is_only_node == (len(nodes) == 1)  # The federation then prefers other regions.

    region.from_federation(RunClosed(task=task, token=start.token))
    out = region.assign(spec, task, epoch=Epoch(1, 2))[1]
    assert bool(sent(out, StartRun, first)) == (len(nodes) == 1)
    assert sent(out, StartRun)
