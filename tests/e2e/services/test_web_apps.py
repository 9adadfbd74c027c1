"""Real Chromium and stock clients use services in two regions. Gradio comes from PyPI."""

import asyncio
import json
import os
import ssl
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import httpx
import pytest
from playwright.async_api import expect

from devcluster.layout import PROJECT, TRUST_DOMAIN
from devcluster.plan import read_plan
from intertie.errors import Exit
from tests.support.browser import open_browser
from tests.support.cluster import RealCluster, make_cluster
from tests.support.examples import EXAMPLES
from tests.support.public_ca import PublicCa
from tests.support.waiting import WAIT_TIMEOUT_S, eventually, eventually_sync

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(900)]

PLAN = """
federation = "edge"
rtt = [{between = ["edge", "core"], ms = 1, source = "test"}]
region = [
    {id = "edge", jurisdiction = "DE", coordinates = [50, 8], agents = 1},
    {id = "core", jurisdiction = "DE", coordinates = [50, 8], agents = 1},
]
"""
FILES = """
name: files
kind: service
run: {workdir: ., command: [sh, -c, "exec /usr/bin/python3 -m http.server $PORT"]}
resources: {cpu: 0.2, memory: 128MiB, disk: 64MiB}
service: {public: true}
"""
SPILLS = "service.replicas={regions: [{name: edge, min: 0, max: 0}, {name: core, min: 1}]}"


@pytest.fixture(scope="module")
def ca() -> PublicCa:
    return PublicCa()


@pytest.fixture(scope="module")
def regions(ca: PublicCa) -> Iterator[RealCluster]:
    """Only `edge` has a public certificate, and allows public services."""
    cluster = make_cluster()
    root = cluster.layout.root
    (root / "plan.toml").write_text(PLAN)
    install(cluster, *ca.issue("127.0.0.1"))
    files: dict[str, Any] = {
        "cert_file": str(root / "chain.pem"),
        "key_file": str(root / "key.pem"),
    }

    def configure(name: str, tables: dict[str, Any]) -> dict[str, Any]:
        if region := cluster.description.regions.get(name):
            tables["gateway"] |= files if region.id == "edge" else {"public_services": False}
        return tables

    cluster.changes, cluster.rewire = {}, configure
    try:
        cluster.up(plan=read_plan(root / "plan.toml"))
        yield cluster
    finally:
        cluster.end()


def install(cluster: RealCluster, chain: str, key: str) -> None:
    (cluster.layout.root / "chain.pem").write_text(chain)
    (cluster.layout.root / "key.pem").write_text(key)


def deploy(cluster: RealCluster, *arguments: str | Path) -> Any:
    deployed = cluster.cli("service", "deploy", *arguments, "-o", "json", timeout_s=600)
    assert deployed.returncode == 0, deployed.stderr
    return json.loads(deployed.stdout)


@asynccontextmanager
async def opened(
    cluster: RealCluster, name: str
) -> AsyncIterator[tuple[asyncio.subprocess.Process, str]]:
    """Run `service open` with the gateway of the edge, and yield its process and link."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "intertie.cli", "service", "open", name, "--region", "edge"),
        env=os.environ | {"INTERTIE_CONFIG": str(cluster.layout.context_file)},
        stdout=asyncio.subprocess.PIPE,
    )
    try:
        assert process.stdout is not None
        yield process, (await process.stdout.readline()).decode().strip()
    finally:
        if process.returncode is None:
            process.kill()
        await process.communicate()


async def test_a_public_service_with_a_certificate_that_is_renewed(
    regions: RealCluster, ca: PublicCa, tmp_path: Path
) -> None:
    (file := tmp_path / "service.yaml").write_text(FILES)
    (tmp_path / "large").write_bytes(bytes(40 << 20))
    refused = regions.cli("service", "deploy", file, "--set", SPILLS)
    assert "public services are not allowed in core" in refused.stderr
    [site] = deploy(regions, file)["regions"]
    url = site["url"]
    assert f"curl {url}" in regions.cli("service", "show", "files").stdout

    def is_certified_by(issuer: PublicCa) -> bool:
        try:
            return httpx.get(
                url, verify=issuer.tls(), trust_env=False, timeout=WAIT_TIMEOUT_S
            ).is_success
        except httpx.ConnectError:
            return False

    renewed = PublicCa()
    chain, key = renewed.issue("127.0.0.1")
    with httpx.stream("GET", f"{url}large", verify=ca.tls(), trust_env=False) as download:
        install(regions, chain[:-100], key)
        assert "incomplete" in regions.cli("--context", "edge", "status", "--pool").stdout
        assert is_certified_by(ca)
        install(regions, chain, key)
        eventually_sync(lambda: is_certified_by(renewed))
        assert len(download.read()) == 40 << 20

    async with open_browser() as browser:
        chromium = browser.page.context.browser
        assert chromium is not None
        page = await chromium.new_page(ignore_https_errors=True)
        await page.goto(url)
        assert await page.evaluate("window.origin") == "null"
        with_preflight = "fetch('service.yaml', {headers: {'x-api-key': 'a'}}).then(r => r.text())"
        assert await page.evaluate(with_preflight) == FILES


async def test_chromium_uses_gradio_across_regions_until_a_ban(
    regions: RealCluster, tmp_path: Path
) -> None:
    service = deploy(regions, EXAMPLES / "gradio" / "service.yaml", "--set", SPILLS)
    [core] = [site for site in service["regions"] if site["region"] == "core"]
    bundle = ssl.create_default_context(cafile=core["ca_bundle"])
    async with httpx.AsyncClient(verify=bundle, trust_env=False, timeout=60) as http:
        assert (await http.get(core["url"], headers={"x-api-key": service["key"]})).is_success
    (upload := tmp_path / "upload.bin").write_bytes(bytes(3_000_000))

    async with (
        open_browser() as browser,
        opened(regions, "greeter") as (process, link),
        opened(regions, "greeter") as (_, other_link),
    ):
        page = browser.page
        await page.route("https://**/*", lambda route: route.abort())  # Gradio's web fonts
        await browser.sign_in(regions)
        await page.goto(link)
        await page.get_by_label("name").fill("Ann")
        await page.locator("input[type=file]").set_input_files(upload)
        await expect(page.locator("a[download='upload.bin']")).to_be_visible()
        await page.get_by_role("button", name="Submit").click()
        await expect(page.get_by_label("output")).to_have_value(
            "Hello Ann, you sent 3000000 bytes."
        )
        home = page.url
        served_by = "fetch('/config').then(r => r.headers.get('intertie-region'))"
        assert await page.evaluate(served_by) == "core"
        assert [each["name"] for each in await page.context.cookies(home)] == ["intertie-session"]
        await page.evaluate("document.cookie = 'a=1'; document.cookie = 'b=1; Domain=localhost'")

        await page.goto(other_link)
        await expect(page.get_by_label("name")).to_be_visible()
        assert await page.evaluate("document.cookie") == ""
        async with page.expect_response(home) as forged:
            await page.set_content(f"<form method=post action='{home}'><button>Go</button></form>")
            await page.get_by_role("button", name="Go").click()
        assert (await forged.value).status == 403
        await page.goto(link)
        await expect(page.get_by_text("This link has been used")).to_be_visible()

        user = f"spiffe://{TRUST_DOMAIN}/project/{PROJECT}/user"
        banned = regions.cli(
            "--context", "dev-admin", "admin", "identity", "revoke", user, "--reason", "test"
        )
        assert banned.returncode == 0, banned.stderr
        await eventually(lambda: process.returncode is not None)
        assert process.returncode == Exit.DENIED
