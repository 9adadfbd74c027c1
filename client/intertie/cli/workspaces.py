"""`intertie workspace`: create, open, stop, start, list and delete workspaces."""

import asyncio
import json
import re
import sys
import webbrowser
from collections.abc import Mapping, Sequence
from typing import Annotated, Any
from urllib.parse import quote

import typer

from intertie.base.values import changed
from intertie.cli.clients import call_api, open_client
from intertie.cli.options import AcceptWriters, Format, Output, Project, WaitTimeout, Yes, confirm
from intertie.cli.printing import Column, View, print_notice, print_result
from intertie.cli.tasks import inline
from intertie.cli.tasks.plan_view import print_price, print_submit_limit
from intertie.cli.tasks.specs import Changes, parse_changes, read_task
from intertie.cli.tasks.ssh import exec_ssh
from intertie.errors import Exit, IntertieError, Reason, error, invalid
from intertie.formats.run_status import (
    format_condition,
    format_last_use,
    format_pending,
    format_workspace,
)
from intertie.formats.specfile import parse_spec
from intertie.formats.specwriter import format_spec
from intertie.formats.text import format_accelerators, format_age, format_time, format_time_left
from intertie.model.spec import RunSpec, TaskSpec
from intertie.model.states import WaitReason
from intertie.model.task import WorkspaceChanges
from intertie.model.units import format_millis, format_size
from intertie.model.workspaces import Workspace, WorkspaceState
from intertie.sdk.client import Client
from intertie.sdk.protojson import json_of

app = typer.Typer(no_args_is_help=True, help="Work on a GPU in a shell, editor or notebook.")

Name = Annotated[
    str,
    typer.Argument(metavar="[WORKSPACE]", help="Its name or task ID. Default: your only one."),
]
Cpu = Annotated[str, typer.Option("--cpu", metavar="N", help="CPU cores.")]
Memory = Annotated[str, typer.Option("--memory", metavar="SIZE", help="Memory.")]
Disk = Annotated[str, typer.Option("--disk", metavar="SIZE", help="Disk, including the home.")]
Region = Annotated[str, typer.Option("--region", help="Run only in this region, or in `any`.")]
IdleTimeout = Annotated[
    str, typer.Option("--idle-timeout", metavar="TIME", help="Stop when idle this long; 0: never.")
]
FromOlderCopy = Annotated[
    bool,
    typer.Option(
        "--from-older-copy",
        help="If the newest save is unreachable, show the age of its copy and start from that.",
    ),
]
Wait = Annotated[bool, typer.Option("--wait/--no-wait", help="Wait until it is done.")]

DEFAULT_SIZES = ("resources.memory=2GiB", "resources.disk=4GiB")
"""These fit a node of `intertie dev up`."""
_DEFAULT_GPU_SIZES = ("resources.memory=4GiB", "resources.disk=10GiB")
_CHANGEABLE = (
    "resources",
    "placement",
    "data",
    "run.env",
    "workspace.idle_timeout",
    "workspace.retention",
    "allow_submit",
    "submit_limit",
    "tolerance.reclaimable",
)
_WATCH_S = 2.0


def _json(workspace: Workspace) -> dict[str, Any]:
    return {
        "name": workspace.name,
        "state": workspace.state.value,
        "details": format_workspace(workspace),
        "unsaved": format_condition(workspace.unsaved) if workspace.unsaved else "",
        "pending": workspace.pending_sections,
        "last_use": workspace.usage and workspace.usage.last_use,
        "idle_ms": workspace.usage and workspace.usage.idle_ms,
        "saved_ms": workspace.saved_ms,
        "expires_ms": workspace.expires_ms,
        "task": json_of(workspace.task),
    }


WORKSPACES: View[Workspace] = View(
    "workspaces",
    [
        Column("NAME", lambda w: w.name),
        Column("USER", lambda w: w.task.user),
        Column("STATE", lambda w: w.state),
        Column("REGION", lambda w: w.task.region),
        Column("GPUS", lambda w: format_accelerators(w.spec)),
        Column("HOME", lambda w: format_size(w.task.checkpoint.size) if w.task.checkpoint else ""),
        Column("SAVED", lambda w: format_age(w.saved_ms)),
        Column("EXPIRES", lambda w: format_time_left(w.expires_ms)),
        Column("LAST USE", format_last_use),
        Column("DETAILS", format_workspace),
    ],
    lambda workspace: workspace.name,
    _json,
)


@app.command()
def create(
    ctx: typer.Context,
    name: Annotated[
        str, typer.Argument(metavar="[WORKSPACE]", help="A new name. Default: your user name.")
    ] = "",
    gpus: inline.Gpus = "",
    jupyter: Annotated[bool, typer.Option("--jupyter", help="Run JupyterLab.")] = False,
    cpu: Cpu = "",
    memory: Memory = "",
    disk: Disk = "",
    image: inline.Image = "",
    region: Region = "",
    idle_timeout: IdleTimeout = "",
    file: Annotated[str, typer.Option("--task-file", help="A task file with its settings.")] = "",
    changes: Changes = None,
    secret: inline.Secrets = None,
    allow_submit: inline.AllowSubmit = False,
    wait: Wait = True,
    timeout: WaitTimeout = None,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Create and start a workspace: a machine whose home directory is kept when it stops.

    Without a file, it gets 1 core, 2GiB of memory and 4GiB of disk, or 4GiB and 10GiB with --gpus.
    It stops after an idle hour.

    Example: intertie workspace create --gpus H100:1 --memory 32GiB --jupyter
    """
    secrets = inline.secret_values(secret or ())

    async def call(client: Client) -> Workspace:
        fields = ["kind=workspace"]
        if image:
            fields.append(f"run.image={image}")
        if name or not file:
            fields.append(f"name={name or _default_name(client)}")
        if allow_submit:
            fields.append("allow_submit=true")
        if jupyter:
            fields.append("workspace.jupyter=true")
        fields += _overrides(gpus, cpu, memory, disk, region, idle_timeout)
        fields += changes or ()
        sizes: Sequence[str] = ()
        if not file:
            sizes = await _default_gpu_sizes(client, fields) if gpus else DEFAULT_SIZES
        loaded = read_task(file, [*sizes, *fields])
        spec = await client.attach_secrets(loaded.spec, secrets)
        await _list(client)
        workspace = await client.create_workspace(spec, base=loaded.base)
        print_submit_limit(workspace.task)
        await _print_price_and_copies(client, workspace)
        if wait:
            workspace = await _wait_until_running(client, workspace, timeout)
        if wait and workspace.settings.jupyter:
            print_notice("installing and starting JupyterLab")
            await client.wait_for_jupyter(workspace.name)
        return workspace

    _print(call_api(open_client(ctx, project), call), output)


@app.command()
def start(
    ctx: typer.Context,
    name: Name = "",
    gpus: inline.Gpus = "",
    cpu: Cpu = "",
    memory: Memory = "",
    disk: Disk = "",
    region: Region = "",
    idle_timeout: IdleTimeout = "",
    accept_writers: AcceptWriters = None,
    allow_submit: inline.AllowSubmit = False,
    changes: Changes = None,
    from_older_copy: FromOlderCopy = False,
    yes: Yes = False,
    wait: Wait = True,
    timeout: WaitTimeout = None,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Resume a stopped workspace with its files, or change the settings of a running one.

    A new idle timeout or retention applies at once, and other settings from the next start on.

    Example: intertie workspace start --gpus A100:4 --region east
    """
    fields = [*_overrides(gpus, cpu, memory, disk, region, idle_timeout), *(changes or ())]
    if allow_submit:
        fields.append("allow_submit=true")

    async def call(client: Client) -> Workspace:
        target = await _name_or_default(client, name)
        workspace = await client.get_workspace(target)
        new = _changes_of(workspace.next_spec, parse_changes(fields)) if fields else None
        inputs = [field for field in fields if field.startswith(("data", "run.env"))]
        given = read_task("", ["kind=workspace", f"name={workspace.name}", *inputs]).spec
        data = given.data if any(field.startswith("data") for field in inputs) else None
        try:
            async with asyncio.timeout(timeout):
                workspace = await client.start_workspace(
                    target, new, data=data, env=given.run.env, accept_writers=accept_writers or ()
                )
        except TimeoutError:
            print_notice(f"{target} may still be stopping. Start it again later.")
            raise typer.Exit(Exit.TASK_TIMED_OUT) from None
        if from_older_copy:
            workspace = await _start_from_older_copy(client, target, yes=yes)
        print_submit_limit(workspace.task)
        if workspace.pending_sections:
            print_notice(format_pending(workspace))
        if new is not None or workspace.pending_sections:
            await _print_price_and_copies(client, workspace)
        return await _wait_until_running(client, workspace, timeout) if wait else workspace

    _print(call_api(open_client(ctx, project), call), output)


async def _start_from_older_copy(client: Client, name: str, *, yes: bool) -> Workspace:
    workspace = await client.get_workspace(name)
    if (wait := workspace.home_wait) is None:
        print_notice(f"{name} does not wait for its files, so it needs no older copy.")
        return workspace
    print_notice(f"{wait.detail}. {name} {wait.next}.")
    confirm(f"Give up the changes to {name} that the copy lacks?", yes=yes)
    return await client.start_from_older_copy(workspace)


@app.command("open")
def open_(
    ctx: typer.Context,
    name: Name = "",
    shell: Annotated[bool, typer.Option("--shell", help="Open a shell, not JupyterLab.")] = False,
    port: Annotated[
        int, typer.Option("--port", min=0, max=65535, help="Local port for JupyterLab; 0 for any.")
    ] = 0,
    browser: Annotated[
        bool, typer.Option("--browser/--no-browser", help="Open the link in a browser.")
    ] = True,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Open a workspace's JupyterLab, or else a shell. A stopped workspace is started first.

    Keep the command running while you use JupyterLab. For an editor, see `task ssh-config`.

    Example: intertie workspace open
    """

    async def call(client: Client) -> Workspace:
        workspace = await client.start_workspace(await _name_or_default(client, name))
        workspace = await _wait_until_running(client, workspace, None)
        if shell or not workspace.settings.jupyter:
            return workspace
        server = await client.wait_for_jupyter(name or workspace.name)
        task = workspace.task
        forward = await client.forward_port(str(task.name), server.port, local_port=port)
        async with forward:
            # Cookies ignore ports, so its own host name keeps those of other local sites from it.
            url = f"http://{task.id}.localhost:{forward.port}/lab?token={quote(server.token)}"
            print_result({"url": url}, output, [url])
            print_notice("Keep this command running. Ctrl-C leaves the workspace running.")
            if browser and sys.stdout.isatty():
                webbrowser.open(url)
            await _watch(client, workspace)
        raise typer.Exit

    task_id = call_api(open_client(ctx, project), call).task.id
    exec_ssh(ctx, project, task_id)


@app.command()
def stop(
    ctx: typer.Context,
    name: Name = "",
    force: Annotated[bool, typer.Option("--force", help="Stop although saves fail.")] = False,
    wait: Wait = True,
    timeout: WaitTimeout = None,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Stop a workspace and save its home directory. Its run is then no longer billed.

    The exit code is 10 if something was not saved.

    Example: intertie workspace stop
    """

    async def call(client: Client) -> Workspace:
        workspace = await client.stop_workspace(await _name_or_default(client, name), force=force)
        return await _wait(client, workspace.name, timeout) if wait else workspace

    workspace = call_api(open_client(ctx, project), call)
    _print(workspace, output)
    if workspace.unsaved:
        _warn_if_unsaved(workspace)
        raise typer.Exit(Exit.TASK_FAILED)


@app.command("list")
def list_(ctx: typer.Context, project: Project = "", output: Output = Format.TABLE) -> None:
    """List the project's workspaces.

    Example: intertie workspace list
    """

    async def call(client: Client) -> list[Workspace]:
        return await asyncio.gather(*map(client.with_last_use, await _list(client)))

    WORKSPACES.print_list(call_api(open_client(ctx, project), call), output)


@app.command()
def delete(
    ctx: typer.Context,
    name: Annotated[str, typer.Argument(metavar="WORKSPACE", help="Its name or task ID.")],
    yes: Yes = False,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Permanently delete a workspace and its home directory.

    Example: intertie workspace delete ann --yes
    """
    confirm(f"Delete the workspace {name} and all files in its home?", yes=yes)
    pending = call_api(open_client(ctx, project), lambda client: client.delete_workspace(name))
    print_result({"deleted": name, "pending_regions": pending}, output, [f"deleted {name}"])
    for region in pending:
        print_notice(f"notice: {region} has not confirmed yet; it deletes its copy when it can")


async def _print_price_and_copies(client: Client, workspace: Workspace) -> None:
    plan = await client.explain_task(str(workspace.task.name))
    print_price(plan)
    if plan.copies:
        print_notice(plan.copies)


async def _default_gpu_sizes(client: Client, fields: Sequence[str]) -> Sequence[str]:
    """Return the defaults with accelerators, or the smaller ones if only those fit a node."""

    async def fits(sizes: Sequence[str]) -> bool:
        spec = read_task("", [*sizes, *fields]).spec
        plan = await client.plan_task(changed(spec, run=changed(spec.run, command=("sh",))))
        return any(verdict.feasible for verdict in plan.verdicts)

    if await fits(_DEFAULT_GPU_SIZES) or not await fits(DEFAULT_SIZES):
        return _DEFAULT_GPU_SIZES
    print_notice(f"The nodes are small, so the defaults are {' and '.join(DEFAULT_SIZES)}.")
    return DEFAULT_SIZES


def _default_name(client: Client) -> str:
    name = re.sub("[^a-z0-9]+", "-", client.connection.user.lower()).lstrip("0123456789-")
    return name[:40].rstrip("-") or "workspace"


def _overrides(gpus: str, cpu: str, memory: str, disk: str, region: str, idle: str) -> list[str]:
    fields = {
        "resources.accelerators": "{}" if gpus == "0" else gpus,
        "resources.cpu": cpu,
        "resources.memory": memory,
        "resources.disk": disk,
        "placement.only": region and json.dumps([] if region == "any" else [region]),
        "workspace.idle_timeout": "0s" if idle == "0" else idle,
    }
    return [f"{path}={text}" for path, text in fields.items() if text]


def _changes_of(spec: TaskSpec, fields: Mapping[str, str]) -> WorkspaceChanges:
    for path in fields:
        if not path.startswith(_CHANGEABLE):
            raise invalid(
                path,
                f"a start can change only {', '.join(_CHANGEABLE)}",
                remedy="Use `task retry --set` for budgets. For the rest, create a workspace with "
                "--set resume_from=TASK_ID.",
            )
    plain = changed(spec, run=RunSpec(), data=(), model_weights=(), payload=None, submit_limit=None)
    new = parse_spec(format_spec(plain).encode(), "command line", fields)
    return WorkspaceChanges(
        resources=new.resources,
        placement=new.placement,
        workspace=new.workspace,
        allow_submit=new.allow_submit,
        submit_limit=new.submit_limit,
        reclaimable=new.tolerance.reclaimable,
    )


async def _list(client: Client) -> list[Workspace]:
    """Return the project's workspaces, and warn about those whose files are at risk."""
    workspaces = await client.list_workspaces()
    for each in workspaces:
        _warn_if_unsaved(each)
        if 0 < each.expiry_warning_ms <= client.connection.clock.now().utc_ms:
            left = format_time_left(each.expires_ms)
            print_notice(f"warning: {each.name} expires in {left}. Start it to keep it.")
    return workspaces


def _warn_if_unsaved(workspace: Workspace) -> None:
    if workspace.unsaved:
        saved = format_time(workspace.saved_ms) or "never"
        problem = format_condition(workspace.unsaved)
        print_notice(f"warning: {workspace.name}: {problem} (last save: {saved})")


async def _name_or_default(client: Client, name: str) -> str:
    own = [each for each in await _list(client) if each.task.user == client.connection.user]
    if name:
        return name
    if not own:
        remedy = "Run: intertie workspace create"
        raise error(Reason.NOT_FOUND, "You have no workspace.", remedy=remedy)
    if len(own) > 1:
        raise invalid("WORKSPACE", f"name one of {', '.join(each.name for each in own)}")
    return own[0].name


class _StatusPrinter:
    """Prints the state of a workspace whenever it changes."""

    def __init__(self) -> None:
        self._last = ""

    def __call__(self, workspace: Workspace) -> None:
        line = f"{workspace.name}: {workspace.state}  {format_workspace(workspace)}".rstrip()
        if line != self._last:
            print_notice(line)
            wait = workspace.task.wait
            if wait is not None and wait.reason is WaitReason.NO_MATCHING_REGION:
                print_notice(
                    f"For the cause and its remedy: intertie task explain {workspace.task.id}. "
                    "To change a setting such as --memory or --gpus, stop it and start it again."
                )
        self._last = line


async def _wait(client: Client, name: str, timeout_s: float | None) -> Workspace:
    try:
        async with asyncio.timeout(timeout_s):
            return await client.wait_for_workspace(name, _StatusPrinter())
    except TimeoutError:
        print_notice("not done yet; it continues: intertie workspace list")
        raise typer.Exit(Exit.TASK_TIMED_OUT) from None


async def _wait_until_running(client: Client, old: Workspace, timeout_s: float | None) -> Workspace:
    workspace = await _wait(client, old.task.id, timeout_s)
    run = workspace.task.run
    if workspace.state is WorkspaceState.STOPPED or run is None:
        print_notice(f"{old.name} did not start: {format_workspace(workspace)}")
        print_notice(f"Its home is kept. See: intertie task logs {old.task.id}")
        raise typer.Exit(Exit.TASK_FAILED)
    if old.state is WorkspaceState.RUNNING:
        return workspace
    if old.task.checkpoint and run.resumed_step < old.task.checkpoint.step:
        print_notice("warning: the newest save is unavailable, so the home is from an earlier one")
    return workspace


async def _watch(client: Client, workspace: Workspace) -> None:
    """Show warnings and moves until the workspace has stopped."""
    show = _StatusPrinter()
    while workspace.state is not WorkspaceState.STOPPED:
        await asyncio.sleep(_WATCH_S)
        try:
            workspace = Workspace(await client.get_task(str(workspace.task.name)))
        except IntertieError as exc:  # The laptop may have lost its network for a while.
            if exc.entry.code not in ("UNAVAILABLE", "DEADLINE_EXCEEDED"):
                raise
        show(workspace)
    _warn_if_unsaved(workspace)


def _print(workspace: Workspace, output: Format) -> None:
    if output.is_structured or output is Format.NAME:
        WORKSPACES.print_one(workspace, output)
        return
    WORKSPACES.print_list([workspace], output)
    if workspace.state is WorkspaceState.STOPPED:
        print_notice(f"It costs nothing, and is kept until {format_time(workspace.expires_ms)}.")
    elif workspace.state is not WorkspaceState.STOPPING:
        idle_ms = workspace.settings.idle_timeout
        until = f" or it is idle for {format_millis(idle_ms)}" if idle_ms else ""
        print_notice(f"It is billed until you stop it{until}. Only its home directory is kept.")
        print_notice(f"Connect: intertie workspace open {workspace.name}")
