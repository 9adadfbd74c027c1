"""Which run's outputs are the result of a task.

They are those of its last run that has started, `Task.result_run`. A run that resumes has the files
of its snapshot, so nothing is taken from an earlier run.

Stored tasks without `result_run` have a result that combines several runs. It must stay the same.
"""

from collections.abc import Sequence

from intertie.model.states import Outcome
from intertie.model.task import Run, Task


def result_runs(task: Task) -> list[Run]:
    """Return the runs that a reader of a task's outputs needs. The others' regions may be lost."""
    if task.result_run:
        return [run for run in task.runs if run.n == task.result_run and run.outputs]
    continued = _continued_runs(task.runs)
    return [
        run
        for run in task.runs
        if any(not tree.is_saved or run.n not in continued for tree in run.outputs)
    ]


def superseded_runs(task: Task) -> set[int]:
    """Return the numbers of the runs whose outputs a region may drop when it needs the space."""
    if not task.result_run:
        return _continued_runs(task.runs)
    if task.is_workspace:  # Each start does other work, so none replaces an earlier one.
        return set()
    return {run.n for run in task.runs if run.n < task.result_run}


def _continued_runs(runs: Sequence[Run]) -> set[int]:
    """For a combined result, return the runs whose outputs a later run restored and reported."""
    continued = set()
    is_restored = False
    for run in reversed(runs):
        is_restored = is_restored and (run.checkpoint is not None or not run.outputs)
        if is_restored:
            continued.add(run.n)
        if run.outputs or run.outcome is Outcome.SUCCEEDED:
            is_restored = run.resumed_step > 0
    return continued
