"""Checks and headers that apply to every request (docs/start/console.md#security)."""

from urllib.parse import urlsplit

from starlette.datastructures import Headers, MutableHeaders
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from serverlib.console.sessions import ConsoleSessions

HEADERS = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; "
    "img-src 'self' data:; connect-src 'self'; form-action 'self'; base-uri 'none'; "
    "frame-ancestors 'none'",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    # With `no-referrer`, browsers would also hide the Origin of our own forms.
    "Referrer-Policy": "same-origin",
    "Strict-Transport-Security": "max-age=31536000",
    "X-Content-Type-Options": "nosniff",
}


class SecurityMiddleware:
    """Rejects a wrong Host header (DNS rebinding) and cross-origin writes (CSRF).

    Workers may know this host by an earlier name. So any name reaches the paths that start with
    one of `public`. They must be files that anyone may read.
    """

    def __init__(
        self, app: ASGIApp, sessions: ConsoleSessions, public: tuple[str, ...] = ()
    ) -> None:
        self._public = public
        self._app = app
        self._sessions = sessions

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                headers = MutableHeaders(scope=message)
                headers.update(HEADERS)
                is_static = scope["path"].startswith("/static/")
                headers["Cache-Control"] = "no-cache" if is_static else "no-store"
            await send(message)

        app = self._app
        origin = self._sessions.url
        headers = Headers(scope=scope)
        # DNS rebinding needs a browser, which always sends this header over HTTPS.
        is_download = scope["path"].startswith(self._public) and "sec-fetch-mode" not in headers
        if headers.get("host") != urlsplit(origin).netloc and not is_download:
            app = PlainTextResponse(f"The console is at {origin} (console.url).", 421)
        elif scope["method"] not in ("GET", "HEAD") and headers.get("origin") != origin:
            app = PlainTextResponse("Requests from other sites are refused.", 403)
        await app(scope, receive, send_with_headers)


def cookie_name(origin: str) -> str:
    """Return the name of the session cookie. It has the port, because cookies ignore ports."""
    url = urlsplit(origin)
    prefix = "__Host-" if url.scheme == "https" else ""
    return f"{prefix}intertie-{url.port or url.scheme}"
