"""A region behind NAT advertises a gateway that nobody can reach."""

from devcluster.ports import free_port
from intertie.api.federation.v1.secret_service_pb2 import LocateSecretRequest
from intertie.api.federation.v1.secret_service_pb2_grpc import SecretServiceStub
from intertie.api.federation.v1.task_service_pb2 import CheckResidencyRequest
from intertie.model.gateway import Gateway
from intertie.model.spec import Residency
from intertie.wire.tasks import spec_to_pb
from tests.support.federation_harness import FederationHarness, make_spec
from tests.support.waiting import eventually


async def test_the_federation_stores_only_what_it_may(harness: FederationHarness) -> None:
    harness.overrides["timing.probe_interval"] = "30s"
    address = (await harness.start()).address
    trust_pem = harness.pki.identity("eu:scheduler").current.region_trust_pem.decode()
    gateway = Gateway(address=f"127.0.0.1:{free_port()}", trust_pem=trust_pem)
    await harness.region(address, jurisdiction="DE/DE-HE/fra1", gateway=gateway).attach()
    tasks, secrets = harness.tasks(address), SecretServiceStub(harness.channel(address))

    async def holders(area: str) -> tuple[list[str], list[str]]:
        spec = spec_to_pb(make_spec(residency=Residency(within=(area,))))
        parent = "projects/demo"
        payload = await tasks.CheckResidency(CheckResidencyRequest(parent=parent, spec=spec))
        request = LocateSecretRequest(parent=parent, residency=spec.residency)
        return list(payload.gateways), list((await secrets.LocateSecret(request)).regions)

    async def uses_the_federation() -> bool:
        return await holders("DE") == ([], [])

    await eventually(uses_the_federation, what="a failed probe")
    assert await holders("DE/DE-HE/fra1") == (["eu"], ["eu"])
