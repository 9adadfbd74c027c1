"""Client for joining, used before the caller has a certificate.

The server is authenticated by the root pin in the token. Every call can be repeated with the same
key, so a lost response does not waste the token.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Self

import grpc.aio
from tenacity import retry, retry_if_exception, stop_after_delay, wait_fixed

from intertie.api.federation.v1 import enrollment_service_pb2 as pb
from intertie.api.federation.v1.enrollment_service_pb2_grpc import EnrollmentServiceStub
from intertie.api.regional.v1 import enrollment_service_pb2 as regional_pb
from intertie.api.regional.v1.enrollment_service_pb2_grpc import (
    EnrollmentServiceStub as RegionalEnrollmentServiceStub,
)
from intertie.base.clock import SystemClock
from intertie.base.interfaces import Clock
from intertie.errors import IntertieError, invalid
from intertie.identity.join_string import JoinString, Purpose, parse_join_string
from intertie.identity.spiffe import federation_dns_name, parse, region_trust_domain
from intertie.sdk.membership.values import ENROLLMENT, JOIN, Enrollment, Join, LogKeyProof
from intertie.transport.channel import ChannelOptions, open_channel
from intertie.transport.connection_errors import OUTAGE_S, FailureKind
from intertie.transport.credentials import anonymous_credentials
from intertie.transport.pinning import RETRY_S, PinnedRoot, fetch_pinned
from intertie.transport.rpc_errors import FAILURE_KEY, error_from_rpc, shorten_connection_error
from intertie.transport.versions import PROTOCOL_MAX, PROTOCOL_MIN, software


def _is_outage(exc: BaseException) -> bool:
    kind = exc.metadata.get(FAILURE_KEY) if isinstance(exc, IntertieError) else None
    return kind in (FailureKind.SILENCE, FailureKind.NETWORK)


class JoinClient:
    """Redeems a join token. Create it with `open`, use it from one event loop, and close it.

    Args:
        token: The parsed join token.
        pinned: The server's verified root certificate.
        channel: Channel to the enrollment listener.
        endpoint: host:port of that listener.
    """

    def __init__(
        self, token: JoinString, pinned: PinnedRoot, channel: grpc.aio.Channel, endpoint: str
    ) -> None:
        self.token = token
        self.endpoint = endpoint
        self.pinned = pinned
        self._channel = channel

    @classmethod
    async def open(cls, endpoint: str, text: str, *, clock: Clock | None = None) -> Self:
        """Connect to `endpoint` (host:port) and verify the server against the token in `text`.

        An empty `endpoint` selects the address in the token.

        Raises:
            IntertieError: INVALID_FIELD for a malformed token; UNREACHABLE; IDENTITY_INVALID if the
                server's root certificate does not match the token.
        """
        token = parse_join_string(text)
        endpoint = endpoint or token.endpoint
        if not endpoint:
            remedy = "Copy the whole token again, or pass --endpoint HOST:PORT."
            raise invalid("token", "does not end in @HOST:PORT.", remedy=remedy)
        return await cls._open(endpoint, token, clock)

    @classmethod
    async def open_pinned(cls, endpoint: str, pin: str, *, clock: Clock | None = None) -> Self:
        """Connect without a token, verifying the server against a previously trusted root pin."""
        pin_only = JoinString("", Purpose.REGION, "", pin, b"")
        return await cls._open(endpoint, pin_only, clock)

    @classmethod
    async def _open(cls, endpoint: str, token: JoinString, clock: Clock | None) -> Self:
        pinned = await fetch_pinned(endpoint, token.pin)
        name = server_name(token, pinned.trust_domain)
        credentials = anonymous_credentials(pinned.root_pem)
        channel = open_channel(
            endpoint, name, credentials, clock or SystemClock(), ChannelOptions(max_backoff_ms=100)
        )
        # A load balancer may pick a standby, so retry. The first call reports other errors.
        with suppress(TimeoutError):
            async with asyncio.timeout(RETRY_S):
                await channel.channel_ready()
        return cls(token, pinned, channel, endpoint)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Close the channel."""
        await self._channel.close()

    @property
    def software(self) -> str:
        """The software version that is reported to the server."""
        return software()

    async def request_join(
        self,
        csr_pem: bytes = b"",
        *,
        jurisdiction: str = "",
        hosts: Sequence[str] = (),
        check: bool = False,
    ) -> Join:
        """Redeem the token at the federation and return the join request.

        Args:
            csr_pem: Certificate signing request for the new key.
            jurisdiction: Jurisdiction path, for a region.
            hosts: Host names or addresses of the regional scheduler.
            check: Only validate the request; do not use up the token.
        """
        request = pb.RequestJoinRequest(
            token=self.token.reveal(),
            csr_pem=csr_pem,
            jurisdiction=jurisdiction,
            hosts=hosts,
            software=software(),
            protocol_min=PROTOCOL_MIN,
            protocol_max=PROTOCOL_MAX,
            validate_only=check,
        )
        stub = EnrollmentServiceStub(self._channel)
        return JOIN.from_pb(await self._call(stub.RequestJoin, request))

    async def rejoin(
        self, csr_pem: bytes, proof: LogKeyProof, *, hosts: Sequence[str] = ()
    ) -> Join:
        """Request a new CA certificate for a region, authenticated by its metering key."""
        request = pb.RequestJoinRequest(
            csr_pem=csr_pem,
            hosts=hosts,
            software=software(),
            protocol_min=PROTOCOL_MIN,
            protocol_max=PROTOCOL_MAX,
            log_key_proof=pb.LogKeyProof(
                region=proof.region, signed_ms=proof.signed_ms, signature=proof.signature
            ),
        )
        stub = EnrollmentServiceStub(self._channel)
        return JOIN.from_pb(await self._call(stub.RequestJoin, request))

    async def get_join(self) -> Join:
        """Return the current state of this token's join request."""
        request = pb.GetJoinRequest(name=f"joins/{self.token.token_id}", token=self.token.reveal())
        return JOIN.from_pb(await self._call(EnrollmentServiceStub(self._channel).GetJoin, request))

    async def enroll(self, node: str, csr_pem: bytes = b"", *, check: bool = False) -> Enrollment:
        """Redeem a node token at the region that issued it. `check` only validates the request."""
        request = regional_pb.EnrollRequest(
            token=self.token.reveal(),
            node=node,
            csr_pem=csr_pem,
            software=software(),
            protocol_min=PROTOCOL_MIN,
            protocol_max=PROTOCOL_MAX,
            validate_only=check,
        )
        stub = RegionalEnrollmentServiceStub(self._channel)
        return ENROLLMENT.from_pb(await self._call(stub.Enroll, request))

    @retry(
        retry=retry_if_exception(_is_outage),
        wait=wait_fixed(1),
        stop=stop_after_delay(OUTAGE_S),
        reraise=True,
    )
    async def _call(self, method: Any, request: object) -> Any:  # noqa: ANN401 - any unary method
        try:
            return await method(request)
        except grpc.aio.AioRpcError as failure:
            exc = error_from_rpc(failure, [self.endpoint])
            raise shorten_connection_error(exc, self.endpoint) from failure


def server_name(token: JoinString, trust_domain: str) -> str:
    """Return the DNS name expected in the certificate of the federation or the node's region."""
    if token.purpose is not Purpose.NODE:
        return federation_dns_name(trust_domain)
    domain = region_trust_domain(token.region, trust_domain)
    return parse(f"spiffe://{domain}/scheduler", trust_domain).dns_name
