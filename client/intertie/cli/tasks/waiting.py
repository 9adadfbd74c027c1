"""Wait for tasks, print their state changes and map their final states to exit codes."""

import asyncio
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress

from intertie.base.background import cancel_and_wait
from intertie.base.values import changed
from intertie.cli.printing import print_notice
from intertie.cli.tasks.log_tail import show_stderr_tail
from intertie.cli.tasks.staging_progress import StagingDisplay
from intertie.cli.tasks.views import state_reason
from intertie.errors import Exit, IntertieError
from intertie.formats.run_status import format_status
from intertie.model.links import ended_with_target
from intertie.model.run_conditions import ConditionKind
from intertie.model.snapshot_choice import snapshot_notices
from intertie.model.states import FailureClass, RunState, TaskState, WaitReason
from intertie.model.task import Run, Task
from intertie.sdk.client import Client

_CODES: Mapping[TaskState, int] = {
    TaskState.SUCCEEDED: Exit.OK,
    TaskState.FAILED: Exit.TASK_FAILED,
    TaskState.CANCELLED: Exit.TASK_CANCELLED,
    TaskState.HELD: Exit.TASK_HELD,
    TaskState.PENDING: Exit.TASK_HELD,  # It waits for a held task.
}
_SIGNALLED = 128
_MAX_EXCERPTS = 3
_PROGRESS_INTERVAL_S = 2
_RUN_PHASES: Mapping[RunState, str] = {
    RunState.ASSIGNED: "sent to",
    RunState.QUEUED: "queued in",
    RunState.STAGING: "preparing in",
    RunState.STARTING: "starting in",
    RunState.RUNNING: "running in",
    RunState.STOPPING: "stopping in",
    RunState.ENDED: "ended in",
}
_ROUTINE_CONDITIONS = frozenset({ConditionKind.MOVING_SOON, ConditionKind.DELAYS_GANG})


def exit_code(task: Task, *, propagate: bool = False) -> int:
    """Return the exit code of a final or held task (docs/reference/errors.md).

    With `propagate`, use the program's exit code, or 128 + N after signal N.
    """
    if ended_with_target(task) or task.is_unneeded:
        return Exit.OK
    code = _CODES[task.state]
    if task.state is TaskState.FAILED and task.failure_class is FailureClass.TIME_LIMIT:
        code = Exit.TASK_TIMED_OUT
    if propagate and task.exit_code:
        return task.exit_code
    if propagate and task.state is TaskState.FAILED and task.run and task.run.signal:
        return _SIGNALLED + task.run.signal
    return code


def combined_exit_code(tasks: Iterable[Task], *, propagate: bool = False) -> int:
    """Return the exit code of the first task that did not succeed, or 0."""
    codes = [exit_code(task, propagate=propagate) for task in tasks]
    return next((code for code in codes if code != Exit.OK), Exit.OK)


class StatePrinter:
    """Prints each state change to stderr, once.

    Args:
        quiet: Print nothing.
        print_final: Also print the final state. False lets the caller print the last logs first.
        brief: Print only starts, ends, warnings, and each reason to wait once.
    """

    def __init__(
        self, *, quiet: bool = False, print_final: bool = True, brief: bool = False
    ) -> None:
        self._brief = brief
        self._printed_facts: dict[str, set[tuple[object, ...]]] = {}
        self._quiet = quiet
        self._print_final = print_final
        self._last_state: dict[str, tuple[object, ...]] = {}
        self._notices: set[tuple[str, str]] = set()
        self.staging = StagingDisplay(brief=brief)
        self.polled: dict[str, Task] = {}
        """The tasks whose progress, or whose reason to wait, changes without an event."""

    def __call__(self, task: Task) -> None:
        """Print the task's state if it has changed, and the progress of its staging."""
        if task.id in self.polled or self.needs_polling(task):
            if task.version < self.polled.get(task.id, task).version:
                return
            self.polled[task.id] = task
        if self._quiet:
            return
        for notice in run_notices(
            task, task.runs if task.state is TaskState.PENDING else task.runs[:-1]
        ):
            if (task.id, notice) not in self._notices:
                self._notices.add((task.id, notice))
                print_notice(notice)
        if task.is_final and not self._print_final:
            return
        run = task.run
        state_key = (
            task.members and state_reason(task),
            task.state,
            run.n if run else 0,
            run.state if run else None,
            run and run.node_names,
            _outage(task),
            run and [changed(condition, detail="") for condition in run.conditions],
        )
        if self._brief:
            facts = {(run and run.n, *each) for each in _notable_facts(task)}
            if not facts <= self._printed_facts.get(task.id, set()):
                print_notice(state_line(task))
            if facts:
                self._printed_facts[task.id] = facts
        elif self._last_state.get(task.id) != state_key:
            self._last_state[task.id] = state_key
            print_notice(state_line(task))
        self.staging.update(task.id, task.display_name or task.id, run.progress if run else None)

    def needs_polling(self, task: Task) -> bool:
        """Return whether something that is printed about a task can change without an event."""
        run = task.run
        is_fetching = run is not None and run.state is RunState.QUEUED and run.progress is not None
        is_waiting = task.state in (TaskState.PENDING, TaskState.ASSIGNED) and not task.waits_for
        is_followed = self._brief and is_waiting
        return not task.is_final and (task.members is not None or is_fetching or is_followed)


def _notable_facts(task: Task) -> Iterator[tuple[object, ...]]:
    """Yield a key for each fact about a task that is worth a line between its logs."""
    run = task.live_run
    if task.is_final or task.state in (TaskState.HELD, TaskState.CANCELLING):
        yield (task.state,)
    if task.members is not None and task.state is TaskState.RUNNING:
        yield task.members.failed, task.members.held
    wait = task.wait
    if wait is not None and wait.reason is WaitReason.BACKOFF:
        if task.run and not task.run.started_ms:  # Otherwise `run_notices` has the reason.
            yield (wait.reason,)
    elif wait is not None and not wait.is_routine:
        yield (wait.reason,)
    elif run is not None and run.state is RunState.RUNNING:
        yield run.state, run.token
    for condition in run.conditions if run else ():
        if condition.kind not in _ROUTINE_CONDITIONS:
            yield condition.kind, condition.rank


def run_notices(task: Task, runs: Sequence[Run]) -> list[str]:
    """Return the choices of snapshots, and the messages of `runs`, which name files not kept."""
    texts = [
        f"run {run.n}: {run.outcome} ({run.message})"
        for run in runs
        if run.outcome and run.started_ms and run.message and run.n > task.retried_run
    ]
    texts += [text for _, text in snapshot_notices(task)]
    return [f"{task.display_name or task.id}: {text}" for text in texts]


def state_line(task: Task) -> str:
    """Format a task's state as one line. An active task shows what its run is doing."""
    name = task.display_name or task.id
    if outage := _outage(task):
        return f"{name}: {outage}"
    if task.run is not None and task.state in (TaskState.ASSIGNED, TaskState.RUNNING):
        return f"{name}: {_run_progress(task, task.run)}"
    reason = state_reason(task)
    return f"{name}: {task.state}{f' ({reason})' if reason else ''}"


def _outage(task: Task) -> str:
    """Say why a run cannot be reached and what happens next, or return ""."""
    wait = task.wait
    if task.live_run is None or wait is None or wait.reason is not WaitReason.STALE:
        return ""
    return f"{wait.detail}. Next: {wait.next}" if wait.next else wait.detail


def _run_progress(task: Task, run: Run) -> str:
    text = f"{_RUN_PHASES[run.state]} {run.region}"
    if len(run.nodes) > 1:
        text += f" on {len(run.nodes)} nodes"
    elif run.node_names:
        text += f" on {run.node_names}"
    if run.n > 1:
        text += f", run {run.n}"
    # Without a wait of its own, the run is in a normal step, and the reason only repeats that.
    is_routine = run.wait is None and task.wait is not None and task.wait.is_routine
    reason = "" if is_routine else state_reason(task)
    reason = "; ".join(filter(None, (format_status(run.conditions, None), reason)))
    return f"{text} ({reason})" if reason else text


async def wait_for(
    client: Client,
    names: Sequence[str],
    *,
    timeout_s: float | None,
    quiet: bool,
    print_final: bool = True,
    brief: bool = False,
) -> list[Task]:
    """Wait until all tasks are final or held, printing changes. Return them in the given order."""
    printer = StatePrinter(quiet=quiet, print_final=print_final, brief=brief)
    progress = asyncio.create_task(_report_progress(client, printer))
    try:
        with printer.staging:
            by_name = await client.wait_all(names, timeout_s=timeout_s, on_task=printer)
    finally:
        await cancel_and_wait(progress)
    tasks = [by_name[name] for name in names]
    redacted = [i for i, task in enumerate(tasks) if task.run and task.run.is_redacted]
    for i in redacted[:_MAX_EXCERPTS]:
        printed = state_line(tasks[i])
        tasks[i] = await client.with_details(tasks[i], payload=False)
        if print_final and not quiet and state_line(tasks[i]) != printed:
            print_notice(state_line(tasks[i]))
    if print_final and not quiet:
        failed = [task for task in tasks if has_failed(task) and task.run]
        for task in failed[:_MAX_EXCERPTS]:
            await show_stderr_tail(client, task)
        if len(failed) > _MAX_EXCERPTS:
            print_notice(f"stderr is shown for {_MAX_EXCERPTS} of {len(failed)} failed tasks")
        for task in tasks:
            await _show_failed_members(client, task)
    return tasks


async def _report_progress(client: Client, printer: StatePrinter) -> None:
    """Poll the progress that a watch does not report."""
    while True:
        await asyncio.sleep(_PROGRESS_INTERVAL_S)
        for task in list(filter(printer.needs_polling, printer.polled.values())):
            with suppress(IntertieError):  # The watch reports any lasting error.
                printer(await client.get_task(str(task.name)))


async def _show_failed_members(client: Client, array: Task) -> None:
    if array.members is None or not (count := array.members.failed + array.members.held):
        return
    state = TaskState.FAILED if array.members.failed else TaskState.HELD
    matching = f'group = "{array.id}" AND state = "{state}"'
    async for member in client.list_tasks(matching, limit=min(count, _MAX_EXCERPTS)):
        print_notice(state_line(member))
        await show_stderr_tail(client, member)
    print_notice(
        f"to list them: intertie task list {array.id} --state {state}; "
        f"to retry them: intertie task retry {array.id}"
    )


def has_failed(task: Task) -> bool:
    """Return whether a task failed, or is held after repeated failures."""
    return task.state in (TaskState.FAILED, TaskState.HELD)


def interrupted_message(names: Sequence[str]) -> str:
    """Return the message for Ctrl-C, which leaves the tasks running."""
    if not names:
        return "interrupted"
    first = names[0].rpartition("/")[2]
    subject = "the task continues" if len(names) == 1 else f"the {len(names)} tasks continue"
    return (
        f"interrupted; {subject}. To watch: intertie task watch {first}; to cancel: intertie task "
        f"cancel {first}"
    )
