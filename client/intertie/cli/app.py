"""The root command: the command table, global options and error handling.

Each command lives in its own module, which is imported only when the command runs.
"""

import os
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Annotated, Any

import typer
from typer.main import get_command

from intertie.cli.errors import print_error, print_internal_error, print_traceback
from intertie.cli.lazy import CommandEntry, LazyGroup
from intertie.cli.options import GlobalOptions
from intertie.cli.setup.extras import SERVER_PACKAGES, missing_server
from intertie.errors import IntertieError, invalid

_USERS = "Run tasks (engineers)"
_ACCESS = "Get access (everyone)"
_COSTS = "Track costs (project owners and finance)"
_OPERATORS = "Operate (pool operators and administrators)"
_LOCAL = "On this machine"

COMMANDS: Mapping[str, CommandEntry] = {
    "submit": CommandEntry(
        "intertie.cli.tasks.submit", "submit", "Submit a task.", _USERS, takes_command=True
    ),
    "plan": CommandEntry(
        "intertie.cli.tasks.plan",
        "plan",
        "Show where a task could run, without submitting it.",
        _USERS,
        takes_command=True,
    ),
    "task": CommandEntry(
        "intertie.cli.tasks.group", "app", "List, inspect, watch and cancel tasks.", _USERS
    ),
    "workspace": CommandEntry(
        "intertie.cli.workspaces", "app", "Work on a GPU in a shell, editor or notebook.", _USERS
    ),
    "service": CommandEntry("intertie.cli.services", "app", "Deploy and manage services.", _USERS),
    "secret": CommandEntry(
        "intertie.cli.tasks.secrets", "app", "Store tokens and passwords for tasks.", _USERS
    ),
    "region": CommandEntry(
        "intertie.cli.pools.region", "app", "List and manage the regions of the federation.", _USERS
    ),
    "ui": CommandEntry("intertie.cli.joining.ui", "ui", "Open the web console.", _USERS),
    "login": CommandEntry(
        "intertie.cli.joining.login", "login", "Log in with OpenID Connect.", _ACCESS
    ),
    "join": CommandEntry(
        "intertie.cli.joining.join", "join", "Join as a region, node or user with a token.", _ACCESS
    ),
    "auth": CommandEntry(
        "intertie.cli.groups",
        "auth",
        "Manage your identity, contexts and service accounts.",
        _ACCESS,
    ),
    "project": CommandEntry(
        "intertie.cli.projects", "app", "Show and configure projects, budgets and quotas.", _COSTS
    ),
    "bill": CommandEntry(
        "intertie.cli.billing.bill",
        "app",
        "Show charges and invoices; manage accounts, tariffs and metering logs.",
        _COSTS,
    ),
    "status": CommandEntry(
        "intertie.cli.pools.status",
        "status",
        "Show your tasks, and the health of the federation or a region.",
        _USERS,
    ),
    "pool": CommandEntry(
        "intertie.cli.pools.pool",
        "pool",
        "Manage your region's nodes, runs and queue; lend and reclaim capacity.",
        _OPERATORS,
    ),
    "admin": CommandEntry(
        "intertie.cli.groups",
        "admin",
        "Manage tokens, certificates, audit logs and policies; rehearse changes.",
        _OPERATORS,
    ),
    "server": CommandEntry(
        "intertie.cli.groups",
        "server",
        "Run and back up a federation replica, a region or a node agent.",
        _OPERATORS,
    ),
    "dev": CommandEntry("devcluster.cli", "app", "Run a development federation.", _LOCAL),
    "version": CommandEntry("intertie.cli.setup.version", "version", "Print the version.", _LOCAL),
}
"""The module, attribute and help line of each top-level command."""


class Root(LazyGroup):
    """The top-level group. Converts an `IntertieError` to a message and an exit code."""

    entries = COMMANDS

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:  # noqa: ANN401 - as in typer
        """Parse the arguments. `--version` stands for the command `version`."""
        return super().parse_args(ctx, ["version"] if args == ["--version"] else args)

    def invoke(self, ctx: Any) -> Any:  # noqa: ANN401 - as in typer
        """Run the command."""
        try:
            with _reject_non_utf8(), _explain_missing_server(), _explain_file_error():
                return super().invoke(ctx)
        except IntertieError as exc:
            if isinstance(ctx.obj, GlobalOptions) and ctx.obj.traceback:
                raise
            raise typer.Exit(print_error(exc, _context_in_use(ctx))) from None
        except BrokenPipeError:
            # The reader closed the pipe. Redirect stdout so that the flush at exit succeeds.
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
            raise typer.Exit(1) from None


@contextmanager
def _reject_non_utf8() -> Iterator[None]:
    """Report non-UTF-8 text when it is encoded. File names in arguments may be any bytes."""
    try:
        yield
    except UnicodeEncodeError as exc:
        if exc.reason != "surrogates not allowed":
            raise
        raise invalid("argument", f"{exc.object[:120]!r} is not valid UTF-8") from exc


@contextmanager
def _explain_missing_server() -> Iterator[None]:
    try:
        yield
    except ModuleNotFoundError as exc:
        if str(exc.name).partition(".")[0] not in SERVER_PACKAGES:
            raise
        raise missing_server() from exc


@contextmanager
def _explain_file_error() -> Iterator[None]:
    try:
        yield
    except OSError as exc:
        if exc.filename is None:
            raise
        remedy = "Check the path and its permissions."
        raise invalid(str(exc.filename), str(exc.strerror), remedy=remedy) from exc


def _context_in_use(ctx: Any) -> str:  # noqa: ANN401 - as in typer
    """Return the name of the context that the command used, or an empty string."""
    selected = ctx.obj.context if isinstance(ctx.obj, GlobalOptions) else ""
    if selected:
        return str(selected)
    from intertie.identity.load import CREDENTIAL_VARIABLE
    from intertie.sdk.contexts import load_contexts

    if os.environ.get(CREDENTIAL_VARIABLE):
        return CREDENTIAL_VARIABLE
    try:
        return load_contexts().get("").name
    except IntertieError:
        return ""


app = typer.Typer(
    name="intertie",
    cls=Root,
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
    rich_markup_mode=None,
)


@app.callback()
def root(
    ctx: typer.Context,
    context: Annotated[
        str,
        typer.Option(envvar="INTERTIE_CONTEXT", help="Context (federation and identity) to use."),
    ] = "",
    retry_timeout: Annotated[
        str,
        typer.Option(
            "--retry-timeout",
            metavar="DURATION",
            envvar="INTERTIE_RETRY_TIMEOUT",
            help="How long to retry when the server is unavailable, such as 30s. Default: 3s.",
        ),
    ] = "",
    traceback: Annotated[
        bool, typer.Option("--traceback", help="Print a Python traceback on errors.")
    ] = False,
) -> None:
    """Submit AI tasks to a federation of compute pools and verify their cost."""
    ctx.obj = GlobalOptions(context=context, traceback=traceback, retry_timeout=retry_timeout)


def run() -> int:
    """Run the command in `sys.argv` and return its exit code."""
    sys.excepthook = print_traceback if "--traceback" in sys.argv else print_internal_error
    try:
        get_command(app)()
    except SystemExit as stop:
        if not isinstance(stop.code, int):
            raise
        return stop.code
    return 0
