"""`intertie secret ...`: store, list and delete the secrets of a project."""

import getpass
import sys
from pathlib import Path
from typing import Annotated

import typer

from intertie.base.text_input import read_stdin, read_text
from intertie.cli.clients import call_api, open_client
from intertie.cli.options import Format, Output, Project, reject_options
from intertie.cli.printing import Column, View, print_lines, print_notice
from intertie.cli.tasks.inline import from_environment
from intertie.errors import invalid
from intertie.formats.text import format_time
from intertie.model.secrets import MAX_VALUE_BYTES, Secret
from intertie.model.validate.run import secret_name_error
from intertie.sdk.protojson import json_of

_MAX_INPUT_BYTES = 2 * MAX_VALUE_BYTES + 6
"""The largest value in UTF-16, with a byte order mark and a line end."""

app = typer.Typer(no_args_is_help=True, help="Store tokens and passwords for tasks.")

Name = Annotated[str, typer.Argument(metavar="NAME", help="Name of the variable, as in HF_TOKEN.")]
Shared = Annotated[
    bool, typer.Option("--shared", help="The secret that all members can use, not your own.")
]

SECRETS: View[Secret] = View(
    "secrets",
    (
        Column("NAME", lambda secret: secret.name),
        Column("SHARED", lambda secret: "yes" if secret.shared else "no"),
        Column("WITHIN", lambda secret: ", ".join(secret.within) or "anywhere"),
        Column("STORED AT", lambda secret: ", ".join(secret.regions) or "the federation"),
        Column("UPDATED", lambda secret: format_time(secret.updated_ms)),
        Column("BY", lambda secret: secret.updated_by, wide=True),
    ),
    lambda secret: secret.name,
    json_of,
)


# A stray argument is probably the value, so it must not be echoed in a usage error.
@app.command("set", context_settings={"allow_extra_args": True})
def set_(
    ctx: typer.Context,
    name: Name,
    from_file: Annotated[
        Path | None, typer.Option("--from-file", help="Read the value from this text file.")
    ] = None,
    from_env: Annotated[
        bool, typer.Option("--from-env", help="Read the value from the variable NAME.")
    ] = False,
    within: Annotated[
        list[str] | None,
        typer.Option(
            "--within", metavar="ZONE", help="Keep it in this zone or jurisdiction. Repeatable."
        ),
    ] = None,
    shared: Shared = False,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Create or replace a secret. The value comes from a prompt or stdin and is never shown again.

    Example: intertie secret set HF_TOKEN --within EU < token.txt
    """
    if ctx.args or "=" in name:
        ctx.fail(
            "The value must not be on the command line, where other users can read it. "
            "Use the prompt, stdin, --from-file or --from-env."
        )
    if problem := secret_name_error(name):
        raise invalid("NAME", problem)
    if from_env:
        reject_options(ctx, "--from-file", why="with --from-env")
    value = from_environment("--from-env", name) if from_env else _read_value(name, from_file)
    secret = call_api(
        open_client(ctx, project),
        lambda client: client.set_secret(name, value, within=within or (), shared=shared),
    )
    SECRETS.print_one(secret, output)
    listed = call_api(open_client(ctx, project), lambda client: client.list_secrets())
    if any(other.name == name and other.shared != shared for other in listed):
        print_notice(f"note: your tasks get your own {name}, and not the shared one.")


def _read_value(name: str, file: Path | None) -> str:
    if file is not None:
        return read_text(file, _MAX_INPUT_BYTES)
    if sys.stdin.isatty():
        return getpass.getpass(f"Value of {name} (not shown): ")
    # `echo` adds a newline that is not part of a token.
    return read_stdin(_MAX_INPUT_BYTES).removesuffix("\n").removesuffix("\r")


@app.command("list")
def list_(ctx: typer.Context, project: Project = "", output: Output = Format.TABLE) -> None:
    """List your secrets and the shared ones, without their values.

    Example: intertie secret list
    """
    secrets = call_api(open_client(ctx, project), lambda client: client.list_secrets())
    SECRETS.print_list(secrets, output)


@app.command()
def delete(
    ctx: typer.Context,
    name: Name,
    shared: Shared = False,
    project: Project = "",
    output: Output = Format.TABLE,
) -> None:
    """Delete a secret. Runs that have started keep its value; later runs that need it fail.

    Example: intertie secret delete HF_TOKEN
    """
    secret = call_api(
        open_client(ctx, project), lambda client: client.delete_secret(name, shared=shared)
    )
    if output in (Format.TABLE, Format.WIDE):
        print_lines([f"deleted secret {secret.name}"])
    else:
        SECRETS.print_one(secret, output)
