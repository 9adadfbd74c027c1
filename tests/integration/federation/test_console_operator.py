"""An operator's pages in the federation's console, over HTTP."""

import httpx
import pytest

from federation.app import Application
from intertie.api.federation.v1.console_service_pb2 import CreateConsoleLinkRequest
from intertie.api.federation.v1.console_service_pb2_grpc import ConsoleServiceStub
from tests.support.fakes.region_client import FakeRegion
from tests.support.federation_harness import FederationHarness

HTML = "<script>alert(1)</script>"


@pytest.fixture
async def replica(harness: FederationHarness) -> Application:
    harness.overrides["console.listen"] = "127.0.0.1:0"
    return await harness.start()


async def test_an_operator_drains_only_their_own_region(
    harness: FederationHarness, replica: Application, eu: FakeRegion
) -> None:
    async def sign_in(identity: str) -> None:
        stub = ConsoleServiceStub(harness.channel(replica.address, identity))
        origin, token = (await stub.CreateConsoleLink(CreateConsoleLinkRequest())).url.split(
            "/login#"
        )
        web.base_url, web.headers["origin"] = origin, origin
        await web.post("/login", data={"token": token})

    async with httpx.AsyncClient(trust_env=False, verify=False, timeout=60) as web:
        await sign_in("project/demo/ann")
        drain = {"action": "drain", "reason": HTML}
        assert (await web.post("/region", data=drain)).status_code == 403
        assert (await web.get("/region/earnings")).status_code == 403

        await sign_in("eu:operator/o1")
        assert (await web.get("/tasks?project=demo")).status_code == 403
        foreign = {"action": "cancel", "subject": "regions/us/drains/1", "reason": "mine"}
        assert (await web.post("/region", data=foreign)).status_code == 403
        assert (await web.post("/region", data=drain | {"deadline": "soon"})).status_code == 400
        assert (await web.post("/region", data=drain)).status_code == 303
        page = (await web.get("/region")).text
        assert "Uncordon" in page  # The region has no guests, so its drain is done.
        assert "&lt;script" in page
        assert HTML not in page
        assert "No accelerator was used" in (await web.get("/region/sharing")).text
        assert "is not a date" in (await web.get("/region/sharing?since=soon")).text
        assert "No earnings yet" in (await web.get("/region/earnings")).text
        page = (await web.get("/region/earnings", params={"hardware_cost": HTML})).text
        assert "not valid" in page
        assert HTML not in page
