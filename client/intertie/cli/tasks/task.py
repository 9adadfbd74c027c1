"""`intertie task watch`, `wait`, `events`, `runs`, `explain` and `share`."""

from contextlib import aclosing
from typing import Annotated

import typer

from intertie.base.values import changed
from intertie.cli.clients import call_api, open_client, run
from intertie.cli.options import (
    Format,
    Output,
    Project,
    PropagateExitCode,
    TaskId,
    WaitTimeout,
)
from intertie.cli.printing import (
    print_json_line,
    print_lines,
    print_notice,
    print_result,
    print_structured,
)
from intertie.cli.tasks.plan_view import show_plan
from intertie.cli.tasks.resolve import (
    Selector,
    TaskIds,
    resolve_newest,
    select,
)
from intertie.cli.tasks.views import EVENTS, RUNS, TASKS, event_line
from intertie.cli.tasks.waiting import combined_exit_code, interrupted_message, wait_for
from intertie.formats.run_status import format_status
from intertie.model.task import Plan, Run, Task, TaskEvent
from intertie.sdk.calls.watch import is_settled
from intertie.sdk.client import Client
from intertie.sdk.protojson import json_of


def watch(
    ctx: typer.Context,
    task_ids: Annotated[
        list[str] | None,
        typer.Argument(metavar="[ID]...", help="Tasks to watch. Default: the whole project."),
    ] = None,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Print changes as they happen, until all named tasks have ended.

    Example: intertie task watch finetune
    """

    async def follow() -> None:
        async with open_client(ctx, project) as client:
            names = [str((await resolve_newest(client, text)).name) for text in task_ids or []]
            await _watch(client, names, output)

    run(follow(), lambda: "")


async def _watch(client: Client, names: list[str], output: Format) -> None:
    pending = set(names)
    batches = client.watch_tasks(names, send_initial=bool(names))
    async with aclosing(batches) as stream:
        async for batch in stream:
            for event in batch.events:
                _print_event(event, output)
            pending -= {str(task.name) for task in batch.tasks if is_settled(task)}
            if names and not pending:
                return


def _print_event(event: TaskEvent, output: Format) -> None:
    if output is Format.JSON:
        print_json_line(json_of(event))
    elif output is Format.YAML:
        print_lines(["---"])
        print_structured(json_of(event), output)
    elif output is Format.NAME:
        print_lines([event.task])
    else:
        print_lines([event_line(event)])


def wait(
    ctx: typer.Context,
    task_ids: TaskIds = None,
    selector: Selector = None,
    timeout: WaitTimeout = None,
    propagate: PropagateExitCode = False,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Wait until tasks have ended. Exit codes are the same as for `submit --wait`.

    Example: intertie task wait --label team=vision
    """
    names: list[str] = []

    async def call() -> list[Task]:
        async with open_client(ctx, project) as client:
            tasks = await select(client, task_ids, selector, to_read=True, all_users=True)
            names.extend(str(task.name) for task in tasks)
            return await wait_for(client, names, timeout_s=timeout, quiet=False)

    ended = run(call(), lambda: interrupted_message(names))
    TASKS.print_list(ended, output)
    raise typer.Exit(combined_exit_code(ended, propagate=propagate))


def events(
    ctx: typer.Context, task_id: TaskId, project: Project = "", output: Output = Format.TABLE
) -> None:
    """List the events of a task, oldest first.

    Example: intertie task events finetune
    """

    async def call() -> list[TaskEvent]:
        async with open_client(ctx, project) as client:
            name = str((await resolve_newest(client, task_id)).name)
            return [event async for event in client.list_task_events(name)]

    EVENTS.print_list(run(call()), output)


def runs(
    ctx: typer.Context, task_id: TaskId, project: Project = "", output: Output = Format.TABLE
) -> None:
    """List the runs of a task, oldest first.

    Example: intertie task runs finetune -o wide
    """

    async def call() -> list[Run]:
        async with open_client(ctx, project) as client:
            return list((await client.with_details(await resolve_newest(client, task_id))).runs)

    task_runs = run(call())
    RUNS.print_list(task_runs, output)
    if task_runs and task_runs[-1].n > len(task_runs):
        print_notice(
            f"Showing {len(task_runs)} of {task_runs[-1].n} runs. "
            "For older ones: intertie task events."
        )


def explain(
    ctx: typer.Context,
    task_id: TaskId,
    decision: Annotated[
        int,
        typer.Option(
            "--decision", min=0, metavar="N", help="Replay the routing decision that started run N."
        ),
    ] = 0,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Explain, for each region, why a task runs there, waits or cannot run there.

    Example: intertie task explain finetune -o wide
    """

    async def call() -> Plan:
        async with open_client(ctx, project) as client:
            task = await resolve_newest(client, task_id)
            plan = await client.explain_task(str(task.name), decision=decision)
        live = task.live_run
        status = format_status(live.conditions, live.progress) if live else ""
        return changed(plan, progress="; ".join(filter(None, (status, plan.progress))))

    show_plan(run(call()), output)


def share(
    ctx: typer.Context,
    task_id: TaskId,
    users: Annotated[
        list[str] | None,
        typer.Argument(metavar="[NAME]...", help="Members. They replace the earlier ones."),
    ] = None,
    nobody: Annotated[bool, typer.Option("--nobody", help="Make it private again.")] = False,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Let colleagues log in to your task or workspace. They can then read its files and secrets.

    Example: intertie task share lab bob chen
    """
    if bool(users) == nobody:
        raise typer.BadParameter("give either names or --nobody", param_hint="NAME")

    async def call(client: Client) -> Task:
        return await client.share_task(str((await client.find_task(task_id)).name), users or ())

    task = call_api(open_client(ctx, project), call)
    names = ", ".join(task.shared_with) or "nobody else"
    print_result(json_of(task), output, [f"{names} can enter {task.id} and read its secrets"])
