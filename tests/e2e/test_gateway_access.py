"""Who may call a region's gateway, and how a client verifies that it has reached that region."""

from collections.abc import AsyncIterator
from dataclasses import dataclass

import grpc.aio
import pytest

from devcluster.layout import PROJECT, REGION, TRUST_DOMAIN
from intertie.api.federation.v1.gateway_pb2 import GatewayAccess
from intertie.api.federation.v1.task_service_pb2 import (
    GetTaskRequest,
    IssueCapabilityRequest,
    ReadTaskLogsRequest,
)
from intertie.api.federation.v1.task_service_pb2_grpc import TaskServiceStub
from intertie.base.clock import SystemClock
from intertie.base.values import changed
from intertie.billing.metering.dsse import StatementSigner
from intertie.errors import IntertieError, Reason
from intertie.identity.authority import create_regional, region_trust_pem
from intertie.identity.ca_files import load_authority
from intertie.model.gateway import Capability, Scope
from intertie.transport.channels import Channels
from intertie.transport.gateways import Gateways, Target
from serverlib.rpc.layers.capability import sign_capability
from tests.support.cluster import RealCluster, User


@dataclass
class Caller:
    """Reads the log of a finished task, with whatever access a test gives it."""

    user: User
    channels: Channels
    task: str
    access: GatewayAccess

    async def read(self, *, may_relay: bool = False, region: str = REGION) -> bytes:
        async def issue(_: IssueCapabilityRequest) -> GatewayAccess:
            return self.access

        endpoint = self.user.client.connection.endpoint
        relay = self.channels.stub(endpoint.target, endpoint.server_name, TaskServiceStub)
        gateways = Gateways(self.channels, TRUST_DOMAIN, issue, lambda: relay, SystemClock())
        target = Target(region, Scope.TASK, self.task)
        request = ReadTaskLogsRequest(name=self.task, run=1)
        if may_relay:
            chunks = gateways.read(target, "ReadTaskLogs", request, is_confidential=True)
            return b"".join([chunk.data async for chunk in chunks])
        stub, metadata = await gateways.open(target, TaskServiceStub)
        try:
            return b"".join([c.data async for c in stub.ReadTaskLogs(request, metadata=metadata)])
        except grpc.aio.AioRpcError as failure:
            raise gateways.convert_error(target, failure) from None


@pytest.fixture
async def caller(user: User) -> AsyncIterator[Caller]:
    name = str((await user.wait(await user.submit("echo hello"))).name)
    connection = user.client.connection
    request = IssueCapabilityRequest(name=name, region=REGION, scope=Scope.TASK)
    access = await connection.unary(TaskServiceStub, "IssueCapability", request)
    channels = Channels(connection.identity, SystemClock())
    yield Caller(user, channels, name, access)
    await channels.close()


async def test_every_part_of_a_capability_is_checked(cluster: RealCluster, caller: Caller) -> None:
    seed = (cluster.layout.process("federation") / "keys" / "grant.key").read_text()
    signer, now_ms = StatementSigner.from_seed(bytes.fromhex(seed)), SystemClock().now().utc_ms
    valid = Capability(
        subject=f"spiffe://{TRUST_DOMAIN}/project/{PROJECT}/user",
        region=REGION,
        scope=Scope.TASK,
        resource=caller.task,
        expires_ms=now_ms + 600_000,
    )
    caller.access.capability = sign_capability(valid, signer)
    assert await caller.read() == b"hello\n"
    of_partner = caller.task.replace(PROJECT, f"{PROJECT}.east")
    refusals = {
        "not signed": sign_capability(valid, StatementSigner.from_seed(bytes(32))),
        "not issued to": sign_capability(changed(valid, subject=valid.subject + "2"), signer),
        "for region other": sign_capability(changed(valid, region="other"), signer),
        "scope upload": sign_capability(changed(valid, scope=Scope.UPLOAD), signer),
        "is for projects": sign_capability(changed(valid, resource=caller.task[:-1]), signer),
        "own federation": sign_capability(changed(valid, resource=of_partner), signer),
        "only the projects": sign_capability(changed(valid, resource="projects"), signer),
        "has expired": sign_capability(changed(valid, expires_ms=now_ms), signer),
    }
    for message, capability in refusals.items():
        caller.access.capability = capability
        with pytest.raises(IntertieError, match=message):
            await caller.read()


async def test_a_gateway_serves_nothing_else_and_no_other_project(caller: Caller) -> None:
    connection = caller.user.client.connection
    request = GetTaskRequest(name=caller.task)
    for resource, message in (("demo", "may not call"), ("other", "limited to projects/demo")):
        gateway = connection.gateway(REGION, Scope.UPLOAD, f"projects/{resource}")
        with pytest.raises(IntertieError, match=message):
            await gateway.unary(TaskServiceStub, "GetTask", request)


async def test_a_region_cannot_answer_for_another_and_the_relay_takes_over(
    cluster: RealCluster, caller: Caller
) -> None:
    root = load_authority(cluster.layout.ca, TRUST_DOMAIN)
    other = create_regional(root, "other", SystemClock().now())
    with pytest.raises(IntertieError, match="Hostname Verification"):
        await caller.read(region="other")
    caller.access.gateway.trust_pem = region_trust_pem(other).decode()
    with pytest.raises(IntertieError) as raised:
        await caller.read()
    assert raised.value.reason is Reason.REGION_UNREACHABLE
    assert await caller.read(may_relay=True) == b"hello\n"
