"""A replica serves during its notice, and the owner's deadline holds."""

from collections.abc import Callable

import pytest

from intertie.base.values import changed
from intertie.model.lending import Lending, Quantity
from intertie.model.spec import Kind, ServiceSpec
from intertie.model.states import Outcome
from intertie.model.token import Epoch
from regional.domain.events import CreateNative, CreateReclaim, ReturnReclaim
from regional.domain.serving import EXIT_MS, takes_requests
from serverlib.model.agent_session import ScheduleStop, StartRun, StopRun
from serverlib.model.federation_session import CancelRun, StartMove
from serverlib.model.pilots import PilotStatus
from serverlib.runtime.effects import Tick
from tests.support.regional import (
    CAPABILITY,
    SITE,
    TIMING,
    Region,
    gpu_spec,
    gpus,
    new_region,
    sent,
    task_name,
)

REPLICA = task_name(1)
NOTICE_MS = Lending().notice


@pytest.fixture
def pool() -> Region:
    region = new_region()
    region.restart(site=changed(SITE, lending=Lending(revision=1)))
    region.connect_federation(600_000)
    tags = {"services": "true", "task_network": "filtered"}
    region.attach(capability=changed(CAPABILITY, devices=gpus(1), sandbox_tags=tags))
    spec = changed(gpu_spec(1), kind=Kind.SERVICE, service=ServiceSpec())
    (start,) = sent(region.assign(spec, REPLICA)[1], StartRun)
    region.report_running("n1", start)
    return region


def reclaim(pool: Region, within_ms: int = NOTICE_MS, *, immediate: bool = False) -> list[object]:
    event = CreateReclaim(
        correlation_id=1,
        name="reclaims/1",
        quantity=Quantity(devices=1),
        deadline_ms=within_ms + TIMING.kill_ms,
        for_ms=0,
        reason="ours",
        immediate=immediate,
        request_id="r",
        request_digest="d",
    )
    return pool.handle(event)


def give_back(pool: Region) -> list[object]:
    event = ReturnReclaim(correlation_id=2, name="reclaims/1", request_id="g", request_digest="d")
    return pool.handle(event)


def submit_native(pool: Region) -> list[object]:
    event = CreateNative(
        correlation_id=3,
        task=task_name(2),
        spec=gpu_spec(1),
        principal="op",
        request_id="n",
        request_digest="d",
    )
    return pool.handle(event)


def shut_down(pool: Region) -> list[object]:
    return pool.from_node("n1", PilotStatus(leaving="it is shutting down", notice_ms=600_000))


def drain(pool: Region) -> list[object]:
    cancel = CancelRun(task=REPLICA, epoch=Epoch(1, 1), reason="", evict=True, prepare_ms=NOTICE_MS)
    return pool.from_federation(cancel)


def preempt_during_a_withdrawn_reclaim(pool: Region) -> list[object]:
    return reclaim(pool, 10 * NOTICE_MS) + submit_native(pool) + give_back(pool)


def wait(pool: Region, ms: int) -> list[object]:
    pool.advance_ms(ms)
    return pool.handle(Tick())


@pytest.mark.parametrize(
    "cause", [reclaim, submit_native, shut_down, drain, preempt_during_a_withdrawn_reclaim]
)
def test_a_replica_serves_until_one_grace_period_is_left(
    pool: Region, cause: Callable[[Region], list[object]]
) -> None:
    on_node = sent(cause(pool), ScheduleStop)[-1]
    assert (on_node.delay_ms, on_node.notice_ms) == (NOTICE_MS - EXIT_MS, EXIT_MS)
    wait(pool, NOTICE_MS - TIMING.notice_ms - 1)
    assert takes_requests(pool.run(REPLICA))
    assert [stop.notice_ms for stop in sent(wait(pool, 2), StopRun)] == [TIMING.notice_ms]


def test_a_replaced_replica_stops_as_reclaimed(pool: Region) -> None:
    reclaim(pool)
    wait(pool, 5_000)
    (stop,) = sent(pool.from_federation(StartMove(task=REPLICA, epoch=Epoch(1, 1))), StopRun)
    assert (stop.outcome, stop.notice_ms) == (Outcome.RECLAIMED, NOTICE_MS - 5_000)


def test_an_immediate_reclaim_does_not_wait(pool: Region) -> None:
    assert sent(reclaim(pool, immediate=True), StopRun)


def test_a_replica_stays_if_the_reclaim_is_given_back(pool: Region) -> None:
    reclaim(pool)
    assert sent(give_back(pool), ScheduleStop)[-1].is_withdrawn
    assert not sent(wait(pool, NOTICE_MS), StopRun)
