"""A task cannot get its run time for free through a credit or a long grace period."""

import pytest

from intertie.base.values import changed
from intertie.billing.pricing.prices import PriceList
from intertie.billing.pricing.skus import credits_of
from intertie.model.meters import DEVICE_METER
from intertie.model.money import Money
from intertie.model.spec import (
    CheckpointSpec,
    Gang,
    Priority,
    Resources,
    RunSpec,
    TaskSpec,
    Tolerance,
)
from intertie.model.states import Outcome
from intertie.model.units import HOUR_MS
from serverlib.model.agent_session import StartRun, StopRun
from serverlib.model.evidence import Evidence
from serverlib.model.federation_session import CancelRun, GrantRenewal, GrantRequest
from serverlib.runtime.effects import Tick
from tests.support.regional import Region, move_spec, sent
from tests.unit.billing.test_tariffs import GRANT

PRICES = PriceList(
    "p1",
    "EUR",
    2,
    {DEVICE_METER: Money("EUR", 1)},
    reclaim_credit_percent=100,
    hardware_credit_percent=100,
)


def credited_ms(region: Region) -> int:
    ends = region.records("run_end")
    quantity = sum(credit.quantity for end in ends for credit in credits_of(end, GRANT, PRICES))
    return -quantity * 1_000 // (GRANT.resources[DEVICE_METER] // GRANT.nodes)


def after(region: Region, seconds: int) -> list[object]:
    region.advance_ms(seconds * 1_000)
    return region.handle(Tick())


@pytest.mark.parametrize(
    ("evidence", "saved_ms", "credit_ms"),
    [
        ({"lost": "1"}, 0, 50_000),
        ({"lost": "1"}, 70_000, 30_000),
        ({"deadline": "1"}, 0, 50_000),
        ({"preempted": "SIGTERM", "stopped": "1"}, 0, 50_000),
        ({"lost": "1", "unkillable": "1"}, 0, 0),
        ({"oom": "node"}, 0, 0),
        ({"disk": "1"}, 0, 0),
    ],
)
def test_a_task_that_breaks_its_node_gets_at_most_half_back(
    connected: Region, evidence: dict[Evidence, str], saved_ms: int, credit_ms: int
) -> None:
    (start,) = sent(connected.assign(move_spec(), retries=0)[1], StartRun)
    connected.report_running("n1", start)
    connected.sample("n1", start, 1, ms=100_000, final=True)
    if saved_ms:
        connected.checkpoint("n1", start, step=1, at_ms=saved_ms)
    connected.renew()
    connected.advance_ms(1)  # The region had a lease when the run ended.
    connected.report_ended("n1", start, exit_code=None, boot_ms=100_000, evidence=evidence)
    assert credited_ms(connected) == credit_ms


def test_a_node_that_stays_unreachable_earns_half(connected: Region) -> None:
    (start,) = sent(connected.assign(move_spec(), retries=0)[1], StartRun)
    connected.report_running("n1", start)
    connected.sample("n1", start, 1, ms=4_000)
    connected.detach("n1")
    after(connected, 60)
    assert credited_ms(connected) == 2_000


def test_the_other_ranks_get_no_more_credit_than_the_one_that_failed(
    connected: Region, spec: TaskSpec
) -> None:
    connected.attach("n2")
    out = connected.assign(changed(spec, gang=Gang(nodes=2)), retries=0)[1]
    starts = {node: sent(out, StartRun, node)[0] for node in ("n1", "n2")}
    for node, start in starts.items():
        connected.report_running(node, start)
        connected.sample(node, start, 1, ms=2_000, final=True)
    for node, evidence in (("n1", {Evidence.OOM: "node"}), ("n2", {Evidence.STOPPED: "1"})):
        connected.report_ended(node, starts[node], exit_code=None, boot_ms=2_000, evidence=evidence)
    assert len(connected.records("run_end")) == 2
    assert credited_ms(connected) == 0


@pytest.mark.parametrize(("ran_ms", "credit_ms"), [(200_000, 600_000), (HOUR_MS, HOUR_MS)])
def test_an_eviction_is_credited_up_to_one_hour(
    connected: Region, spec: TaskSpec, ran_ms: int, credit_ms: int
) -> None:
    (start,) = sent(connected.assign(spec)[1], StartRun)
    connected.report_running("n1", start)
    for interval in (1, 2, 3):
        connected.sample("n1", start, interval, ms=ran_ms)
    cancel = CancelRun(task=start.task, epoch=start.token.epoch, reason="drain", evict=True)
    connected.from_federation(cancel)
    connected.report_ended("n1", start, exit_code=None, boot_ms=3 * ran_ms)
    assert connected.records("run_end")[0]["reclaimed_ms"] == 3 * ran_ms
    assert credited_ms(connected) == credit_ms


def preempt_own_run(region: Region, *, budget_ms: int = 0, timeout_ms: int = 0) -> StartRun:
    """Start a run with `write_time: 10m`, and preempt it with a task of a higher class."""
    spec = TaskSpec(
        run=RunSpec(command=("train",), timeout=timeout_ms),
        resources=Resources(cpu=4_000),
        checkpoint=CheckpointSpec(write_time=600_000),
        tolerance=Tolerance(interruptible=True),
        priority=Priority.OPPORTUNISTIC,
    )
    (start,) = sent(region.assign(spec, budget_ms=budget_ms)[1], StartRun)
    region.report_running("n1", start)
    (stop,) = sent(region.assign(changed(spec, priority=Priority.NORMAL))[1], StopRun)
    assert stop.notice_ms == 600_000
    return start


@pytest.mark.parametrize("limit", [{"budget_ms": 40_000}, {"timeout_ms": 30_000}])
def test_a_grace_period_ends_with_the_time_that_can_be_billed(
    connected: Region, limit: dict[str, int]
) -> None:
    preempt_own_run(connected, **limit)
    assert not sent(after(connected, 29), StopRun)
    (stop,) = sent(after(connected, 1), StopRun)
    assert (stop.outcome, stop.notice_ms) == (Outcome.PREEMPTED, 10_000)


def test_a_run_that_can_pay_keeps_its_grace_period(connected: Region) -> None:
    start = preempt_own_run(connected, budget_ms=40_000)
    (request,) = sent(after(connected, 15), GrantRequest)
    connected.from_federation(GrantRenewal(task=start.task, epoch=request.epoch, budget_ms=HOUR_MS))
    assert not sent(after(connected, 600), StopRun)
