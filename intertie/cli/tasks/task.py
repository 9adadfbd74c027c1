"""`intertie task ...`: what there is, what happens to it, and why."""

from collections.abc import Mapping
from contextlib import aclosing
from typing import Annotated

import typer

from intertie.cli.calling import open_client, run
from intertie.cli.lazy import Entry, LazyGroup
from intertie.cli.options import Format, Output, Project, TaskId, reject_options
from intertie.cli.printing import json_line, lines, notice, structured
from intertie.cli.tasks import after_failure, checkpoint
from intertie.cli.tasks.ending import goes_on, wait_for, worst
from intertie.cli.tasks.plan_view import show_plan
from intertie.cli.tasks.resolve import quoted, resolve
from intertie.cli.tasks.views import EVENTS, RUNS, TASK, TASKS, event_line
from intertie.errors import invalid
from intertie.model.states import TaskState
from intertie.model.task import Plan, Run, Task, TaskEvent
from intertie.sdk.calls.watching import is_settled
from intertie.sdk.client import Client
from intertie.sdk.protojson import json_of


class _Commands(LazyGroup):
    """The commands that are slow to import, which `task list` should not pay for."""

    entries: Mapping[str, Entry] = {
        "logs": Entry("intertie.cli.tasks.files", "logs", "Print the logs of a task."),
        "outputs": Entry("intertie.cli.tasks.files", "outputs", "List or download outputs."),
        "residency": Entry("intertie.cli.policy.where", "residency", "Prove where a task ran."),
    }


app = typer.Typer(cls=_Commands, no_args_is_help=True, help="See, watch, explain and end tasks.")
app.command("checkpoint")(checkpoint.checkpoint)
app.command("retry")(after_failure.retry)
app.command("fence")(after_failure.fence)


@app.command("list")
def list_(
    ctx: typer.Context,
    states: Annotated[
        list[TaskState] | None, typer.Option("--state", help="Only in this state. Repeatable.")
    ] = None,
    label: Annotated[
        list[str] | None, typer.Option("--label", metavar="KEY=VALUE", help="Repeatable.")
    ] = None,
    expression: Annotated[
        str, typer.Option("--filter", help='AIP-160: region = "eu" AND kind != "generic".')
    ] = "",
    limit: Annotated[int, typer.Option("--limit", min=1, help="At most so many.")] = 100,
    everything: Annotated[bool, typer.Option("--all", help="List all, without a limit.")] = False,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """List tasks, newest first; the members of an array by index.

    If there are more than --limit, a notice on stderr gives their number.
    """
    if everything:
        reject_options(ctx, "--limit", why="with --all")
    # The filter has no OR.
    parts = [f'state != "{other}"' for other in TaskState if states and other not in states]
    for pair in label or []:
        key, equals, value = pair.partition("=")
        if not equals:
            raise invalid("--label", f"{pair!r} is not KEY=VALUE", remedy="Write team=vision.")
        parts.append(f"labels.{key} = {quoted(value)}")
    wanted = " AND ".join([*([expression] if expression else []), *parts])

    async def ask() -> tuple[list[Task], int]:
        async with open_client(ctx, project) as client:
            found = [
                t async for t in client.list_tasks(wanted, limit=None if everything else limit)
            ]
            return found, await client.count_tasks(wanted) if len(found) == limit else len(found)

    tasks, total = run(ask())
    TASKS.many(tasks, output)
    if total > len(tasks):
        notice(f"Showing {len(tasks)} of {total} tasks. Use --all or --limit N to see more.")


@app.command()
def show(
    ctx: typer.Context, task_id: TaskId, project: Project = "", output: Output = Format.TABLE
) -> None:
    """Show one task."""

    async def ask() -> Task:
        async with open_client(ctx, project) as client:
            return await resolve(client, task_id)

    TASK.one(run(ask()), output)


@app.command()
def watch(
    ctx: typer.Context,
    task_ids: Annotated[
        list[str] | None, typer.Argument(metavar="[ID]...", help="None: all of the project.")
    ] = None,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Print changes as they happen, until all named tasks have ended."""

    async def follow() -> None:
        async with open_client(ctx, project) as client:
            names = [str((await resolve(client, text)).name) for text in task_ids or []]
            await _watch(client, names, output)

    run(follow(), lambda: "")


async def _watch(client: Client, names: list[str], output: Format) -> None:
    open_ = set(names)
    batches = client.watch_tasks(names, send_initial=bool(names))
    async with aclosing(batches) as stream:
        async for batch in stream:
            for event in batch.events:
                _print_event(event, output)
            open_ -= {str(task.name) for task in batch.tasks if is_settled(task)}
            if names and not open_:
                return


def _print_event(event: TaskEvent, output: Format) -> None:
    if output is Format.JSON:
        json_line(json_of(event))
    elif output is Format.YAML:
        lines(["---"])
        structured(json_of(event), output)
    elif output is Format.NAME:
        lines([event.task])
    else:
        lines([event_line(event)])


@app.command()
def wait(
    ctx: typer.Context,
    task_ids: Annotated[list[str], typer.Argument(metavar="ID...")],
    timeout: Annotated[
        float | None, typer.Option("--timeout", min=0, help="Give up after SECONDS.")
    ] = None,
    propagate: Annotated[
        bool, typer.Option("--propagate-exit-code", help="Exit as the task's program did.")
    ] = False,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Wait until tasks have ended; the exit code is that of `submit --wait`."""
    names: list[str] = []

    async def until_ended() -> list[Task]:
        async with open_client(ctx, project) as client:
            names.extend([str((await resolve(client, text)).name) for text in task_ids])
            return await wait_for(client, names, timeout_s=timeout, quiet=False)

    ended = run(until_ended(), lambda: goes_on(names))
    TASKS.many(ended, output)
    raise typer.Exit(worst(ended, propagate=propagate))


@app.command()
def events(
    ctx: typer.Context, task_id: TaskId, project: Project = "", output: Output = Format.TABLE
) -> None:
    """List every change of a task, oldest first."""

    async def ask() -> list[TaskEvent]:
        async with open_client(ctx, project) as client:
            name = str((await resolve(client, task_id)).name)
            return [event async for event in client.list_task_events(name)]

    EVENTS.many(run(ask()), output)


@app.command()
def runs(
    ctx: typer.Context, task_id: TaskId, project: Project = "", output: Output = Format.TABLE
) -> None:
    """List the runs of a task, oldest first."""

    async def ask() -> list[Run]:
        async with open_client(ctx, project) as client:
            name = str((await resolve(client, task_id)).name)
            return [item async for item in client.list_runs(name)]

    found = run(ask())
    RUNS.many(found, output)
    if found and found[-1].n > len(found):
        notice(f"Showing {len(found)} of {found[-1].n} runs. For older ones: intertie task events.")


@app.command()
def explain(
    ctx: typer.Context,
    task_id: TaskId,
    decision: Annotated[
        int,
        typer.Option(
            "--decision", min=0, metavar="N", help="Make the decision that began run N again."
        ),
    ] = 0,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Say per region why a task runs, waits or cannot run, and what would change that."""

    async def ask() -> Plan:
        async with open_client(ctx, project) as client:
            name = str((await resolve(client, task_id)).name)
            return await client.explain_task(name, decision=decision)

    show_plan(run(ask()), output)


@app.command()
def cancel(
    ctx: typer.Context,
    task_id: TaskId,
    reason: Annotated[str, typer.Option("--reason", help="Why, for the record.")] = "",
    wait_: Annotated[bool, typer.Option("--wait", help="Wait until nothing of it runs.")] = False,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """End a task. It is CANCELLING until its region confirms that nothing runs."""

    async def ask() -> Task:
        async with open_client(ctx, project) as client:
            name = str((await resolve(client, task_id)).name)
            asked = await client.cancel_task(name, reason)
            if not wait_:
                return asked
            return (await wait_for(client, [name], timeout_s=None, quiet=False))[0]

    TASKS.many([run(ask())], output)
