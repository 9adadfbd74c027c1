"""The bidirectional stream between an agent and its region.

Each node has one session, which starts with a hello. The region guarantees:

- The first message is the welcome. StartRun and StopRun are resent until an update confirms them.
- AckUsage, AckRun and CheckpointVerdict are sent only after the commit.
- Lost messages are repaired. The agent lists its runs in each hello, and the region resends what is
  missing. The agent answers a StopRun for an unknown run with ENDED and the evidence `lost`.
- The updates and samples of a run are processed in the order sent. Agents send samples first.
"""

from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial

from intertie.api.agent.v1 import session_pb2
from intertie.api.agent.v1 import session_service_pb2 as pb
from intertie.api.agent.v1 import session_service_pb2_grpc as pb_grpc
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.errors import invalid
from intertie.model.requires import SERVICES
from intertie.model.site_network import SiteNetwork
from intertie.wire.mapping import mapper
from regional.domain.events import NodeConnected, NodeDisconnected, NodeMessage
from regional.server.agent.barriers import GangBarriers
from regional.server.agent.sessions import AgentSession, AgentSessions
from regional.server.agent.validation import check_hello, check_message, check_telemetry
from serverlib.enrollment.listener import peer_address
from serverlib.model.agent_session import (
    AgentByteChunk,
    AgentHello,
    AgentRunUpdate,
    UsageSample,
)
from serverlib.rpc.call import Context, caller
from serverlib.rpc.session_stream import SessionSink, read_first_batch, receiving
from serverlib.wire.agent import FROM_AGENT, agent_message_from_pb
from serverlib.wire.counts import check_value_count
from serverlib.wire.tokens import Tokens

_log = logger(__name__)


class AgentSessionServicer(pb_grpc.AgentSessionServiceServicer):
    """Serves the sessions of agents.

    Args:
        core: Receives events for the core.
        sessions: The registry of open sessions.
        barriers: Where the ranks of gangs wait for each other.
        tokens: Derives the keys of gangs.
        jurisdiction: Location of the region. A node's site must be within it.
        hello_timeout_s: Timeout for the first message.
        idle_timeout_s: Time without messages after which a session is closed.
        network: The table that nodes inherit.
        has_service_gateway: Whether requests can reach replicas in this region.
    """

    def __init__(
        self,
        core: SessionSink,
        sessions: AgentSessions,
        barriers: GangBarriers,
        *,
        tokens: Tokens,
        jurisdiction: str,
        hello_timeout_s: float,
        idle_timeout_s: float,
        network: SiteNetwork,
        has_service_gateway: bool = False,
        before_report: Callable[[str], None] = lambda _: None,
    ) -> None:
        self._before_report = before_report
        self._core = core
        self._barriers = barriers
        self._network = mapper(SiteNetwork, session_pb2.SiteNetwork).to_pb(network)
        self._tokens = tokens
        self._has_service_gateway = has_service_gateway
        self._sessions = sessions
        self._jurisdiction = jurisdiction
        self._hello_timeout_s = hello_timeout_s
        self._idle_timeout_s = idle_timeout_s

    async def Attach(
        self, request_iterator: AsyncIterator[pb.AttachRequest], context: Context
    ) -> AsyncIterator[pb.AttachResponse]:
        """Serve one session until the agent, a ban or a shutdown ends it."""
        requests = aiter(request_iterator)
        first = await read_first_batch(requests, self._hello_timeout_s)
        with self._sessions.validating(caller().name):
            check_value_count(first[0])
            hello = agent_message_from_pb(first[0])
            if not isinstance(hello, AgentHello):
                raise invalid("messages[0]", "must be the hello")
            protocol = check_hello(hello, caller(), self._jurisdiction)
        hello = changed(hello, address=hello.address or peer_address(context))
        if not (self._has_service_gateway and 0 < hello.service_port < 1 << 16):
            tags = {k: v for k, v in hello.capability.sandbox_tags.items() if k != SERVICES}
            capability = changed(hello.capability, sandbox_tags=tags)
            hello = changed(hello, capability=capability, service_port=0)
        self._core.check_peer(hello.node)
        session = self._sessions.open(hello)
        _log.info("node attached", node=hello.node, incarnation=hello.incarnation)
        self._core.post(NodeConnected(session_id=session.number, hello=hello, protocol=protocol))
        try:
            async with receiving(
                first,
                requests,
                partial(self._handle_batch, session),
                outbox=session.outbox,
                core=self._core,
                peer=hello.node,
                idle_timeout_s=self._idle_timeout_s,
            ):
                async for batch in session.outbox.batches():
                    self._add_secrets(batch)
                    yield pb.AttachResponse(messages=batch)
        finally:
            self._sessions.remove(session)
            self._core.post(NodeDisconnected(session_id=session.number, node=hello.node))
            _log.info("node detached", node=hello.node, reason=str(session.outbox.error or "ended"))

    async def AwaitRanks(
        self, request: pb.AwaitRanksRequest, context: Context
    ) -> pb.AwaitRanksResponse:
        return pb.AwaitRanksResponse(instant_ms=await self._barriers.wait(caller().name, request))

    def _add_secrets(self, batch: Sequence[session_pb2.SchedulerMessage]) -> None:
        """Add them here, so that neither the core nor its store holds a secret."""
        for envelope in batch:
            if envelope.HasField("welcome"):
                envelope.welcome.network.CopyFrom(self._network)
            start = envelope.start_run
            if start.nodes > 1:
                start.gang_key = self._tokens.seal("gang", (start.task, str(start.run)), b"")

    def _handle_batch(
        self, session: AgentSession, envelopes: Sequence[session_pb2.AgentMessage]
    ) -> None:
        self._sessions.on_message(session)
        for envelope in envelopes:
            with self._sessions.validating(session.hello.node):
                check_value_count(envelope)
                message = FROM_AGENT.receive(envelope)
                if message is None:
                    continue
                check_message(message)
                check_telemetry(message, session.hello)
            if isinstance(message, UsageSample | AgentRunUpdate):
                self._before_report(message.task)
            if isinstance(message, AgentByteChunk):
                self._sessions.on_response(session.hello.node, message)
            else:
                self._core.post(
                    NodeMessage(session_id=session.number, node=session.hello.node, message=message)
                )
