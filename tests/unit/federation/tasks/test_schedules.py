"""Start times and schedules in the federation's core."""

import pytest

from federation.domain import events
from federation.domain.notifications.outbox import SUBSCRIPTION, Subscription
from intertie.base.values import changed
from intertie.model.arrays import format_summary, member_id
from intertie.model.members import MemberRole
from intertie.model.spec import DataItem, RunIf, ScheduleSpec, Tolerance
from intertie.model.states import FailureClass, Outcome, TaskState, WaitReason
from intertie.model.task_updates import UpdateSettings
from serverlib.model.federation_session import ResyncPage
from serverlib.model.run_variables import run_variables
from tests.support.federation import PROJECT, make_spec, present
from tests.unit.federation.restore.test_resync import _restore, _run

MINUTE = 60


@pytest.fixture
def harness(harness):
    harness.advance(MINUTE - harness.clock.now().utc_ms % 60_000 / 1000 + 1)
    harness.connect()
    return harness


def wait(harness, seconds):
    """Let time pass while the region stays connected."""
    for _ in range(seconds // 10):
        harness.advance(10)
        harness.renew()
        harness.send_summary()


def place(harness):
    return [sent.task for sent in harness.place()]


def start(harness):
    (task,) = place(harness)
    harness.accept(task)
    return task


def every_minute(harness, **more):
    return harness.submit(make_spec(name="tick", schedule=ScheduleSpec(cron="* * * * *"), **more))


def clean_up(harness, schedule):
    spec = make_spec(name="clean", depends_on=(f"{schedule.id}[i]",), run_if=RunIf.ALWAYS)
    return harness.submit(spec)


def indexes(harness, array):
    return [member.index for member in harness.members(array)]


def pause(harness, schedule, paused):
    harness.handle(
        events.UpdateTask(
            correlation_id=0,
            id=schedule.id,
            project=PROJECT,
            reason="",
            actor="ann",
            request_id=f"pause-{paused}",
            request_digest="d",
            settings=UpdateSettings(paused=paused),
        )
    )


@pytest.mark.parametrize("array", [0, 2])
def test_a_task_waits_for_its_start_time_across_a_restart(harness, array):
    task = harness.submit(make_spec(start_at="+2m", array=array))
    waiting = present(harness.wait_of(task))
    assert (waiting.reason, waiting.next_ms) == (WaitReason.START_TIME, task.created_ms + 120_000)
    wait(harness, MINUTE)
    harness.restart()
    harness.connect()
    wait(harness, 50)
    assert not place(harness)
    wait(harness, 10)
    placed = place(harness)
    assert len(placed) == (array or 1)
    assert harness.core.projects.queue_info(placed[0], 0).waited_ms < 1_000


def test_a_deadline_counts_from_the_start_time(harness):
    spec = changed(make_spec(start_at="+2m"), tolerance=Tolerance(deadline=60_000))
    task = harness.submit(spec)
    harness.advance(170)
    assert harness.state(task) is TaskState.PENDING
    harness.advance(20)
    assert harness.task(task).failure_class is FailureClass.TIME_LIMIT


def test_each_time_runs_once_across_restarts(harness):
    schedule = every_minute(harness)
    first_ms = present(schedule.members).next_ms
    assert present(harness.wait_of(schedule)).next_ms == first_ms
    for index in range(3):
        assert not place(harness)
        wait(harness, MINUTE)
        harness.restart()
        harness.connect()
        run = start(harness)
        assert (run.index, run.scheduled_ms) == (index, first_ms + index * 60_000)
        assert run_variables(run)["INTERTIE_SCHEDULED_TIME"].endswith(":00Z")
        harness.end(run)
    status = present(harness.task(schedule).members)
    assert format_summary(status, harness.state(schedule)) == "3 runs: 3 succeeded"
    assert harness.state(schedule) is TaskState.PENDING


def test_runs_do_not_overlap_and_only_the_last_missed_time_is_caught_up(harness):
    schedule = every_minute(harness)
    wait(harness, MINUTE)
    first = start(harness)
    wait(harness, 3 * MINUTE)
    assert indexes(harness, schedule) == [0]
    harness.end(first)
    harness.advance(1)
    assert start(harness).index == 3
    assert indexes(harness, schedule) == [0, 3]


def test_one_run_follows_a_long_outage(harness):
    schedule = every_minute(harness)
    harness.clock.advance_ns(5_000 * MINUTE * 10**9)
    harness.restart()
    harness.connect()
    harness.advance(1)
    assert indexes(harness, schedule) == [4_999]


@pytest.mark.parametrize(("jump_s", "started"), [(MINUTE, [0, 1]), (86_400, [1_439, 1_440])])
def test_a_clock_that_was_wrong_repeats_no_time_and_silences_none(harness, jump_s, started):
    schedule = every_minute(harness)
    harness.clock.step_utc(jump_s)
    harness.restart()
    harness.connect()
    harness.advance(1)
    harness.clock.step_utc(-jump_s)
    harness.end(start(harness))
    wait(harness, 2 * MINUTE + 10)
    assert indexes(harness, schedule) == started
    assert len({member.scheduled_ms for member in harness.members(schedule)}) == 2


def test_nothing_starts_until_a_peer_confirms_the_clock(harness):
    schedule = every_minute(harness)
    harness.is_clock_confirmed = False
    wait(harness, MINUTE)
    assert not indexes(harness, schedule)
    harness.is_clock_confirmed = True
    harness.advance(1)
    assert indexes(harness, schedule) == [0]


def test_a_paused_schedule_skips_its_times(harness):
    schedule = every_minute(harness)
    wait(harness, MINUTE)
    running = start(harness)
    pause(harness, schedule, True)
    harness.end(running)
    wait(harness, 2 * MINUTE)
    assert "paused" in present(harness.wait_of(schedule)).detail
    pause(harness, schedule, False)
    wait(harness, 10)
    assert indexes(harness, schedule) == [0]
    wait(harness, 50)
    assert indexes(harness, schedule) == [0, 3]


def test_a_schedule_stops_when_its_owner_is_removed(harness):
    schedule = every_minute(harness)
    harness.set_role("ann", MemberRole.REMOVED)
    wait(harness, 2 * MINUTE)
    assert not indexes(harness, schedule)
    assert "ann was removed" in present(harness.wait_of(schedule)).detail


def test_a_step_follows_each_run_and_delays_the_next(harness):
    schedule = every_minute(harness)
    step = clean_up(harness, schedule)
    wait(harness, MINUTE)
    harness.end(start(harness), Outcome.FAILED, FailureClass.USER, exit_code=3)
    cleaning = start(harness)
    assert cleaning.display_name == "clean[0]"
    assert run_variables(cleaning)["INTERTIE_UPSTREAM_EXIT_CODE"] == "3"
    wait(harness, MINUTE)
    assert "clean[0] has not ended" in present(harness.wait_of(schedule)).detail
    harness.end(cleaning)
    harness.advance(1)
    second = start(harness)

    harness.cancel(schedule)
    harness.end(second, Outcome.CANCELLED)
    last = start(harness)
    assert run_variables(last)["INTERTIE_UPSTREAM_STATE"] == "CANCELLED"
    harness.end(last)
    assert harness.state(schedule) is harness.state(step) is TaskState.CANCELLED
    assert not harness.core.tasks.live


def test_a_step_that_is_submitted_late_joins_the_run_in_progress(harness):
    schedule = every_minute(harness)
    wait(harness, MINUTE)
    step = clean_up(harness, schedule)
    harness.restart()
    harness.advance(1)
    assert indexes(harness, step) == [0]


def test_a_held_run_does_not_stop_the_schedule(harness):
    schedule = every_minute(harness, max_attempts=1)
    clean_up(harness, schedule)
    wait(harness, MINUTE)
    held = start(harness)
    harness.end(held, Outcome.FAILED, FailureClass.ENVIRONMENT)
    assert harness.state(held) is TaskState.HELD
    wait(harness, MINUTE)
    assert start(harness).index == 1
    harness.retry(held)
    assert not place(harness), "one run at a time"


def test_each_failed_run_is_reported(harness):
    harness.handle(events.Subscribe(project=PROJECT, user="ann", sealed_url=b"url"))
    every_minute(harness)
    for outcome in (Outcome.FAILED, Outcome.SUCCEEDED, Outcome.FAILED):
        wait(harness, MINUTE)
        failure = FailureClass.USER if outcome is Outcome.FAILED else None
        harness.end(start(harness), outcome, failure)
    lines = harness.row(SUBSCRIPTION, f"{PROJECT}/ann", Subscription).pending
    assert [line.split()[1:5] for line in lines] == [
        [f"tick[{index}]", "ended", "as", "FAILED,"] for index in (0, 2)
    ]


def test_a_step_that_reads_each_run_does_not_keep_old_runs(harness):
    schedule = every_minute(harness)
    harness.submit(make_spec(data=(DataItem(name="in", uri=f"task:{schedule.id}[i]"),)))
    wait(harness, MINUTE)
    is_read = harness.core.copies.inputs.is_read
    assert is_read(member_id(schedule.id, 0))
    harness.end(start(harness))
    harness.end(start(harness))
    assert not is_read(member_id(schedule.id, 0))


def test_a_restore_recovers_the_runs_since_the_backup_in_any_order(harness):
    schedule = every_minute(harness)
    backup, runs = dict(harness.rows), []
    for _ in range(3):
        wait(harness, MINUTE)
        (sent,) = harness.place()
        harness.end(sent.task)
        runs.append(_run(sent, Outcome.SUCCEEDED))
    _restore(harness, backup)
    harness.advance(5)
    assert present(harness.wait_of(schedule)).reason is WaitReason.STALE
    harness.connect()
    harness.receive(ResyncPage(runs=(runs[2], runs[0], runs[2], runs[1])))
    harness.advance(2)
    assert [member.state for member in harness.members(schedule)] == [TaskState.SUCCEEDED] * 3
    wait(harness, MINUTE)
    assert start(harness).index == 3


def test_a_time_that_may_have_run_before_a_restore_is_held(harness):
    schedule = every_minute(harness)
    backup = dict(harness.rows)
    wait(harness, 2 * MINUTE)
    _restore(harness, backup)
    harness.connect()
    harness.receive(ResyncPage())
    harness.advance(2)
    assert [(m.index, m.state) for m in harness.members(schedule)] == [(1, TaskState.HELD)]
    wait(harness, MINUTE)
    assert [m.state for m in harness.members(schedule)] == [TaskState.HELD, TaskState.PENDING]
