"""What a page is given, and how a section of the console declares its pages."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import parse_qsl

from starlette.requests import ClientDisconnect, Request
from starlette.responses import HTMLResponse, Response

from intertie.errors import IntertieError, Reason, error, invalid
from intertie.identity.identity import Identity
from intertie.identity.spiffe import Role
from intertie.sdk.connection import Connection
from serverlib.console.rendering import render

MAX_FORM_BYTES = 64 << 10
FORM_TIMEOUT_S = 20.0
_HTTP_STATUS = {
    "PERMISSION_DENIED": 403,
    "NOT_FOUND": 404,
    "RESOURCE_EXHAUSTED": 429,
    "INTERNAL": 500,
    "UNAVAILABLE": 503,
    "DEADLINE_EXCEEDED": 504,
}
"""By gRPC code."""


@dataclass(frozen=True, slots=True)
class Visit:
    """One request of a signed-in user.

    `connection` is the only source of data: pass it to an SDK client, whose calls then have the
    user's identity and pass all layers of the gRPC server.
    """

    request: Request
    identity: Identity
    connection: Connection

    def query(self, name: str, default: str = "") -> str:
        """Return a parameter of the URL, or `default` if it is missing or empty."""
        return self.request.query_params.get(name, "").strip() or default

    def number(self, name: str, limit: int = 2**31) -> int:
        """Return a parameter of the URL as a whole number, by default 0. Raises INVALID_FIELD."""
        text = self.query(name, "0")
        if not (text.isascii() and text.isdigit() and len(text) < 20 and int(text) < limit):
            raise invalid(name, f"must be a whole number below {limit}")
        return int(text)

    def render(self, template: str, **values: object) -> HTMLResponse:
        """Render a template in the user's language."""
        return render(self.request, template, 200, **values)


Page = Callable[[Visit], Awaitable[Response]]
"""Answers a request. An `IntertieError` becomes an error page."""

LoginPage = Callable[[Request], Awaitable[Response]]
"""Answers a request that needs no session. An `IntertieError` is shown on the login page."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NavigationSection:
    """An entry of the navigation, with its pages.

    Attributes:
        title: A message of the catalogues.
        path: Where the entry leads.
        roles: Who sees the entry. This is not authorization, which the API does.
        pages: By method and path, such as `GET /tasks`. A GET must change nothing.
        free_title: Replaces the title while nothing costs money.
    """

    title: str
    path: str
    roles: Collection[Role]
    pages: Mapping[str, Page]
    free_title: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsoleSite:
    """The console of one service.

    Attributes:
        sections: In the order of the navigation. A user starts at the first one for their role.
        templates: The service's own templates. They are searched before the shared ones.
        login_pages: The routes of single sign-on, if there is any. It starts at `/login/oidc`.
        region: The ID of the region that serves the console. Empty for the federation.
        installers: A directory that anyone may read at `/install`, if it exists at the start.
        is_one_free_region: Whether pages should omit prices and the choice of a region.
    """

    sections: tuple[NavigationSection, ...]
    templates: Path
    login_pages: Mapping[str, LoginPage] = field(default_factory=dict)
    region: str = ""
    installers: Path | None = None
    is_one_free_region: Callable[[], bool] = lambda: False


def http_status(exc: IntertieError, default: int = 400) -> int:
    """Return the status of a page that shows an error."""
    return _HTTP_STATUS.get(exc.entry.code, default)


def filter_problem(exc: IntertieError) -> IntertieError:
    """Return an error that the user can correct in a page's filter. Raise any other."""
    if exc.entry.code not in ("INVALID_ARGUMENT", "NOT_FOUND"):
        raise exc
    return exc


async def read_form(request: Request) -> dict[str, str]:
    """Return the fields of a URL-encoded form. Raises TOO_LARGE or INVALID_FIELD."""
    body = b""
    try:
        async with asyncio.timeout(FORM_TIMEOUT_S):
            async for chunk in request.stream():
                body += chunk
                if len(body) > MAX_FORM_BYTES:
                    raise error(
                        Reason.TOO_LARGE, f"A form may have at most {MAX_FORM_BYTES} bytes."
                    )
    except TimeoutError, ClientDisconnect:
        raise invalid("form", "did not arrive in time", remedy="Send it again.") from None
    return dict(parse_qsl(body.decode(errors="replace")))
