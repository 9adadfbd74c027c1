"""`intertie login` against a mock provider."""

import io
import webbrowser
from collections.abc import Iterator
from datetime import datetime, timedelta
from pathlib import Path

import httpx
import jwt
import pytest
from typer.testing import Result

from intertie.cli.joining import oidc
from intertie.identity.authority import new_key, root_pin
from intertie.sdk.contexts import load_contexts
from tests.support.joining_harness import JoinHarness, expire
from tests.support.oidc import Provider, running_provider, signed
from tests.support.waiting import WAIT_TIMEOUT_S

pytestmark = pytest.mark.filterwarnings("ignore::authlib.deprecate.AuthlibDeprecationWarning")

DENIED = 6


@pytest.fixture
def provider(monkeypatch: pytest.MonkeyPatch) -> Iterator[Provider]:
    with running_provider(monkeypatch) as running:
        yield running


@pytest.fixture
def federation_flags(provider: Provider) -> list[str]:
    return provider.flags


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
    monkeypatch.setattr(
        webbrowser, "open", lambda url: httpx.get(provider.authorize(url), timeout=WAIT_TIMEOUT_S)
    )
    assert "also available: --role admin" in login(harness).stdout
    expire(Path(load_contexts(harness.path / "ann.toml").get().identity), harness.path / "ca")
    who = harness.json("auth", "whoami", config="ann.toml")
    assert who["subject"].startswith("spiffe://intertie.example/project/vision/ann-lee-")
    harness.cli("auth", "logout", config="ann.toml")
    harness.cli("auth", "whoami", config="ann.toml", expect=DENIED)
    harness.cli("login", config="ann.toml")
    assert harness.json("auth", "whoami", config="ann.toml")["subject"] == who["subject"]
    harness.cli("login", "--role", "admin", config="ann.toml")
    entries = harness.json("admin", "audit", "list", config="ann.toml")["entries"]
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
    assert harness.json("auth", "whoami", config="ann.toml")["role"] == "billing"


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
        "with a public-key algorithm": jwt.encode(claims, jwt.Key.load("s" * 32, "HS256")),
        "not signed by a key of": signed(claims, new_key()),
        "is not valid": "garbage",
        "grant no role": provider.token(groups=["unmapped"]),
        "over 200 groups": provider.token(groups=None, _claim_names={"groups": "src1"}),
    }
    for message, token in tokens.items():
        assert message in present(harness, token)
    output = present(harness, provider.token(groups="ml"), "--role", "admin")
    assert "grant project/vision, not admin" in output
    assert harness.json("auth", "credential", "list")["credentials"] == []


def test_id_token_works_once_and_a_new_name_does_not_lift_a_ban(
    harness: JoinHarness, provider: Provider
) -> None:
    token = provider.token()
    present(harness, token, expect=0)
    assert "already used" in present(harness, token)
    subject = harness.json("auth", "whoami", config="ann.toml")["subject"]
    assert (
        "warning"
        not in harness.cli("admin", "identity", "revoke", subject, "--reason", "left").output
    )
    assert "is banned" in present(harness, provider.token(email="new@example.org"))


def test_invalid_tokens_neither_flood_the_provider_nor_lock_out_their_address(
    harness: JoinHarness, provider: Provider, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("federation.server.enrollment.oidc.MIN_KEYS_TTL_S", 300)
    monkeypatch.setattr("serverlib.enrollment.throttle.MAX_FAILURES", 2)
    forged = signed(provider.claims(), new_key(), kid="unknown")
    for _ in range(2):
        present(harness, forged)
    assert provider.key_fetches == 1
    present(harness, provider.token(), expect=0)
    expire(Path(load_contexts(harness.path / "ann.toml").get().identity), harness.path / "ca")
    harness.cli("auth", "whoami", config="ann.toml")


class TestOtherProviderSettings:
    @pytest.fixture
    def federation_flags(self, provider: Provider) -> list[str]:
        return [
            *provider.flags,
            *("oidc.client_id=pool", "oidc.groups_claim=teams", "oidc.session_ttl=2h"),
            'oidc.scopes=["openid", "teams"]',
        ]

    def test_login_uses_them(
        self, harness: JoinHarness, provider: Provider, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        assert "its audience is not pool" in present(harness, provider.token(teams=["ml"]))
        assert "grant no role" in present(harness, provider.token(aud="pool"))
        present(harness, provider.token(aud="pool", teams=["ml"]), expect=0)
        (credential,) = harness.json("auth", "credential", "list")["credentials"]
        expiry = datetime.fromisoformat(credential["expire_time"])
        assert expiry - datetime.fromisoformat(credential["create_time"]) == timedelta(hours=2)
        monkeypatch.setattr("sys.stdin", io.StringIO("\n"))
        output = login(harness, "--no-browser", expect=DENIED).output
        assert "scope=openid+teams" in output


def test_a_group_makes_a_manager_until_a_login_without_it(
    harness: JoinHarness, provider: Provider
) -> None:
    present(harness, provider.token(groups=["leads"]), expect=0)
    invitation = harness.cli("project", "member", "invite", "bob", "-o", "name", config="ann.toml")
    (before,) = harness.json("project", "show", config="ann.toml")["members"]
    present(harness, provider.token(groups=["ml"], email="renamed@example.org"), expect=0)
    harness.cli("project", "member", "invite", "eve", config="ann.toml", expect=DENIED)
    (after,) = harness.json("project", "show", config="ann.toml")["members"]
    assert after["name"] == before["name"]
    assert "revoked" in harness.join(invitation.stdout.strip(), expect=DENIED).output
