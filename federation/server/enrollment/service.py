"""The federation's EnrollmentService (docs/joining.md)."""

from collections.abc import Sequence

from federation.server.enrollment.context import Office
from federation.server.enrollment.join import Joining
from federation.server.task.lists import page_size
from intertie.api.federation.v1 import enrollment_service_pb2 as pb
from intertie.api.federation.v1 import enrollment_service_pb2_grpc as pb_grpc
from intertie.api.federation.v1 import join_pb2
from intertie.enrollment.issuance import Issuance
from intertie.enrollment.issuing import token_ttl_ms
from intertie.enrollment.join_string import Purpose, hash_secret, new_join_string
from intertie.enrollment.peers import peer_address
from intertie.enrollment.tokens import LONGEST_MS, Token
from intertie.errors import invalid
from intertie.pki.spiffe import parse, region_trust_domain
from intertie.telemetry.logs import logger
from intertie.transport.call import Context, caller
from intertie.wire.join import ban_to_pb, credentials_to_pb, purpose_from_pb, token_to_pb
from intertie.wire.scalars import fill_timestamp
from intertie.wire.tokens import Tokens

MAX_REASON = 500

_log = logger(__name__)


class EnrollmentServicer(pb_grpc.EnrollmentServiceServicer):
    """Implements EnrollmentService. See docs/protocol.md for the methods."""

    def __init__(self, office: Office, joining: Joining, tokens: Tokens) -> None:
        self._office = office
        self._joining = joining
        self._tokens = tokens

    # --- joining ---------------------------------------------------------------------------------

    async def CreateJoinToken(
        self, request: pb.CreateJoinTokenRequest, context: Context
    ) -> join_pb2.JoinToken:
        office, who = self._office, str(caller())
        signer = office.signer
        purpose = purpose_from_pb(request.purpose)
        subject = _subject(purpose, request, signer.trust_domain)
        if purpose is Purpose.REGION:
            office.check_region(request.region)
        asked = f"{who}\n{request.request_id}" if request.request_id else ""
        made = new_join_string(purpose, signer.pin, office.ids, request=asked)
        now_ms = office.clock.now().utc_ms
        token = await office.registry.create_token(
            Token(
                id=made.token_id,
                purpose=purpose,
                secret_sha256=hash_secret(made.secret),
                subject=subject,
                creator=who,
                created_ms=now_ms,
                expires_ms=now_ms + token_ttl_ms(request.ttl, LONGEST_MS[purpose]),
                pre_approved=request.pre_approved,
            )
        )
        _log.info("join token created", token=token.id, subject=subject, by=who)
        message = token_to_pb(token, revealed=made.reveal())
        message.endpoints.extend(office.access.join_endpoints)
        return message

    async def RequestJoin(self, request: pb.RequestJoinRequest, context: Context) -> join_pb2.Join:
        return await self._joining.request(request, peer_address(context))

    async def GetJoin(self, request: pb.GetJoinRequest, context: Context) -> join_pb2.Join:
        return await self._joining.get(request, peer_address(context))

    # --- identities ------------------------------------------------------------------------------

    async def RenewCertificate(
        self, request: pb.RenewCertificateRequest, context: Context
    ) -> join_pb2.Credentials:
        signer = self._office.signer
        issuance = await self._office.renew(caller(), request.csr_pem, signer.leaf)
        return credentials_to_pb(issuance, signer.trust_pem)

    async def RevokeIdentity(self, request: pb.RevokeIdentityRequest, context: Context) -> pb.Ban:
        if bool(request.subject) == bool(request.serial):
            raise invalid("subject", "or serial must be set, but not both.")
        if request.subject:
            parse(request.subject, self._office.access.trust_domain)
        reason = check_reason(request.reason)
        ban = await self._office.ban(caller(), request.subject, request.serial, reason)
        return ban_to_pb(ban)

    async def ListIdentities(
        self, request: pb.ListIdentitiesRequest, context: Context
    ) -> pb.ListIdentitiesResponse:
        size = page_size(request.page_size, 100)
        after = self._tokens.open_page("identities", (), request.page_token)
        known = [found for found in await self._office.registry.identities() if found.serial]
        left = sorted((f for f in known if f.subject > after), key=lambda found: found.subject)
        more = left[size - 1].subject if len(left) > size else ""
        return pb.ListIdentitiesResponse(
            identities=self._shown(left[:size]),
            next_page_token=self._tokens.seal_page("identities", (), more),
        )

    async def WhoAmI(self, request: pb.WhoAmIRequest, context: Context) -> pb.WhoAmIResponse:
        who = caller()
        message = pb.WhoAmIResponse(
            subject=str(who),
            role=who.role.value,
            project=who.project or "",
            region=who.region or "",
            serial=who.serial,
        )
        fill_timestamp(who.not_after_ms, message.expire_time)
        return message

    def _shown(self, identities: Sequence[Issuance]) -> list[pb.IssuedIdentity]:
        shown = []
        for found in identities:
            message = pb.IssuedIdentity(
                subject=found.subject,
                key_sha256=found.key_sha256,
                serial=found.serial,
                banned=self._office.bans.covers(found.subject, found.serial),
            )
            fill_timestamp(found.issued_ms, message.issue_time)
            fill_timestamp(found.expires_ms, message.expire_time)
            shown.append(message)
        return shown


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
    if purpose is Purpose.REGION:
        return f"spiffe://{region_trust_domain(request.region, trust_domain)}/scheduler"
    path = {
        Purpose.CLIENT: f"project/{request.project}/{request.member}",
        Purpose.ADMIN: f"admin/{request.member}",
        Purpose.BILLING: f"billing/{request.member}",
    }[purpose]
    return str(parse(f"spiffe://{trust_domain}/{path}", trust_domain))
