"""Fixtures that run one federation per test module. See `tests.support.cli_harness`."""

from collections.abc import Iterator

import pytest

from tests.support.cli_harness import BackgroundLoop, CliHarness
from tests.support.pki import federation_pki


@pytest.fixture(scope="module")
def background() -> Iterator[BackgroundLoop]:
    background = BackgroundLoop()
    yield background
    background.close()


@pytest.fixture(scope="module")
def harness(
    tmp_path_factory: pytest.TempPathFactory, background: BackgroundLoop
) -> Iterator[CliHarness]:
    path = tmp_path_factory.mktemp("federation")
    pki = federation_pki(path / "pki", regions=["eu"])
    pki.directory("federation/r1", path=path / "identity-r1")
    harness = CliHarness(pki, path, background)
    harness.start()
    harness.attach()
    yield harness
    harness.stop()
    harness.commands.shutdown()
