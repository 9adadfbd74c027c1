"""The page of one task, and the routes of the Tasks section."""

from contextlib import suppress
from dataclasses import dataclass

from starlette.responses import RedirectResponse, Response

from federation.console.pages import (
    submit,
    task_files,
    task_list,
    task_record,
    task_sweep,
    task_usage,
)
from federation.console.pages.task_files import client_and_name
from intertie.errors import IntertieError
from intertie.formats.task_record import current_spec, format_command
from intertie.identity.spiffe import Role
from intertie.model.run_record import git_commit
from intertie.model.states import TaskState
from intertie.model.task import Run, Task
from intertie.model.variants import variant_name
from serverlib.console.rendering import translatable
from serverlib.console.visit import NavigationSection, Visit


async def show_task(visit: Visit) -> Response:
    """Show a task with its runs and failures. The other parts load separately."""
    client, name = client_and_name(visit)
    task = await client.get_task(name)
    assert task.spec is not None, "GetTask returns the spec"
    spec = current_spec(task)
    can_retry = task.state in (TaskState.FAILED, TaskState.HELD)
    return visit.render(
        "tasks/task.html",
        task=task,
        spec=spec,
        variant=task.run and variant_name(task.spec, task.run.variant),
        command=format_command(spec),
        commit="" if task.members and task.members.has_changed_code else git_commit(spec),
        bars=timeline(task, visit.connection.clock.now().utc_ms),
        failures=[failure for each in task.runs for failure in each.failures],
        can_retry=can_retry or (task.members and task.members.failed + task.members.held),
    )


@dataclass(frozen=True, slots=True)
class Bar:
    """When a run was assigned, placed, started and ended, in percent of its task's lifetime."""

    run: Run
    assigned: float
    placed: float
    started: float
    ended: float
    ran_ms: int


def timeline(task: Task, now_ms: int) -> list[Bar]:
    """Return a bar for each run. Times come from several clocks, so they are put in order."""
    last_ms = task.ended_ms or now_ms

    def percent(at_ms: int) -> float:
        share = (at_ms - task.created_ms) / max(1, last_ms - task.created_ms)
        return 99 * min(1, max(0, share))  # The rest is for the minimum width of a bar.

    bars = []
    for run in task.runs:
        ended_ms = run.ended_ms or last_ms
        started_ms = run.started_ms or ended_ms
        times_ms = (run.assigned_ms, started_ms - run.staging_ms, started_ms, ended_ms)
        assigned, placed, started, ended = sorted(map(percent, times_ms))
        ran_ms = run.ran_ms - run.billed_staging_ms or max(0, ended_ms - started_ms)
        bars.append(Bar(run, assigned, placed, started, ended, ran_ms))
    return bars


async def show_placement(visit: Visit) -> Response:
    """Explain why a task waits, or which offers its latest region was chosen from."""
    client, name = client_and_name(visit)
    task = await client.get_task(name)
    plan, decision = await client.explain_task(name), None
    if task.run is not None and task.state is not TaskState.PENDING:
        with suppress(IntertieError):  # Decisions expire. The template says so.
            decision = (await client.explain_task(name, decision=task.run.n)).decision
    return visit.render("tasks/placement.html", task=task, plan=plan, decision=decision)


async def cancel_task(visit: Visit) -> Response:
    """Cancel a task and return to its page."""
    client, name = client_and_name(visit)
    task = await client.cancel_task(name, "cancelled in the console")
    return RedirectResponse(f"/{task.name}", 303)


async def retry_task(visit: Visit) -> Response:
    """Retry a task and return to its page."""
    client, name = client_and_name(visit)
    task = await client.retry_task(name, "retried in the console")
    return RedirectResponse(f"/{task.name}", 303)


_TASK = "/projects/{project}/tasks/{id}"
SECTION = NavigationSection(
    title=translatable("Tasks"),
    path="/tasks",
    roles=(Role.PROJECT, Role.ADMIN),
    pages={
        "GET /tasks": task_list.list_tasks,
        "GET /tasks/submit": submit.show_form,
        "POST /tasks/submit": submit.submit,
        f"GET {_TASK}": show_task,
        f"GET {_TASK}/placement": show_placement,
        f"GET {_TASK}/members": task_sweep.show_members,
        f"GET {_TASK}/record": task_record.show_record,
        f"GET {_TASK}/usage": task_usage.show_usage,
        f"GET {_TASK}/cost": task_usage.show_cost,
        f"GET {_TASK}/log": task_files.read_log,
        f"GET {_TASK}/outputs": task_files.show_outputs,
        f"GET {_TASK}/outputs/download": task_files.download_output,
        f"POST {_TASK}/cancel": cancel_task,
        f"POST {_TASK}/retry": retry_task,
    },
)
