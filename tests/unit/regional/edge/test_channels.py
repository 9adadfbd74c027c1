"""Every call to a partner is translated, against a server that names the owner's tasks."""

from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any

import grpc.aio
import pytest
from google.protobuf.descriptor import FieldDescriptor, MethodDescriptor
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from intertie.api.federation.v1.debug_service_pb2 import GetLinkRouteRequest
from intertie.api.federation.v1.debug_service_pb2_grpc import DebugServiceStub
from regional.adapters.edge.channels import translated_channel
from regional.adapters.edge.rules import NAME_RULES, field_name
from regional.adapters.edge.translator import RULES, Translator
from tests.support.edge import fill, partner_methods

ID = "0a-01890000-0000-7000-8000-000000000001"
METHODS = {path: each for path, each in partner_methods().items() if each.name != "Attach"}
"""The session has tests of its own."""


def naming(project: str, descriptor: Any) -> Message:
    def text_of(field: FieldDescriptor) -> str:
        rule = RULES[field_name(field)]
        return f"projects/{project}/tasks/{ID}" if rule in NAME_RULES else "1"

    message: Message = GetMessageClass(descriptor)()
    fill(message, text_of)
    return message


def has_names(message: Message) -> bool:
    return b"projects/" in message.SerializeToString()


@dataclass
class HostileServer(grpc.GenericRpcHandler):
    channel: Any = None
    project: str = "lab-team"
    received: bytes = b""

    def service(self, handler_call_details: Any) -> Any:
        method = METHODS[handler_call_details.method]

        async def answer(requests: AsyncIterator[bytes], _: object) -> AsyncIterator[bytes]:
            self.received += await anext(aiter(requests))
            yield naming(self.project, method.output_type).SerializeToString()

        return grpc.stream_stream_rpc_method_handler(answer)

    async def call(self, path: str, request: Message) -> Message:
        method: MethodDescriptor = METHODS[path]
        kind = "_".join(
            "stream" if each else "unary"
            for each in (method.client_streaming, method.server_streaming)
        )
        stub = getattr(self.channel, kind)(
            path,
            request_serializer=type(request).SerializeToString,
            response_deserializer=GetMessageClass(method.output_type).FromString,
        )
        call = stub() if method.client_streaming else stub(request)
        if not method.server_streaming:
            response: Message = await call
            return response
        try:
            if method.client_streaming:
                await call.write(request)
            responses: list[Message] = [each async for each in call]
            (response,) = responses
            return response
        finally:
            call.cancel()


@pytest.fixture
async def partner() -> AsyncIterator[HostileServer]:
    hostile = HostileServer()
    server = grpc.aio.server(handlers=[hostile])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    channel = grpc.aio.insecure_channel(f"127.0.0.1:{port}", [("grpc.enable_http_proxy", 0)])
    hostile.channel = translated_channel(Translator("east"), channel)
    yield hostile
    await channel.close()
    await server.stop(None)


async def test_each_side_sees_only_its_own_spelling(partner: HostileServer) -> None:
    for path, method in METHODS.items():
        response = await partner.call(path, naming("lab-team.east", method.input_type))
        assert b"projects/lab-team/" not in response.SerializeToString(), path
    assert b"projects/lab-team/" in partner.received
    assert b".east" not in partner.received


@pytest.mark.parametrize("project", ["lab-team", "lab-team.other"])
async def test_a_request_about_another_federation_is_not_sent(
    partner: HostileServer, project: str
) -> None:
    for path, method in METHODS.items():
        if has_names(request := naming(project, method.input_type)):
            with pytest.raises(grpc.aio.AioRpcError, match="another federation"):
                await partner.call(path, request)
    assert not partner.received


@pytest.mark.parametrize("project", ["lab-team.", "lab-team.east", "lab-team.other"])
async def test_a_response_with_a_qualified_name_fails(partner: HostileServer, project: str) -> None:
    partner.project = project
    naming_tasks = [p for p, m in METHODS.items() if has_names(naming(project, m.output_type))]
    assert naming_tasks
    for path in naming_tasks:
        with pytest.raises(grpc.aio.AioRpcError, match="not a valid name"):
            await partner.call(path, naming("lab-team.east", METHODS[path].input_type))


async def test_a_method_that_is_not_listed_is_refused(partner: HostileServer) -> None:
    with pytest.raises(grpc.aio.AioRpcError, match="does not call"):
        await DebugServiceStub(partner.channel).GetLinkRoute(GetLinkRouteRequest())
