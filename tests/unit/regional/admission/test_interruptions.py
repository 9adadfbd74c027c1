"""A task's interruption settings decide which guest is stopped first, and with how much notice."""

from itertools import count
from typing import Any

from intertie.base.values import changed
from intertie.model.lending import Lending, Quantity
from intertie.model.pool import Summary
from intertie.model.spec import CheckpointSpec, TaskSpec, Tolerance
from regional.domain.events import CreateReclaim, EvictRun, SetLending
from serverlib.model.agent_session import StartRun, StopRun
from serverlib.model.federation_session import AssignAck, CancelRun
from serverlib.runtime.effects import Tick
from tests.support.regional import (
    Region,
    present,
    sent,
)

NUMBERS = count(1)
SLOW_CHECKPOINT = CheckpointSpec(interval=300_000, write_time=90_000, size=1 << 30)


def lend(region: Region, **policy: Any) -> list[object]:
    event = SetLending(
        correlation_id=1,
        policy=Lending(**policy),
        revision=-1,
        request_id=f"l{next(NUMBERS)}",
        request_digest="d",
    )
    return region.handle(event)


def reclaim(region: Region, cpu: int) -> list[object]:
    event = CreateReclaim(
        correlation_id=1,
        name="reclaims/1",
        quantity=Quantity(cpu=cpu),
        deadline_ms=30_000,
        for_ms=0,
        reason="native work",
        request_id=f"c{next(NUMBERS)}",
        request_digest="d",
    )
    return region.handle(event)


def started(region: Region, spec: TaskSpec) -> StartRun:
    _, out = region.assign(spec)
    (start,) = sent(out, StartRun)
    return start


def test_interruptible_guests_are_stopped_first(connected: Region, spec: TaskSpec) -> None:
    connected.advance_ms(120_000)
    connected.connect_federation(lease_ms=10_000_000)
    connected.heartbeat()
    connected.handle(Tick())
    interruptible = changed(spec, tolerance=Tolerance(interruptible=True))
    starts = [started(connected, interruptible)]
    connected.report_running("n1", starts[0])
    connected.advance_ms(60_000)
    starts.append(started(connected, spec))
    connected.report_running("n1", starts[1])
    out = reclaim(connected, 3_000)
    assert [stop.task for stop in sent(out, StopRun)] == [starts[0].task]


def test_task_is_rejected_if_its_checkpoint_takes_longer_than_the_notice(
    connected: Region, spec: TaskSpec
) -> None:
    lend(connected, notice=30_000)
    _, out = connected.assign(changed(spec, checkpoint=SLOW_CHECKPOINT))
    (ack,) = sent(out, AssignAck)
    assert (ack.accepted, ack.reason) == (False, "NOT_LENT")
    assert ack.message == ("the region gives notice of 30s, and writing a checkpoint takes 1m30s")
    lend(connected, notice=120_000)
    _, out = connected.assign(changed(spec, checkpoint=SLOW_CHECKPOINT))
    assert [ack.accepted for ack in sent(out, AssignAck)] == [True]


def test_summary_includes_the_notice(connected: Region) -> None:
    out = lend(connected, share=500, notice=45_000)
    connected.advance_ms(60_000)
    connected.heartbeat()
    out += connected.handle(Tick())
    assert [present(s.lending).notice_ms for s in sent(out, Summary)][-1] == 45_000


def test_evicted_run_gets_time_to_write_a_checkpoint(connected: Region, spec: TaskSpec) -> None:
    start = started(connected, changed(spec, checkpoint=SLOW_CHECKPOINT))
    evict = EvictRun(
        correlation_id=1, task=start.task, reason="upkeep", request_id="e1", request_digest="d"
    )
    (stop,) = sent(connected.handle(evict), StopRun)
    assert stop.notice_ms == 90_000
    other = started(connected, changed(spec, checkpoint=SLOW_CHECKPOINT))
    cancel = CancelRun(task=other.task, epoch=other.token.epoch, reason="enough")
    (stop,) = sent(connected.from_federation(cancel), StopRun)
    assert stop.notice_ms == 10_000, "a cancelled run needs no checkpoint"
