"""Get an ID token from an OpenID Connect provider.

With a browser, this is the authorization code flow with PKCE and a loopback redirect (RFC 8252).
Without one, it is the device flow (RFC 8628) if the provider offers it. Otherwise the user opens
the URL on another machine and pastes the address to which the browser was redirected.
"""

import secrets
import sys
import threading
import time
import webbrowser
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import httpx
import httpx2
from authlib.common.errors import AuthlibBaseError
from authlib.integrations.httpx_client import OAuth2Client

from intertie.base.system_trust import system_tls_context
from intertie.cli.printing import print_notice
from intertie.errors import IntertieError, Reason, error
from intertie.sdk.membership.login import LoginSettings

_DEVICE_GRANT = "urn:ietf:params:oauth:grant-type:device_code"
_RETRY = "Run intertie login again."
_CLIENT_REMEDY = "Ask an administrator to check oidc.client_id and oidc.client_secret."


def get_id_token(settings: LoginSettings, nonce: str, *, browser: bool, port: int) -> str:
    """Let the user log in. `port` is that of the redirect URI; 0 picks a free one."""
    try:
        with OAuth2Client(
            settings.client_id,
            settings.client_secret or None,
            scope=" ".join(settings.scopes),
            code_challenge_method="S256",
            timeout=30,
            verify=system_tls_context(),
        ) as client:
            url = f"{settings.issuer.rstrip('/')}/.well-known/openid-configuration"
            provider = client.request("GET", url, withhold_token=True).raise_for_status().json()
            tokens = None if browser else _device_flow(client, provider)
            tokens = tokens or _code_flow(client, provider, nonce, browser=browser, port=port)
            return str(tokens["id_token"])
    except AuthlibBaseError as exc:
        remedy = _CLIENT_REMEDY if exc.error == "invalid_client" else _RETRY
        raise _failed(f"{settings.issuer} answered {exc}", remedy) from exc
    except KeyError as exc:
        raise _failed(f"the response of {settings.issuer} has no {exc}") from exc
    except (httpx.HTTPError, httpx2.HTTPError, ValueError) as exc:  # depends on Authlib's version
        message = f"Cannot use the provider {settings.issuer}: {exc}."
        raise error(Reason.UNREACHABLE, message, remedy="Check your network and retry.") from exc


class _Redirect(BaseHTTPRequestHandler):
    """Receives the browser's redirect, and appends its path to `server.paths`."""

    server: Any
    timeout = 2  # browsers open spare connections and send nothing

    def do_GET(self) -> None:
        self.server.paths.append(self.path)
        self.send_response(200)
        self.send_header("Content-Type", "text/plain")
        self.end_headers()
        self.wfile.write(b"You can close this page and return to the terminal.\n")

    def log_message(self, *_: Any, **__: Any) -> None:  # noqa: ANN401 - as in the base class
        """Do not print the URL, which contains the code."""


def _code_flow(
    client: OAuth2Client, provider: dict[str, Any], nonce: str, *, browser: bool, port: int
) -> dict[str, Any]:
    try:
        server: Any = HTTPServer(("127.0.0.1", port), _Redirect)
    except OSError as exc:
        raise _failed(f"--port {port} is not available: {exc.strerror}") from exc
    verifier, server.paths = secrets.token_urlsafe(48), []
    client.redirect_uri = f"http://127.0.0.1:{server.server_port}/callback"
    url, state = client.create_authorization_url(
        provider["authorization_endpoint"], code_verifier=verifier, nonce=nonce
    )
    with server:
        if browser:
            print_notice(f"Log in with your browser. If it does not open, visit:\n  {url}")
            threading.Thread(target=webbrowser.open, args=(url,), daemon=True).start()
            while not server.paths or f"state={state}" not in server.paths[-1]:
                server.handle_request()
        else:
            print_notice(
                f"Open this URL in a browser on any machine:\n  {url}\nAfter you log in, the "
                "browser fails to load a page on 127.0.0.1. Paste the address of that page here:"
            )
            server.paths.append(sys.stdin.readline().strip())
    answer = dict(parse_qsl(urlsplit(server.paths[-1]).query))
    if "error" in answer:
        raise _failed(f"the provider answered {answer['error']}")
    if answer.get("state") != state or "code" not in answer:
        raise _failed("this is not the complete address to which this login was redirected")
    tokens: dict[str, Any] = client.fetch_token(
        provider["token_endpoint"], code=answer["code"], code_verifier=verifier
    )
    return tokens


def _device_flow(client: OAuth2Client, provider: dict[str, Any]) -> dict[str, Any] | None:
    """Return the tokens, or None if the provider does not allow this client the device flow."""
    if not (endpoint := provider.get("device_authorization_endpoint")):
        return None
    form = {"client_id": client.client_id, "scope": client.scope}
    auth = (client.client_id, client.client_secret) if client.client_secret else None
    response = client.request("POST", endpoint, data=form, auth=auth, withhold_token=True)
    if response.is_error:
        return None
    device = response.json()
    page = device.get("verification_uri") or device["verification_url"]  # Google's name for it
    print_notice(f"Open {page} on any device and enter the code {device['user_code']}")
    interval_s = device.get("interval", 5)
    while True:  # the provider ends the wait with `expired_token`
        time.sleep(interval_s)
        try:
            tokens: dict[str, Any] = client.fetch_token(
                provider["token_endpoint"],
                grant_type=_DEVICE_GRANT,
                device_code=device["device_code"],
            )
        except AuthlibBaseError as exc:
            if exc.error not in ("authorization_pending", "slow_down"):
                raise
            interval_s += 5 if exc.error == "slow_down" else 0
        else:
            return tokens


def _failed(why: str, remedy: str = _RETRY) -> IntertieError:
    message = f"The login failed: {why}."
    return error(Reason.CREDENTIAL_INVALID, message, remedy=remedy)
