"""Fixtures for tests of a real federation replica."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from federation.app import Application
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.billing.metering.dsse import StatementKey
from tests.support.fakes.region_client import FakeRegion
from tests.support.federation_harness import (
    FederationHarness,
)
from tests.support.pki import FederationPki, federation_pki


@pytest.fixture
def pki(tmp_path: Path) -> FederationPki:
    return federation_pki(tmp_path / "pki", regions=["eu", "us"])


@pytest.fixture
async def harness(
    tmp_path: Path, pki: FederationPki, has_short_leases: bool
) -> AsyncIterator[FederationHarness]:
    pki.directory("federation/r1", path=tmp_path / "identity-r1")
    harness = FederationHarness(pki, tmp_path / "state")
    if has_short_leases:
        harness.overrides |= {"timing.lease": "3s", "timing.unknown_after": "600ms"}
    yield harness
    await harness.close()


@pytest.fixture
async def replica(harness: FederationHarness) -> Application:
    return await harness.start()


@pytest.fixture
async def eu(harness: FederationHarness, replica: Application) -> FakeRegion:
    """A connected fake region that verifies the federation's grants."""
    public = bytes.fromhex((harness.state / "keys" / "grant.pub").read_text().strip())
    region = harness.region(replica.address, grant_keys=(StatementKey(public),))
    await region.attach()
    return region


@pytest.fixture
def tasks(harness: FederationHarness, replica: Application) -> TaskServiceStub:
    return harness.tasks(replica.address)
