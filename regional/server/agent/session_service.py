"""The bidirectional stream between an agent and its region.

Each node has one session, which starts with a hello. The region guarantees:

- The first message is the welcome. StartRun and StopRun are resent until an update confirms them.
- AckUsage, AckRun and CheckpointVerdict are sent only after the commit.
- Lost messages are repaired. The agent lists its runs in each hello, and the region resends what is
  missing. The agent answers a StopRun for an unknown run with ENDED and the evidence `lost`.
- The updates and samples of a run are processed in the order sent. Agents send samples first.
"""

from collections.abc import AsyncIterator, Sequence
from functools import partial

from intertie.api.agent.v1 import session_pb2
from intertie.api.agent.v1 import session_service_pb2 as pb
from intertie.api.agent.v1 import session_service_pb2_grpc as pb_grpc
from intertie.enrollment.peers import peer_address
from intertie.errors import invalid
from intertie.model.agent_session import AgentByteChunk, AgentHello
from intertie.telemetry.logs import logger
from intertie.transport.call import Context, caller
from intertie.transport.session_stream import EventSink, read_first_batch, receiving
from intertie.values import changed
from intertie.wire.agent import agent_message_from_pb
from regional.domain.events import NodeConnected, NodeDisconnected, NodeMessage
from regional.server.agent.sessions import NodeLink, NodeLinks
from regional.server.agent.validation import check_hello, check_message

_log = logger(__name__)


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
        core: EventSink,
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
        first = await read_first_batch(requests, self._hello_s)
        hello = agent_message_from_pb(first[0])
        if not isinstance(hello, AgentHello):
            raise invalid("messages[0]", "must be the hello")
        check_hello(hello, caller(), self._jurisdiction)
        hello = changed(hello, address=hello.address or peer_address(context))
        link = self._links.open(hello)
        _log.info("node attached", node=hello.node, incarnation=hello.incarnation)
        self._core.post(NodeConnected(session_id=link.number, hello=hello))
        try:
            async with receiving(
                first,
                requests,
                partial(self._hear, link),
                outbox=link.outbox,
                core=self._core,
                peer=hello.node,
                idle_timeout_s=self._silence_s,
            ):
                async for batch in link.outbox.batches():
                    yield pb.AttachResponse(messages=batch)
        finally:
            self._links.forget(link)
            self._core.post(NodeDisconnected(session_id=link.number, node=hello.node))
            _log.info("node detached", node=hello.node, reason=str(link.outbox.fault or "ended"))

    def _hear(self, link: NodeLink, envelopes: Sequence[session_pb2.AgentMessage]) -> None:
        self._links.heard(link)
        for envelope in envelopes:
            message = agent_message_from_pb(envelope)
            check_message(message)
            if isinstance(message, AgentByteChunk):
                self._links.answered(link.hello.node, message)
            else:
                self._core.post(
                    NodeMessage(session_id=link.number, node=link.hello.node, message=message)
                )
