"""Strangers who connect and send nothing get a bounded part of each port."""

import os
import ssl
from urllib.parse import urlsplit

import httpx
import pytest

from serverlib.blobs.data_server.worker import MAX_WORKERS
from serverlib.runtime.http_server import MAX_HANDSHAKES
from serverlib.telemetry.http import MAX_CONNECTIONS
from tests.integration.regional.test_console import new_link
from tests.support.regional_harness import RegionHarness
from tests.support.silent import count_open, silent_connections

pytestmark = pytest.mark.heavy


@pytest.mark.parametrize("addresses", [1, 50])
async def test_a_flood_is_bounded_and_keeps_nobody_out(
    harness: RegionHarness, addresses: int
) -> None:
    identity = harness.path / "scheduler"
    harness.overrides["console.listen"] = "127.0.0.1:0"
    harness.overrides["console.cert_file"] = str(identity / "cert.pem")
    harness.overrides["console.key_file"] = str(identity / "key.pem")
    region = await harness.start()
    assert region.data is not None
    assert await region.data.direct.server.is_ready()
    console = urlsplit(await new_link(harness, "eu:operator/o1")).port or 0
    workers = min(len(os.sched_getaffinity(0)), MAX_WORKERS)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname = False
    tls.verify_mode = ssl.CERT_NONE
    tls.load_cert_chain(identity / "cert.pem", identity / "key.pem")
    for scheme, port, limit, status in (
        ("https", console, MAX_HANDSHAKES, 404),
        ("https", region.data.direct.server.port, workers * MAX_HANDSHAKES, 403),
        ("http", region.metrics_port, MAX_CONNECTIONS, 404),
    ):
        async with (
            silent_connections(port, limit + 300, addresses) as flood,
            httpx.AsyncClient(verify=tls, trust_env=False, timeout=60) as client,
        ):
            assert (await client.get(f"{scheme}://127.0.0.1:{port}/x")).status_code == status
            assert count_open(flood) <= limit + workers
