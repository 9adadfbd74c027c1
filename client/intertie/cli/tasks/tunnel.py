"""`intertie task port-forward` and `intertie task cp`."""

import re
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Annotated

import typer

from intertie.base.background import wait_first
from intertie.base.clock import SystemClock
from intertie.base.interfaces import NS_PER_S
from intertie.cli.clients import call_api, open_client
from intertie.cli.options import Format, Output, Project, TaskId
from intertie.cli.printing import print_json_line, print_notice, print_result
from intertie.cli.tasks.debug import Rank
from intertie.cli.tasks.transfer_progress import transfer_progress
from intertie.errors import IntertieError, invalid
from intertie.model.units import format_size
from intertie.sdk.array_copy import copy_from_array
from intertie.sdk.client import Client
from intertie.sdk.tunnel.archive import CopyResult
from intertie.sdk.tunnel.forward import OnConnectionError

_PORTS = re.compile(r"(?:([0-9]{0,9}):)?([0-9]{1,9})")
_REMOTE = re.compile(r"((?:projects/[^/:]+/tasks/)?[^/:]+):(.*)", re.DOTALL)
_REPEAT_NS = 10 * NS_PER_S


def port_forward(
    ctx: typer.Context,
    task_id: TaskId,
    ports: Annotated[
        list[str],
        typer.Argument(
            metavar="[LOCAL:]PORT...", help="Ports of the task. `:PORT` takes any free local port."
        ),
    ],
    address: Annotated[
        str, typer.Option("--address", help="Local address. Whoever reaches it reaches the task.")
    ] = "127.0.0.1",
    rank: Rank = 0,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Forward local ports to a running task, also after it moves, until it ends or Ctrl-C.

    Example: intertie task port-forward finetune 6006 9000:8888
    """
    pairs = [_parse_ports(text) for text in ports]
    host = f"[{address}]" if ":" in address else address

    async def serve(client: Client) -> None:
        name = str((await client.find_task(task_id)).name)
        async with AsyncExitStack() as stack:
            forwards = []
            for local, port in pairs:
                forward = await client.forward_port(
                    name, port, local_port=local, address=address, rank=rank, on_error=_notifier()
                )
                forwards.append(await stack.enter_async_context(forward))
                fields = {"local_port": forward.port, "address": address, "port": port}
                if output is Format.JSON:
                    print_json_line(fields)
                else:
                    line = f"Forwarding {host}:{forward.port} to port {port} of {task_id}."
                    print_result(fields, output, [line])
            await wait_first(*(forward.wait() for forward in forwards))

    call_api(open_client(ctx, project), serve)


def _parse_ports(text: str) -> tuple[int, int]:
    if (match := _PORTS.fullmatch(text)) is None:
        raise invalid("PORT", f"{text!r} is not [LOCAL:]PORT", remedy="Example: 9000:8888.")
    local = match[2] if match[1] is None else match[1]
    return int(local or 0), int(match[2])


def _notifier() -> OnConnectionError:
    """Return a callback that prints an error once, although a browser retries many times."""
    quiet_until_ns: dict[str, int] = {}

    def notify(exc: IntertieError) -> None:
        now_ns = SystemClock().now().boot_ns
        if now_ns >= quiet_until_ns.get(exc.message, 0):
            quiet_until_ns.clear()
            quiet_until_ns[exc.message] = now_ns + _REPEAT_NS
            print_notice(f"notice: {exc.message} {exc.remedy}".strip())

    return notify


def cp(
    ctx: typer.Context,
    source: Annotated[str, typer.Argument(help="A local file or directory, or ID:PATH.")],
    target: Annotated[str, typer.Argument(help="The new name, or a directory to copy into.")],
    force: Annotated[
        bool,
        typer.Option("--force", help="Download hidden files into a directory that is not empty."),
    ] = False,
    rank: Rank = 0,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Copy a file or directory to or from a running task, like `cp -r`.

    PATH is relative to the task's working directory. The command fails if it left anything out.
    From an array, it copies PATH of each running or ended member into TARGET/INDEX/.

    Example: intertie task cp finetune:runs/latest .
    """
    remote_source = _REMOTE.fullmatch(source)
    remote_target = _REMOTE.fullmatch(target)
    remote = remote_source or remote_target
    if remote is None or (remote_source and remote_target) or not (source and target):
        ctx.fail("Give one ID:PATH and one local path. Start a local name that has a colon with ./")

    async def copy(client: Client) -> CopyResult:
        task = await client.find_task(remote[1])
        name = str(task.name)
        with transfer_progress("Copying") as on_progress:
            if remote_source and task.members is not None and not task.is_service:
                return await copy_from_array(
                    client,
                    task,
                    remote[2],
                    Path(target),
                    rank=rank,
                    force=force,
                    on_progress=on_progress,
                )
            if remote_source:
                return await client.copy_from_task(
                    name, remote[2], target, rank=rank, force=force, on_progress=on_progress
                )
            return await client.copy_to_task(
                name, source, remote[2], rank=rank, on_progress=on_progress
            )

    result = call_api(open_client(ctx, project), copy)
    fields = {"target": target, "files": result.files, "size_bytes": result.size}
    files = "1 file" if result.files == 1 else f"{result.files} files"
    line = f"Copied {files} ({format_size(result.size)}) to {target}"
    print_result(fields | {"skipped": result.skipped}, output, [line])
    for each in result.warnings:
        print_notice(f"warning: {each}")
    for each in result.skipped:
        print_notice(f"not copied: {each}")
    if result.skipped:
        raise typer.Exit(1)
