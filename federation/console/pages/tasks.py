"""The page of one task, and the routes of the Tasks section."""

from contextlib import suppress
from dataclasses import dataclass

from starlette.responses import Response

from federation.console.pages import (
    submit,
    task_files,
    task_list,
    task_record,
    task_sweep,
    task_usage,
)
from federation.console.pages.ownership import changeable_owners
from federation.console.pages.services import service_of, states_by_task
from federation.console.pages.task_files import client_and_name
from intertie.errors import IntertieError
from intertie.formats.task_record import current_spec, format_command
from intertie.identity.spiffe import Role
from intertie.model.arrays import parameters_of
from intertie.model.run_record import git_commit
from intertie.model.schedules import next_times
from intertie.model.states import TaskState
from intertie.model.task import Run, Task
from intertie.model.variants import variant_name
from intertie.sdk.client import Client
from serverlib.console.actions import Form, with_actions
from serverlib.console.rendering import translatable
from serverlib.console.visit import NavigationSection, Visit


async def show_task(visit: Visit) -> Response:
    """Show a task with its runs and failures. The other parts load separately."""
    client, name = client_and_name(visit)
    task = await client.get_task(name)
    assert task.spec is not None, "GetTask returns the spec"
    spec = current_spec(task)
    may_change = bool(await changeable_owners(visit, [task.user]))
    service = await service_of(client, task)
    return visit.render(
        "tasks/task.html",
        task=task,
        spec=spec,
        variant=task.run and variant_name(task.spec, task.run.variant),
        command=format_command(spec),
        commit="" if task.members and task.members.has_changed_code else git_commit(spec),
        bars=timeline(task, visit.connection.clock.now().utc_ms),
        next_times=next_times(task, visit.connection.clock.now().utc_ms),
        failures=[failure for each in task.runs for failure in each.failures],
        may_change=may_change,
        can_retry=await _can_retry(client, task),
        service=service,
        service_states=states_by_task([service] if service else []),
        parameters=parameters_of(task.spec, task.index) if task.group else {},
    )


async def _can_retry(client: Client, task: Task) -> bool:
    """A failed member of a cancelled array can run again only as a new task."""
    if not (task.group and task.state is TaskState.FAILED and task.has_failed_work):
        return task.has_failed_work
    array = await client.get_task(f"projects/{task.project}/tasks/{task.group}")
    return array.state not in (TaskState.CANCELLING, TaskState.CANCELLED)


@dataclass(frozen=True, slots=True)
class Bar:
    """When a run was assigned, placed, started and ended, in percent of its task's lifetime.

    `waited_ms` includes the time in the federation's queue before the run was assigned.
    """

    run: Run
    assigned: float
    placed: float
    started: float
    ended: float
    waited_ms: int
    ran_ms: int


def timeline(task: Task, now_ms: int) -> list[Bar]:
    """Return a bar for each run. Times come from several clocks, so they are put in order."""
    last_ms = task.ended_ms or now_ms

    def percent(at_ms: int) -> float:
        share = (at_ms - task.created_ms) / max(1, last_ms - task.created_ms)
        return 99 * min(1, max(0, share))  # The rest is for the minimum width of a bar.

    bars = []
    waiting_since_ms = task.queued_ms or task.created_ms
    for run in task.runs:
        ended_ms = run.ended_ms or last_ms
        started_ms = run.started_ms or ended_ms
        placed_ms = started_ms - run.staging_ms
        times_ms = (run.assigned_ms, placed_ms, started_ms, ended_ms)
        assigned, placed, started, ended = sorted(map(percent, times_ms))
        waited_ms = max(0, placed_ms - min(waiting_since_ms, run.assigned_ms))
        metered_ms = run.ran_ms - run.billed_staging_ms if run.ended_ms else 0
        ran_ms = metered_ms or max(0, ended_ms - started_ms)
        bars.append(Bar(run, assigned, placed, started, ended, waited_ms, ran_ms))
        # A task that was retried by hand did not wait in a queue until then.
        waiting_since_ms = last_ms if run.n == task.retried_run else ended_ms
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


async def _cancel(visit: Visit, _: Form) -> None:
    client, name = client_and_name(visit)
    await client.cancel_task(name, "cancelled in the console")


async def _retry(visit: Visit, _: Form) -> None:
    client, name = client_and_name(visit)
    await client.retry_task(name, "retried in the console")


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
        f"POST {_TASK}": with_actions(show_task, {"cancel": _cancel, "retry": _retry}),
        f"GET {_TASK}/placement": show_placement,
        f"GET {_TASK}/members": task_sweep.show_members,
        f"GET {_TASK}/record": task_record.show_record,
        f"GET {_TASK}/usage": task_usage.show_usage,
        f"GET {_TASK}/cost": task_usage.show_cost,
        f"GET {_TASK}/log": task_files.read_log,
        f"GET {_TASK}/outputs": task_files.show_outputs,
        f"GET {_TASK}/outputs/download": task_files.download_output,
    },
)
