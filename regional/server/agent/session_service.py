"""The bidirectional stream between an agent and its region.

Each node has one session, which starts with a hello. The region guarantees:

- The first message is the welcome. StartRun and StopRun are resent until an update confirms them.
- AckUsage, AckRun and CheckpointVerdict are sent only after the commit.
- Lost messages are repaired. The agent lists its runs in each hello, and the region resends what is
  missing. The agent answers a StopRun for an unknown run with ENDED and the evidence `lost`.
- The updates and samples of a run are processed in the order sent. Agents send samples first.
"""

import asyncio
from collections.abc import AsyncIterator
from typing import Protocol

from intertie.api.agent.v1 import session_service_pb2 as pb
from intertie.api.agent.v1 import session_service_pb2_grpc as pb_grpc
from intertie.enrollment.peers import peer_address
from intertie.errors import Reason, error, invalid
from intertie.model.agent_session import AgentByteChunk, AgentHello
from intertie.telemetry.logs import logger
from intertie.transport.call import Context, caller
from intertie.transport.layers.idle_timeout import with_idle_timeout
from intertie.values import changed
from intertie.wire.agent import agent_message_from_pb
from regional.domain.events import NodeConnected, NodeDisconnected, NodeMessage
from regional.server.agent.sessions import NodeLink, NodeLinks
from regional.server.agent.validation import check_hello, check_message

MAX_BACKLOG = 20_000
"""Events that wait for the core before a link's reader pauses; gRPC then holds the agent back."""

_log = logger(__name__)


class Core(Protocol):
    """What takes events: the pump."""

    def post(self, event: object) -> None:
        """Queue an event."""
        ...

    async def wait_for_backlog(self, most: int) -> None:
        """Return when at most so many events wait."""
        ...


class AgentSessionServicer(pb_grpc.AgentSessionServiceServicer):
    """Serves the sessions of agents.

    Args:
        core: Receives events for the core.
        links: The registry of open sessions.
        jurisdiction: Location of the region. A node's site must be within it.
        hello_timeout_s: Timeout for the first message.
        idle_timeout_s: Time without messages after which a session is closed.
    """

    def __init__(
        self,
        core: Core,
        links: NodeLinks,
        *,
        jurisdiction: str,
        hello_s: float,
        silence_s: float,
    ) -> None:
        self._core = core
        self._links = links
        self._jurisdiction = jurisdiction
        self._hello_s = hello_s
        self._silence_s = silence_s

    async def Attach(
        self, request_iterator: AsyncIterator[pb.AttachRequest], context: Context
    ) -> AsyncIterator[pb.AttachResponse]:
        """Serve one session until the agent, a ban or a shutdown ends it."""
        requests = aiter(request_iterator)
        first = await self._first(requests)
        hello = agent_message_from_pb(first.messages[0])
        if not isinstance(hello, AgentHello):
            raise invalid("messages[0]", "must be the hello")
        check_hello(hello, caller(), self._jurisdiction)
        hello = changed(hello, address=hello.address or peer_address(context))
        link = self._links.open(hello)
        _log.info("node attached", node=hello.node, incarnation=hello.incarnation)
        self._core.post(NodeConnected(session_id=link.number, hello=hello))
        reader = asyncio.create_task(self._read(link, first, requests), name="agent reader")
        try:
            async for batch in link.outbox.batches():
                yield pb.AttachResponse(messages=batch)
        finally:
            try:
                reader.cancel()
                await asyncio.wait([reader])
            finally:  # it may be cancelled once more meanwhile, and its node is gone all the same
                self._down(link)
        if not reader.cancelled():
            reader.result()  # raises what broke it
        if link.outbox.fault is not None:
            raise link.outbox.fault

    def _down(self, link: NodeLink) -> None:
        node = link.hello.node
        self._links.forget(link)
        self._core.post(NodeDisconnected(session_id=link.number, node=node))
        _log.info("node detached", node=node, reason=str(link.outbox.fault or "ended"))

    async def _first(self, requests: AsyncIterator[pb.AttachRequest]) -> pb.AttachRequest:
        try:
            async with asyncio.timeout(self._hello_s):
                first = await anext(requests)
        except (TimeoutError, StopAsyncIteration):
            raise error(Reason.DEADLINE_EXCEEDED, "No hello came in time.") from None
        if not first.messages:
            raise invalid("messages", "must not be empty")
        return first

    async def _read(
        self, link: NodeLink, first: pb.AttachRequest, requests: AsyncIterator[pb.AttachRequest]
    ) -> None:
        try:
            self._hear(link, first, start=1)
            async for request in with_idle_timeout(requests, self._silence_s, link.hello.node):
                self._hear(link, request, start=0)
                await self._core.wait_for_backlog(MAX_BACKLOG)
        finally:
            link.outbox.close()

    def _hear(self, link: NodeLink, request: pb.AttachRequest, *, start: int) -> None:
        self._links.heard(link)
        for envelope in request.messages[start:]:
            message = agent_message_from_pb(envelope)
            check_message(message)
            if isinstance(message, AgentByteChunk):
                self._links.answered(link.hello.node, message)
            else:
                self._core.post(
                    NodeMessage(session_id=link.number, node=link.hello.node, message=message)
                )
