"""How a region answers the update of a run."""

from typing import Any

import pytest

from intertie.base.values import changed
from intertie.model.lending import Hours, Lending
from intertie.model.queueing import QueueInfo
from intertie.model.run_update import RunUpdate
from intertie.model.spec import Gang, Priority, Tolerance
from intertie.model.token import Epoch
from regional.domain.events import SetLending
from serverlib.model.agent_session import SetTimeLimit, StartRun, StopRun, TimeLimitSet
from serverlib.model.evidence import Evidence
from serverlib.model.federation_session import ChangeRun
from serverlib.runtime.effects import Tick
from tests.support.regional import START_MS, Region, sent
from tests.unit.regional.scheduler.test_queueing import DAY, HOUR, MINUTE, NODE, job, start

NOW_MINUTE = START_MS % DAY // MINUTE


@pytest.fixture
def pool(region: Region) -> Region:
    region.connect_federation(lease_ms=30 * DAY)
    region.attach("n1", capability=NODE)
    return region


def change(pool: Region, task: str, number: int = 1, **fields: Any) -> list[object]:
    return pool.from_federation(ChangeRun(task=task, epoch=Epoch(1, 1), number=number, **fields))


def answer(out: list[object]) -> tuple[int, str]:
    report = sent(out, RunUpdate)[0]
    return report.update_number, report.update_refusal


def test_it_is_acknowledged_when_every_node_enforces_it(pool: Region) -> None:
    pool.attach("n2", capability=NODE)
    task, _ = pool.assign(job(8, timeout=HOUR, gang=Gang(nodes=2)))
    assert answer(change(pool, task, timeout_ms=DAY)) == (0, "")
    (repeated,) = sent(pool.heartbeat("n2"), SetTimeLimit)
    assert repeated.limit_ms == DAY
    confirmation = TimeLimitSet(task, repeated.token, 1)
    assert answer(pool.from_node("n1", confirmation)) == (0, "")
    assert answer(pool.from_node("n2", confirmation)) == (1, "")
    assert not sent(pool.heartbeat("n2"), SetTimeLimit)


def test_it_is_not_acknowledged_if_the_timeout_was_first(pool: Region) -> None:
    run = start(pool, job(8, timeout=MINUTE))
    change(pool, run.task, timeout_ms=DAY)
    out = pool.report_ended("n1", run, exit_code=None, evidence={Evidence.TIMEOUT: "1"})
    assert answer(out) == (0, "")


def test_a_longer_run_may_not_delay_a_reservation(pool: Region) -> None:
    blocker = start(pool, job(4, timeout=2 * HOUR))
    pool.assign(job(8))
    backfill = start(pool, job(2, timeout=MINUTE))
    for run in (blocker, backfill):
        for number, timeout_ms in enumerate((3 * HOUR, 0), 1):
            _, refusal = answer(change(pool, run.task, number, timeout_ms=timeout_ms))
            assert "delay the reservation" in refusal
            assert refusal.endswith("at most 2h")
    assert sent(change(pool, backfill.task, 3, timeout_ms=2 * HOUR), SetTimeLimit)


@pytest.mark.parametrize(
    ("policy", "problem"),
    [
        (Lending(longest_run=HOUR), "longest run is 1h"),
        (
            Lending(hours=(Hours(start_minute=NOW_MINUTE, end_minute=NOW_MINUTE + 90),)),
            "stops lending",
        ),
    ],
)
def test_a_guest_may_not_outlast_what_is_lent(pool: Region, policy: Lending, problem: str) -> None:
    pool.handle(
        SetLending(correlation_id=1, policy=policy, revision=-1, request_id="r", request_digest="d")
    )
    run = start(pool, job(1, timeout=MINUTE))
    assert problem in answer(change(pool, run.task, timeout_ms=2 * HOUR))[1]
    assert pool.run(run.task).spec.run.timeout == MINUTE
    assert sent(change(pool, run.task, 2, timeout_ms=HOUR), SetTimeLimit)


def test_limits_below_the_time_used_are_refused(pool: Region) -> None:
    run = start(pool, job(1))
    pool.sample("n1", run, 1, 5_000)
    assert "already run for 5s" in answer(change(pool, run.task, timeout_ms=4_000))[1]
    assert "does not cover" in answer(change(pool, run.task, 2, budget_ms=4_000))[1]


def test_a_queued_run_gets_its_new_priority_and_loses_its_deadline(pool: Region) -> None:
    blocker = start(pool, job(8))
    pool.assign(job(8))
    task, _ = pool.assign(changed(job(8), tolerance=Tolerance(deadline=2_000)), deadline_ms=2_000)
    assert answer(change(pool, task, queue=QueueInfo(priority=Priority.GUARANTEED))) == (1, "")
    pool.advance_ms(3_000)
    assert not sent(pool.handle(Tick()), StopRun)
    (command,) = sent(pool.report_ended("n1", blocker), StartRun)
    assert (command.task, command.execution.timeout) == (task, 0)
