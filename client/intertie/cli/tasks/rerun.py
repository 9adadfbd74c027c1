"""`intertie task rerun`: repeat a task, or the failed parts of a sweep or pipeline."""

from typing import Annotated

import typer

from intertie.cli.clients import open_client, run
from intertie.cli.options import Format, Output, Project, TaskId, Wait, WaitTimeout, reject_options
from intertie.cli.printing import print_notice
from intertie.cli.tasks.views import TASKS
from intertie.cli.tasks.waiting import combined_exit_code, wait_for
from intertie.model.task import Task


def rerun(
    ctx: typer.Context,
    task_id: TaskId,
    changes: Annotated[
        list[str] | None,
        typer.Option(
            "--set",
            metavar="KEY=VALUE",
            help="Change a field of the task file. With --failed, raise a limit of the named task, "
            "or correct its code, as with run.workdir=. for your current files. Repeatable.",
        ),
    ] = None,
    failed: Annotated[
        bool,
        typer.Option(
            "--failed",
            help="Repeat only the members and pipeline steps that are failed or held. "
            "They keep their IDs, so the steps that wait for them go on.",
        ),
    ] = False,
    wait_: Wait = False,
    timeout: WaitTimeout = None,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Run a task again as a new task, with its uploaded files, image and package versions.

    The new task has its own name, and your rights and secrets, also if a colleague submitted
    the old one.
    With --wait, exit as `submit --wait` does.

    Example: intertie task rerun finetune --set run.env.LR=0.01
    """
    # Imported here because the task file parser would slow down every `task` command.
    from intertie.cli.tasks.specs import parse_changes
    from intertie.formats.specfile import parse_retry_limits

    if not wait_:
        reject_options(ctx, "--timeout", why="without --wait")
    values = parse_changes(changes)

    async def call() -> list[Task]:
        async with open_client(ctx, project) as client:
            name = str((await client.find_task(task_id)).name)
            if failed:
                code = {key: value for key, value in values.items() if _is_code(key)}
                limits = parse_retry_limits({k: v for k, v in values.items() if k not in code})
                tasks = await client.rerun_failed(name, limits=limits, code=code)
            else:
                tasks = [await client.rerun_task(name, values)]
            if not wait_:
                return tasks
            print_notice(f"waiting for {', '.join(task.id for task in tasks)}")
            names = [str(task.name) for task in tasks]
            return list(await wait_for(client, names, timeout_s=timeout, quiet=False))

    tasks = run(call())
    TASKS.print_list(tasks, output)
    if wait_:
        raise typer.Exit(combined_exit_code(tasks, propagate=False))


def _is_code(path: str) -> bool:
    return path.startswith("run.") and path != "run.timeout"
