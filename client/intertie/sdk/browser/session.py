"""Decide which of a browser's requests may reach a service, and with which headers. No I/O."""

from collections.abc import Iterable
from dataclasses import dataclass
from hmac import compare_digest

from intertie.transport.http_stream import Headers, LocalReply

LINK_TTL_MS = 120_000
_LOGIN = b"/.intertie/login?token="
_COOKIE = b"intertie-session"
_PIN = b"intertie-pin"
_AGAIN = "Run `intertie service open` again."


@dataclass(slots=True, kw_only=True, repr=False)
class BrowserSession:
    """One login to one service.

    Attributes:
        service: `PROJECT/NAME`.
        host: `NAME.localhost:PORT`. Browsers treat each such name as a separate site.
        token: The secret of the link.
        link_expires_ms: UTC time until which the link works; 0 once it has been used.
        secret: The value of the cookie.
        pin: The replica that answered last, as the gateway names it.
    """

    service: str
    host: bytes
    token: bytes
    link_expires_ms: int
    secret: bytes
    pin: bytes = b"none"

    @property
    def link(self) -> str:
        """The URL that signs one browser in."""
        return (b"http://" + self.host + _LOGIN + self.token).decode()

    def intercept(self, target: bytes, headers: Headers, now_ms: int) -> LocalReply | None:
        """Return the answer to a login or a refused request, or None if the request may pass."""
        values = dict(headers)
        if values.get(b"host") != self.host or not target.startswith(b"/"):  # DNS rebinding
            return LocalReply(421, "Use the link that `intertie service open` printed.")
        if target.startswith(_LOGIN):
            return self._log_in(target.removeprefix(_LOGIN), now_ms)
        # WebSockets have only Origin. With a strict referrer policy, forms have the origin `null`.
        site = values.get(b"sec-fetch-site", b"none")
        has_own_origin = values.get(b"origin") in (None, b"http://" + self.host)
        if site != b"same-origin" and not (site == b"none" and has_own_origin):
            return LocalReply(403, "Requests from other sites are refused.")
        expected = _COOKIE + b"=" + self.secret
        if not any(compare_digest(cookie, expected) for cookie in _cookies(headers)):
            return LocalReply(401, f"This browser is not signed in. {_AGAIN}")
        return None

    def _log_in(self, token: bytes, now_ms: int) -> LocalReply:
        if now_ms >= self.link_expires_ms or not compare_digest(token, self.token):
            return LocalReply(401, f"This link has been used or has expired. {_AGAIN}")
        self.link_expires_ms = 0
        headers = (
            (b"set-cookie", b"%s=%s; Path=/; HttpOnly; SameSite=Strict" % (_COOKIE, self.secret)),
            # A redirect would count as cross-site if the user clicked the link in a web page.
            (b"refresh", b"0; url=/"),
            (b"referrer-policy", b"no-referrer"),
        )
        return LocalReply(200, f"Signed in. Opening {self.service}.", headers)

    def to_gateway(self, headers: Headers) -> Headers:
        """Return a request's headers without our cookie. A page cannot choose another service."""
        result = [(n, v) for n, v in headers if n != b"cookie" and not n.startswith(b"intertie-")]
        if cookies := [each for each in _cookies(headers) if not each.startswith(_COOKIE)]:
            result.append((b"cookie", b"; ".join(cookies)))
        return [*result, (b"intertie-service", self.service.encode()), (_PIN, self.pin)]

    def to_browser(self, headers: Iterable[tuple[bytes, bytes]], sent_pin: bytes) -> Headers:
        """Return a response's headers, with cookies only for this host. Remember its replica."""
        result = []
        for name, value in headers:
            if name == _PIN:
                if sent_pin == self.pin:  # A late response must not move the session back.
                    self.pin = value
            elif name != b"set-cookie":
                result.append((name, value))
            elif not value.startswith(_COOKIE):
                pair, *attributes = value.split(b";")
                kept = [a for a in attributes if not a.strip().lower().startswith(b"domain")]
                result.append((name, b";".join([pair, *kept])))
        return result


def _cookies(headers: Headers) -> list[bytes]:
    lines = (value for name, value in headers if name == b"cookie")
    return [cookie.strip() for line in lines for cookie in line.split(b";")]
