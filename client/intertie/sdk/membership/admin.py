"""Client for federation administrators and project managers."""

from collections.abc import AsyncIterator
from typing import Any

from intertie.api.federation.v1 import credential_service_pb2 as credential_pb
from intertie.api.federation.v1 import enrollment_service_pb2 as pb
from intertie.api.federation.v1 import region_service_pb2 as region_pb
from intertie.api.federation.v1.console_service_pb2 import CreateConsoleLinkRequest
from intertie.api.federation.v1.console_service_pb2_grpc import ConsoleServiceStub
from intertie.api.federation.v1.credential_service_pb2_grpc import CredentialServiceStub
from intertie.api.federation.v1.enrollment_service_pb2_grpc import EnrollmentServiceStub
from intertie.api.federation.v1.region_service_pb2_grpc import RegionServiceStub
from intertie.identity.join_string import Purpose
from intertie.identity.spiffe import Role
from intertie.model.circuit_breaker import CircuitBreakerStatus
from intertie.model.members import MemberRemoval, ProjectMember
from intertie.model.names import full_name
from intertie.model.restore import RestorePause
from intertie.sdk.calls.client import ServiceClient
from intertie.sdk.changes import Gate
from intertie.sdk.membership.values import (
    BAN,
    CREDENTIAL,
    DRAIN,
    IDENTITY,
    JOIN,
    TOKEN,
    WHO_AM_I,
    Ban,
    Credential,
    Drain,
    IssuedIdentity,
    Join,
    JoinToken,
    WhoAmI,
)
from intertie.sdk.resources import REGION, Region
from intertie.wire.failures import circuit_breaker_from_pb
from intertie.wire.join import purpose_to_pb
from intertie.wire.projects import MEMBER, MEMBER_REMOVAL
from intertie.wire.scalars import fill_duration
from intertie.wire.status import RESTORE_PAUSE

PAGE = 200


class AdminClient(ServiceClient):
    """Manages join tokens, join requests, identities and regions.

    Regions and join requests are identified by ID or full name. A `reason` is recorded in the audit
    log.
    """

    @property
    def is_admin(self) -> bool:
        """Whether the client certificate has the administrator role."""
        return self.role is Role.ADMIN

    # --- identities ------------------------------------------------------------------------------

    async def who_am_i(self) -> WhoAmI:
        """Return the caller's identity as the federation sees it."""
        return WHO_AM_I.from_pb(await self._enrollment("WhoAmI", pb.WhoAmIRequest()))

    async def create_console_link(self, other_console: str = "") -> str:
        """Return a URL that signs one browser in to the console as the caller, for two minutes.

        The pages link to the origin `other_console`, if it is given.
        """
        request = CreateConsoleLinkRequest(other_console=other_console)
        link = await self.connection.unary(ConsoleServiceStub, "CreateConsoleLink", request)
        return str(link.url)

    async def create_token(
        self,
        purpose: Purpose,
        *,
        region: str = "",
        project: str = "",
        member: str = "",
        ttl_ms: int = 0,
        pre_approved: bool = False,
        location: str = "",
        manager: bool = False,
        read_only: bool = False,
        request_id: str = "",
    ) -> JoinToken:
        """Create a join token.

        Args:
            purpose: The role that the token grants.
            region: ID of the region that may join, for a region token.
            project: The project to join, for a project token.
            member: Name of the person or service that joins.
            ttl_ms: Token lifetime. 0 uses the server's default.
            pre_approved: Let a region join without a separate approval.
            location: Jurisdiction path from which a user reads results, for residency.
            manager: Make the user a manager of the project.
            read_only: Grant the role `billing-reader`, for a billing token.
            request_id: A repeated call with this UUID fails, instead of creating a second token.

        Returns:
            The token with its secret, which cannot be retrieved again.
        """
        request = pb.CreateJoinTokenRequest(
            purpose=purpose_to_pb(purpose),
            region=region,
            project=project,
            member=member,
            pre_approved=pre_approved,
            read_only=read_only,
            location=location,
            manager=manager,
            request_id=request_id or self._ids.uuid7(),
        )
        if ttl_ms:
            fill_duration(ttl_ms, request.ttl)
        return TOKEN.from_pb(await self._enrollment("CreateJoinToken", request))

    async def revoke(self, *, subject: str = "", serial: str = "", reason: str) -> Ban:
        """Ban a SPIFFE ID (`subject`) or one certificate (`serial`, in hex)."""
        request = pb.RevokeIdentityRequest(
            subject=subject, serial=serial, reason=reason, request_id=self._ids.uuid7()
        )
        return BAN.from_pb(await self._enrollment("RevokeIdentity", request))

    async def list_identities(self) -> AsyncIterator[IssuedIdentity]:
        """Yield the issued identities, ordered by SPIFFE ID."""
        request = pb.ListIdentitiesRequest(page_size=PAGE)
        pages = self.connection.pages(EnrollmentServiceStub, "ListIdentities", request)
        async for page in pages:
            for message in page.identities:
                yield IDENTITY.from_pb(message)

    async def create_service_account(
        self, name: str, role: str, ttl_ms: int, *, location: str = ""
    ) -> Credential:
        """Create a credential for `project/ID`, `billing-reader`, `billing` or `admin`."""
        request = credential_pb.CreateServiceAccountRequest(
            member=name, role=role, location=location, request_id=self._ids.uuid7()
        )
        fill_duration(ttl_ms, request.ttl)
        response = await self.connection.unary(
            CredentialServiceStub, "CreateServiceAccount", request
        )
        return CREDENTIAL.from_pb(response)

    async def list_credentials(self) -> AsyncIterator[Credential]:
        """Yield the credentials that the caller may see, oldest first."""
        request = credential_pb.ListCredentialsRequest(page_size=PAGE)
        async for page in self.connection.pages(CredentialServiceStub, "ListCredentials", request):
            for message in page.credentials:
                yield CREDENTIAL.from_pb(message)

    async def revoke_credential(self, id_: str, reason: str) -> Credential:
        """Revoke a credential and all of its certificates."""
        name = full_name("credentials", id_)
        request = credential_pb.RevokeCredentialRequest(name=name, reason=reason)
        response = await self.connection.unary(CredentialServiceStub, "RevokeCredential", request)
        return CREDENTIAL.from_pb(response)

    # --- members of projects ---------------------------------------------------------------------

    async def list_members(self, project: str) -> AsyncIterator[ProjectMember]:
        """Yield the members of a project, including removed ones, ordered by name."""
        request = pb.ListMembersRequest(parent=full_name("projects", project), page_size=PAGE)
        async for page in self.connection.pages(EnrollmentServiceStub, "ListMembers", request):
            for message in page.members:
                yield MEMBER.from_pb(message)

    async def update_member(self, project: str, name: str, *, manager: bool) -> ProjectMember:
        """Appoint or demote a manager. Raises NOT_FOUND, or WRONG_STATE for the last manager."""
        parent = full_name("projects", project)
        request = pb.UpdateMemberRequest(parent=parent, member=name, manager=manager)
        return MEMBER.from_pb(await self._enrollment("UpdateMember", request))

    async def remove_member(
        self, project: str, name: str, reason: str, *, end_work: bool = False, dry_run: bool = False
    ) -> MemberRemoval:
        """Ban a member permanently, and revoke their keys. Raises as `update_member`.

        `end_work` also cancels their tasks, stops their workspaces and deletes their services.
        """
        request = pb.RemoveMemberRequest(
            parent=full_name("projects", project),
            member=name,
            reason=reason,
            end_work=end_work,
            validate_only=dry_run,
        )
        return MEMBER_REMOVAL.from_pb(await self._enrollment("RemoveMember", request))

    # --- regions ---------------------------------------------------------------------------------

    async def list_joins(self, *, decided: bool = False) -> AsyncIterator[Join]:
        """Yield pending join requests, newest first. `decided` includes the decided ones."""
        request = region_pb.ListJoinRequestsRequest(page_size=PAGE, show_decided=decided)
        pages = self.connection.pages(RegionServiceStub, "ListJoinRequests", request)
        async for page in pages:
            for message in page.joins:
                yield JOIN.from_pb(message)

    async def approve(self, id_: str, reason: str = "") -> Join:
        """Approve a region's join request."""
        request = region_pb.ApproveJoinRequestRequest(
            name=full_name("joins", id_), reason=reason, request_id=self._ids.uuid7()
        )
        return JOIN.from_pb(await self._region("ApproveJoinRequest", request))

    async def reject(self, id_: str, reason: str) -> Join:
        """Reject a region's join request."""
        request = region_pb.RejectJoinRequestRequest(
            name=full_name("joins", id_), reason=reason, request_id=self._ids.uuid7()
        )
        return JOIN.from_pb(await self._region("RejectJoinRequest", request))

    async def get_circuit_breaker(self) -> CircuitBreakerStatus:
        """Return the state of the circuit breaker that pauses rescheduling between regions."""
        return circuit_breaker_from_pb(
            await self.connection.unary(
                RegionServiceStub, "GetCircuitBreaker", region_pb.GetCircuitBreakerRequest()
            )
        )

    async def get_restore_pause(self) -> RestorePause:
        """Return whether the server is paused after a restore."""
        request = region_pb.GetRestorePauseRequest()
        return RESTORE_PAUSE.from_pb(await self._region("GetRestorePause", request))

    async def confirm_restore(self, pause: RestorePause) -> None:
        """End a pause that `get_restore_pause` has returned. Raises WRONG_STATE for a newer one."""
        request = region_pb.ConfirmRestoreRequest(pause=RESTORE_PAUSE.to_pb(pause))
        await self._region("ConfirmRestore", request)

    async def acknowledge_circuit_breaker(self, reason: str) -> CircuitBreakerStatus:
        """Confirm that the unreachable regions are down, so that rescheduling resumes."""
        request = region_pb.AcknowledgeCircuitBreakerRequest(
            reason=reason, request_id=self._ids.uuid7()
        )
        return circuit_breaker_from_pb(
            await self.connection.unary(RegionServiceStub, "AcknowledgeCircuitBreaker", request)
        )

    async def cordon(self, region: str, reason: str, *, for_ms: int = 0) -> Region:
        """Stop routing new tasks to a region for `for_ms`, or until uncordoned if that is 0."""
        request = region_pb.CordonRegionRequest(
            name=full_name("regions", region), reason=reason, request_id=self._ids.uuid7()
        )
        if for_ms:
            fill_duration(for_ms, request.until)
        return REGION.from_pb(await self._region("CordonRegion", request))

    async def uncordon(self, region: str, reason: str) -> Region:
        """Resume routing tasks to a region."""
        request = region_pb.UncordonRegionRequest(
            name=full_name("regions", region), reason=reason, request_id=self._ids.uuid7()
        )
        return REGION.from_pb(await self._region("UncordonRegion", request))

    async def remove(self, region: str, reason: str) -> Region:
        """Remove a region from the federation permanently."""
        request = region_pb.RemoveRegionRequest(
            name=full_name("regions", region), reason=reason, request_id=self._ids.uuid7()
        )
        return REGION.from_pb(await self._region("RemoveRegion", request))

    # --- drains ----------------------------------------------------------------------------------

    async def create_drain(
        self,
        region: str,
        reason: str,
        *,
        deadline_ms: int = 0,
        leave: bool = False,
        discard_data: bool = False,
        immediate: bool = False,
        gate: Gate = Gate(),
    ) -> Drain:
        """Start moving guest runs out of a region, and return the drain.

        Args:
            region: Region ID or full name.
            reason: Recorded in the audit log.
            deadline_ms: Time after which non-interruptible runs are moved too. 0 means never.
            leave: Remove the region from the federation once it is empty and has handed over its
                checkpoints and results.
            immediate: Stop interruptible runs without waiting for their destinations.
            discard_data: With `leave`, do not wait for that handover. This also applies to a drain
                that is already waiting.
            gate: Whether to rehearse the drain first.
        """
        request = region_pb.CreateDrainRequest(
            parent=full_name("regions", region),
            reason=reason,
            leave=leave,
            discard_data=discard_data,
            immediate=immediate,
            request_id=self._ids.uuid7(),
        )
        if deadline_ms:
            fill_duration(deadline_ms, request.deadline)
        return DRAIN.from_pb(await gate.call(self, RegionServiceStub, "CreateDrain", request))

    async def get_drain(self, name: str) -> Drain:
        """Return a drain by its full name."""
        return DRAIN.from_pb(await self._region("GetDrain", region_pb.GetDrainRequest(name=name)))

    async def list_drains(self, region: str) -> AsyncIterator[Drain]:
        """Yield the drains of a region, newest first."""
        request = region_pb.ListDrainsRequest(parent=full_name("regions", region), page_size=PAGE)
        async for page in self.connection.pages(RegionServiceStub, "ListDrains", request):
            for message in page.drains:
                yield DRAIN.from_pb(message)

    async def cancel_drain(self, name: str, reason: str) -> Drain:
        """Cancel a drain. The region stays cordoned."""
        request = region_pb.CancelDrainRequest(
            name=name, reason=reason, request_id=self._ids.uuid7()
        )
        return DRAIN.from_pb(await self._region("CancelDrain", request))

    async def _enrollment(self, method: str, request: object) -> Any:  # noqa: ANN401 - response message
        return await self.connection.unary(EnrollmentServiceStub, method, request)

    async def _region(self, method: str, request: object) -> Any:  # noqa: ANN401 - response message
        return await self.connection.unary(RegionServiceStub, method, request)
