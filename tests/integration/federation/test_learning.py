"""The router has no learned policy."""

import grpc.aio
import pytest

from federation.app import Application
from intertie.api.federation.v1 import change_service_pb2 as pb
from intertie.api.federation.v1.change_service_pb2_grpc import ChangeServiceStub
from tests.support.federation_harness import FederationHarness, make_request_id


async def test_learning_mode_is_refused(harness: FederationHarness, replica: Application) -> None:
    stub = ChangeServiceStub(harness.channel(replica.address, "admin/root"))
    request = pb.UpdateSettingsRequest(
        values={"learning.mode": "shadow"}, request_id=make_request_id(1)
    )
    with pytest.raises(grpc.aio.AioRpcError, match="pool scheduler set"):
        await stub.UpdateSettings(request)
