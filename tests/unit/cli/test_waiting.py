"""Task exit codes, state lines and value formatting."""

import pytest

from intertie.cli.options import Format
from intertie.cli.printing import Column, View
from intertie.cli.tasks.staging_progress import StagingDisplay
from intertie.cli.tasks.views import state_reason
from intertie.cli.tasks.waiting import (
    StatePrinter,
    combined_exit_code,
    exit_code,
    interrupted_message,
    state_line,
)
from intertie.formats.run_status import CONDITION_TEXTS, STEP_TEXTS
from intertie.formats.text import format_age, format_coarse_duration, format_size, format_time
from intertie.model.run_conditions import ConditionKind, ProgressStep, RunCondition, StagingProgress
from intertie.model.spec import RunSpec, TaskSpec
from intertie.model.states import FailureClass, Outcome, RunState, TaskState, WaitReason
from intertie.model.task import Run, Task, Wait
from intertie.model.token import Epoch, Token
from tests.support.clock import FakeClock

S = TaskState


def make_task(state: TaskState = S.RUNNING, **fields: object) -> Task:
    spec = TaskSpec(name="t", run=RunSpec(command=("true",)))
    fixed: dict[str, object] = {"project": "p", "id": "00-x", "spec": spec, "state": state}
    return Task(**(fixed | fields))  # type: ignore[arg-type] # as Task has it


def make_run(**fields: object) -> Run:
    fixed: dict[str, object] = {"n": 1, "token": Token(Epoch(1, 1), 1), "region": "eu"}
    return Run(**(fixed | fields))  # type: ignore[arg-type] # as Run has it


@pytest.mark.parametrize(
    ("task", "code"),
    [
        (make_task(S.SUCCEEDED), 0),
        (make_task(S.FAILED), 10),
        (make_task(S.CANCELLED), 11),
        (make_task(S.HELD), 12),
        (make_task(S.FAILED, failure_class=FailureClass.TIME_LIMIT), 13),
        (make_task(S.FAILED, failure_class=FailureClass.USER, exit_code=7), 10),
    ],
    ids=["succeeded", "failed", "cancelled", "held", "time-limit", "user"],
)
def test_exit_code_reflects_final_state(task: Task, code: int) -> None:
    assert exit_code(task) == code


def test_running_task_hides_previous_run_message() -> None:
    lost = "its node was unreachable"
    assert state_reason(make_task(S.RUNNING, message=lost)) == ""
    assert state_reason(make_task(S.FAILED, message=lost)) == lost
    assert state_reason(make_task(S.CANCELLING, message=lost)) == lost


def test_propagate_uses_program_exit_code() -> None:
    assert exit_code(make_task(S.FAILED, exit_code=7), propagate=True) == 7
    killed = make_task(S.FAILED, runs=(make_run(signal=9),))
    assert exit_code(killed, propagate=True) == 137
    assert exit_code(make_task(S.SUCCEEDED, exit_code=0), propagate=True) == 0
    assert exit_code(make_task(S.CANCELLED), propagate=True) == 11


def test_combined_exit_code_is_first_failure() -> None:
    assert (
        combined_exit_code([make_task(S.SUCCEEDED), make_task(S.CANCELLED), make_task(S.FAILED)])
        == 11
    )
    assert combined_exit_code([]) == 0


def test_state_change_is_printed_once(capsys: pytest.CaptureFixture[str]) -> None:
    printer = StatePrinter()
    for _ in range(2):
        printer(make_task(S.PENDING))
    printer(make_task(S.RUNNING))
    assert len(capsys.readouterr().err.splitlines()) == 2
    quiet = StatePrinter(quiet=True)
    quiet(make_task(S.RUNNING))
    assert capsys.readouterr().err == ""


def test_following_a_move_prints_its_cause_and_each_start(
    capsys: pytest.CaptureFixture[str],
) -> None:
    printer = StatePrinter(brief=True)
    ended = make_run(state=RunState.ENDED, outcome=Outcome.RECLAIMED, started_ms=1, message="why")
    printer(_staging(10))
    for n, earlier in ((1, ()), (2, (ended,))):
        printer(make_task(S.PENDING, runs=earlier))
        for state in RunState:
            printer(make_task(runs=(*earlier, make_run(n=n, state=state))))
    assert capsys.readouterr().err.splitlines() == [
        "t: running in eu",
        "t: run 1: RECLAIMED (why)",
        "t: running in eu, run 2",
    ]


def test_following_prints_an_outage_and_its_end(capsys: pytest.CaptureFixture[str]) -> None:
    printer = StatePrinter(brief=True)
    stale = Wait(reason=WaitReason.STALE, detail="n1 is unreachable")
    for wait in (None, stale, stale, None):
        printer(make_task(runs=(make_run(state=RunState.RUNNING),), wait=wait))
    assert capsys.readouterr().err == "t: running in eu\nt: n1 is unreachable\nt: running in eu\n"


def _staging(done: int, step: ProgressStep = ProgressStep.DOWNLOADING) -> Task:
    progress = StagingProgress(step, "data[0]", done, 100)
    return make_task(S.ASSIGNED, runs=(make_run(state=RunState.STAGING, progress=progress),))


def test_staging_prints_each_step_but_not_each_size(capsys: pytest.CaptureFixture[str]) -> None:
    printer, clock = StatePrinter(), FakeClock()
    printer.staging = StagingDisplay(clock)
    for done in (10, 20, 30):
        printer(_staging(done))
        clock.advance(10)
    printer(_staging(5, ProgressStep.UNPACKING))
    assert capsys.readouterr().err.splitlines()[1:] == [
        "t: data[0]: downloading, 10B of 100B (10%)",
        "t: data[0]: downloading, 30B of 100B (30%)",
        "t: data[0]: unpacking, 5B of 100B (5%)",
    ]


def test_a_terminal_gets_a_bar_that_other_output_replaces(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    monkeypatch.setenv("COLUMNS", "120")
    printer = StatePrinter()
    for task in (_staging(10), _staging(50), make_task(runs=(make_run(state=RunState.RUNNING),))):
        printer(task)
    _, half, last = capsys.readouterr().err.split("\r\x1b[K")
    assert f"t: [{'#' * 15}{'-' * 15}] 50B of 100B (50%)" in half
    assert last.startswith("t: running")


def test_a_condition_is_printed_once_and_escaped(capsys: pytest.CaptureFixture[str]) -> None:
    printer = StatePrinter()
    failing = RunCondition(kind=ConditionKind.CHECKPOINT_FAILING, detail="\x1b[2J\n%(x)s", rank=1)
    for conditions in ((), (failing,), (failing,)):
        printer(make_task(runs=(make_run(state=RunState.RUNNING, conditions=conditions),)))
    _, line = capsys.readouterr().err.splitlines()
    assert line.endswith(r"(rank 1: the checkpoint is not being saved: \x1b[2J\n%(x)s)")


def test_every_kind_and_step_has_a_sentence() -> None:
    assert (set(CONDITION_TEXTS), set(STEP_TEXTS)) == (set(ConditionKind), set(ProgressStep))


def test_a_reason_cannot_make_a_cancellation_look_like_success() -> None:
    task = make_task(S.CANCELLED, cancel_reason="the task that it connects to has succeeded")
    assert exit_code(task) != 0


def test_state_line_includes_location_and_reason() -> None:
    run = make_run(state=RunState.STAGING, node="n7")
    starting = Wait(reason=WaitReason.STARTING, detail="preparing the run on n7")
    line = state_line(make_task(S.ASSIGNED, runs=(run,), wait=starting))
    assert line == "t: preparing in eu on n7"
    gang = make_run(n=2, state=RunState.RUNNING, nodes=("a", "b", "c"))
    assert state_line(make_task(runs=(gang,))) == "t: running in eu on 3 nodes, run 2"
    queued = Wait(reason=WaitReason.QUEUED_IN_REGION, detail="position 3")
    run = make_run(state=RunState.QUEUED, wait=queued)
    assert "position 3" in state_line(make_task(S.ASSIGNED, runs=(run,), wait=queued))
    wait = Wait(reason=WaitReason.NO_CAPACITY, detail="needs 4 devices")
    line = state_line(make_task(S.PENDING, wait=wait))
    assert line == "t: PENDING (NO_CAPACITY: needs 4 devices)"


def test_interrupted_message_suggests_watch() -> None:
    assert interrupted_message([]) == "interrupted"
    assert "intertie task watch 00-x" in interrupted_message(["projects/p/tasks/00-x"])
    assert "the 2 tasks continue" in interrupted_message(
        ["projects/p/tasks/00-x", "projects/p/tasks/00-y"]
    )


def test_times_durations_and_sizes_are_formatted() -> None:
    assert format_time(1_796_036_400_123, precise=True) == "2026-11-30T11:00:00.123Z"
    assert format_time(0) == format_age(0) == ""
    assert [format_coarse_duration(ms) for ms in (500, 90_000, 7_200_000, 200_000_000)] == [
        "0s",
        "90s",
        "2h",
        "2d",
    ]
    assert [format_size(n) for n in (0, 1023, 1536, 3 << 30)] == ["0B", "1023B", "1.5KiB", "3.0GiB"]


@pytest.mark.parametrize(
    ("is_terminal", "table_cell"), [(True, "a" * 57 + "..."), (False, "a" * 100)]
)
def test_long_cell_is_shortened_only_on_terminal(
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    is_terminal: bool,
    table_cell: str,
) -> None:
    monkeypatch.setattr("sys.stdout.isatty", lambda: is_terminal)
    view: View[str] = View("items", [Column("REASON", str, brief=True)], str, lambda _: {})
    for output, expected in ((Format.TABLE, table_cell), (Format.WIDE, "a" * 100)):
        view.print_list(["a" * 100], output)
        assert capsys.readouterr().out.splitlines()[-1] == expected


def test_a_run_on_an_unreachable_node_is_not_shown_as_running() -> None:
    wait = Wait(reason=WaitReason.STALE, detail="n1 is unreachable", next="fence it")
    run = Run(n=1, token=Token(Epoch(1, 1), 1), region="eu", state=RunState.RUNNING, wait=wait)
    assert state_line(make_task(runs=(run,), wait=wait)) == "t: n1 is unreachable. Next: fence it"
