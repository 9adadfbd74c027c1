"""The client of administrators: tokens, join requests, identities, and regions' states."""

from collections.abc import AsyncIterator
from typing import Any

from intertie.api.federation.v1 import enrollment_service_pb2 as pb
from intertie.api.federation.v1 import region_service_pb2 as region_pb
from intertie.api.federation.v1.enrollment_service_pb2_grpc import EnrollmentServiceStub
from intertie.api.federation.v1.region_service_pb2_grpc import RegionServiceStub
from intertie.enrollment.join_string import Purpose
from intertie.model.circuit_breaker import CircuitBreakerStatus
from intertie.model.names import full_name
from intertie.pki.spiffe import Role
from intertie.sdk.calls.client import ServiceClient
from intertie.sdk.membership.values import (
    BAN,
    CREDENTIALS,
    DRAIN,
    IDENTITY,
    JOIN,
    TOKEN,
    WHO_AM_I,
    Ban,
    Credentials,
    Drain,
    IssuedIdentity,
    Join,
    JoinToken,
    WhoAmI,
)
from intertie.sdk.resources import REGION, Region
from intertie.wire.failures import circuit_breaker_from_pb
from intertie.wire.join import purpose_to_pb
from intertie.wire.scalars import fill_duration

PAGE = 200


class AdminClient(ServiceClient):
    """See the module's text."""

    @property
    def is_admin(self) -> bool:
        """Whether our certificate is that of an administrator."""
        return self.connection.identity.current.identity.role is Role.ADMIN

    # --- identities ------------------------------------------------------------------------------

    async def who_am_i(self) -> WhoAmI:
        """Who the federation takes us for."""
        return WHO_AM_I.from_pb(await self._enrollment("WhoAmI", pb.WhoAmIRequest()))

    async def create_token(
        self,
        purpose: Purpose,
        *,
        region: str = "",
        project: str = "",
        member: str = "",
        ttl_ms: int = 0,
        pre_approved: bool = False,
    ) -> JoinToken:
        """Make a join token; the answer alone holds its secret."""
        request = pb.CreateJoinTokenRequest(
            purpose=purpose_to_pb(purpose),
            region=region,
            project=project,
            member=member,
            pre_approved=pre_approved,
            request_id=self._ids.uuid7(),
        )
        if ttl_ms:
            fill_duration(ttl_ms, request.ttl)
        return TOKEN.from_pb(await self._enrollment("CreateJoinToken", request))

    async def renew_certificate(self, csr_pem: bytes) -> Credentials:
        """Our next certificate."""
        request = pb.RenewCertificateRequest(csr_pem=csr_pem)
        return CREDENTIALS.from_pb(await self._enrollment("RenewCertificate", request))

    async def revoke(self, *, subject: str = "", serial: str = "", reason: str) -> Ban:
        """Ban an ID or one certificate."""
        request = pb.RevokeIdentityRequest(
            subject=subject, serial=serial, reason=reason, request_id=self._ids.uuid7()
        )
        return BAN.from_pb(await self._enrollment("RevokeIdentity", request))

    async def list_identities(self) -> AsyncIterator[IssuedIdentity]:
        """What was issued, by SPIFFE ID."""
        request = pb.ListIdentitiesRequest(page_size=PAGE)
        pages = self.connection.pages(EnrollmentServiceStub, "ListIdentities", request)
        async for page in pages:
            for found in page.identities:
                yield IDENTITY.from_pb(found)

    # --- regions ---------------------------------------------------------------------------------

    async def list_joins(self, *, decided: bool = False) -> AsyncIterator[Join]:
        """Who asked to join, the newest first."""
        request = region_pb.ListJoinRequestsRequest(page_size=PAGE, show_decided=decided)
        pages = self.connection.pages(RegionServiceStub, "ListJoinRequests", request)
        async for page in pages:
            for found in page.joins:
                yield JOIN.from_pb(found)

    async def approve(self, id_: str, reason: str = "") -> Join:
        """Accept a region."""
        request = region_pb.ApproveJoinRequestRequest(
            name=full_name("joins", id_), reason=reason, request_id=self._ids.uuid7()
        )
        return JOIN.from_pb(await self._region("ApproveJoinRequest", request))

    async def reject(self, id_: str, reason: str) -> Join:
        """Refuse a region."""
        request = region_pb.RejectJoinRequestRequest(
            name=full_name("joins", id_), reason=reason, request_id=self._ids.uuid7()
        )
        return JOIN.from_pb(await self._region("RejectJoinRequest", request))

    async def get_guard(self) -> CircuitBreakerStatus:
        """Whether the guard against mass expiry holds reassignments between regions."""
        return circuit_breaker_from_pb(
            await self.connection.unary(
                RegionServiceStub, "GetCircuitBreaker", region_pb.GetCircuitBreakerRequest()
            )
        )

    async def acknowledge_guard(self, reason: str) -> CircuitBreakerStatus:
        """Let what the guard holds move: the silent regions are dead indeed."""
        request = region_pb.AcknowledgeCircuitBreakerRequest(
            reason=reason, request_id=self._ids.uuid7()
        )
        return circuit_breaker_from_pb(
            await self.connection.unary(RegionServiceStub, "AcknowledgeCircuitBreaker", request)
        )

    async def cordon(self, region: str, reason: str, *, for_ms: int = 0) -> Region:
        """Send a region no new tasks; for so long, 0 = until somebody says otherwise."""
        request = region_pb.CordonRegionRequest(
            name=full_name("regions", region), reason=reason, request_id=self._ids.uuid7()
        )
        if for_ms:
            fill_duration(for_ms, request.until)
        return REGION.from_pb(await self._region("CordonRegion", request))

    async def uncordon(self, region: str, reason: str) -> Region:
        """Send a region tasks again."""
        request = region_pb.UncordonRegionRequest(
            name=full_name("regions", region), reason=reason, request_id=self._ids.uuid7()
        )
        return REGION.from_pb(await self._region("UncordonRegion", request))

    async def remove(self, region: str, reason: str) -> Region:
        """Forget a region for ever."""
        request = region_pb.RemoveRegionRequest(
            name=full_name("regions", region), reason=reason, request_id=self._ids.uuid7()
        )
        return REGION.from_pb(await self._region("RemoveRegion", request))

    # --- drains ----------------------------------------------------------------------------------

    async def create_drain(
        self, region: str, reason: str, *, deadline_ms: int = 0, leave: bool = False
    ) -> Drain:
        """Begin to empty a region.

        Args:
            region: its id or name.
            reason: why, for the record.
            deadline_ms: after which runs that may not be interrupted move too; 0 = never.
            leave: the region leaves the federation once it is empty.
        """
        request = region_pb.CreateDrainRequest(
            parent=full_name("regions", region),
            reason=reason,
            leave=leave,
            request_id=self._ids.uuid7(),
        )
        if deadline_ms:
            fill_duration(deadline_ms, request.deadline)
        return DRAIN.from_pb(await self._region("CreateDrain", request))

    async def get_drain(self, name: str) -> Drain:
        """A drain by its full name."""
        return DRAIN.from_pb(await self._region("GetDrain", region_pb.GetDrainRequest(name=name)))

    async def list_drains(self, region: str) -> AsyncIterator[Drain]:
        """Drains of a region, the newest first."""
        request = region_pb.ListDrainsRequest(parent=full_name("regions", region), page_size=PAGE)
        async for page in self.connection.pages(RegionServiceStub, "ListDrains", request):
            for found in page.drains:
                yield DRAIN.from_pb(found)

    async def cancel_drain(self, name: str, reason: str) -> Drain:
        """End a drain half-way; the region stays cordoned."""
        request = region_pb.CancelDrainRequest(
            name=name, reason=reason, request_id=self._ids.uuid7()
        )
        return DRAIN.from_pb(await self._region("CancelDrain", request))

    async def _enrollment(self, method: str, request: object) -> Any:  # noqa: ANN401 - its answer
        return await self.connection.unary(EnrollmentServiceStub, method, request)

    async def _region(self, method: str, request: object) -> Any:  # noqa: ANN401 - its answer
        return await self.connection.unary(RegionServiceStub, method, request)
