"""A real replica on loopback with mutual TLS, SQLite below tmp_path, and clients of every role."""

from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest

from federation.app import Application
from intertie.api.federation.v1 import task_service_pb2 as pb
from intertie.metering.dsse import StatementKey
from intertie.model.spec import TaskSpec
from tests.support.fakes.region_client import FakeRegion
from tests.support.federation_harness import (
    Place,
    make_create,
    make_request_id,
    make_spec,
    reason_of,
    refusal_of,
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
def tasks(place: Place, replica: Application) -> Any:
    return place.tasks(replica.address)


@pytest.fixture
def create() -> Callable[..., pb.CreateTaskRequest]:
    return make_create


@pytest.fixture
def spec() -> Callable[..., TaskSpec]:
    return make_spec


@pytest.fixture
def request_id() -> Callable[[int], str]:
    return make_request_id


@pytest.fixture
def reason() -> Callable[[Any], Any]:
    return reason_of


@pytest.fixture
def refusal() -> Callable[[Any], Any]:
    return refusal_of
