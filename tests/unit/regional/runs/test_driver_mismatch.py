"""A driver mismatch is reported to the federation, and only its devices are credited."""

import pytest

from intertie.base.values import changed
from intertie.billing.pricing.prices import PriceList
from intertie.billing.pricing.skus import credits_of
from intertie.model.meters import DEVICE_METER
from intertie.model.money import Money
from intertie.model.run_update import RunUpdate
from intertie.model.spec import Gang
from intertie.model.states import FailureClass
from intertie.model.token import Epoch
from serverlib.model.agent_session import StartRun
from serverlib.model.evidence import Evidence
from serverlib.rules.failure.recovery import with_runtime
from tests.support.regional import CAPABILITY, Region, gpu_spec, gpus, new_region, sent
from tests.unit.billing.test_tariffs import GRANT
from tests.unit.regional.runs.test_free_time import credited_ms
from tests.unit.regional.runs.test_overhead import billed_s, end_unstarted, wait

MISMATCH = {"driver": "too old", "runtime": "cuda13"}


def region_with(*nodes: str) -> Region:
    region = new_region()
    region.connect_federation()
    for node in nodes:
        region.attach(node, capability=changed(CAPABILITY, devices=gpus(1)), machine=node)
    return region


@pytest.mark.parametrize(("staging_s", "credit_s"), [(100, 40), (700, 600)])
def test_the_devices_are_credited_up_to_a_limit(staging_s: int, credit_s: int) -> None:
    region = region_with("n1")
    (start,) = sent(region.assign(gpu_spec(1))[1], StartRun)
    wait(region, staging_s)
    (failure,) = sent(end_unstarted(region, start, **MISMATCH), RunUpdate)[-1].failures
    assert (failure.failure_class, failure.runtime) == (FailureClass.DRIVER, "cuda13")
    assert not failure.is_node_fault
    assert credited_ms(region) == credit_s * 1_000
    assert billed_s(region) > 0
    rates = dict.fromkeys((DEVICE_METER, "cpu.held_core_ms"), Money("EUR", 1))
    found = credits_of(region.records("run_end")[0], GRANT, PriceList("p1", "EUR", 2, rates))
    assert {credit.sku.meter for credit in found} == {DEVICE_METER}


@pytest.mark.parametrize(("runtime", "credit_ms"), [("", 9_000), ("cuda", 0)])
def test_a_late_run_is_credited_only_for_the_first_mismatch(runtime: str, credit_ms: int) -> None:
    region = region_with("n1")
    spec = with_runtime(gpu_spec(1), 0, runtime)
    (start,) = sent(region.assign(spec, epoch=Epoch(1, 4))[1], StartRun)
    wait(region, 10)
    end_unstarted(region, start, **MISMATCH)
    assert credited_ms(region) == credit_ms


def test_all_ranks_of_a_gang_are_credited() -> None:
    region = region_with("n1", "n2")
    out = region.assign(changed(gpu_spec(1), gang=Gang(nodes=2)))[1]
    wait(region, 70, ("n1", "n2"))
    end_unstarted(region, sent(out, StartRun, "n1")[0], **MISMATCH)
    other = sent(out, StartRun, "n2")[0]
    region.report_ended("n2", other, exit_code=None, boot_ms=0, evidence={Evidence.STOPPED: "1"})
    assert credited_ms(region) == 20_000


def test_a_run_that_has_started_is_not_credited() -> None:
    region = region_with("n1")
    (start,) = sent(region.assign(gpu_spec(1))[1], StartRun)
    wait(region, 70)
    region.report_running("n1", start)
    region.report_ended("n1", start, exit_code=1, evidence=MISMATCH)
    assert credited_ms(region) == 0


@pytest.mark.parametrize("runtime", ["", "cuda", "any"])
def test_only_any_skips_the_check(runtime: str) -> None:
    (start,) = sent(region_with("n1").assign(with_runtime(gpu_spec(1), 0, runtime))[1], StartRun)
    assert start.skips_driver_check == (runtime == "any")
