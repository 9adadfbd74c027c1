"""Fixtures that run one federation per test module. See `tests.support.cli_harness`."""

import sys
from collections.abc import Iterator

import pytest
import structlog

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


@pytest.fixture(autouse=True)
def server_logs() -> Iterator[None]:
    """Keep the logs of servers in this process out of the captured output of commands."""
    structlog.configure(logger_factory=structlog.PrintLoggerFactory(file=sys.__stderr__))
    yield
    structlog.reset_defaults()
