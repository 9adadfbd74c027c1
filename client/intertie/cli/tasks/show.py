"""`intertie task show`."""

import asyncio
from collections.abc import Iterator
from typing import Annotated, Any

import msgspec
import typer
from msgspec.structs import asdict

from intertie.cli.clients import call_api, open_client
from intertie.cli.options import Format, Output, Project, TaskId, reject_options
from intertie.cli.printing import (
    Column,
    View,
    print_document,
    print_fields,
    print_notice,
    print_structured,
)
from intertie.cli.storage import Storage, print_storage
from intertie.cli.tasks.cost import read_cost
from intertie.cli.tasks.resolve import resolve_newest
from intertie.cli.tasks.views import TASK
from intertie.errors import Reason, error
from intertie.formats.task_record import (
    current_spec,
    format_command,
    format_resources,
    has_details,
    run_time_ms,
)
from intertie.formats.text import format_cores, format_duration, format_percent, format_size
from intertie.model.run_record import InstalledPackage, combined, git_commit
from intertie.model.task import Task
from intertie.sdk.calls.payloads import read_spec
from intertie.sdk.calls.records import RecordedTask
from intertie.sdk.client import Client

_SHOWN_PACKAGES = 5

PACKAGES: View[InstalledPackage] = View(
    "packages",
    (
        Column("NAME", lambda package: package.name),
        Column("VERSION", lambda package: package.version),
        Column("ORIGIN", lambda package: package.origin),
        Column("URL", lambda package: package.url),
    ),
    lambda package: package.requirement,
    msgspec.to_builtins,
)


def show(
    ctx: typer.Context,
    task_id: TaskId,
    packages: Annotated[
        bool, typer.Option("--packages", help="List the installed packages and their versions.")
    ] = False,
    as_spec: Annotated[
        bool, typer.Option("--spec", help="Print a task file that `submit` accepts.")
    ] = False,
    storage: Storage = False,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Show one task: what it ran, what it used, and its cost so far.

    Example: intertie task show finetune
    """
    if as_spec:
        reject_options(ctx, "--packages", "--storage", "--output", why="with --spec")
    if packages:
        reject_options(ctx, "--storage", why="with --packages")

    async def call(client: Client) -> None:
        task = await resolve_newest(client, task_id)
        if storage:
            print_storage(await client.get_storage(str(task.name)), output)
        elif as_spec:
            await _print_spec(client, task)
        elif packages:
            _print_packages(task, await client.task_record(task), output)
        elif output is Format.NAME:
            TASK.print_one(task, output)
        else:
            await _print_task(client, task, output)

    call_api(open_client(ctx, project), call)


async def _print_spec(client: Client, task: Task) -> None:
    from intertie.formats.specwriter import for_new_task, format_spec  # slow to import

    spec = await read_spec(client.connection, task)
    print_document(format_spec(for_new_task(task, spec)))
    if task.lineage is not None:
        print_notice(
            "warning: another task wrote this spec, and its spending limit does not apply to a "
            "copy. Read it before you submit it."
        )


def _print_packages(task: Task, record: RecordedTask, output: Format) -> None:
    for gap in record.gaps:
        print_notice(f"warning: {gap}")
    if record.software is None:
        remedy = "They are recorded once a task with run.python, run.image or run.setup has run."
        if task.members is not None:
            remedy = f"Name one member, such as {task.display_name or task.id}[0]."
        raise error(Reason.NOT_FOUND, f"{task.name} has no list of packages.", remedy=remedy)
    PACKAGES.print_list(sorted(record.software.packages, key=lambda each: each.name), output)
    if record.software.omitted:
        print_notice(f"warning: {record.software.omitted} more packages did not fit the record")


async def _print_task(client: Client, task: Task, output: Format) -> None:
    task, record, cost = await asyncio.gather(
        client.with_details(task), client.task_record(task), read_cost(client, [task])
    )
    if output.is_structured:
        extra = {"cost": asdict(cost), "record": _record_json(task, record)}
        print_structured(TASK.json(task) | extra, output)
        return
    run_ms = run_time_ms(task, client.connection.clock.now().utc_ms)
    print_fields(
        [
            *((column.title, column.text(task)) for column in TASK.columns),
            *_software_fields(task, record),
            ("resources", format_resources(current_spec(task))),
            ("run time", format_duration(run_ms)),
            *_usage_fields(task, record),
            ("not included", "\n".join(record.gaps)),
            ("cost", str(cost)),
        ]
    )


def _software_fields(task: Task, record: RecordedTask) -> Iterator[tuple[str, str]]:
    spec = current_spec(task)
    if has_details(spec):
        if task.code_changed_run:
            yield "code", f"changed after run {task.code_changed_run}; this is the new one"
        if task.members is not None and task.members.has_changed_code:
            yield "code", "changed for some members; `task show` of a member has its own"
        yield "command", format_command(spec)
        yield "git commit", git_commit(spec)
        yield "image name", spec.run.image
    yield "image", task.run.image_digest if task.run else ""
    if (software := record.software) is not None:
        yield "build layer", software.layer
        yield "python", software.python
        count = len(software.packages) + software.omitted
        if count > _SHOWN_PACKAGES:
            yield "packages", f"{count}; to list them, add --packages"
        else:
            yield "packages", ", ".join(f"{p.name}=={p.version}" for p in software.packages)


def _usage_fields(task: Task, record: RecordedTask) -> Iterator[tuple[str, str]]:
    if not record.usage:
        return
    total = combined(record.usage)
    limits = current_spec(task).resources.filled()
    if total.memory:
        used = f"{format_size(total.memory)} of {format_size(limits.memory)}"
        yield (
            "peak memory",
            f"{used} ({format_percent(total.memory / limits.memory)}), with file cache",
        )
    if total.cores is not None:
        share = format_percent(1000 * total.cores / limits.cpu)
        yield "mean cpu use", f"{total.cores:.2f} of {format_cores(limits.cpu)} ({share})"
    if record.device_model:
        yield "device model", record.device_model
        memory = total.device_memory
        yield "peak device memory", "not measured" if memory is None else format_size(memory)
        busy = total.device_utilization
        yield "mean device use", "not measured" if busy is None else format_percent(busy)


def _record_json(task: Task, record: RecordedTask) -> dict[str, Any]:
    fields: dict[str, Any] = {}
    if commit := git_commit(current_spec(task)):
        fields["git_commit"] = commit
    if record.usage:
        total = combined(record.usage)
        fields |= {
            "peak_memory_bytes": total.memory or None,
            "peak_device_memory_bytes": total.device_memory,
            "mean_cpu_cores": total.cores,
            "mean_device_utilization": total.device_utilization,
        }
    return {**fields, **msgspec.to_builtins(record)}
