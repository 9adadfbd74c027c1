"""How a region applies its default and longest run time, and stops a task that continues later."""

from pathlib import Path

import pytest

from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.formats.lending_file import load_lending
from intertie.model.lending import Lending
from intertie.model.run_update import RunUpdate
from intertie.model.spec import CheckpointSpec, Gang, Kind, ServiceSpec, WorkspaceSpec
from intertie.model.states import Outcome
from regional.domain.jobs.job import job_of
from regional.domain.jobs.pilots import pilot_time_ms
from serverlib.model.agent_session import SetTimeLimit, StartRun, StopRun
from serverlib.model.evidence import Evidence
from serverlib.model.federation_session import AssignAck
from tests.support.regional import TIMING, Region, sent
from tests.unit.regional.admission.test_run_changes import answer, change
from tests.unit.regional.scheduler.test_queueing import (
    DAY,
    HOUR,
    MINUTE,
    NODE,
    job,
    lend,
    offer,
    start,
    wait,
)

HOME = Lending(home_projects=("vision",), protect_guests=True)
LIMITED = changed(HOME, default_run=HOUR, longest_run=2 * HOUR, longest_home_run=DAY)


@pytest.fixture
def pool(region: Region) -> Region:
    region.connect_federation(lease_ms=30 * DAY)
    region.attach("n1", capability=NODE)
    return region


@pytest.mark.parametrize(
    ("policy", "at_home", "timeout", "limit"),
    [
        (LIMITED, True, 0, HOUR),
        (LIMITED, True, DAY, DAY),
        (LIMITED, True, DAY + 1, None),
        (LIMITED, False, 0, HOUR),
        (LIMITED, False, 2 * HOUR, 2 * HOUR),
        (LIMITED, False, 2 * HOUR + 1, None),
        (changed(LIMITED, default_run=0), True, 0, DAY),
        (changed(LIMITED, default_run=0), False, 0, None),
        (changed(LIMITED, default_run=DAY), False, 0, 2 * HOUR),
        (changed(HOME, longest_run=HOUR), True, 0, 0),  # A policy that 0.6.1 has stored.
    ],
)
def test_the_limit_of_a_run(
    pool: Region, policy: Lending, at_home: bool, timeout: int, limit: int | None
) -> None:
    lend(pool, policy)
    _, out = pool.assign(job(1, timeout=timeout), at_home=at_home)
    assert [each.execution.timeout for each in sent(out, StartRun)] == [limit] * (limit is not None)
    assert ("longest run is" in sent(out, AssignAck)[0].message) == (limit is None)


@pytest.mark.parametrize("at_home", [True, False])
def test_services_and_workspaces_have_no_limit(pool: Region, at_home: bool) -> None:
    lend(pool, LIMITED)
    service = job(1, kind=Kind.SERVICE, service=ServiceSpec(port=80))
    for spec in (service, job(1, kind=Kind.WORKSPACE, workspace=WorkspaceSpec())):
        task, _ = pool.assign(spec, at_home=at_home)
        assert pool.run(task).timeout_ms == 0


def test_a_file_binds_home_projects_unless_it_exempts_them(tmp_path: Path) -> None:
    file = tmp_path / "lending.yaml"
    file.write_text("longest_run: 1h")
    assert load_lending(file).longest_home_run == HOUR
    file.write_text("{longest_run: 1h, longest_home_run: 0s}")
    assert load_lending(file).longest_home_run == 0
    file.write_text("{longest_run: 1h, default_run: 61m}")
    with pytest.raises(IntertieError, match="default_run"):
        load_lending(file)


def test_new_limits_bind_only_runs_that_start_later(pool: Region) -> None:
    lend(pool, HOME)
    running = start(pool, job(8), at_home=True)
    too_long, _ = pool.assign(job(8, timeout=2 * DAY), at_home=True)
    pool.assign(job(8), at_home=True)
    lend(pool, LIMITED)
    assert pool.run(too_long).result.outcome is Outcome.EVICTED
    assert pool.run(running.task).timeout_ms == 0
    assert not sent(change(pool, running.task), SetTimeLimit)
    (later,) = sent(pool.report_ended("n1", running), StartRun)
    assert later.execution.timeout == HOUR


def test_backfill_and_estimates_use_the_default_but_pilots_do_not(pool: Region) -> None:
    lend(pool, changed(LIMITED, default_run=MINUTE))
    start(pool, job(4, timeout=HOUR))
    pool.assign(job(8))
    assert offer(pool, job(2)).units_now == 1
    backfilled = start(pool, job(2))
    assert pilot_time_ms(job_of([pool.run(backfilled.task)], TIMING.notice_ms)) == 0


def test_an_update_may_not_exceed_the_limit_at_home(pool: Region) -> None:
    lend(pool, LIMITED)
    run = start(pool, job(1), at_home=True)
    assert "longest run is 1d" in answer(change(pool, run.task, timeout_ms=DAY + 1))[1]
    assert sent(change(pool, run.task, 2, timeout_ms=DAY), SetTimeLimit)[0].limit_ms == DAY
    assert sent(change(pool, run.task, 3, timeout_ms=0), SetTimeLimit)[0].limit_ms == HOUR


@pytest.mark.parametrize(
    ("timeout", "text"),
    [
        (0, "default run time of 1h; set run.timeout (up to 1d)"),
        (DAY, "longest run time of 1d; use a region"),
        (HOUR, "it exceeded run.timeout"),
    ],
)
def test_a_stopped_run_names_its_limit(pool: Region, timeout: int, text: str) -> None:
    lend(pool, LIMITED)
    run = start(pool, job(1, timeout=timeout), at_home=True)
    out = pool.report_ended("n1", run, exit_code=None, evidence={Evidence.TIMEOUT: "1"})
    assert text in sent(out, RunUpdate)[-1].message


def test_a_gang_that_continues_later_gets_its_time_to_save_within_the_limit(pool: Region) -> None:
    pool.attach("n2", capability=NODE)
    checkpoint = CheckpointSpec(write_time=15_000, max_requeues=1)
    _, out = pool.assign(job(8, timeout=15_000, gang=Gang(nodes=2), checkpoint=checkpoint))
    starts = sent(out, StartRun)
    nodes = {run.rank: run.node for run in pool.live()}
    for each in starts:
        pool.report_running(nodes[each.rank], each)
    assert not sent(wait(pool, TIMING.notice_ms - 1), StopRun)
    stops = sent(wait(pool, 1), StopRun)
    assert [(stop.outcome, stop.notice_ms) for stop in stops] == [(Outcome.EVICTED, 15_000)] * 2
    for each in starts:
        out = pool.report_ended(nodes[each.rank], each, evidence={Evidence.STOPPED: "1"})
    assert sent(out, RunUpdate)[-1].outcome is Outcome.TIMED_OUT
