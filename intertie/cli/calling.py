"""From a command to a client: the context that was chosen, retries told once, Ctrl-C in good order.

Must not know any command.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, TypeVar

import typer

from intertie.cli.options import Globals
from intertie.cli.printing import notice
from intertie.errors import IntertieError
from intertie.model.units import parse_millis
from intertie.sdk.connection import OnRetry, Patience
from intertie.sdk.contexts import load_contexts

if TYPE_CHECKING:  # a command imports only the client that it opens
    from intertie.sdk.audit.client import AuditClient
    from intertie.sdk.client import Client
    from intertie.sdk.membership.admin import AdminClient
    from intertie.sdk.membership.operator import OperatorClient
    from intertie.sdk.policy.client import PolicyClient
    from intertie.sdk.pool import PoolClient

T = TypeVar("T")

INTERRUPTED = 130
RETRY_S = 3.0
"""How long a call is tried again when nothing answers."""


class _Notices(logging.Handler):
    """Prints the SDK's warnings about files that were left out."""

    def emit(self, record: logging.LogRecord) -> None:
        notice(f"notice: {record.getMessage()}")


logging.getLogger("intertie.files").addHandler(_Notices())


def open_client(ctx: typer.Context, project: str = "") -> "Client":
    """The client of the chosen context."""
    from intertie.sdk.client import Client

    return Client.from_context(
        _context(ctx), project=project, patience=_patience(ctx), on_retry=_tell_once()
    )


def open_pool(ctx: typer.Context) -> "PoolClient":
    """The client of the chosen context's region."""
    from intertie.sdk.pool import PoolClient

    return PoolClient.from_context(_context(ctx), patience=_patience(ctx), on_retry=_tell_once())


def region_of(ctx: typer.Context) -> str:
    """The region of the chosen context; empty if it has none."""
    region = load_contexts().get(_context(ctx)).region
    return region.id if region is not None else ""


def open_admin(ctx: typer.Context) -> "AdminClient":
    """The client of the chosen context for tokens, identities and regions."""
    from intertie.sdk.membership.admin import AdminClient

    return AdminClient.from_context(_context(ctx), patience=_patience(ctx), on_retry=_tell_once())


def open_audit(ctx: typer.Context, *, region: bool) -> "AuditClient":
    """The client of the chosen context for the audit log, of the federation or of its region."""
    from intertie.sdk.audit.client import AuditClient

    context = load_contexts().get(_context(ctx))
    endpoint = context.pool() if region else context.federation()
    return AuditClient(endpoint, patience=_patience(ctx), on_retry=_tell_once())


def open_policy(ctx: typer.Context) -> "PolicyClient":
    """The client of the chosen context for the residency policy."""
    from intertie.sdk.policy.client import PolicyClient

    return PolicyClient.from_context(_context(ctx), patience=_patience(ctx), on_retry=_tell_once())


def open_operator(ctx: typer.Context) -> "OperatorClient":
    """The client of the chosen context's region for node tokens."""
    from intertie.sdk.membership.operator import OperatorClient

    return OperatorClient.from_context(
        _context(ctx), patience=_patience(ctx), on_retry=_tell_once()
    )


def run(coroutine: Coroutine[Any, Any, T], interrupted: Callable[[], str] | None = None) -> T:
    """Run a command to its end; Ctrl-C ends it with 130 and says what goes on.

    Args:
        coroutine: the command.
        interrupted: makes the text for Ctrl-C.
    """
    try:
        return asyncio.run(coroutine)
    except KeyboardInterrupt:
        text = interrupted() if interrupted is not None else ""
        if text:
            notice(text)
        raise typer.Exit(INTERRUPTED) from None


def _context(ctx: typer.Context) -> str:
    chosen = ctx.find_object(Globals)
    return chosen.context if chosen is not None else ""


def _patience(ctx: typer.Context) -> Patience:
    """A person waits for seconds; a script says how long (--patience)."""
    chosen = ctx.find_object(Globals)
    given = chosen.patience if chosen is not None else ""
    retry_s = parse_millis(given, "--patience") / 1000 if given else RETRY_S
    return Patience(retry_s=retry_s)


def _tell_once() -> OnRetry:
    told: set[str] = set()

    def tell(problem: IntertieError) -> None:
        if problem.reason not in told:
            told.add(problem.reason)
            notice(f"notice: {problem.message.rstrip('.')}; trying again.")

    return tell
