"""Single sign-on in the console, over HTTP."""

import html
import re
from collections.abc import Iterator
from urllib.parse import parse_qsl, urlsplit

import httpx
import pytest

from intertie.identity.authority import new_key
from serverlib.console.application import local_path
from tests.support.joining_harness import JoinHarness
from tests.support.oidc import Provider, running_provider, signed

pytestmark = pytest.mark.filterwarnings("ignore::authlib.deprecate.AuthlibDeprecationWarning")


@pytest.fixture
def provider(monkeypatch: pytest.MonkeyPatch) -> Iterator[Provider]:
    with running_provider(monkeypatch) as running:
        yield running


@pytest.fixture
def federation_flags(provider: Provider) -> list[str]:
    return [*provider.flags, "console.listen=127.0.0.1:0"]


@pytest.fixture
def web(harness: JoinHarness) -> Iterator[httpx.Client]:
    origin = harness.json("ui")["url"].partition("/login")[0]
    with httpx.Client(base_url=origin, headers={"origin": origin}, timeout=60) as client:
        yield client


def start(web: httpx.Client, path: str = "/") -> str:
    """Start a login, and return the provider's URL."""
    return web.get("/login/oidc", params={"next": path}).headers["location"]


def log_in(
    web: httpx.Client, provider: Provider, path: str = "/", **claims: object
) -> httpx.Response:
    """Log in as a user with these claims, and return the response to the callback."""
    url = start(web, path)
    nonce = dict(parse_qsl(urlsplit(url).query))["nonce"]
    provider.id_token = provider.token(**{"nonce": nonce, **claims})
    return web.get(provider.authorize(url))


def test_a_user_chooses_a_role_and_loses_the_session_with_the_credential(
    harness: JoinHarness, provider: Provider, web: httpx.Client
) -> None:
    page = web.get(provider.authorize(start(web, "/tasks?state=FAILED&name=a%26b"))).text
    assert re.findall(r'name="role" value="(.*?)"', page) == ["project/vision", "billing", "admin"]
    form = {"id_token": re.findall(r'name="id_token" value="(.*?)"', page)[0], "role": "admin"}
    cookies = dict(web.cookies)
    assert "not project/x" in web.post("/login/role", data=form | {"role": "project/x"}).text

    start(web)  # Another browser has another cookie, so a stolen ID token is useless there.
    assert "nonce belongs to another login" in web.post("/login/role", data=form).text
    web.cookies.clear()
    web.cookies.update(cookies)
    response = web.post("/login/role", data=form | {"role": "project/vision"})
    assert response.headers["location"] == "/tasks?state=FAILED&name=a%26b"
    assert "vision/ann-lee-" in web.get("/tasks").text
    assert web.get("/admin/audit").status_code == 403

    entries = harness.json("admin", "audit", "list", "--kind", "action")["entries"]
    (entry,) = (each for each in entries if each["action"] == "CredentialService/Login")
    assert "Ann.Lee@example.org" in str(entry["details"])
    (credential,) = harness.json("auth", "credential", "list")["credentials"]
    harness.cli("auth", "credential", "revoke", credential["name"], "--reason", "stolen")
    assert web.get("/tasks").headers["location"] == "/login?next=%2Ftasks"
    update = {"hx-request": "true", "hx-current-url": f"{web.base_url}/tasks?a=b"}
    assert (
        web.get("/tasks", headers=update).headers["hx-redirect"] == "/login?next=%2Ftasks%3Fa%3Db"
    )

    assert log_in(web, provider, "//evil.example", groups=["ml"]).headers["location"] == "/"
    harness.cli("admin", "identity", "revoke", credential["subject"], "--reason", "left")
    assert web.get("/tasks").status_code == 303
    assert "is banned" in log_in(web, provider, groups=["ml"], email="new@example.org").text


def test_a_forged_or_failed_login_starts_no_session(
    harness: JoinHarness, provider: Provider, web: httpx.Client
) -> None:
    def refusal(response: httpx.Response) -> str:
        assert response.status_code == 403
        assert "set-cookie" not in response.headers
        assert "<b>" not in response.text
        return html.unescape(response.text)

    foreign = provider.authorize(start(web))
    web.cookies.clear()
    assert "not started in this browser" in refusal(web.get(foreign))
    state = dict(parse_qsl(urlsplit(start(web)).query))["state"]
    assert "not started in this browser" in refusal(web.get(foreign))
    assert "answered <b>" in refusal(web.get(f"/login/callback?state={state}&error=<b>"))
    code = dict(parse_qsl(urlsplit(foreign).query))["code"]  # PKCE ties it to the other browser.
    assert "invalid_grant" in refusal(web.get(f"/login/callback?state={state}&code={code}"))

    assert "oidc?next=%2Ftasks" in refusal(log_in(web, provider, "/tasks", groups=[]))
    assert "another login" in refusal(log_in(web, provider, groups=["ml"], nonce="other"))
    assert "grant no role" in refusal(log_in(web, provider, groups=[], email="<b>"))
    provider.id_token = provider.token(groups=["ml"])
    assert "has no nonce" in refusal(web.get(provider.authorize(start(web))))
    provider.id_token = signed(provider.claims(groups=["ml"], nonce=""), new_key())
    assert "not signed by a key" in refusal(web.get(provider.authorize(start(web))))
    assert harness.json("auth", "credential", "list")["credentials"] == []


@pytest.mark.parametrize(
    "path", ["", "//evil.example", "/\\evil.example", "/\t/evil.example", "https://x", "/a\r\nb: c"]
)
def test_a_login_never_leads_to_another_site(path: str) -> None:
    assert local_path(path) == "/"
