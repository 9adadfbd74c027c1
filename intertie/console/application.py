"""The console's ASGI application: routes, signing in and out, and error pages."""

from functools import partial

from starlette.applications import Starlette
from starlette.middleware import Middleware
from starlette.middleware.gzip import GZipMiddleware
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles

from intertie.console.pacing import POLL_HEADER, Pacer
from intertie.console.rendering import DIRECTORY, render
from intertie.console.security import SecurityMiddleware, cookie_name
from intertie.console.sessions import ConsoleSessions
from intertie.console.visit import Page, Section, Site, Visit, read_form
from intertie.errors import IntertieError, Reason
from intertie.pki.identity import Identity
from intertie.ports import Clock
from intertie.sdk.local import LocalConnection
from intertie.transport.server import Server

_SIGNED_OUT = (Reason.UNAUTHENTICATED, Reason.CERTIFICATE_EXPIRED, Reason.BANNED)
_HTTP_STATUS = {
    "PERMISSION_DENIED": 403,
    "NOT_FOUND": 404,
    "RESOURCE_EXHAUSTED": 429,
    "INTERNAL": 500,
    "UNAVAILABLE": 503,
    "DEADLINE_EXCEEDED": 504,
}
"""By gRPC code. Other errors have the status 400."""


def make_application(site: Site, sessions: ConsoleSessions, api: Server, clock: Clock) -> Starlette:
    """Return the application, whose pages call the methods of `api`."""
    pacer = Pacer(clock)

    async def serve(section: Section | None, page: Page, request: Request) -> Response:
        secret = request.cookies.get(cookie_name(sessions.url), "")
        identity = request.state.identity = await sessions.identity_of(secret)
        request.state.sections = [each for each in site.sections if identity.role in each.roles]
        request.state.section = section
        connection = LocalConnection(api.local_channel(identity), clock)
        response = await page(Visit(request, identity, connection))
        if POLL_HEADER in request.headers:
            response.headers[POLL_HEADER] = str(pacer.reserve())
        return response

    static = GZipMiddleware(StaticFiles(directory=DIRECTORY / "static"), compresslevel=3)
    routes = [
        Mount("/static", static),
        Route("/", partial(serve, None, _home)),
        Route("/login", partial(_login, sessions), methods=["GET", "POST"]),
        Route("/logout", partial(_logout, sessions), methods=["POST"]),
    ]
    for section in site.sections:
        for route, page in section.pages.items():
            method, path = route.split()
            routes.append(Route(path, partial(serve, section, page), methods=[method]))
    application = Starlette(
        routes=routes,
        middleware=[Middleware(SecurityMiddleware, sessions)],
        exception_handlers={IntertieError: _error_page, 404: _error_page},
    )
    application.router.redirect_slashes = False  # Behind a proxy, it would guess the scheme.
    application.state.clock = clock
    application.state.site = site
    return application


async def start_session(sessions: ConsoleSessions, identity: Identity) -> Response:
    """Start a session, and return a redirect to the home page that sets its cookie."""
    response = RedirectResponse("/", 303)
    response.set_cookie(
        cookie_name(sessions.url),
        await sessions.start(identity),
        secure=sessions.url.startswith("https:"),
        httponly=True,
        samesite="lax",
    )
    return response


async def _home(visit: Visit) -> Response:
    return RedirectResponse(visit.request.state.sections[0].path, 303)


async def _login(sessions: ConsoleSessions, request: Request) -> Response:
    if request.method != "POST":
        return render(request, "login.html", error=None)
    try:
        identity = sessions.redeem((await read_form(request)).get("token", ""))
        return await start_session(sessions, identity)
    except IntertieError as exc:
        return render(request, "login.html", 403, error=exc)


async def _logout(sessions: ConsoleSessions, request: Request) -> Response:
    name = cookie_name(sessions.url)
    await sessions.end(request.cookies.get(name, ""))
    response = RedirectResponse("/login", 303)
    response.delete_cookie(name, secure=sessions.url.startswith("https:"))
    return response


async def _error_page(request: Request, exc: Exception) -> Response:
    if not isinstance(exc, IntertieError):
        return render(request, "error.html", 404, code=404, error=None)
    if exc.reason in _SIGNED_OUT:
        if "hx-request" in request.headers:  # Leave the page, instead of updating a part of it.
            return Response(headers={"HX-Redirect": "/login"})
        return RedirectResponse("/login", 303)
    status = _HTTP_STATUS.get(exc.entry.code, 400)
    return render(request, "error.html", status, code=status, error=exc)
