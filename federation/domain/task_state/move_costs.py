"""Work out what a move has cost, when the next run starts (docs/tasks/moves.md)."""

from intertie.base.values import changed
from intertie.model.move_cost import INTERRUPTED, MoveCost, RunInterruption
from intertie.model.task import Run, Task


def with_move_cost(task: Task, run: Run, now_ms: int) -> Run:
    """Add the cost to the updated `run`, if this is its start. `task` is from before the update."""
    if run.move_cost is not None or not run.started_ms or (task.spec and task.spec.service):
        return run
    earlier = (each for each in reversed(task.runs) if task.retried_run < each.n < run.n)
    source = next(
        (each for each in earlier if each.started_ms or each.useful_ms or each.lost_ms), None
    )
    if source is None or source.outcome not in INTERRUPTED or not source.started_ms:
        return run
    interruption = source.interruption or _estimated_interruption(source)
    snapshots = task.checkpoint.snapshots if task.checkpoint else ()
    restored = next((each for each in snapshots if each.step == run.resumed_step), None)
    size = restored.size if restored else 0
    repeated_ms = interruption.unsaved_ms
    if restored is None:
        repeated_ms = source.useful_ms + source.lost_ms
    elif source.placements <= 1:
        repeated_ms = source.lost_ms  # It has grown if the task went back to an older copy.
    # Regions report these numbers, and their clocks can differ.
    max_ms = max(0, now_ms - source.assigned_ms)
    cost = MoveCost(
        from_run=source.n,
        pause_ms=_within(run.started_ms - interruption.at_ms, max_ms),
        repeated_ms=_within(repeated_ms, max_ms),
        snapshot_bytes=size,
        old_saves_bytes=_within(interruption.old_saves_bytes, size),
        is_on_same_nodes=(source.region, source.node_names) == (run.region, run.node_names),
    )
    return changed(run, move_cost=cost)


def _estimated_interruption(run: Run) -> RunInterruption:
    """Stand in for a report that has not come, as from a lost region."""
    at_ms = min(run.started_ms + run.useful_ms + run.lost_ms, run.seen_ms or run.ended_ms)
    return RunInterruption(at_ms=at_ms, unsaved_ms=run.lost_ms)


def _within(value: int, limit: int) -> int:
    return min(max(0, value), limit)
