"""An OpenID Connect provider for tests, based on oidc-provider-mock.

That provider accepts any PKCE verifier and has no device flow, so `Provider` adds both. It also
signs tokens with arbitrary claims, with a second key that it publishes.
"""

import base64
import hashlib
import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from operator import attrgetter
from typing import Any

import flask
import httpx
import jwt
import oidc_provider_mock
import pytest
from authlib.integrations.flask_oauth2.requests import FlaskOAuth2Request
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey
from werkzeug.serving import make_server

from intertie.base.clock import SystemClock
from intertie.identity.authority import new_key
from tests.support.waiting import WAIT_TIMEOUT_S

GROUPS = {"leads": ["manager/vision"], "ops": ["admin", "billing"], "ml": ["project/vision"]}
CLAIMS = {"email": "Ann.Lee@example.org", "groups": ["ops", "ml", "unmapped"]}


def signed(claims: dict[str, Any], key: EllipticCurvePrivateKey, **headers: str) -> str:
    return jwt.encode(claims, jwt.Key.load(key, "ES256"), headers=headers)


class Provider:
    def __init__(self) -> None:
        user = oidc_provider_mock.User(sub="u1", claims=dict(CLAIMS))
        self.app = oidc_provider_mock.app(user_claims=[user])
        self.app.before_request(self._intercept)
        self.app.after_request(self._extend)
        self.server = make_server("127.0.0.1", 0, self.app, threaded=True)
        self.url = f"http://localhost:{self.server.server_port}"  # another site than 127.0.0.1
        self.key = new_key()
        self.challenge = ""
        self.key_fetches = 0
        self.device_answers: list[str] = []
        self.id_token = ""
        """If set, it replaces the ID token of the authorization code flow."""

    @property
    def flags(self) -> list[str]:
        """The settings of a federation that uses this provider."""
        groups = (f"oidc.groups.{group}={json.dumps(roles)}" for group, roles in GROUPS.items())
        return [f"oidc.issuer={self.url}", "oidc.client_secret=public", *groups]

    def claims(self, **changes: Any) -> dict[str, Any]:
        now_s = SystemClock().now().utc_ms // 1000
        times = {"iat": now_s - changes.pop("age_s", 0), "exp": now_s + changes.pop("ttl_s", 300)}
        return {"iss": self.url, "aud": "intertie", "sub": "u1", **CLAIMS, **times, **changes}

    def token(self, **changes: Any) -> str:
        return signed(self.claims(**changes), self.key, kid="extra")

    def authorize(self, url: str, **form: str) -> str:
        """Fill in the login form, and return the address to which the browser is redirected."""
        return httpx.post(url, data={"sub": "u1", **form}, timeout=WAIT_TIMEOUT_S).headers[
            "location"
        ]

    def _intercept(self) -> Any:
        form = flask.request.form
        if flask.request.path.endswith("/authorize"):
            assert flask.request.args["code_challenge_method"] == "S256"
            self.challenge = flask.request.args["code_challenge"]
        if flask.request.path == "/device":
            return {"device_code": "d", "user_code": "WXYZ", "verification_uri": "u", "interval": 0}
        if form.get("device_code") == "d":
            answer = self.device_answers.pop(0)
            tokens = {"access_token": "a", "token_type": "Bearer", "id_token": self.token()}
            return ({"error": answer}, 400) if answer else tokens
        digest = hashlib.sha256(form.get("code_verifier", "").encode()).digest()
        if "code" in form and base64.urlsafe_b64encode(digest).decode()[:-1] != self.challenge:
            return {"error": "invalid_grant"}, 400
        return None

    def _extend(self, response: flask.Response) -> flask.Response:
        body = response.get_json(silent=True) or {}
        if "keys" in body:
            self.key_fetches += 1
            key = jwt.algorithms.ECAlgorithm.to_jwk(self.key.public_key(), as_dict=True)
            body["keys"].insert(0, {**key, "kid": "extra"})
        elif "issuer" in body and self.device_answers:
            body["device_authorization_endpoint"] = f"{self.url}/device"
        elif "id_token" in body and self.id_token:
            body["id_token"] = self.id_token
        if body:
            response.set_data(json.dumps(body))
        return response


@contextmanager
def running_provider(monkeypatch: pytest.MonkeyPatch) -> Iterator[Provider]:
    monkeypatch.setenv("AUTHLIB_INSECURE_TRANSPORT", "1")  # for the provider, which has no TLS
    monkeypatch.setenv("no_proxy", "127.0.0.1,localhost")
    for name in ("redirect_uri", "data"):  # The provider still uses Authlib's old names.
        alias = property(attrgetter(f"payload.{name}"))
        monkeypatch.setattr(FlaskOAuth2Request, name, alias, raising=False)
    provider = Provider()
    thread = threading.Thread(target=provider.server.serve_forever, args=(0.02,))
    thread.start()
    try:
        yield provider
    finally:
        provider.server.shutdown()
        thread.join()
