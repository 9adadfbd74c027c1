"""A real replica on loopback with mutual TLS, SQLite below tmp_path, and clients of every role."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from federation.app import Application
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.metering.dsse import StatementKey
from tests.support.fakes.region_client import FakeRegion
from tests.support.federation_harness import (
    Place,
)
from tests.support.pki import FederationPki, federation_pki


@pytest.fixture
def pki(tmp_path: Path) -> FederationPki:
    return federation_pki(tmp_path / "pki", regions=["eu", "us"])


@pytest.fixture
async def place(tmp_path: Path, pki: FederationPki) -> AsyncIterator[Place]:
    pki.directory("federation/r1", path=tmp_path / "identity-r1")
    place = Place(pki, tmp_path / "state")
    yield place
    await place.close()


@pytest.fixture
async def replica(place: Place) -> Application:
    return await place.start()


@pytest.fixture
async def eu(place: Place, replica: Application) -> FakeRegion:
    """An attached region that believes this federation's grants."""
    public = bytes.fromhex((place.state / "keys" / "grant.pub").read_text().strip())
    region = place.region(replica.address, grant_keys=(StatementKey(public),))
    await region.attach()
    return region


@pytest.fixture
def tasks(place: Place, replica: Application) -> TaskServiceStub:
    return place.tasks(replica.address)
