"""The bidirectional stream between a region and the federation.

Each region has one session, which starts with a hello. Received messages are validated and passed
to the core in order. Outgoing messages are sent in batches.
"""

from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial

from federation.domain.events import MessageReceived, SessionClosed, SessionOpened
from federation.server.region.bans import BanPublisher
from federation.server.region.latency import LatencyTracker
from federation.server.region.sessions import RegionSession, RegionSessions
from federation.server.region.validation import (
    check_hello,
    check_message,
    is_granted,
)
from intertie.api.federation.v1 import session_pb2
from intertie.api.federation.v1 import session_service_pb2 as pb
from intertie.api.federation.v1 import session_service_pb2_grpc as pb_grpc
from intertie.base.interfaces import Clock
from intertie.base.logs import logger
from intertie.base.timeouts import scaled
from intertie.base.values import changed
from intertie.billing.metering.dsse import StatementKey
from intertie.errors import invalid
from intertie.model.report_limits import MAX_DETAIL_BYTES
from intertie.model.texts import shortened
from intertie.transport.versions import software
from serverlib.model.federation_session import (
    BandwidthReport,
    ByteChunk,
    FederationHello,
    Offer,
    PolicyUpdate,
    RegionHello,
    ResyncPage,
    ResyncRun,
    RttReport,
)
from serverlib.rpc.call import Context, caller, clock_ahead_ms, forwarder_jurisdiction
from serverlib.rpc.conditions.sources import expiry
from serverlib.rpc.session_stream import read_first_batch, receiving
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.wire.counts import check_value_count
from serverlib.wire.federation_session import FROM_REGION, region_message_from_pb

HELLO_TIMEOUT_S = scaled(10.0)

_log = logger(__name__)


class FederationSessionServicer(pb_grpc.FederationSessionServiceServicer):
    """Serves the sessions of regions.

    Args:
        commit_loop: Receives events for the core.
        sessions: The registry of open sessions.
        on_chunk: Receives responses to ReadBytes, with the region that sent them.
        clock: The time source.
        replica: ID of this replica.
        generation: Generation of the store.
        trust_domain: The federation's trust domain.
        policy: Returns the current residency policy, which each new session receives.
        latencies: Receives the measurements and coordinates of regions.
        bans: Sends the ban list to each new session.
        idle_timeout_s: Time without messages after which a session is closed.
        grant_keys: Returns the keys that verify the grants that regions return during a resync.
        regions_trust_pem: Returns the root that certifies all regions.
        allow_simulated_devices: Whether regions may use nodes with simulated devices.
    """

    def __init__(
        self,
        commit_loop: CommitLoop,
        sessions: RegionSessions,
        on_chunk: Callable[[str, ByteChunk], None],
        *,
        clock: Clock,
        replica: str,
        generation: int,
        trust_domain: str,
        policy: Callable[[], PolicyUpdate],
        latencies: LatencyTracker,
        bans: BanPublisher,
        idle_timeout_s: float,
        grant_keys: Callable[[], Sequence[StatementKey]],
        regions_trust_pem: Callable[[], bytes],
        allow_simulated_devices: bool,
    ) -> None:
        self._allow_simulated_devices = allow_simulated_devices
        self._commit_loop = commit_loop
        self._sessions = sessions
        self._on_chunk = on_chunk
        self._clock = clock
        self._replica = replica
        self._generation = generation
        self._trust_domain = trust_domain
        self._policy = policy
        self._latencies = latencies
        self._bans = bans
        self._idle_timeout_s = idle_timeout_s
        self._grant_keys = grant_keys
        self._regions_trust_pem = regions_trust_pem

    async def Attach(
        self, request_iterator: AsyncIterator[pb.AttachRequest], context: Context
    ) -> None:
        """Serve one session until the region, a ban or a shutdown ends it."""
        requests = aiter(request_iterator)
        first = await read_first_batch(requests, HELLO_TIMEOUT_S)
        check_value_count(first[0])
        hello = region_message_from_pb(first[0])
        if not isinstance(hello, RegionHello):
            raise invalid("messages[0]", "must be the hello")
        protocol = check_hello(hello, caller(), self._trust_domain)
        self._commit_loop.check_peer(hello.region)
        # A session keeps this certificate after the region has renewed it, so check it only now.
        certificate = expiry(f"regions/{hello.region}", caller(), self._clock.now())
        certificate = changed(certificate, have=f"{certificate.have}, when it connected")
        session = self._sessions.open(
            hello, certificate, clock_ahead_ms(), forwarder_jurisdiction()
        )
        try:
            await self._admit(session, self._welcome(protocol, hello))
            session.send(self._policy())
            self._bans.send(session)
            self._sessions.send_beacons(session)
            self._latencies.set_position(hello.region, hello.coordinates)
            _log.info("region attached", region=hello.region, incarnation=hello.incarnation)
            async with receiving(
                first,
                requests,
                partial(self._handle_batch, session),
                outbox=session.outbox,
                core=self._commit_loop,
                peer=hello.region,
                idle_timeout_s=self._idle_timeout_s,
            ):
                async for batch in session.outbox.batches():
                    await context.write(pb.AttachResponse(messages=batch))
        finally:
            self._sessions.remove(session)
            self._sessions.send_beacons()
            self._commit_loop.post(SessionClosed(session=session.number, region=hello.region))
            _log.info(
                "region detached", region=hello.region, reason=str(session.outbox.error or "ended")
            )

    async def _admit(self, session: RegionSession, welcome: FederationHello) -> None:
        """Register the session with the core, which sends the welcome or raises an error."""

        def make_event(correlation_id: int) -> SessionOpened:
            return SessionOpened(
                correlation_id=correlation_id,
                session=session.number,
                hello=session.hello,
                welcome=welcome,
            )

        await self._commit_loop.call(make_event)

    def _welcome(self, protocol: int, hello: RegionHello) -> FederationHello:
        return FederationHello(
            replica=self._replica,
            software=software(),
            protocol=protocol,
            generation=self._generation,
            regions_trust_pem=self._regions_trust_pem().decode() if hello.gateway else "",
            refuses_simulated_devices=not self._allow_simulated_devices,
        )

    def _handle_batch(
        self, session: RegionSession, envelopes: Sequence[session_pb2.RegionMessage]
    ) -> None:
        region = session.hello.region
        self._sessions.on_message(session)
        for envelope in envelopes:
            check_value_count(envelope)
            message = FROM_REGION.receive(envelope)
            if message is None:
                continue
            check_message(message, session.hello)
            if isinstance(message, ResyncPage):
                runs = tuple(self._verify_grant(run, region) for run in message.runs)
                message = changed(message, runs=runs)
            if isinstance(message, Offer):
                refusal = shortened(message.refusal, MAX_DETAIL_BYTES)
                saturated = shortened(message.saturated, MAX_DETAIL_BYTES)
                warning = shortened(message.node_warning, MAX_DETAIL_BYTES)
                message = changed(
                    message, refusal=refusal, saturated=saturated, node_warning=warning
                )
            if isinstance(message, ByteChunk):
                self._on_chunk(region, message)
            elif isinstance(message, (RttReport, BandwidthReport)):
                self._latencies.on_report(region, message)
            else:
                self._commit_loop.post(
                    MessageReceived(session=session.number, region=region, message=message)
                )

    def _verify_grant(self, run: ResyncRun, region: str) -> ResyncRun:
        """Strip an invalid grant from a run, so that one bad run does not fail the whole resync."""
        if not run.grant or is_granted(run, region, self._grant_keys()):
            return run
        _log.error(
            "region returned a grant that this federation did not sign",
            region=region,
            task=run.update.task,
        )
        return ResyncRun(update=run.update)
