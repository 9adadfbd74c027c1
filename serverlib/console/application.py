"""The console's ASGI application: routes, signing in and out, and error pages."""

import re
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from urllib.parse import urlencode, urlsplit

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.middleware import Middleware
from starlette.middleware.gzip import GZipMiddleware
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from intertie.base import lookup
from intertie.base.interfaces import Clock
from intertie.errors import IntertieError, Reason, error
from intertie.identity.identity import ANONYMOUS
from serverlib.console.local import LocalConnection
from serverlib.console.pacing import POLL_HEADER, Pacer
from serverlib.console.rendering import DIRECTORY, prepare_templates, render
from serverlib.console.security import SecurityMiddleware, cookie_name
from serverlib.console.sessions import ConsoleSessions, SignIn
from serverlib.console.visit import (
    ConsoleSite,
    LoginPage,
    NavigationSection,
    Page,
    Visit,
    http_status,
    read_form,
)
from serverlib.rpc.server import Server
from serverlib.rpc.shares import charge_bytes, wait_for_credit

_SIGNED_OUT = (Reason.UNAUTHENTICATED, Reason.CERTIFICATE_EXPIRED, Reason.BANNED)
_MAX_IDENTITIES = 3
"""The owner of a lab is a user, an operator and an administrator."""
_LOCAL_PATH = re.compile(r"/(?![/\\])[!-~]{0,1000}")
"""Browsers read `//host` and `/\\host` as another site, and drop tabs and line breaks first."""


def make_application(
    site: ConsoleSite, sessions: ConsoleSessions, api: Server, clock: Clock
) -> Starlette:
    """Return the console's ASGI application. Pages call the gRPC server `api` as their user."""
    pacer = Pacer(clock)

    async def serve(section: NavigationSection | None, page: Page, request: Request) -> Response:
        sign_ins = await _sign_ins(sessions, request)
        roles = {each.identity.role for each in sign_ins}
        suitable = (each for each in sign_ins if section and each.identity.role in section.roles)
        identity = request.state.identity = next(suitable, sign_ins[0]).identity
        request.state.is_one_free_region = site.is_one_free_region()
        request.state.sections = [each for each in site.sections if roles.intersection(each.roles)]
        request.state.other_console = max(each.other_console for each in sign_ins)
        request.state.section = section
        await prepare_templates(request)
        connection = LocalConnection(api.local_channel(identity), clock)
        response = await page(Visit(request, identity, connection))
        if POLL_HEADER in request.headers:
            response.headers[POLL_HEADER] = str(pacer.reserve())
        return response

    static = GZipMiddleware(StaticFiles(directory=DIRECTORY / "static"), compresslevel=3)
    routes = [
        Mount("/static", static),
        Route("/", partial(serve, None, _home)),
        Route("/login", _login_form),
        Route("/logout", partial(_logout, sessions), methods=["POST"]),
    ]
    steps: dict[str, LoginPage] = {"POST /login": partial(_redeem, sessions), **site.login_pages}
    public: tuple[str, ...] = ()
    if site.installers is not None and lookup.is_dir(site.installers):
        routes.append(Mount("/install", StaticFiles(directory=site.installers)))
        public = ("/install/",)
    for route, step in steps.items():
        method, path = route.split()
        routes.append(Route(path, partial(_login_step, step), methods=[method]))
    for section in site.sections:
        for route, page in section.pages.items():
            method, path = route.split()
            routes.append(Route(path, partial(serve, section, page), methods=[method]))
    application = Starlette(
        routes=routes,
        middleware=[
            Middleware(SecurityMiddleware, sessions, public),
            Middleware(_charge_user, sessions, api),
        ],
        exception_handlers=dict.fromkeys((IntertieError, HTTPException, Exception), _error_page),
    )
    application.router.redirect_slashes = False  # Behind a proxy, it would guess the scheme.
    application.state.clock = clock
    application.state.site = site
    return application


def _secrets(text: str) -> list[str]:
    """Split a link's fragment or a cookie, which has one secret for each identity."""
    return text.split(".", _MAX_IDENTITIES - 1)


async def _sign_ins(sessions: ConsoleSessions, request: Request) -> list[SignIn]:
    """Return the identities of a browser. It is signed out when any of its sessions ends."""
    cookie = request.cookies.get(cookie_name(sessions.url))
    if not cookie:
        raise error(Reason.UNAUTHENTICATED, "You are not signed in.")
    return [await sessions.sign_in_of(secret) for secret in _secrets(cookie)]


def _charge_user(app: ASGIApp, sessions: ConsoleSessions, api: Server) -> ASGIApp:
    """Charge each request to the user's share of the server, or to that of its address."""

    async def charged(scope: Scope, receive: Receive, send: Send) -> None:
        host, _ = scope.get("client") or ("", 0)
        identity = ANONYMOUS
        with suppress(IntertieError):
            identity = (await _sign_ins(sessions, Request(scope)))[0].identity
        await api.shares.charge_to(identity, host).wait_for_credit()

        async def send_charged(message: Message) -> None:
            charge_bytes(len(message.get("body", b"")))
            await send(message)
            if message.get("more_body"):
                await wait_for_credit()

        await app(scope, receive, send_charged)

    return charged


def local_path(path: str) -> str:
    """Return `path` if it is a path of this site, or else that of the home page."""
    return path if _LOCAL_PATH.fullmatch(path) else "/"


def set_cookie(
    response: Response, sessions: ConsoleSessions, name: str, value: str, ttl_s: int | None = None
) -> None:
    """Set a cookie that scripts cannot read. A `ttl_s` of 0 deletes it."""
    secure = sessions.url.startswith("https:")
    response.set_cookie(name, value, ttl_s, secure=secure, httponly=True, samesite="lax")


async def start_session(
    sessions: ConsoleSessions, sign_ins: Sequence[SignIn], path: str
) -> Response:
    """Start a session, and return a redirect to `local_path(path)` that sets its cookie."""
    response = RedirectResponse(local_path(path), 303)
    secrets = [await sessions.start(each) for each in sign_ins]
    set_cookie(response, sessions, cookie_name(sessions.url), ".".join(secrets))
    return response


async def _home(visit: Visit) -> Response:
    if not (sections := visit.request.state.sections):
        message = f"The console has no pages for {visit.identity}."
        raise error(Reason.PERMISSION_DENIED, message, remedy="Use the command line.")
    return RedirectResponse(sections[0].path, 303)


async def _login_form(request: Request) -> Response:
    await prepare_templates(request)
    return render(request, "login.html", error=None)


async def _login_step(step: LoginPage, request: Request) -> Response:
    try:
        return await step(request)
    except IntertieError as exc:
        return render(request, "login.html", http_status(exc, 403), error=exc)


async def _redeem(sessions: ConsoleSessions, request: Request) -> Response:
    secrets = _secrets((await read_form(request)).get("token", ""))
    return await start_session(sessions, [sessions.redeem(each) for each in secrets], "/")


async def _logout(sessions: ConsoleSessions, request: Request) -> Response:
    name = cookie_name(sessions.url)
    for secret in _secrets(request.cookies.get(name, "")):
        await sessions.end(secret)
    response = RedirectResponse("/login", 303)
    set_cookie(response, sessions, name, "", 0)
    return response


async def _error_page(request: Request, exc: Exception) -> Response:
    if not isinstance(exc, IntertieError):  # Starlette raises a bug again, so it is logged.
        status = exc.status_code if isinstance(exc, HTTPException) else 500
        return render(request, "error.html", status, code=status, error=None)
    if exc.reason in _SIGNED_OUT:
        return _redirect_to_login(request)
    status = http_status(exc)
    return render(request, "error.html", status, code=status, error=exc)


def _redirect_to_login(request: Request) -> Response:
    """Go to the login page, and afterwards back to the page that the user was on or asked for."""
    is_update = "hx-request" in request.headers
    if is_update or request.method != "GET":
        page = urlsplit(request.headers.get("hx-current-url") or request.headers.get("referer", ""))
    else:
        page = urlsplit(str(request.url))
    path = f"{page.path}?{page.query}".removesuffix("?")
    url = "/login" if path in ("", "/") else f"/login?{urlencode({'next': path})}"
    # An update must leave the page, instead of replacing a part of it.
    return Response(headers={"HX-Redirect": url}) if is_update else RedirectResponse(url, 303)
