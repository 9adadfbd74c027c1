"""Fixtures for tests of a real regional scheduler."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from intertie.api.federation.v1 import blob_service_pb2_grpc, session_service_pb2_grpc
from intertie.api.metering.v1 import metering_service_pb2_grpc
from intertie.base.clock import SystemClock, SystemIds
from intertie.identity.load import IdentityDirectory
from intertie.model.spec import RunSpec, TaskSpec, Tolerance
from intertie.model.states import OnDisconnect
from serverlib.blobs.store import BlobStore
from serverlib.rpc.server import Server
from serverlib.telemetry.registry import Metrics
from tests.support.blob_table import open_service
from tests.support.fakes.federation import FakeFederation
from tests.support.fakes.witness import FakeWitness
from tests.support.pki import federation_pki
from tests.support.regional_harness import REGION, RegionHarness


@pytest.fixture
async def harness(tmp_path: Path, has_short_leases: bool) -> AsyncIterator[RegionHarness]:
    clock = SystemClock()
    pki = federation_pki(tmp_path / "pki", regions=[REGION, "us"])
    federation = FakeFederation(clock, lease_ms=20_000 if has_short_leases else 180_000)
    witness = FakeWitness(f"{pki.trust_domain}/witness", clock)
    blobs = BlobStore(str(tmp_path / "federation-blobs"))
    identity = IdentityDirectory(pki.directory("federation/r1"), pki.trust_domain)
    server = Server(identity, pki.check(), clock=clock, ids=SystemIds(), metrics=Metrics())
    session_service_pb2_grpc.add_FederationSessionServiceServicer_to_server(federation, server)
    metering_service_pb2_grpc.add_MeteringServiceServicer_to_server(witness, server)
    served = open_service(blobs)
    blob_service_pb2_grpc.add_BlobServiceServicer_to_server(served, server)
    port = server.listen("127.0.0.1:0")
    await server.start()
    created = RegionHarness(tmp_path, pki, federation, witness, blobs, server, f"127.0.0.1:{port}")
    if has_short_leases:
        created.overrides |= {"timing.agent_lease": "3s", "timing.unknown_after": "1s"}
    try:
        yield created
    finally:
        await created.close()


@pytest.fixture
def spec() -> TaskSpec:
    return TaskSpec(run=RunSpec(command=("true",)))


@pytest.fixture
def moving() -> TaskSpec:
    tolerance = Tolerance(on_disconnect=OnDisconnect.MOVE, move_after=1_000)
    return TaskSpec(run=RunSpec(command=("train",)), tolerance=tolerance)
