"""`intertie task ssh` and `intertie task ssh-config`."""

import asyncio
import os
import re
import sys
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Annotated, NoReturn

import typer

from intertie.base.background import cancel_and_wait
from intertie.base.programs import intertie_command
from intertie.cli.clients import call_api, open_client
from intertie.cli.lazy import command_of
from intertie.cli.options import Format, GlobalOptions, Output, Project, TaskId
from intertie.cli.printing import print_result
from intertie.cli.tasks.debug import Rank, read_input
from intertie.errors import IntertieError, Reason, error
from intertie.identity.load import CREDENTIAL_VARIABLE
from intertie.sdk.client import Client
from intertie.sdk.contexts import VARIABLE, config_path, load_contexts
from intertie.sdk.tunnel.ssh import SshFiles
from intertie.sdk.tunnel.stream import TunnelStream

_USER_CONFIG = Path("~/.ssh/config")


def ssh(
    ctx: typer.Context,
    task_id: TaskId,
    rank: Rank = 0,
    stdio: Annotated[
        bool, typer.Option("--stdio", help="Act as the ProxyCommand of an ssh_config entry.")
    ] = False,
    project: Project = "",
) -> None:
    """Log in to a running task with ssh. Options of ssh and a command go after `--`.

    Example: intertie task ssh finetune -- -L 6006:localhost:6006
    """
    if not stdio:
        exec_ssh(ctx, project, task_id, command_of(ctx), rank=rank)
    if sys.stdout.isatty():
        ctx.fail("--stdio is for ssh. See: intertie task ssh-config --help")
    call_api(open_client(ctx, project), lambda client: _proxy(client, task_id, rank))


def ssh_config(
    ctx: typer.Context,
    task_id: TaskId,
    host: Annotated[
        str, typer.Option("--host", help="Host name of the entry. The default is ID.intertie.")
    ] = "",
    out: Annotated[
        Path, typer.Option("--out", help="The ssh_config file that includes the entry.")
    ] = _USER_CONFIG,
    rank: Rank = 0,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Write an ssh_config entry for a task, so that ssh, scp, rsync and editors reach it.

    Example: intertie task ssh-config finetune
    """
    call_api(open_client(ctx, project), lambda client: client.find_task(task_id))
    alias = host or _default_alias(task_id, rank)
    options = _options(ctx, project, task_id, rank)
    with _files() as files:
        if not host and files.leads_elsewhere(alias, options):
            raise error(
                Reason.ALREADY_EXISTS,
                f"The host {alias} already leads to another task or project.",
                remedy=f"Choose another name with --host, or replace it with --host {alias}.",
            )
        files.write_entry(alias, options)
        files.include_in(out.expanduser())
    lines = [f"{out} now includes the host {alias}. Connect with: ssh {alias}"]
    print_result({"host": alias, "config": str(out.expanduser())}, output, lines)


def exec_ssh(
    ctx: typer.Context, project: str, task_id: str, command: Sequence[str] = (), *, rank: int = 0
) -> NoReturn:
    """Replace this process with ssh to a task. `command` may start with options of ssh."""
    # A shared connection could lead to a task of the same name in another project.
    options = [f"-o{line}" for line in (*_options(ctx, project, task_id, rank), "ControlPath none")]
    sys.stdout.flush()
    try:
        os.execvp("ssh", ["ssh", *options, _default_alias(task_id, rank), *command])  # noqa: S606 - the user's own ssh
    except OSError as exc:
        remedy = "Install OpenSSH's client, or use `intertie task exec ID -it -- sh`."
        raise error(Reason.NOT_FOUND, f"Cannot run ssh: {exc.strerror}.", remedy=remedy) from None


def _default_alias(task_id: str, rank: int) -> str:
    name = task_id.rpartition("/")[2].lower()
    if not name.isascii():  # As in DNS, where a host's name is ASCII too.
        name = f"xn-{name.encode('punycode').decode()}"
    words = re.findall(r"[a-z0-9_.]+", name)
    return "-".join(words) + (f".rank-{rank}" if rank else "") + ".intertie"


def _options(ctx: typer.Context, project: str, task_id: str, rank: int) -> list[str]:
    """Return options that depend on neither the current context nor an editor's environment."""

    async def identify(client: Client) -> tuple[str, str]:
        return client.project, _key_name(client, task_id)

    project, key_name = call_api(open_client(ctx, project), identify)
    selected = ctx.find_object(GlobalOptions)
    context = selected.context if selected else ""
    if not context and not os.environ.get(CREDENTIAL_VARIABLE):
        context = load_contexts().current
    proxy = [
        *("env", f"{VARIABLE}={config_path().absolute()}"),
        *(*intertie_command(), f"--context={context}"),
        *("task", "ssh", "--stdio", f"--project={project}", f"--rank={rank}", task_id),
    ]
    with _files() as files:
        return files.options(key_name, proxy)


def _key_name(client: Client, task_id: str) -> str:
    return f"{client.connection.endpoint.trust_domain}/{client.project}/{task_id}"


@contextmanager
def _files() -> Iterator[SshFiles]:
    try:
        yield SshFiles(config_path().parent / "ssh")
    except OSError as exc:
        raise error(Reason.CONFIG_INVALID, f"Cannot write the SSH configuration: {exc}.") from None


async def _proxy(client: Client, task_id: str, rank: int) -> None:
    with _files() as files:
        host_key = files.host_key(_key_name(client, task_id))
    name = str((await client.find_task(task_id)).name)
    with closing(await client.connect_ssh(name, host_key, rank=rank)) as stream:
        sending = asyncio.create_task(_send_input(stream))
        try:
            with suppress(BrokenPipeError):  # ssh has exited.
                while data := memoryview(await stream.read()):
                    while data:
                        data = data[await asyncio.to_thread(os.write, sys.stdout.fileno(), data) :]
        except IntertieError:
            has_ssh_left = sending.done() and sending.exception() is None
            if not has_ssh_left:
                raise
        finally:
            await cancel_and_wait(sending)


async def _send_input(stream: TunnelStream) -> None:
    async for data in read_input(resize=False):
        if isinstance(data, bytes):
            await stream.write(data)
    await stream.write_eof()
