"""The console behind HTTPS with single sign-on, in Chromium."""

import base64
import hashlib
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from playwright.async_api import expect

from devcluster.ports import free_port
from tests.support.browser import open_browser
from tests.support.joining_harness import JoinHarness
from tests.support.oidc import Provider, running_provider
from tests.support.pki import FederationPki

pytestmark = [
    pytest.mark.heavy,
    pytest.mark.filterwarnings("ignore::authlib.deprecate.AuthlibDeprecationWarning"),
]


@pytest.fixture
def provider(monkeypatch: pytest.MonkeyPatch) -> Iterator[Provider]:
    with running_provider(monkeypatch) as running:
        yield running


@pytest.fixture
def port() -> int:
    return free_port()


@pytest.fixture
def tls(pki: FederationPki) -> Path:
    return pki.directory("federation/console")


@pytest.fixture
def federation_flags(provider: Provider, port: int, tls: Path) -> list[str]:
    return [
        *provider.flags,
        f"console.listen=127.0.0.1:{port}",
        f"console.url=https://127.0.0.1:{port}",
        f"console.cert_file={tls / 'cert.pem'}",
        f"console.key_file={tls / 'key.pem'}",
    ]


def key_pin(cert: Path) -> str:
    key = x509.load_pem_x509_certificates(cert.read_bytes())[0].public_key()
    der = key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return base64.b64encode(hashlib.sha256(der).digest()).decode()


async def test_a_login_from_another_site_gives_a_secure_session(
    harness: JoinHarness, port: int, tls: Path
) -> None:
    url = f"https://127.0.0.1:{port}/admin/projects/new"
    async with open_browser(trusted_key=key_pin(tls / "cert.pem")) as browser:
        page = browser.page
        # The provider's own page loads a style sheet from the internet, and has no icon.
        await page.route(
            re.compile(r"^https://(?!127\.0\.0\.1:)|favicon"), lambda route: route.fulfill(body="")
        )
        await page.goto(url)
        await page.get_by_role("link", name="Continue with single sign-on").click()
        await page.get_by_role("button", name="u1").click()
        await page.get_by_role("button", name="Administrator").click()
        await page.wait_for_url(url)
        cookies = [each for each in await page.context.cookies() if "intertie" in each["name"]]
        assert [(each["name"], each["secure"], each["httpOnly"]) for each in cookies] == [
            (f"__Host-intertie-{port}", True, True)
        ]

        await page.get_by_label("Project ID").fill("speech")
        await page.get_by_role("button", name="Save").click()
        await expect(page.locator("#project-speech")).to_be_visible()
        await page.get_by_role("button", name="Sign out").click()
        await page.goto(url)
        await expect(page.get_by_role("link", name="Continue with single sign-on")).to_be_visible()
