"""A real replica that lets others join, in a thread of its own, and the command line beside it.

The command line runs its own event loops, as for a user, so the servers have another one.
"""

import os
import shutil
import signal
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
import structlog

from federation.app import Application
from federation.config import Config
from intertie.config import load
from intertie.devcluster.cluster import supervisor_pids
from intertie.pki.authority import create_intermediate
from intertie.pki.ca_files import write_authority
from tests.support.etcd_server import etcd_binary, running_etcd
from tests.support.joining_harness import Background, Place, write_contexts
from tests.support.pki import FederationPki, federation_pki


@pytest.fixture(autouse=True)
def log_file(tmp_path: Path) -> Iterator[Path]:
    """The servers' log goes to a file: on stdout it would mix with that of the commands."""
    path = tmp_path / "log.txt"
    with path.open("w") as file:
        structlog.configure(logger_factory=structlog.PrintLoggerFactory(file=file))
        yield path
        structlog.reset_defaults()


@pytest.fixture
def pki(tmp_path: Path) -> FederationPki:
    return federation_pki(tmp_path / "pki", regions=["legacy"])


@pytest.fixture
def place(
    request: pytest.FixtureRequest, tmp_path: Path, pki: FederationPki, log_file: Path
) -> Iterator[Place]:
    """A place. Parameters: `intermediate`, the replica does not hold the root's key; `etcd`, what
    there is of tokens and identities is in a real etcd.
    """
    assert log_file.exists(), "servers log into it"
    pki.directory("federation/r1", path=tmp_path / "identity")
    signer = pki.root
    if getattr(request, "param", "") == "intermediate":
        signer = create_intermediate(pki.root, pki.clock.now())
    write_authority(tmp_path / "ca", signer)
    flags = [
        f"state_dir={tmp_path / 'state'}",
        f"identity_dir={tmp_path / 'identity'}",
        "listen=127.0.0.1:0",
        "timing.heartbeat=300ms",
        "timing.lease=3s",
        "timing.unknown_after=600ms",
        f"enrollment.ca_dir={tmp_path / 'ca'}",
        "enrollment.listen=127.0.0.1:0",
    ]
    etcd = ExitStack()
    if getattr(request, "param", "") == "etcd":
        if etcd_binary() is None:
            pytest.skip("etcd is not installed")
        servers = etcd.enter_context(running_etcd(tmp_path / "etcd"))
        flags += [f'etcd.endpoints=["{servers.endpoints[0]}"]', "etcd.ttl_seconds=2"]
    replica = Application(load(Config, flags=flags, environment={}))
    background = Background()
    place = Place(tmp_path, pki, background, replica)
    try:
        background.run(replica.start())
        write_contexts(tmp_path / "admin.toml", pki, replica.address)
        yield place
    finally:
        for agent in place.agents:
            supervisors = supervisor_pids(agent.directories.state)
            background.run(agent.stop())
            for pid in supervisors:
                os.kill(pid, signal.SIGTERM)
        for region in place.regions:
            background.run(region.stop())
        background.run(replica.stop())
        background.close()
        for directory in place.directories:
            shutil.rmtree(directory, ignore_errors=True)
        etcd.close()
