"""The federation's EnrollmentService (docs/operate/joining.md)."""

from collections.abc import Sequence
from functools import partial

from federation.domain.billing.payers import region_name_error
from federation.server.enrollment.context import EnrollmentContext
from federation.server.enrollment.credentials import CredentialStore
from federation.server.enrollment.join import JoinHandler
from federation.server.enrollment.members import MemberAdmin, invited_location
from federation.server.ownership import require_manager
from federation.server.projects import invalid_id
from federation.server.task.lists import page_size
from federation.server.task.reader import parse_project
from intertie.api.federation.v1 import enrollment_service_pb2 as pb
from intertie.api.federation.v1 import enrollment_service_pb2_grpc as pb_grpc
from intertie.api.federation.v1 import join_pb2
from intertie.base.logs import logger
from intertie.errors import invalid
from intertie.identity.join_string import Purpose, hash_secret, new_join_string
from intertie.identity.location import check_location
from intertie.identity.serials import credential_of
from intertie.identity.spiffe import NAME, Role, parse, region_trust_domain
from intertie.model.members import MemberRole
from intertie.model.names import PROJECT, REGION
from intertie.model.units import HOUR_MS
from intertie.wire.projects import MEMBER, MEMBER_REMOVAL
from intertie.wire.scalars import fill_timestamp
from serverlib.enrollment.issuing import token_ttl_ms
from serverlib.enrollment.listener import peer_address
from serverlib.enrollment.messages import ban_to_pb, token_to_pb
from serverlib.enrollment.tokens import MAX_TTL_MS, StoredJoinToken
from serverlib.identity.issuance import Issuance
from serverlib.identity.key_proof import credential_error
from serverlib.rpc.call import Context, caller
from serverlib.wire.join import purpose_from_pb
from serverlib.wire.tokens import Tokens

MAX_REASON = 500

_log = logger(__name__)


class EnrollmentServicer(pb_grpc.EnrollmentServiceServicer):
    """Implements EnrollmentService. See docs/reference/protocol.md for the methods."""

    def __init__(
        self,
        enrollment: EnrollmentContext,
        joins: JoinHandler,
        members: MemberAdmin,
        tokens: Tokens,
    ) -> None:
        self._enrollment = enrollment
        self._joins = joins
        self._members = members
        self._tokens = tokens

    # --- joining ---------------------------------------------------------------------------------

    async def CreateJoinToken(
        self, request: pb.CreateJoinTokenRequest, context: Context
    ) -> join_pb2.JoinToken:
        enrollment, creator = self._enrollment, str(caller())
        is_own = (request.project, request.member) == (caller().project, caller().name)
        if request.manager or not is_own:
            require_manager(
                self._members.tasks, caller(), request.project, "create this join token"
            )
        issuer = enrollment.issuer
        purpose = purpose_from_pb(request.purpose)
        subject = _subject(purpose, request, issuer.trust_domain)
        check_location(request.location, parse(subject, issuer.trust_domain).role)
        if is_own and subject == creator:
            await self._members.check_own_invitation(caller())
            warning = ""
        else:
            warning = self._members.check_invitation(caller(), subject, MemberRole.MEMBER)
        if request.manager and purpose is not Purpose.CLIENT:
            raise invalid("manager", f"must be omitted for a {purpose}.")
        if request.read_only and purpose is not Purpose.BILLING:
            raise invalid("read_only", f"must be omitted for a {purpose}.")
        if purpose is Purpose.REGION:
            enrollment.check_region(request.region)
            if taken := region_name_error(request.region, self._members.tasks.core.projects.exists):
                raise taken
        request_key = f"{creator}\n{request.request_id}" if request.request_id else ""
        join_string = new_join_string(purpose, issuer.pin, enrollment.ids, request=request_key)
        now_ms = enrollment.clock.now().utc_ms
        default_ttl_ms = HOUR_MS if request.manager else MAX_TTL_MS[purpose]
        token = await enrollment.registry.create_token(
            StoredJoinToken(
                id=join_string.token_id,
                purpose=purpose,
                secret_sha256=hash_secret(join_string.secret),
                subject=subject,
                creator=creator,
                creator_serial=caller().serial,
                created_ms=now_ms,
                expires_ms=now_ms + token_ttl_ms(request.ttl, default_ttl_ms),
                pre_approved=request.pre_approved,
                location=invited_location(caller(), request.location),
                manager=request.manager,
                replaces_key=self._members.exists(subject),
            )
        )
        _log.info("join token created", token=token.id, subject=subject, by=creator)
        message = token_to_pb(token, revealed=join_string.reveal(enrollment.access.join_endpoints))
        message.warning = warning
        message.endpoints.extend(enrollment.access.join_endpoints)
        return message

    async def RequestJoin(self, request: pb.RequestJoinRequest, context: Context) -> join_pb2.Join:
        return await self._joins.request(request, peer_address(context))

    async def GetJoin(self, request: pb.GetJoinRequest, context: Context) -> join_pb2.Join:
        return await self._joins.get(request, peer_address(context))

    # --- identities ------------------------------------------------------------------------------

    async def RenewCertificate(
        self, request: pb.RenewCertificateRequest, context: Context
    ) -> join_pb2.Credentials:
        if credential_of(caller().serial):  # it would outlive its credential
            raise credential_error(
                "This certificate belongs to a credential.", "Call CredentialService/Refresh."
            )
        issue = partial(self._enrollment.issuer.issue_leaf_for, location=caller().location)
        issuance = await self._enrollment.renew(caller(), request.csr_pem, issue)
        return self._enrollment.user_credentials(issuance)

    async def RevokeIdentity(self, request: pb.RevokeIdentityRequest, context: Context) -> pb.Ban:
        if request.subject:
            parse(request.subject, self._enrollment.access.trust_domain)
        reason = check_reason(request.reason)
        ban = await self._enrollment.ban(caller(), request.subject, request.serial, reason)
        message = ban_to_pb(ban)
        if request.subject and self._members.member_of(request.subject).project:
            removal = await self._members.remove(caller(), request.subject, reason, force=True)
            MEMBER_REMOVAL.fill(removal, message.removal)
        return message

    async def ListIdentities(
        self, request: pb.ListIdentitiesRequest, context: Context
    ) -> pb.ListIdentitiesResponse:
        size = page_size(request.page_size, 100)
        after = self._tokens.open_page("identities", (), request.page_token)
        issued = [credential.newest for credential in await CredentialStore(self._enrollment).all()]
        issued += await self._enrollment.registry.identities()
        issued.sort(key=lambda issuance: issuance.issued_ms)
        known = {issuance.subject: issuance for issuance in issued if issuance.serial}.values()
        remaining = sorted(
            (f for f in known if f.subject > after), key=lambda issuance: issuance.subject
        )
        more = remaining[size - 1].subject if len(remaining) > size else ""
        return pb.ListIdentitiesResponse(
            identities=self._identities_to_pb(remaining[:size]),
            next_page_token=self._tokens.seal_page("identities", (), more),
        )

    async def WhoAmI(self, request: pb.WhoAmIRequest, context: Context) -> pb.WhoAmIResponse:
        identity = caller()
        message = pb.WhoAmIResponse(
            subject=str(identity),
            role=identity.role.value,
            project=identity.project or "",
            region=identity.region or "",
            serial=identity.serial,
            location=identity.location,
        )
        fill_timestamp(identity.not_after_ms, message.expire_time)
        return message

    def _identities_to_pb(self, identities: Sequence[Issuance]) -> list[pb.IssuedIdentity]:
        messages = []
        for issuance in identities:
            message = pb.IssuedIdentity(
                subject=issuance.subject,
                key_sha256=issuance.key_sha256,
                serial=issuance.serial,
                location=issuance.location,
                banned=self._enrollment.bans.covers(issuance.subject, issuance.serial),
            )
            fill_timestamp(issuance.issued_ms, message.issue_time)
            fill_timestamp(issuance.expires_ms, message.expire_time)
            messages.append(message)
        return messages

    # --- members of projects ---------------------------------------------------------------------

    async def ListMembers(
        self, request: pb.ListMembersRequest, context: Context
    ) -> pb.ListMembersResponse:
        members = self._members.tasks.core.members.of_project(parse_project(request.parent))
        size = page_size(request.page_size, 100)
        page, token = self._tokens.paginate("members", (), request.page_token, members, size)
        return pb.ListMembersResponse(members=map(MEMBER.to_pb, page), next_page_token=token)

    async def UpdateMember(
        self, request: pb.UpdateMemberRequest, context: Context
    ) -> pb.ProjectMember:
        subject = self._members.find(caller(), parse_project(request.parent), request.member)
        return MEMBER.to_pb(await self._members.set_manager(subject, manager=request.manager))

    async def RemoveMember(
        self, request: pb.RemoveMemberRequest, context: Context
    ) -> pb.MemberRemoval:
        project = parse_project(request.parent)
        members = self._members
        subject = members.find(caller(), project, request.member)
        reason = check_reason(request.reason)
        if rejection := members.tasks.core.members.last_manager_error(project, request.member):
            raise rejection
        if subject == str(caller()):  # They could not repeat an interrupted removal.
            raise invalid("member", "is your own name", remedy="Ask another manager to remove you.")
        if request.validate_only:
            return MEMBER_REMOVAL.to_pb(await members.preview(subject))
        removal = await members.remove(caller(), subject, reason, end_work=request.end_work)
        return MEMBER_REMOVAL.to_pb(removal)


def check_reason(reason: str) -> str:
    """Return the reason for an administrative action. Raises INVALID_FIELD if it is invalid."""
    if not reason.strip() or len(reason) > MAX_REASON:
        raise invalid("reason", f"is required and must have at most {MAX_REASON} characters.")
    return reason


def _subject(purpose: Purpose, request: pb.CreateJoinTokenRequest, trust_domain: str) -> str:
    fields = {
        Purpose.REGION: ("region",),
        Purpose.CLIENT: ("project", "member"),
        Purpose.ADMIN: ("member",),
        Purpose.BILLING: ("member",),
    }
    if purpose is Purpose.SERVICE:
        raise invalid("purpose", "SERVICE has no join tokens.", remedy="Call CreateServiceAccount.")
    if purpose is Purpose.NODE:
        raise invalid(
            "purpose",
            "NODE tokens are created by regions.",
            remedy="Ask the region's operator for a node token.",
        )
    for name in ("region", "project", "member"):
        if bool(getattr(request, name)) != (name in fields[purpose]):
            verb = "must be given" if name in fields[purpose] else "must be omitted"
            raise invalid(name, f"{verb} for a {purpose}.")
    if request.project and not PROJECT.fullmatch(request.project):
        raise invalid_id("project", request.project)
    if request.member and not NAME.fullmatch(request.member):
        remedy = "Use 1 to 63 lowercase letters, digits or inner hyphens, such as ann-lee."
        raise invalid("member", f"{request.member[:80]!r} is not a valid name", remedy=remedy)
    if request.region and not REGION.fullmatch(request.region):
        remedy = "Use 2 to 31 lowercase letters, digits or hyphens, starting with a letter."
        raise invalid("region", f"{request.region[:80]!r} is not a valid ID", remedy=remedy)
    if purpose is Purpose.REGION:
        return f"spiffe://{region_trust_domain(request.region, trust_domain)}/scheduler"
    billing_role = Role.BILLING_READER if request.read_only else Role.BILLING
    path = {
        Purpose.CLIENT: f"project/{request.project}/{request.member}",
        Purpose.ADMIN: f"admin/{request.member}",
        Purpose.BILLING: f"{billing_role}/{request.member}",
    }[purpose]
    return str(parse(f"spiffe://{trust_domain}/{path}", trust_domain))
