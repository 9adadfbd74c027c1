"""Which runs make up a task's result."""

from typing import Any

from intertie.base.values import changed
from intertie.model.outputs import TaskOutput, merge_outputs
from intertie.model.result_runs import result_runs, superseded_runs
from intertie.model.states import Outcome
from intertie.model.task import CheckpointRef, OutputTree, Run, Task
from intertie.model.token import Epoch, Token

TREE = OutputTree(sha256="a" * 64, size=1, is_saved=True)


def run(n: int, outcome: Outcome, **fields: Any) -> Run:
    ended = Run(n=n, token=Token(Epoch(1, n), 1), region="eu", outcome=outcome, outputs=(TREE,))
    return changed(ended, **fields)


def task_with(*runs: Run, result_run: int = 0) -> Task:
    return Task(id="00-a", project="demo", spec=None, runs=runs, result_run=result_run)


def numbers(task: Task) -> list[int]:
    return [each.n for each in result_runs(task)]


def test_only_the_last_run_that_has_started_counts() -> None:
    task = task_with(run(1, Outcome.EVICTED), run(2, Outcome.SUCCEEDED), result_run=2)
    assert (numbers(task), superseded_runs(task)) == ([2], {1})


def test_a_success_without_outputs_gets_none_from_an_earlier_run() -> None:
    task = task_with(run(1, Outcome.EVICTED), run(2, Outcome.SUCCEEDED, outputs=()), result_run=2)
    assert numbers(task) == []


def test_a_stored_result_of_several_runs_keeps_all_of_them() -> None:
    task = task_with(run(1, Outcome.EVICTED), run(2, Outcome.SUCCEEDED))
    assert (numbers(task), superseded_runs(task)) == ([1, 2], set())
    files = [("a", 1), ("b", 1), ("b", 2)]
    merged = merge_outputs([TaskOutput(path=path, run=n, sha256=str(n)) for path, n in files])
    assert {path: each.run for path, each in merged.items()} == {"a": 1, "b": 2}


def test_a_stored_result_lacks_the_run_that_a_later_one_has_continued() -> None:
    first = run(1, Outcome.EVICTED)
    saved = CheckpointRef(step=1, manifest="b" * 64, size=1, token=first.token, committed_ms=1)
    task = task_with(changed(first, checkpoint=saved), run(2, Outcome.SUCCEEDED, resumed_step=1))
    assert (numbers(task), superseded_runs(task)) == ([2], {1})
