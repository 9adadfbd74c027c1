"""The router has no learned policy, but may have stored one before an upgrade."""

from federation.app import Application
from intertie.api.federation.v1 import change_service_pb2 as pb
from intertie.api.federation.v1.change_service_pb2_grpc import ChangeServiceStub
from tests.support.federation_harness import FederationHarness, make_request_id
from tests.support.learning import store_version_1


async def test_a_stored_policy_of_version_1_is_reported_until_it_is_removed(
    harness: FederationHarness, replica: Application
) -> None:
    await store_version_1(replica._settings.store)
    stub = ChangeServiceStub(harness.channel(replica.address, "admin/root"))
    assert "version 1" in str(await stub.GetSettings(pb.GetSettingsRequest()))
    off = pb.UpdateSettingsRequest(reset=["learning.mode"], request_id=make_request_id(1))
    assert "learning." not in str(await stub.UpdateSettings(off))
