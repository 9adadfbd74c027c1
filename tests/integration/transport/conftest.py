"""A real server and real clients over loopback, with an echo service of every shape of call."""

from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import pytest

from intertie.transport.server import ServerOptions
from tests.support.pki import FederationPki, federation_pki
from tests.support.transport_harness import Bench, say


@pytest.fixture
def pki(tmp_path: Path) -> FederationPki:
    return federation_pki(tmp_path, regions=["eu", "us"])


@pytest.fixture
async def bench(pki: FederationPki) -> AsyncIterator[Bench]:
    bench = Bench(pki)
    yield bench
    await bench.close()


@pytest.fixture
def call() -> Callable[..., Awaitable[bytes]]:
    return say


@pytest.fixture
def short_options() -> ServerOptions:
    return ServerOptions(max_connection_age_ms=500, connection_age_grace_ms=500)
