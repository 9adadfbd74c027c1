"""Open SDK clients for the selected context and run commands with Ctrl-C handling."""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from dataclasses import replace
from typing import TYPE_CHECKING, Any, TypeVar

import typer

from intertie.cli.options import GlobalOptions
from intertie.cli.printing import print_notice
from intertie.errors import IntertieError
from intertie.model.units import parse_millis
from intertie.sdk.connection import Endpoint, OnRetry, Timeouts
from intertie.sdk.contexts import Context
from intertie.sdk.current_context import select_context

if TYPE_CHECKING:  # a command imports only the client that it opens
    from intertie.sdk.audit.client import AuditClient
    from intertie.sdk.calls.client import ServiceClient
    from intertie.sdk.changes import ChangeClient
    from intertie.sdk.client import Client
    from intertie.sdk.membership.admin import AdminClient
    from intertie.sdk.membership.operator import OperatorClient
    from intertie.sdk.metering.reports import ReportClient
    from intertie.sdk.policy.client import PolicyClient
    from intertie.sdk.pool import PoolClient
    from intertie.sdk.projects import ProjectClient

T = TypeVar("T")
ClientT = TypeVar("ClientT", bound="ServiceClient")

INTERRUPTED = 130
RETRY_S = 3.0
"""Default time to retry a call while the server is unavailable."""


class _Notices(logging.Handler):
    """Prints the SDK's warnings after a label."""

    def __init__(self, label: str) -> None:
        super().__init__()
        self._label = label

    def emit(self, record: logging.LogRecord) -> None:
        print_notice(f"{self._label}: {record.getMessage()}")


logging.getLogger("intertie.files").addHandler(_Notices("notice"))
logging.getLogger("intertie.entrypoints").addHandler(_Notices("warning"))


def open_client(ctx: typer.Context, project: str = "") -> "Client":
    """Return a task client for the selected context."""
    from intertie.sdk.client import Client

    return Client.from_context(
        _context(ctx), project=project, timeouts=_timeouts(ctx), on_retry=_retry_notifier()
    )


def open_client_as_operator(ctx: typer.Context) -> "Client":
    """Return a federation client with the identity of the context's region. It does not retry."""
    from intertie.sdk.client import Client

    context = select_context(_context(ctx))
    endpoint = replace(context.federation(), identity=context.pool().identity)
    return Client(endpoint, timeouts=Timeouts(call_s=RETRY_S, retry_s=0, outage_s=0))


def open_pool(ctx: typer.Context) -> "PoolClient":
    """Return a client for the region of the selected context."""
    from intertie.sdk.pool import PoolClient

    return PoolClient.from_context(
        _context(ctx), timeouts=_timeouts(ctx), on_retry=_retry_notifier()
    )


def open_at(ctx: typer.Context, kind: type[ClientT], endpoint: Endpoint) -> ClientT:
    """Return a client for an endpoint that need not be in the selected context."""
    return kind(endpoint, timeouts=_timeouts(ctx), on_retry=_retry_notifier())


def selected_context(ctx: typer.Context) -> Context:
    """Return the context that `--context`, the environment or the configuration selects."""
    return select_context(_context(ctx))


def region_of(ctx: typer.Context) -> str:
    """Return the region ID of the selected context, or an empty string."""
    region = select_context(_context(ctx)).region
    return region.id if region is not None else ""


def trust_domain_of_context(ctx: typer.Context) -> str:
    """Return the federation's trust domain in the selected context."""
    return select_context(_context(ctx)).trust_domain


def open_admin(ctx: typer.Context) -> "AdminClient":
    """Return an administration client for the selected context."""
    from intertie.sdk.membership.admin import AdminClient

    return AdminClient.from_context(
        _context(ctx), timeouts=_timeouts(ctx), on_retry=_retry_notifier()
    )


def open_region_admin(ctx: typer.Context, region: str) -> "AdminClient":
    """Return a client that may cordon or drain a region."""
    from intertie.sdk.membership.admin import AdminClient

    endpoint = _federation_for(ctx, region)
    return AdminClient(endpoint, timeouts=_timeouts(ctx), on_retry=_retry_notifier())


def _federation_for(ctx: typer.Context, region: str) -> Endpoint:
    """Return the federation's endpoint, with the context's identity that may act on a region.

    The context of a lab's head has a project's identity, and that of the region's operator.
    """
    from intertie.identity.load import load
    from intertie.identity.spiffe import Role

    context = select_context(_context(ctx))
    endpoint = context.federation()
    is_own = context.region is not None and context.region.id == region.removeprefix("regions/")
    if is_own and load(endpoint.identity, context.trust_domain).identity.role is not Role.ADMIN:
        return replace(endpoint, identity=context.pool().identity)
    return endpoint


def open_audit(ctx: typer.Context, *, region: bool) -> "AuditClient":
    """Return an audit client for the federation or, with `region`, the context's region."""
    from intertie.sdk.audit.client import AuditClient

    context = select_context(_context(ctx))
    endpoint = context.pool() if region else context.federation()
    return AuditClient(endpoint, timeouts=_timeouts(ctx), on_retry=_retry_notifier())


def open_changes(ctx: typer.Context, *, region: bool, about: str = "") -> "ChangeClient":
    """Return a settings client for the federation or, with `region`, the context's region.

    `about` is the region that a change at the federation concerns, if any.
    """
    from intertie.sdk.changes import ChangeClient

    endpoint = select_context(_context(ctx)).pool() if region else _federation_for(ctx, about)
    return ChangeClient(endpoint, timeouts=_timeouts(ctx), on_retry=_retry_notifier())


def open_policy(ctx: typer.Context) -> "PolicyClient":
    """Return a residency policy client for the selected context."""
    from intertie.sdk.policy.client import PolicyClient

    return PolicyClient.from_context(
        _context(ctx), timeouts=_timeouts(ctx), on_retry=_retry_notifier()
    )


def open_projects(ctx: typer.Context) -> "ProjectClient":
    """Return a project client for the selected context."""
    from intertie.sdk.projects import ProjectClient

    return ProjectClient.from_context(
        _context(ctx), timeouts=_timeouts(ctx), on_retry=_retry_notifier()
    )


def open_reports(ctx: typer.Context) -> "ReportClient":
    """Return a client for billing reports."""
    from intertie.sdk.metering.reports import ReportClient

    return ReportClient.from_context(
        _context(ctx), timeouts=_timeouts(ctx), on_retry=_retry_notifier()
    )


def open_operator(ctx: typer.Context) -> "OperatorClient":
    """Return an enrollment client for the region of the selected context."""
    from intertie.sdk.membership.operator import OperatorClient

    return OperatorClient.from_context(
        _context(ctx), timeouts=_timeouts(ctx), on_retry=_retry_notifier()
    )


def run(coroutine: Coroutine[Any, Any, T], interrupted: Callable[[], str] | None = None) -> T:
    """Run a command's coroutine. On Ctrl-C, exit with code 130.

    Args:
        coroutine: The body of the command.
        interrupted: Returns the message to print on Ctrl-C.
    """
    try:
        return asyncio.run(coroutine)
    except KeyboardInterrupt:
        text = interrupted() if interrupted is not None else ""
        if text:
            print_notice(text)
        raise typer.Exit(INTERRUPTED) from None


def call_api(client: ClientT, request: Callable[[ClientT], Awaitable[T]]) -> T:
    """Make one request, close the client and return the response."""

    async def call() -> T:
        async with client:
            return await request(client)

    return run(call())


def fetch_all(client: ClientT, request: Callable[[ClientT], AsyncIterator[T]]) -> list[T]:
    """Make a list request, close the client and return the items of all pages."""

    async def call() -> list[T]:
        async with client:
            return [item async for item in request(client)]

    return run(call())


def _context(ctx: typer.Context) -> str:
    selected = ctx.find_object(GlobalOptions)
    return selected.context if selected is not None else ""


def _timeouts(ctx: typer.Context) -> Timeouts:
    """Return the timeouts. The default suits interactive use; scripts set --retry-timeout."""
    selected = ctx.find_object(GlobalOptions)
    text = selected.retry_timeout if selected is not None else ""
    if not text:
        return Timeouts(retry_s=RETRY_S)
    retry_s = parse_millis(text, "--retry-timeout") / 1000
    return Timeouts(retry_s=retry_s, outage_s=retry_s)


def _retry_notifier() -> OnRetry:
    reported: set[str] = set()

    def notify(exc: IntertieError) -> None:
        if exc.reason not in reported:
            reported.add(exc.reason)
            print_notice(f"notice: {exc.message.rstrip('.')}; retrying.")

    return notify
