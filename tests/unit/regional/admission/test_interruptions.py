"""What a task says of interruptions counts in the region: who goes first, and with what notice."""

from itertools import count
from typing import Any

from intertie.model.agent_session import StartRun, StopRun
from intertie.model.federation_session import AssignAck, CancelRun
from intertie.model.lending import Lending, Quantity
from intertie.model.pool import Summary
from intertie.model.spec import CheckpointSpec, TaskSpec, Tolerance
from intertie.runtime.effects import Tick
from intertie.values import changed
from regional.domain.events import CreateReclaim, EvictRun, SetLending
from tests.support.regional import Ask, Region

NUMBERS = count(1)
SAVING = CheckpointSpec(interval=300_000, write_time=90_000, size=1 << 30)


def lend(region: Region, **policy: Any) -> list[object]:
    event = SetLending(
        correlation_id=1,
        policy=Lending(**policy),
        revision=-1,
        request_id=f"l{next(NUMBERS)}",
        request_digest="d",
    )
    return list(region.do(event))


def reclaim(region: Region, cpu: int) -> list[object]:
    event = CreateReclaim(
        correlation_id=1,
        name="reclaims/1",
        quantity=Quantity(cpu=cpu),
        deadline_ms=30_000,
        for_ms=0,
        reason="ours",
        request_id=f"c{next(NUMBERS)}",
        request_digest="d",
    )
    return list(region.do(event))


def started(region: Region, ask: Ask, spec: TaskSpec) -> StartRun:
    _, out = region.assign(spec)
    (order,) = ask.sent(out, StartRun)
    return order  # type: ignore[no-any-return] # ask is untyped


def test_guests_that_may_be_interrupted_go_before_those_that_lose_less(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    linked.pass_ms(120_000)
    linked.attach_upward(lease_ms=10_000_000)
    linked.heartbeat()
    linked.do(Tick())
    may = changed(spec, tolerance=Tolerance(interruptible=True))
    orders = [started(linked, ask, may)]
    linked.runs_on("n1", orders[0])
    linked.pass_ms(60_000)
    orders.append(started(linked, ask, spec))
    linked.runs_on("n1", orders[1])
    out = reclaim(linked, 3_000)
    assert [stop.task for stop in ask.sent(out, StopRun)] == [orders[0].task]


def test_an_owner_that_gives_less_notice_than_a_checkpoint_takes_gets_no_such_guest(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    lend(linked, notice=30_000)
    _, out = linked.assign(changed(spec, checkpoint=SAVING))
    (ack,) = ask.sent(out, AssignAck)
    assert (ack.accepted, ack.reason) == (False, "NOT_LENT")
    assert ack.message == ("the region gives notice of 30s, and writing a checkpoint takes 1m30s")
    lend(linked, notice=120_000)
    _, out = linked.assign(changed(spec, checkpoint=SAVING))
    assert [ack.accepted for ack in ask.sent(out, AssignAck)] == [True]


def test_the_summary_tells_how_much_notice_the_owner_gives(linked: Region, ask: Ask) -> None:
    out = lend(linked, share=500, notice=45_000)
    linked.pass_ms(60_000)
    linked.heartbeat()
    out += linked.do(Tick())
    assert [s.lending.notice_ms for s in ask.sent(out, Summary)][-1] == 45_000


def test_what_is_evicted_gets_the_time_that_its_checkpoint_takes(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    order = started(linked, ask, changed(spec, checkpoint=SAVING))
    evict = EvictRun(
        correlation_id=1, task=order.task, reason="upkeep", request_id="e1", request_digest="d"
    )
    (stop,) = ask.sent(linked.do(evict), StopRun)
    assert stop.notice_ms == 90_000
    other = started(linked, ask, changed(spec, checkpoint=SAVING))
    cancel = CancelRun(task=other.task, epoch=other.token.epoch, reason="enough")
    (stop,) = ask.sent(linked.said(cancel), StopRun)
    assert stop.notice_ms == 10_000, "nobody needs what is cancelled"
