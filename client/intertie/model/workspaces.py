"""Workspaces: tasks whose checkpoint directory is their home (docs/tasks/workspaces.md, ADR 29)."""

import shlex
from enum import StrEnum

from intertie.base.values import Value, changed
from intertie.model.debug import RankStats
from intertie.model.run_conditions import ConditionKind, RunCondition, find_condition
from intertie.model.spec import TaskSpec, WorkspaceSpec
from intertie.model.states import RunState, TaskState, WaitReason
from intertie.model.task import Run, Task, Wait
from intertie.model.token import Token
from intertie.model.units import DAY_MS

MAX_HOME_ENTRIES = 2_000_000
"""The most files and directories that a snapshot of a home has. It bounds the agent's memory."""


class WorkspaceState(StrEnum):
    """The state of a workspace, which follows from that of its task."""

    STARTING = "STARTING"
    RUNNING = "RUNNING"
    UNKNOWN = "UNKNOWN"
    STOPPING = "STOPPING"
    STOPPED = "STOPPED"


class SetIdleTimeout(Value, frozen=True):
    """Replaces the idle timeout of a live run. The region passes it on to the node."""

    task: str
    token: Token
    timeout_ms: int


class Workspace(Value, frozen=True):
    """A view of the task of a workspace. Times are UTC milliseconds."""

    task: Task
    usage: RankStats | None = None
    """Set by `Client.with_last_use`."""

    @property
    def name(self) -> str:
        """The name, which is unique among the workspaces of its project."""
        return self.task.display_name

    @property
    def spec(self) -> TaskSpec:
        """The current spec."""
        assert self.task.spec is not None, "a workspace has its own spec"
        return self.task.spec

    @property
    def next_spec(self) -> TaskSpec:
        """The spec of its next start."""
        changes = self.task.next_start
        return changes.applied_to(self.spec) if changes else self.spec

    @property
    def pending_sections(self) -> list[str]:
        """The names of the sections whose changes wait for the next start."""
        new = changed(
            self.next_spec, workspace=self.spec.workspace, submit_limit=self.spec.submit_limit
        )
        return [n for n in TaskSpec.__struct_fields__ if getattr(new, n) != getattr(self.spec, n)]

    @property
    def settings(self) -> WorkspaceSpec:
        """The `workspace` section. A change of it applies at once."""
        settings = self.next_spec.workspace
        assert settings is not None, "the task is not a workspace"
        return settings

    @property
    def state(self) -> WorkspaceState:
        """The state."""
        task = self.task
        if task.state is TaskState.HELD or task.is_final:
            return WorkspaceState.STOPPED
        if task.state is TaskState.UNKNOWN:
            return WorkspaceState.UNKNOWN
        if task.state is TaskState.CANCELLING or (task.run and task.run.state is RunState.STOPPING):
            return WorkspaceState.STOPPING
        if task.is_stranded:
            return WorkspaceState.UNKNOWN
        if task.state is TaskState.RUNNING:
            return WorkspaceState.RUNNING
        return WorkspaceState.STARTING

    @property
    def home_wait(self) -> Wait | None:
        """Why it cannot get its home, if it waits for that without a run."""
        wait = self.task.wait
        is_waiting = wait is not None and wait.reason is WaitReason.CHECKPOINT
        return wait if is_waiting and self.task.state is TaskState.PENDING else None

    @property
    def saved_ms(self) -> int:
        """When the home was last saved, or 0. An unchanged home is not saved again."""
        return self.task.checkpoint.committed_ms if self.task.checkpoint else 0

    @property
    def expires_ms(self) -> int:
        """When a stopped workspace expires, or 0 if it is not stopped."""
        return self.task.held.since_ms + self.settings.retention if self.task.held else 0

    @property
    def expiry_warning_ms(self) -> int:
        """When the warnings about `expires_ms` begin, or 0."""
        return self.expires_ms and self.expires_ms - min(7 * DAY_MS, self.settings.retention // 2)

    @property
    def unsaved(self) -> RunCondition | None:
        """What its latest run has lost or is failing to save. None if the files are safe."""
        runs = (run for run in reversed(self.task.runs) if run.started_ms or run.lost_ms)
        run = next(runs, None)
        return None if run is None else unsaved_by(run)


def older_home_command(name: str) -> str:
    """Return the command that starts a workspace although its newest save is unreachable."""
    return f"intertie workspace start {shlex.quote(name)} --from-older-copy"


def older_home_remedy(name: str) -> str:
    """Return what to do about a stopped workspace of which only an older save is reachable."""
    download = f"intertie task checkpoint {name} --download DIR"
    return (
        f"Wait for its region, download the older files with `{download}`, or continue from them "
        f"with `{older_home_command(name)}`."
    )


def unsaved_by(run: Run) -> RunCondition | None:
    """Return what a run of a workspace has lost or is failing to save, or None."""
    if run.state is not RunState.ENDED:
        return find_condition(run.conditions, ConditionKind.CHECKPOINT_FAILING)
    if find_condition(run.conditions, ConditionKind.HOME_SAVED):
        return None
    incomplete = find_condition(run.conditions, ConditionKind.HOME_INCOMPLETE)
    return incomplete or RunCondition(kind=ConditionKind.HOME_NOT_SAVED, since_ms=run.ended_ms)
