"""Example-based tests of the supervisor's state machine."""

from typing import Any, TypeVar

import pytest

from edge_agent.supervisor import protocol
from edge_agent.supervisor.domain.events import (
    AdmittedSpec,
    DiskUsed,
    Effect,
    Event,
    ExecFailed,
    Executed,
    Exited,
    Extend,
    FinalStats,
    Notice,
    Notify,
    PlacementKey,
    Purge,
    Reject,
    Save,
    SendReply,
    Shutdown,
    Spawn,
    Spawned,
    SpawnFailed,
    StartRequested,
    StopRequested,
    Sweep,
    Swept,
    Terminate,
    TimerDue,
)
from edge_agent.supervisor.domain.record import NEXT, SLOW_EXIT_MS, SupervisedRun
from edge_agent.supervisor.domain.table import MAX_IDLE_FENCES, MAX_RUNS, RunTable
from edge_agent.supervisor.report import ENDED, RUNNING, STARTING, STOPPING, StartFailure, Usage
from edge_agent.supervisor.spec import FencingToken, Limits, StopRequest

MS = 1_000_000
T = TypeVar("T")
BOOT = "boot-a"
FINAL = FinalStats(Usage(cpu_ns=5, memory_peak_bytes=7), 11, 13)


def key_of(n: int = 1, token: FencingToken | None = None, task: str = "t") -> PlacementKey:
    return PlacementKey(f"projects/p/tasks/{task}/runs/{n}", token or FencingToken(1, n, 1))


def admission(key: PlacementKey, **changes: Any) -> AdmittedSpec:
    base = AdmittedSpec(key, f"mark-{key.token}", 1_000, Limits(), None, None)
    return base._replace(**changes)


def new_table() -> RunTable:
    return RunTable(BOOT, t_kill_ms=10_000)


def of_type(effects: list[Effect], kind: type[T]) -> list[T]:
    return [effect for effect in effects if isinstance(effect, kind)]


def running(table: RunTable, key: PlacementKey, now: int = 0, **changes: Any) -> None:
    table.handle(StartRequested(admission(key, **changes), 1), now)
    table.handle(Spawned(key, 100, 5), now)
    table.handle(Executed(key), now)
    assert table.runs[key].state == RUNNING


def rejection_reason(effects: list[Effect]) -> str:
    (refused,) = of_type(effects, Reject)
    return str(refused.error.reason)


def test_start_is_saved_then_acknowledged_then_spawned() -> None:
    effects = new_table().handle(StartRequested(admission(key_of()), 9), 0)
    assert [type(effect) for effect in effects] == [Save, SendReply, Spawn]
    assert effects[0] == Save(key_of(), durable=True)
    (reply,) = of_type(effects, SendReply)
    assert reply.result["state"] == STARTING


def test_end_is_reported_only_after_all_processes_die() -> None:
    table = new_table()
    running(table, key_of())
    effects = table.handle(Exited(key_of(), 0, None, 1, 2), 5)
    assert effects == [Sweep(key_of())]
    assert table.handle(Swept(key_of(), 3, 3, None), 6) == []
    assert table.runs[key_of()].state == STOPPING
    due = table.next_due()
    assert due is not None
    assert table.handle(TimerDue(), due) == [Sweep(key_of())]
    effects = table.handle(Swept(key_of(), 0, 0, FINAL), due)
    assert Notify("ended", key_of()) in effects
    ended = table.runs[key_of()].ended
    assert ended is not None
    assert (ended.by, ended.code, ended.leftovers, ended.stdout_bytes) == ("SELF", 0, 3, 11)
    assert table.next_due() is None


@pytest.mark.parametrize(
    "token",
    [FencingToken(1, 5, 2), FencingToken(1, 5, 1), FencingToken(1, 4, 9), FencingToken(0, 9, 9)],
)
def test_token_at_or_below_fence_is_stale(token: FencingToken) -> None:
    table = new_table()
    table.handle(StartRequested(admission(key_of(5, FencingToken(1, 5, 2))), 1), 0)
    effects = table.handle(StartRequested(admission(key_of(6, token)), 2), 0)
    assert rejection_reason(effects) == protocol.STALE_TOKEN
    assert not of_type(effects, Spawn)


def test_duplicate_start_does_not_spawn() -> None:
    table = new_table()
    running(table, key_of())
    (reply,) = table.handle(StartRequested(admission(key_of()), 7), 1)
    assert isinstance(reply, SendReply)
    assert (reply.tag, reply.result["state"]) == (7, RUNNING)


def test_higher_token_spawns_after_older_run_dies() -> None:
    table = new_table()
    old, new = key_of(1), key_of(2)
    running(table, old)
    effects = table.handle(StartRequested(admission(new), 2), 10)
    assert Sweep(old) in effects
    assert not of_type(effects, Spawn)
    assert not of_type(table.handle(Exited(old, None, 9, 0, 0), 11), Spawn)
    effects = table.handle(Swept(old, 0, 0, FINAL), 12)
    assert effects.index(Notify("ended", old)) < effects.index(Spawn(new))
    ended = table.runs[old].ended
    assert ended is not None
    assert ended.by == "SUPERSEDED"


def test_third_token_ends_waiting_second_run() -> None:
    table = new_table()
    running(table, key_of(1))
    table.handle(StartRequested(admission(key_of(2)), 2), 10)
    effects = table.handle(StartRequested(admission(key_of(3)), 3), 11)
    assert Notify("ended", key_of(2)) in effects
    assert not of_type(effects, Spawn)
    table.handle(Exited(key_of(1), None, 9, 0, 0), 12)
    assert of_type(table.handle(Swept(key_of(1), 0, 0, FINAL), 13), Spawn) == [Spawn(key_of(3))]


def test_unkillable_run_is_reported_and_fails_successor() -> None:
    table = new_table()
    old, new = key_of(1), key_of(2)
    running(table, old)
    table.handle(StartRequested(admission(new), 2), 0)
    table.handle(Swept(old, 1, 0, None), 0)
    effects = table.handle(TimerDue(), 10_000 * MS)
    assert Notify("unkillable", old) in effects
    assert Sweep(old) in effects
    table.handle(Swept(old, 1, 0, None), 10_000 * MS)
    assert table.next_due() is not None
    table.handle(TimerDue(), SLOW_EXIT_MS * MS)
    ended = table.runs[new].ended
    assert ended is not None
    assert ended.start_failure == StartFailure(
        "predecessor", "EBUSY", "the previous run of the task could not be killed"
    )
    table.handle(Exited(old, None, 9, 0, 0), 200_000 * MS)
    table.handle(Swept(old, 0, 0, FINAL), 200_000 * MS)
    late = table.runs[old].ended
    assert late is not None
    assert late.unkillable


def test_successor_starts_after_a_slow_exit() -> None:
    table = new_table()
    old, new = key_of(1), key_of(2)
    running(table, old)
    table.handle(StartRequested(admission(new), 2), 0)
    for seconds in range(45):
        table.handle(Swept(old, 1, 0, None), seconds * 1_000 * MS)
        table.handle(TimerDue(), (seconds + 1) * 1_000 * MS)

    table.handle(Exited(old, None, 9, 0, 0), 45_000 * MS)
    assert Spawn(new) in table.handle(Swept(old, 0, 0, FINAL), 45_000 * MS)


def test_stop_sends_notice_then_term_then_kill() -> None:
    table = new_table()
    running(table, key_of())
    request = StopRequest(
        key_of().run, FencingToken(1, 1, 1), "reclaim", notice_ms=100, grace_ms=50
    )
    effects = table.handle(StopRequested(request, 3), 0)
    assert of_type(effects, Notice) == [Notice(key_of(), "STOP", "reclaim", 100 * MS, 150 * MS)]
    assert not of_type(effects, Terminate)
    assert table.next_due() == 100 * MS
    assert table.handle(TimerDue(), 100 * MS) == [Terminate(key_of())]
    assert table.next_due() == 150 * MS
    assert table.handle(TimerDue(), 150 * MS) == [Sweep(key_of())]


def test_second_stop_only_shortens_grace_and_keeps_cause() -> None:
    table = new_table()
    running(table, key_of())
    for grace_ms, expected in ((500, 500), (900, 500), (100, 100)):
        request = StopRequest(key_of().run, FencingToken(1, 1, 1), f"r{grace_ms}", 0, grace_ms)
        table.handle(StopRequested(request, 3), 0)
        assert table.runs[key_of()].kill_at == expected * MS
    assert table.runs[key_of()].reason == "r500"


def test_deadline_overrides_stop_grace() -> None:
    table = new_table()
    running(table, key_of(), deadline_boot_ns=100 * MS)
    request = StopRequest(key_of().run, FencingToken(1, 1, 1), "slow", 50_000, 10_000)
    table.handle(StopRequested(request, 3), 0)
    assert table.next_due() == 100 * MS
    assert Terminate(key_of()) in table.handle(TimerDue(), 100 * MS)
    assert table.next_due() == 1_100 * MS
    assert Sweep(key_of()) in table.handle(TimerDue(), 1_100 * MS)
    assert table.runs[key_of()].by == "STOP"


def test_deadline_grace_is_capped_at_half_of_t_kill() -> None:
    table = new_table()
    running(table, key_of(), deadline_boot_ns=100 * MS, grace_ms=60_000)
    effects = table.handle(TimerDue(), 100 * MS)
    assert effects[1:] == [
        Notice(key_of(), "DEADLINE", "deadline", 100 * MS, 5_100 * MS),
        Terminate(key_of()),
    ]
    assert table.handle(TimerDue(), 5_099 * MS) == []
    assert table.next_due() == 5_100 * MS
    assert table.handle(TimerDue(), 5_100 * MS) == [Sweep(key_of())]
    table.handle(Swept(key_of(), 1, 0, None), 5_100 * MS)
    assert not table.runs[key_of()].unkillable
    assert Notify("unkillable", key_of()) in table.handle(TimerDue(), 10_100 * MS)


def test_saving_starts_before_the_deadline_and_does_not_delay_the_kill() -> None:
    table = new_table()
    running(table, key_of(), deadline_boot_ns=90_000 * MS, grace_ms=60_000, save_ms=30_000)
    assert table.next_due() == 60_000 * MS
    assert Terminate(key_of()) in table.handle(TimerDue(), 60_000 * MS)
    table.handle(Extend(500_000 * MS, table.boot_id, None, 1), 61_000 * MS)
    assert table.next_due() == 95_000 * MS
    assert table.handle(TimerDue(), 95_000 * MS) == [Sweep(key_of())]


def test_short_grace_is_kept_at_deadline() -> None:
    table = new_table()
    running(table, key_of(), deadline_boot_ns=100 * MS, grace_ms=7)
    table.handle(TimerDue(), 100 * MS)
    assert table.next_due() == 107 * MS


@pytest.mark.parametrize(("late_ms", "kill_ms"), [(0, 1_100), (999, 1_100), (1_000, None)])
def test_late_tick_shortens_grace(late_ms: int, kill_ms: int | None) -> None:
    table = new_table()
    running(table, key_of(), deadline_boot_ns=100 * MS)
    effects = table.handle(TimerDue(), (100 + late_ms) * MS)
    assert bool(of_type(effects, Sweep)) == (kill_ms is None)
    assert table.runs[key_of()].kill_at == (None if kill_ms is None else kill_ms * MS)


def test_stop_accepts_newer_token_and_rejects_older() -> None:
    table = new_table()
    key = key_of(3, FencingToken(1, 3, 2))
    running(table, key)
    older = table.handle(StopRequested(StopRequest(key.run, FencingToken(1, 3, 1), "x"), 1), 0)
    assert rejection_reason(older) == protocol.STALE_TOKEN
    assert table.runs[key].state == RUNNING
    table.handle(StopRequested(StopRequest(key.run, FencingToken(2, 0, 0), "x"), 2), 0)
    assert table.runs[key].state == STOPPING


def test_stop_of_unknown_run_is_not_found() -> None:
    effects = new_table().handle(
        StopRequested(StopRequest(key_of().run, FencingToken(1, 1, 1), "x"), 1), 0
    )
    assert rejection_reason(effects) == protocol.NOT_FOUND


def test_stop_before_spawn_ends_run_without_process() -> None:
    table = new_table()
    table.handle(StartRequested(admission(key_of()), 1), 0)
    effects = table.handle(
        StopRequested(StopRequest(key_of().run, FencingToken(1, 1, 1), "x"), 2), 0
    )
    assert Notify("ended", key_of()) in effects
    ended = table.runs[key_of()].ended
    assert ended is not None
    assert (ended.by, ended.code, ended.signal) == ("STOP", None, None)


@pytest.mark.parametrize(
    ("by", "event", "changes"),
    [
        ("TIMEOUT", TimerDue(), {"timeout_ms": 50}),
        ("DEADLINE", TimerDue(), {"deadline_boot_ns": 50 * MS}),
        ("DISK", DiskUsed(key_of(), 11), {"limits": Limits(disk_bytes=10)}),
        ("SHUTDOWN", Shutdown(), {}),
        ("PREEMPTION", Shutdown(is_orderly=True), {}),
    ],
)
def test_stop_cause_is_reported(by: str, event: Event, changes: dict[str, Any]) -> None:
    table = new_table()
    running(table, key_of(), **changes)
    table.handle(event, 50 * MS)
    assert table.runs[key_of()].state == STOPPING
    table.handle(Exited(key_of(), None, 15, 0, 0), 60 * MS)
    table.handle(Swept(key_of(), 0, 0, FINAL), 60 * MS)
    ended = table.runs[key_of()].ended
    assert ended is not None
    assert (ended.by, ended.signal) == (by, 15)


def test_a_failed_disk_scan_stops_the_run() -> None:
    table = new_table()
    running(table, key_of(), limits=Limits(disk_bytes=10))
    table.handle(DiskUsed(key_of(), 0, "it is unreadable"), 1)
    run = table.runs[key_of()]
    assert run.by == "DISK"
    assert run.reason == "its use of resources.disk cannot be measured: it is unreadable"


def test_a_grace_period_does_not_lift_the_disk_limit() -> None:
    table = new_table()
    running(table, key_of(), limits=Limits(disk_bytes=10), timeout_ms=50)
    table.handle(TimerDue(), 50 * MS)
    assert table.runs[key_of()].killing_since is None
    table.handle(DiskUsed(key_of(), 11), 51 * MS)
    assert table.runs[key_of()].killing_since == 51 * MS


def test_the_end_waits_for_the_last_disk_scan_only_for_a_while() -> None:
    table = new_table()
    running(table, key_of(), limits=Limits(disk_bytes=10))
    table.handle(Exited(key_of(), 0, None, 0, 0), 0)
    table.handle(Swept(key_of(), 0, 0, None), 0)
    assert table.runs[key_of()].live
    assert table.may_wait_for_scan(key_of(), MS)
    assert not table.may_wait_for_scan(key_of(), table.t_kill_ns // 2)
    table.handle(Swept(key_of(), 0, 0, FINAL._replace(disk_error="it is unreadable")), MS)
    ended = table.runs[key_of()].ended
    assert ended is not None
    assert ended.by == "DISK"


def test_disk_usage_within_quota_is_allowed() -> None:
    table = new_table()
    running(table, key_of(), limits=Limits(disk_bytes=10))
    assert table.handle(DiskUsed(key_of(), 10), 1) == []


def test_exec_failure_has_no_exit_code() -> None:
    table = new_table()
    table.handle(StartRequested(admission(key_of()), 1), 0)
    table.handle(Spawned(key_of(), 100, 5), 0)
    failure = StartFailure("exec", "ENOENT", "No such file")
    table.handle(ExecFailed(key_of(), failure), 1)
    table.handle(Exited(key_of(), 127, None, 0, 0), 1)
    table.handle(Swept(key_of(), 0, 0, FINAL), 1)
    ended = table.runs[key_of()].ended
    assert ended is not None
    assert (ended.by, ended.start_failure, ended.code) == ("START_FAILURE", failure, None)


def test_spawn_failure_ends_run_and_allows_next_token() -> None:
    table = new_table()
    table.handle(StartRequested(admission(key_of()), 1), 0)
    table.handle(SpawnFailed(key_of(), StartFailure("fork", "EAGAIN", "")), 0)
    assert table.runs[key_of()].state == ENDED
    assert Spawn(key_of(2)) in table.handle(StartRequested(admission(key_of(2)), 1), 0)


def test_extend_only_postpones_existing_deadlines() -> None:
    table = new_table()
    moves, stays = key_of(1, task="a"), key_of(1, task="b")
    running(table, moves, deadline_boot_ns=100)
    running(table, stays)
    assert SendReply(1, {"extended": 1}) in table.handle(Extend(200, BOOT, None, 1), 0)
    table.handle(Extend(150, BOOT, None, 2), 0)
    assert table.runs[moves].deadline_at == 200
    assert table.runs[stays].deadline_at is None
    assert SendReply(3, {"extended": 0}) in table.handle(Extend(300, BOOT, frozenset(), 3), 0)
    assert (
        rejection_reason(table.handle(Extend(400, "boot-b", None, 4), 0)) == protocol.BOOT_MISMATCH
    )


def test_extend_does_not_revive_expired_run() -> None:
    table = new_table()
    running(table, key_of(), deadline_boot_ns=100)
    table.handle(TimerDue(), 100)
    assert SendReply(1, {"extended": 0}) in table.handle(Extend(10_000, BOOT, None, 1), 101)


def test_start_with_expired_lease_is_rejected_without_fence() -> None:
    table = new_table()
    late = StartRequested(admission(key_of(), deadline_boot_ns=5), 1)
    assert rejection_reason(table.handle(late, 5)) == protocol.DEADLINE_PASSED
    assert table.fences == {}


def test_purge_requires_ended_run_and_keeps_fence() -> None:
    table = new_table()
    running(table, key_of())
    assert rejection_reason(table.handle(Purge(key_of(), 1), 0)) == protocol.NOT_ENDED
    table.handle(Exited(key_of(), 0, None, 0, 0), 0)
    table.handle(Swept(key_of(), 0, 0, FINAL), 0)
    assert SendReply(1, {"purged": True}) in table.handle(Purge(key_of(), 1), 0)
    assert table.runs == {}
    assert (
        rejection_reason(table.handle(StartRequested(admission(key_of()), 1), 0))
        == protocol.STALE_TOKEN
    )
    assert table.handle(Purge(key_of(), 1), 0) == [SendReply(1, {"purged": False})]


def test_runs_and_fences_are_bounded() -> None:
    table = new_table()
    for number in range(MAX_RUNS):
        table.handle(StartRequested(admission(key_of(task=f"t{number}")), 1), 0)
    full = table.handle(StartRequested(admission(key_of(task="more")), 1), 0)
    assert rejection_reason(full) == protocol.TABLE_FULL
    fences = {f"projects/p/tasks/old{i}": FencingToken(1, 1, 1) for i in range(MAX_IDLE_FENCES)}
    table = RunTable(BOOT, t_kill_ms=1, fences=fences)
    key = key_of(task="new")
    table.handle(StartRequested(admission(key), 1), 0)
    table.handle(SpawnFailed(key, StartFailure("fork", "EAGAIN", "")), 0)
    table.handle(Purge(key, 1), 0)
    assert len(table.fences) == MAX_IDLE_FENCES
    assert "projects/p/tasks/old0" not in table.fences
    assert "projects/p/tasks/new" in table.fences


def test_fences_are_restored_from_runs_and_journal() -> None:
    run = SupervisedRun(admission(key_of(4, FencingToken(2, 1, 1))), accepted_at=0)
    table = RunTable(
        BOOT, t_kill_ms=1, runs=(run,), fences={"projects/p/tasks/u": FencingToken(3, 0, 0)}
    )
    assert table.fences == {
        "projects/p/tasks/t": FencingToken(2, 1, 1),
        "projects/p/tasks/u": FencingToken(3, 0, 0),
    }


def test_draining_table_rejects_starts() -> None:
    table = new_table()
    table.handle(Shutdown(), 0)
    effects = table.handle(StartRequested(admission(key_of()), 1), 0)
    assert rejection_reason(effects) == protocol.SHUTTING_DOWN


@pytest.mark.parametrize(
    ("usage", "limit", "rss", "code", "expected"),
    [
        (Usage(oom_kills=2), None, 0, None, "kernel"),
        (Usage(oom_kills=1, own_ooms=1, memory_peak_bytes=50), 100, 0, None, "kernel"),
        (Usage(oom_kills=1, own_ooms=0, memory_peak_bytes=50), 100, 0, None, "node"),
        (Usage(oom_kills=1, own_ooms=0, memory_peak_bytes=90), 100, 0, None, "kernel"),
        (Usage(oom_kills=0), 100, 100, 1, None),
        (Usage(), 100, 90, 1, None),
        (Usage(), None, 90, 1, None),
    ],
)
def test_oom_evidence_requires_oom_kill(
    usage: Usage, limit: int | None, rss: int, code: int | None, expected: str | None
) -> None:
    table = new_table()
    running(table, key_of(), limits=Limits(memory_bytes=limit))
    signal = 9 if code is None else None
    table.handle(Exited(key_of(), code, signal, 0, rss), 0)
    table.handle(Swept(key_of(), 0, 0, FinalStats(usage, 0, 0)), 0)
    ended = table.runs[key_of()].ended
    assert ended is not None
    assert ended.oom == expected


def test_invalid_transition_is_rejected() -> None:
    assert NEXT[ENDED] == ()
    run = SupervisedRun(admission(key_of()), accepted_at=0, state=ENDED)
    with pytest.raises(AssertionError):
        run.transition(RUNNING)


def test_run_record_round_trips() -> None:
    table = new_table()
    running(table, key_of(), limits=Limits(memory_bytes=5), deadline_boot_ns=77, timeout_ms=3)
    run = table.runs[key_of()]
    again = SupervisedRun.from_body(run.to_body())
    assert again.to_body() == run.to_body()
    assert again.admission == run.admission


@pytest.mark.parametrize(("created_at", "started_at"), [(0, 10), (9, 10), (25, 25), (31, 10)])
def test_the_start_of_a_sandbox_is_not_run_time(created_at: int, started_at: int) -> None:
    table, key = new_table(), key_of()
    table.handle(StartRequested(admission(key, timeout_ms=5), 1), 10)
    table.handle(Spawned(key, 100, 5), 10)
    table.handle(Executed(key, (101, 6), created_at), 30)
    assert table.runs[key].view(BOOT).started_boot_ns == started_at
    assert table.runs[key].timeout_at == started_at + 5 * MS
