"""Count unfinished tasks by state and region, so that an overview needs no scan of the tasks."""

from collections import Counter, defaultdict, deque
from heapq import nlargest

from intertie.model.activity import Activity, Move, TaskCount
from intertie.model.states import TaskState
from intertie.model.task import Task

MAX_MOVES = 20
MOVE_TTL_MS = 3_600_000


class ActivityTracker:
    """Follows the changes of tasks. A restart restores the counts, but not the moves."""

    def __init__(self) -> None:
        self._counts: defaultdict[str, Counter[tuple[TaskState, str]]] = defaultdict(Counter)
        self._moves: dict[str, deque[Move]] = {}

    def on_task_change(self, before: Task | None, after: Task) -> None:
        """Update the counts of the task's project, and record a change of its region."""
        if before is not None:
            self._count(before, -1)
        self._count(after, 1)
        if before is None or before.run is None or len(after.runs) < 2:
            return
        previous, run = after.runs[-2:]
        if run.region != previous.region and run.n > before.run.n:
            move = Move(
                task=str(after.name),
                display_name=after.display_name,
                source=previous.region,
                target=run.region,
                outcome=previous.outcome,
                at_ms=run.assigned_ms,
            )
            self._moves.setdefault(after.project, deque(maxlen=MAX_MOVES)).appendleft(move)

    def _count(self, task: Task, sign: int) -> None:
        if task.is_final:
            return
        if task.members is None:
            self._counts[task.project][task.state, task.region] += sign
        elif task.state is not TaskState.CANCELLING:  # The other members count as tasks.
            self._counts[task.project][TaskState.PENDING, ""] += sign * task.members.uncreated

    def activity(self, project: str, now_ms: int) -> Activity:
        """Return the activity of a project, or of all projects if `project` is empty."""
        total, moves = Counter[tuple[TaskState, str]](), list[Move]()
        for each in [project] if project else self._counts:
            total.update(self._counts.get(each, {}))
            moves += (m for m in self._moves.get(each, ()) if now_ms - m.at_ms < MOVE_TTL_MS)
        counts = (TaskCount(state=s, region=r, count=n) for (s, r), n in sorted(total.items()) if n)
        newest = nlargest(MAX_MOVES, moves, key=lambda move: move.at_ms)
        return Activity(counts=tuple(counts), moves=tuple(newest))
