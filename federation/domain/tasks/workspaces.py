"""Keep the names of workspaces unique, and expire the stopped ones after a warning."""

from collections.abc import Callable

from federation.domain.effects import EffectBuffer
from federation.domain.task_state import lifecycle
from federation.domain.task_state.store import TaskStore
from intertie.base.interfaces import NS_PER_MS, NS_PER_S
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.codes import EventReason
from intertie.model.spec import TaskSpec
from intertie.model.states import TaskState
from intertie.model.task import Task
from intertie.model.units import format_millis
from intertie.model.workspaces import Workspace


class WorkspaceTracker:
    """Watches the live workspaces. The arguments are those of `Deadlines`."""

    def __init__(
        self,
        effects: EffectBuffer,
        tasks: TaskStore,
        is_blocked: Callable[[Task], bool],
        is_clock_confirmed: Callable[[], bool],
    ) -> None:
        self._effects = effects
        self._tasks = tasks
        self._is_blocked = is_blocked
        self._is_clock_confirmed = is_clock_confirmed
        self._ids: dict[tuple[str, str], str] = {}
        """Task IDs by project and name."""
        self.deadline: int | None = None
        """When the next warning or expiry is due (boot_ns)."""

    def name_error(self, project: str, spec: TaskSpec) -> IntertieError | None:
        """Return an error if a spec is that of a workspace whose name is taken."""
        if spec.workspace is None or (project, spec.name) not in self._ids:
            return None
        return error(
            Reason.ALREADY_EXISTS,
            f"The project {project} already has a workspace named {spec.name}.",
            remedy=f"Choose another name, or run: intertie workspace start {spec.name}",
        )

    def on_task_change(self, _before: Task | None, after: Task) -> None:
        """Index a workspace, and set the timer of one that is stopped."""
        if not after.is_workspace:
            return
        key = (after.project, after.display_name)
        if after.is_final:
            self._ids.pop(key, None)
            return
        self._ids[key] = after.id
        if after.state is TaskState.HELD:
            self._set_timer(after)

    def tick(self) -> None:
        """Warn about the workspaces that expire soon, and cancel those that have expired."""
        now = self._effects.now
        if self.deadline is None or self.deadline > now.boot_ns:
            return
        self.deadline = None
        for task in [self._tasks.live[task_id] for task_id in self._ids.values()]:
            if task.state is not TaskState.HELD or task.held is None:
                continue
            is_due = _due_ms(task) <= now.utc_ms and self._is_clock_confirmed()
            if not is_due or self._is_blocked(task):
                self._set_timer(task)
            elif task.held.is_expiring:
                retention = format_millis(Workspace(task).settings.retention)
                text = f"the workspace expired after it was stopped for {retention}"
                after = lifecycle.transition(
                    task, TaskState.CANCELLED, now.utc_ms, cancel_reason=text
                )
                self._tasks.update(task, after, EventReason.WORKSPACE_EXPIRED, text)
            else:
                text = f"{task.message}; it expires soon unless it is started"
                held = changed(task.held, is_expiring=True)
                after = lifecycle.transition(task, task.state, now.utc_ms, message=text, held=held)
                self._tasks.update(task, after, EventReason.WORKSPACE_EXPIRING)
                self._tasks.record_event(task, after, EventReason.WORKSPACE_EXPIRING, text)

    def _set_timer(self, task: Task) -> None:
        now = self._effects.now
        due_ns = now.boot_ns + max(NS_PER_S, (_due_ms(task) - now.utc_ms) * NS_PER_MS)
        self.deadline = min(due_ns, self.deadline or due_ns)


def _due_ms(task: Task) -> int:
    workspace = Workspace(task)
    is_warned = task.held is not None and task.held.is_expiring
    return workspace.expires_ms if is_warned else workspace.expiry_warning_ms
