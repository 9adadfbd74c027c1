"""The bidirectional stream between a region and the federation.

Each region has one session, which starts with a hello. Received messages are validated and passed
to the core in order. Outgoing messages are sent in batches.
"""

from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial

from federation.domain.events import MessageReceived, SessionClosed, SessionOpened
from federation.server.region.bans import BanNews
from federation.server.region.latency import Distances
from federation.server.region.sessions import Link, Links
from federation.server.region.validation import (
    BEACONS,
    FEATURES,
    POLICY,
    check_hello,
    check_message,
    is_granted,
)
from intertie.api.federation.v1 import session_pb2
from intertie.api.federation.v1 import session_service_pb2 as pb
from intertie.api.federation.v1 import session_service_pb2_grpc as pb_grpc
from intertie.errors import invalid
from intertie.metering.dsse import StatementKey
from intertie.model.federation_session import (
    BandwidthReport,
    ByteChunk,
    FederationHello,
    PolicyUpdate,
    RegionHello,
    ResyncPage,
    ResyncRun,
    RttReport,
)
from intertie.runtime.commit_loop import CommitLoop
from intertie.telemetry.logs import logger
from intertie.transport.call import Context, caller, clock_ahead_ms, passed_by
from intertie.transport.session_stream import read_first_batch, receiving
from intertie.transport.versions import software
from intertie.values import changed
from intertie.wire.federation_session import region_message_from_pb

HELLO_WITHIN_S = 10.0

_log = logger(__name__)


class FederationSessionServicer(pb_grpc.FederationSessionServiceServicer):
    """Serves the sessions of regions.

    Args:
        pump: Receives events for the core.
        links: The registry of open sessions.
        on_chunk: Receives responses to ReadBytes, with the region that sent them.
        replica: ID of this replica.
        generation: Generation of the store.
        trust_domain: The federation's trust domain.
        policy: Returns the current residency policy, which each new session receives.
        distances: Receives the measurements and coordinates of regions.
        bans: Sends the ban list to each new session.
        idle_timeout_s: Time without messages after which a session is closed.
        grant_key: Verifies the grants that regions return during a resync.
    """

    def __init__(
        self,
        pump: CommitLoop,
        links: Links,
        chunks: Callable[[str, ByteChunk], None],
        *,
        replica: str,
        generation: int,
        trust_domain: str,
        policy: Callable[[], PolicyUpdate],
        distances: Distances,
        bans: BanNews,
        silence_s: float,
        grant_key: StatementKey,
    ) -> None:
        self._pump = pump
        self._links = links
        self._chunks = chunks
        self._replica = replica
        self._generation = generation
        self._trust_domain = trust_domain
        self._policy = policy
        self._distances = distances
        self._bans = bans
        self._silence_s = silence_s
        self._grant_key = grant_key

    async def Attach(
        self, request_iterator: AsyncIterator[pb.AttachRequest], context: Context
    ) -> None:
        """Serve one session until the region, a ban or a shutdown ends it."""
        requests = aiter(request_iterator)
        first = await read_first_batch(requests, HELLO_WITHIN_S)
        hello = region_message_from_pb(first[0])
        if not isinstance(hello, RegionHello):
            raise invalid("messages[0]", "must be the hello")
        protocol = check_hello(hello, caller(), self._trust_domain)
        link = self._links.open(hello, caller(), clock_ahead_ms(), passed_by())
        try:
            await self._admit(link, self._welcome(protocol, hello))
            if POLICY in hello.features:
                link.send(self._policy())
            self._bans.tell(link)
            self._links.tell_beacons(BEACONS, link)
            self._distances.placed(hello.region, hello.coordinates)
            _log.info("region attached", region=hello.region, incarnation=hello.incarnation)
            async with receiving(
                first,
                requests,
                partial(self._hear, link),
                outbox=link.outbox,
                core=self._pump,
                peer=hello.region,
                idle_timeout_s=self._silence_s,
            ):
                async for batch in link.outbox.batches():
                    await context.write(pb.AttachResponse(messages=batch))
        finally:
            self._links.forget(link)
            self._links.tell_beacons(BEACONS)
            self._pump.post(SessionClosed(session=link.number, region=hello.region))
            _log.info(
                "region detached", region=hello.region, reason=str(link.outbox.fault or "ended")
            )

    async def _admit(self, link: Link, welcome: FederationHello) -> None:
        """Register the session with the core, which sends the welcome or raises an error."""

        def make(correlation_id: int) -> SessionOpened:
            return SessionOpened(
                correlation_id=correlation_id,
                session=link.number,
                hello=link.hello,
                welcome=welcome,
            )

        await self._pump.call(make)

    def _welcome(self, protocol: int, hello: RegionHello) -> FederationHello:
        return FederationHello(
            replica=self._replica,
            software=software(),
            protocol=protocol,
            generation=self._generation,
            features=tuple(feature for feature in FEATURES if feature in hello.features),
        )

    def _hear(self, link: Link, envelopes: Sequence[session_pb2.RegionMessage]) -> None:
        region = link.hello.region
        self._links.heard(link)
        for envelope in envelopes:
            message = region_message_from_pb(envelope)
            check_message(message, link.hello)
            if isinstance(message, ResyncPage):
                runs = tuple(self._believed(run, region) for run in message.runs)
                message = changed(message, runs=runs)
            if isinstance(message, ByteChunk):
                self._chunks(region, message)
            elif isinstance(message, (RttReport, BandwidthReport)):
                self._distances.heard(region, message)
            else:
                self._pump.post(
                    MessageReceived(session=link.number, region=region, message=message)
                )

    def _believed(self, run: ResyncRun, region: str) -> ResyncRun:
        """Strip an invalid grant from a run, so that one bad run does not fail the whole resync."""
        if not run.grant or is_granted(run, region, self._grant_key):
            return run
        _log.error(
            "region returned a grant that this federation did not sign",
            region=region,
            task=run.update.task,
        )
        return ResyncRun(update=run.update)
