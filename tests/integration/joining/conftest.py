"""Fixtures for enrollment tests, which drive real servers through the CLI."""

import os
import shutil
import signal
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
import structlog

from devcluster.cluster import supervisor_pids
from federation.app import Application
from federation.config import Config
from intertie.identity.authority import create_intermediate
from intertie.identity.ca_files import write_authority
from serverlib.config import load
from tests.support.etcd_server import etcd_binary, running_etcd
from tests.support.federation_harness import CLOCK
from tests.support.joining_harness import Background, JoinHarness, write_contexts
from tests.support.pki import FederationPki, federation_pki


@pytest.fixture(autouse=True)
def log_file(tmp_path: Path) -> Iterator[Path]:
    """Send the servers' logs to a file, so that they do not mix with CLI output."""
    path = tmp_path / "log.txt"
    with path.open("w") as file:
        structlog.configure(logger_factory=structlog.PrintLoggerFactory(file=file))
        yield path
        structlog.reset_defaults()


@pytest.fixture
def pki(tmp_path: Path) -> FederationPki:
    return federation_pki(tmp_path / "pki", regions=["legacy"])


@pytest.fixture
def federation_flags() -> list[str]:
    """More settings for the federation. A test module can override this."""
    return []


@pytest.fixture
def harness(
    federation_flags: list[str],
    request: pytest.FixtureRequest,
    tmp_path: Path,
    pki: FederationPki,
    log_file: Path,
) -> Iterator[JoinHarness]:
    """Start a federation.

    With the parameter `intermediate`, it signs with an intermediate CA. With `etcd`, it stores
    tokens and identities in a real etcd.
    """
    assert log_file.exists(), "servers log into it"
    yield from _running(tmp_path, pki, getattr(request, "param", ""), federation_flags)


@pytest.fixture
def partner(tmp_path: Path, log_file: Path) -> Iterator[JoinHarness]:
    """Start a second federation, which has the same trust domain and another root."""
    assert log_file.exists(), "servers log into it"
    path = tmp_path / "partner"
    path.mkdir()
    yield from _running(path, federation_pki(path / "pki", regions=["legacy"]), "", [])


def _running(
    tmp_path: Path, pki: FederationPki, variant: str, federation_flags: list[str]
) -> Iterator[JoinHarness]:
    pki.directory("federation/r1", path=tmp_path / "identity")
    signer = pki.root
    if variant == "intermediate":
        signer = create_intermediate(pki.root, pki.clock.now())
    write_authority(tmp_path / "ca", signer)
    flags = [
        f"state_dir={tmp_path / 'state'}",
        f"identity_dir={tmp_path / 'identity'}",
        "listen=127.0.0.1:0",
        "timing.heartbeat=300ms",
        "timing.lease=3m",
        "timing.unknown_after=30s",
        f"enrollment.ca_dir={tmp_path / 'ca'}",
        "enrollment.listen=127.0.0.1:0",
        *federation_flags,
    ]
    etcd = ExitStack()
    if variant == "etcd":
        if etcd_binary() is None:
            pytest.skip("etcd is not installed")
        servers = etcd.enter_context(running_etcd(tmp_path / "etcd"))
        flags += [f'etcd.endpoints=["{servers.endpoints[0]}"]', "etcd.ttl_seconds=2"]
    replica = Application(load(Config, flags=flags, environment={}), clock=CLOCK)
    background = Background()
    harness = JoinHarness(tmp_path, pki, background, replica)
    try:
        background.run(replica.start())
        write_contexts(tmp_path / "admin.toml", pki, replica.address)
        yield harness
    finally:
        for agent in harness.agents:
            supervisors = supervisor_pids(agent.directories.state)
            background.run(agent.stop())
            for pid in supervisors:
                os.kill(pid, signal.SIGTERM)
        for region in harness.regions:
            background.run(region.stop())
        background.run(harness.replica.stop())
        background.close()
        for directory in harness.directories:
            shutil.rmtree(directory, ignore_errors=True)
        etcd.close()
