"""`intertie login` against oidc-provider-mock.

That provider accepts any PKCE verifier and has no device flow, so `Provider` adds both. It also
signs tokens with arbitrary claims, with a second key that it publishes.
"""

import base64
import hashlib
import io
import json
import threading
import webbrowser
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import flask
import httpx
import jwt
import oidc_provider_mock
import pytest
from typer.testing import Result
from werkzeug.serving import make_server

from intertie.cli.joining import oidc
from intertie.clock import SystemClock
from intertie.pki.authority import new_key, root_pin
from intertie.sdk.contexts import load_contexts
from tests.support.joining_harness import JoinHarness, expire

pytestmark = pytest.mark.filterwarnings("ignore::authlib.deprecate.AuthlibDeprecationWarning")

DENIED = 6
GROUPS = {"ops": ["admin", "billing"], "ml": ["project/vision"]}
CLAIMS = {"email": "Ann.Lee@example.org", "groups": ["ops", "ml", "unmapped"]}


class Provider:
    def __init__(self) -> None:
        user = oidc_provider_mock.User(sub="u1", claims=dict(CLAIMS))
        self.app = oidc_provider_mock.app(user_claims=[user])
        self.app.before_request(self._intercept)
        self.app.after_request(self._extend)
        self.server = make_server("127.0.0.1", 0, self.app, threaded=True)
        self.url = f"http://127.0.0.1:{self.server.server_port}"
        self.key = new_key()
        self.challenge = ""
        self.key_fetches = 0
        self.device_answers: list[str] = []

    def claims(self, **changes: Any) -> dict[str, Any]:
        now_s = SystemClock().now().utc_ms // 1000
        times = {"iat": now_s - changes.pop("age_s", 0), "exp": now_s + changes.pop("ttl_s", 300)}
        return {"iss": self.url, "aud": "intertie", "sub": "u1", **CLAIMS, **times, **changes}

    def token(self, **changes: Any) -> str:
        return jwt.encode(self.claims(**changes), self.key, "ES256", {"kid": "extra"})

    def authorize(self, url: str, **form: str) -> str:
        """Fill in the login form, and return the address to which the browser is redirected."""
        query = dict(parse_qsl(urlsplit(url).query))
        assert query["code_challenge_method"] == "S256"
        self.challenge = query["code_challenge"]
        return httpx.post(url, data={"sub": "u1", **form}).headers["location"]

    def _intercept(self) -> Any:
        form = flask.request.form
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
        if body:
            response.set_data(json.dumps(body))
        return response


@pytest.fixture
def provider(monkeypatch: pytest.MonkeyPatch) -> Iterator[Provider]:
    monkeypatch.setenv("AUTHLIB_INSECURE_TRANSPORT", "1")  # for the provider, which has no TLS
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    provider = Provider()
    thread = threading.Thread(target=provider.server.serve_forever, args=(0.02,))
    thread.start()
    yield provider
    provider.server.shutdown()
    thread.join()


@pytest.fixture
def federation_flags(provider: Provider) -> list[str]:
    groups = (f"oidc.groups.{group}={json.dumps(roles)}" for group, roles in GROUPS.items())
    return [f"oidc.issuer={provider.url}", "oidc.client_secret=public", *groups]


def login(harness: JoinHarness, *arguments: str, expect: int = 0) -> Result:
    where = ("--endpoint", harness.endpoint, "--pin", root_pin(harness.pki.root.root))
    return harness.cli("login", *where, *arguments, config="ann.toml", expect=expect)


def present(harness: JoinHarness, token: str, *arguments: str, expect: int = DENIED) -> str:
    (harness.path / "id-token").write_text(token)
    return login(
        harness, "--id-token", str(harness.path / "id-token"), *arguments, expect=expect
    ).output


def test_browser_login_lasts_and_can_be_repeated_without_arguments(
    harness: JoinHarness, provider: Provider, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("BROWSER", "test")
    monkeypatch.setattr(webbrowser, "open", lambda url: httpx.get(provider.authorize(url)))
    assert "also available: --role admin" in login(harness).stdout
    expire(Path(load_contexts(harness.path / "ann.toml").get().identity), harness.path / "ca")
    who = harness.json("whoami", config="ann.toml")
    assert who["subject"].startswith("spiffe://intertie.example/project/vision/ann-lee-")
    harness.cli("logout", config="ann.toml")
    harness.cli("whoami", config="ann.toml", expect=DENIED)
    harness.cli("login", config="ann.toml")
    assert harness.json("whoami", config="ann.toml")["subject"] == who["subject"]
    harness.cli("login", "--role", "admin", config="ann.toml")
    entries = harness.json("audit", "list", config="ann.toml")["entries"]
    logins = [entry for entry in entries if entry.get("action") == "CredentialService/Login"]
    assert len(logins) == 3
    assert all("Ann.Lee@example.org" in str(entry["details"]) for entry in logins)


@pytest.mark.parametrize(
    ("form", "suffix", "message"),
    [
        ({}, "", "logged in"),
        pytest.param({"action": "deny"}, "", "access_denied", marks=pytest.mark.heavy),
        pytest.param({}, "x", "not the complete", marks=pytest.mark.heavy),
    ],
)
def test_login_over_ssh_by_pasting_the_redirect(
    harness: JoinHarness,
    provider: Provider,
    monkeypatch: pytest.MonkeyPatch,
    form: dict[str, str],
    suffix: str,
    message: str,
) -> None:
    def paste(notice: str) -> None:
        url = next(word for word in notice.split() if word.startswith("http"))
        address = provider.authorize(url, **form).replace("state=", f"state={suffix}")
        monkeypatch.setattr("sys.stdin", io.StringIO(address + "\n"))

    monkeypatch.setattr(oidc, "print_notice", paste)
    expect = 0 if message == "logged in" else DENIED
    assert message in login(harness, "--no-browser", expect=expect).output


def test_login_over_ssh_with_the_device_flow(harness: JoinHarness, provider: Provider) -> None:
    provider.device_answers = [
        "authorization_pending",
        "expired_token",
        "invalid_client",
        "authorization_pending",
        "",
    ]
    assert "expired_token" in login(harness, "--no-browser", expect=DENIED).output
    assert "oidc.client_secret" in login(harness, "--no-browser", expect=DENIED).output
    assert "enter the code WXYZ" in login(harness, "--no-browser", "--role", "billing").output
    assert harness.json("whoami", config="ann.toml")["role"] == "billing"


def test_invalid_id_tokens_are_refused(harness: JoinHarness, provider: Provider) -> None:
    claims = provider.claims()
    tokens = {
        "its audience is not intertie": provider.token(aud="other"),
        "issued to another client": provider.token(aud=["other", "intertie"], azp="other"),
        "its issuer is not": provider.token(iss="https://other.example"),
        "has expired": provider.token(age_s=500, ttl_s=-200),
        "over 10 minutes ago": provider.token(age_s=900),
        "nonce belongs to another login": provider.token(nonce="other"),
        "not signed with a public-key": jwt.encode(claims, "", "none"),
        "with a public-key algorithm": jwt.encode(claims, "s" * 32, "HS256"),
        "not signed by a key of": jwt.encode(claims, new_key(), "ES256"),
        "is not valid": "garbage",
        "grant no role": provider.token(groups=["unmapped"]),
    }
    for message, token in tokens.items():
        assert message in present(harness, token)
    output = present(harness, provider.token(groups="ml"), "--role", "admin")
    assert "grant project/vision, not admin" in output
    assert harness.json("credential", "list")["credentials"] == []


def test_id_token_works_once_and_a_new_name_does_not_lift_a_ban(
    harness: JoinHarness, provider: Provider
) -> None:
    token = provider.token()
    present(harness, token, expect=0)
    assert "already used" in present(harness, token)
    subject = harness.json("whoami", config="ann.toml")["subject"]
    assert "warning" not in harness.cli("identity", "revoke", subject, "--reason", "left").output
    assert "is banned" in present(harness, provider.token(email="new@example.org"))


def test_invalid_tokens_neither_flood_the_provider_nor_lock_out_their_address(
    harness: JoinHarness, provider: Provider, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("federation.server.enrollment.oidc.MIN_KEYS_TTL_S", 300)
    monkeypatch.setattr("intertie.enrollment.throttle.MAX_FAILURES", 2)
    forged = jwt.encode(provider.claims(), new_key(), "ES256", {"kid": "unknown"})
    for _ in range(2):
        present(harness, forged)
    assert provider.key_fetches == 1
    present(harness, provider.token(), expect=0)
    expire(Path(load_contexts(harness.path / "ann.toml").get().identity), harness.path / "ca")
    harness.cli("whoami", config="ann.toml")
