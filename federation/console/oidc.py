"""Sign in to the console with OpenID Connect: the authorization code flow with PKCE (RFC 7636).

The console obtains an ID token and presents it to `CredentialService/Login`, as `intertie login`
does. That method verifies the token, maps groups to roles, checks bans and writes the audit log.

The state, the PKCE verifier and the key behind the nonce all derive from a random cookie. This
binds a login to one browser, and anonymous visitors cannot make the server store anything.
"""

import asyncio
import hmac
import secrets
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cached_property
from ssl import SSLContext
from typing import Any
from urllib.parse import quote, unquote

import httpx
import httpx2
import jwt
from authlib.common.errors import AuthlibBaseError
from authlib.integrations.httpx_client import AsyncOAuth2Client
from cryptography.hazmat.primitives.asymmetric import ec
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response

from federation.config import OidcSection
from federation.server.enrollment.oidc import login_of, roles_of
from intertie.base.interfaces import Clock
from intertie.base.system_trust import system_tls_context
from intertie.errors import IntertieError, Reason, error
from intertie.identity.check import read_leaf
from intertie.identity.identity import ANONYMOUS
from intertie.identity.issue import create_csr
from intertie.identity.public_keys import key_digest
from intertie.sdk.membership.login import exchange_id_token
from serverlib.console.application import local_path, set_cookie, start_session
from serverlib.console.local import LocalConnection
from serverlib.console.rendering import render
from serverlib.console.security import cookie_name
from serverlib.console.sessions import ConsoleSessions, SignIn
from serverlib.console.visit import LoginPage, read_form
from serverlib.rpc.server import Server

LOGIN_TTL_S = 600
DISCOVERY_TTL_MS = 300_000
MAX_PROVIDER_REQUESTS = 8
"""Concurrent requests to the provider. Anonymous visitors can cause them."""


class OidcLogin:
    """The routes of a login through the provider in `settings`."""

    def __init__(
        self, settings: OidcSection, sessions: ConsoleSessions, api: Server, clock: Clock
    ) -> None:
        self._settings = settings
        self._sessions = sessions
        self._api = api
        self._clock = clock
        self._secret = secrets.token_bytes(32)
        self._requests = asyncio.Semaphore(MAX_PROVIDER_REQUESTS)
        self._provider: dict[str, Any] = {}
        self._discovered_ms = 0

    @property
    def pages(self) -> Mapping[str, LoginPage]:
        """The value of `Site.login_pages`."""
        return {
            "GET /login/oidc": self._start,
            "GET /login/callback": self._callback,
            "POST /login/role": self._choose_role,
        }

    async def _start(self, request: Request) -> Response:
        path = local_path(request.query_params.get("next", ""))
        cookie = f"{secrets.token_hex(32)}.{quote(path, safe='')}"
        with self._provider_errors():
            async with self._requests, self._client() as client:
                url, _ = client.create_authorization_url(
                    await self._endpoint(client, "authorization_endpoint"),
                    state=self._derive(cookie, "state"),
                    code_verifier=self._derive(cookie, "verifier"),
                    nonce=key_digest(self._key(cookie).public_key()),
                )
        response = RedirectResponse(url, 303)
        set_cookie(response, self._sessions, self._cookie_name, cookie, LOGIN_TTL_S)
        return response

    async def _callback(self, request: Request) -> Response:
        cookie, answer = self._cookie(request), request.query_params
        state = self._derive(cookie, "state")
        if not hmac.compare_digest(answer.get("state", "").encode(), state.encode()):
            raise _failed("it was not started in this browser, or a newer one replaced it")
        if "code" not in answer:
            raise _failed(f"the provider answered {answer.get('error', 'without a code')[:100]}")
        with self._provider_errors():
            async with self._requests, self._client() as client:
                tokens = await client.fetch_token(
                    await self._endpoint(client, "token_endpoint"),
                    code=answer["code"],
                    code_verifier=self._derive(cookie, "verifier"),
                )
            token = tokens["id_token"]
            # These claims only fill the list of roles. Login verifies the token.
            claims = jwt.decode(token, options={"verify_signature": False})
            user, roles = login_of(claims), roles_of(claims, self._settings)
        if "nonce" not in claims:  # Login accepts that, because the device flow has no nonce.
            raise _failed("the ID token has no nonce")
        if len(roles) > 1:
            return render(request, "roles.html", user=user, roles=roles, id_token=token)
        return await self._finish(cookie, token, "")

    async def _choose_role(self, request: Request) -> Response:
        cookie, form = self._cookie(request), await read_form(request)
        return await self._finish(cookie, form.get("id_token", ""), form.get("role", ""))

    async def _finish(self, cookie: str, token: str, role: str) -> Response:
        """Create a credential, and a session that stands for its first certificate."""
        connection = LocalConnection(self._api.local_channel(ANONYMOUS), self._clock)
        issued = await exchange_id_token(connection, token, create_csr(self._key(cookie)), role)
        identity = read_leaf(issued.credentials.cert_pem, issued.federation.trust_domain)
        response = await start_session(self._sessions, [SignIn(identity)], _path_in(cookie))
        set_cookie(response, self._sessions, self._cookie_name, "", 0)
        return response

    @property
    def _cookie_name(self) -> str:
        return f"{cookie_name(self._sessions.url)}-login"

    def _cookie(self, request: Request) -> str:
        if cookie := request.cookies.get(self._cookie_name):
            request.state.next = _path_in(cookie)  # for another attempt, if this one fails
            return cookie
        raise _failed(f"it was not started in this browser in the last {LOGIN_TTL_S // 60} minutes")

    def _derive(self, cookie: str, purpose: str) -> str:
        return hmac.new(self._secret, f"{purpose} {cookie}".encode(), "sha256").hexdigest()

    def _key(self, cookie: str) -> ec.EllipticCurvePrivateKey:
        scalar = int(self._derive(cookie, "key"), 16) >> 1  # 255 bits are below the curve's order.
        return ec.derive_private_key(scalar, ec.SECP256R1())

    @cached_property
    def _tls(self) -> SSLContext:
        return system_tls_context()  # Loading the CAs blocks the event loop, so do it once.

    def _client(self) -> AsyncOAuth2Client:
        return AsyncOAuth2Client(
            self._settings.client_id,
            self._settings.client_secret or None,
            scope=" ".join(self._settings.scopes),
            redirect_uri=f"{self._sessions.url}/login/callback",
            code_challenge_method="S256",
            timeout=10,
            verify=self._tls,
        )

    async def _endpoint(self, client: AsyncOAuth2Client, name: str) -> str:
        now_ms = self._clock.now().utc_ms
        if abs(now_ms - self._discovered_ms) > DISCOVERY_TTL_MS:
            url = f"{self._settings.issuer.rstrip('/')}/.well-known/openid-configuration"
            response = await client.request("GET", url, withhold_token=True)
            self._provider, self._discovered_ms = response.raise_for_status().json(), now_ms
        return str(self._provider[name])

    @contextmanager
    def _provider_errors(self) -> Iterator[None]:
        issuer = self._settings.issuer
        try:
            yield
        except (AuthlibBaseError, jwt.PyJWTError) as exc:
            raise _failed(f"{issuer} answered {str(exc).strip(': ')}") from exc
        except KeyError as exc:
            raise _failed(f"the response of {issuer} has no {exc}") from exc
        except (httpx.HTTPError, httpx2.HTTPError, ValueError) as exc:  # by Authlib's version
            message = f"The federation cannot use the provider {issuer}: {exc}."
            remedy = "Try again, or ask an administrator to check oidc.issuer."
            raise error(Reason.UNREACHABLE, message, remedy=remedy) from exc


def _path_in(cookie: str) -> str:
    return unquote(cookie.partition(".")[2])


def _failed(why: str) -> IntertieError:
    return error(Reason.CREDENTIAL_INVALID, f"The login failed: {why}.", remedy="Sign in again.")
