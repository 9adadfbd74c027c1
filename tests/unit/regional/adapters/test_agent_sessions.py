"""Cleanup of agent sessions, and routing of log reads."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Any
from unittest.mock import Mock

from intertie.api.agent.v1 import session_service_pb2 as pb
from intertie.base.clock import SystemClock
from intertie.identity.identity import Identity
from intertie.identity.spiffe import Role
from intertie.model.pool import NodeCapability
from intertie.model.site_network import SiteNetwork
from intertie.transport.versions import PROTOCOL_MAX
from regional.domain.events import NodeConnected, NodeDisconnected
from regional.server.agent.session_service import AgentSessionServicer
from regional.server.agent.sessions import AgentSessions
from serverlib.model.agent_session import AgentByteChunk, AgentHello, AgentRead
from serverlib.rpc.call import set_caller
from serverlib.wire.agent import agent_message_to_pb
from serverlib.wire.tokens import Tokens
from tests.support.waiting import eventually

HELLO = AgentHello(
    node="n1",
    address="127.0.0.1",
    incarnation="one",
    boot_id="boot",
    site="",
    software="test",
    protocol_min=PROTOCOL_MAX,
    protocol_max=PROTOCOL_MAX,
    capability=NodeCapability(cpu=1_000, memory=1 << 30, disk=1 << 30, architecture="x86_64"),
)
NODE = Identity(None, Role.NODE, None, "eu", "n1", "1", 0, 1 << 50)


class RecordingSink:
    """Records the events that are posted to the core."""

    def __init__(self) -> None:
        self.events: list[object] = []

    def post(self, event: object) -> None:
        self.events.append(event)

    async def wait_for_backlog(self, max_events: int) -> None:
        del max_events

    async def catch_up(self) -> None:
        pass

    def check_peer(self, peer: str) -> None:
        del peer


async def stream() -> AsyncIterator[pb.AttachRequest]:
    yield pb.AttachRequest(messages=[agent_message_to_pb(HELLO)])
    await asyncio.Event().wait()


async def test_node_is_disconnected_even_if_its_stream_is_cancelled_twice() -> None:
    sink = RecordingSink()
    sessions = AgentSessions(
        SystemClock(), takeover_after_ms=1_000, max_nodes=10, alarm=lambda _: None
    )
    servicer: Any = AgentSessionServicer(
        sink,
        sessions,
        Mock(),
        jurisdiction="DE",
        network=SiteNetwork(),
        tokens=Tokens(bytes(32)),
        hello_timeout_s=5,
        idle_timeout_s=60,
    )

    async def serve() -> None:
        set_caller(NODE)
        async with aclosing(servicer.Attach(stream(), None)) as answers:
            async for _ in answers:
                pass

    serving = asyncio.create_task(serve())
    await eventually(lambda: len(sessions) == 1, what="the session")
    serving.cancel()
    await asyncio.sleep(0)  # The handler is now waiting for its receiver task.
    serving.cancel()
    await asyncio.wait([serving])
    assert [type(event) for event in sink.events] == [NodeConnected, NodeDisconnected]
    assert len(sessions) == 0


async def test_node_cannot_answer_a_read_sent_to_another_node() -> None:
    sessions = AgentSessions(
        SystemClock(), takeover_after_ms=1_000, max_nodes=10, alarm=lambda _: None
    )
    sessions.open(HELLO)
    request = AgentRead(id=0, task="t", run=1, stream="stdout", offset=0, limit=9, wait_ms=0)
    reading = asyncio.create_task(sessions.read("n1", request))
    await asyncio.sleep(0)
    for node in ("n2", "n1"):
        reply = AgentByteChunk(id=1, data=node.encode(), offset=0, next_offset=2, final=True)
        sessions.on_response(node, reply)
    assert (await reading).data == b"n1"
