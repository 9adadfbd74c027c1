"""`intertie task notify ...`: choose where notifications about your tasks are sent."""

import getpass
import sys
from typing import Annotated

import typer

from intertie.base.text_input import read_stdin
from intertie.cli.clients import call_api, open_projects
from intertie.cli.options import Format, Output
from intertie.cli.printing import Column, View, print_notice
from intertie.errors import invalid
from intertie.formats.text import format_time
from intertie.model.notifications import NotificationTarget
from intertie.sdk.protojson import json_of

app = typer.Typer(no_args_is_help=True, help="Get a message when a task ends or needs you.")

TARGET: View[NotificationTarget] = View(
    "targets",
    (
        Column("TARGET", lambda target: target.address or "none"),
        Column("LAST MESSAGE", lambda target: format_time(target.delivered_ms)),
        Column("PENDING", lambda target: str(target.pending)),
        Column("PROBLEM", lambda target: target.problem),
        Column("PERMITTED HOSTS", lambda target: ", ".join(target.permitted_hosts) or "none"),
    ),
    lambda target: target.address,
    json_of,
)


@app.command("set")
def set_(
    ctx: typer.Context,
    url: Annotated[
        str, typer.Argument(metavar="[URL]", help="An Apprise URL. Default: a prompt or stdin.")
    ] = "",
    output: Output = Format.TABLE,
) -> None:
    """Set where messages about your tasks in the project go, and send a test message.

    Example: intertie task notify set jsons://hooks.example.org/intertie
    """
    if not url:
        url = getpass.getpass("URL: ") if sys.stdin.isatty() else read_stdin()
    if not (url := url.strip()):
        raise invalid("URL", "is empty", remedy="docs/tasks/notifications.md has examples.")
    target = call_api(open_projects(ctx), lambda client: client.set_notification_target(url))
    TARGET.print_one(target, output)
    print_notice("A test message was sent. Check that it has arrived.")


@app.command()
def show(ctx: typer.Context, output: Output = Format.TABLE) -> None:
    """Show where your messages go, whether they arrive, and to which hosts they may be sent.

    Example: intertie task notify show
    """
    target = call_api(open_projects(ctx), lambda client: client.notification_target())
    TARGET.print_one(target, output)


@app.command()
def delete(ctx: typer.Context, output: Output = Format.TABLE) -> None:
    """Stop your notifications, and delete the messages that are not yet sent.

    Example: intertie task notify delete
    """
    target = call_api(open_projects(ctx), lambda client: client.set_notification_target(""))
    TARGET.print_one(target, output)
