"""RequestJoin and GetJoin, the methods for callers that have a join token but no certificate.

The token is validated before the rest of the request, so a caller with a wrong token learns nothing
else. Regions must wait for approval. Users and billing systems get a certificate immediately.
"""

import hmac

from federation.server.enrollment.approvals import Approvals
from federation.server.enrollment.context import EnrollmentContext
from federation.server.enrollment.credentials import (
    CredentialKind,
    CredentialStore,
    StoredCredential,
)
from federation.server.enrollment.members import MemberAdmin
from federation.server.enrollment.rejoin import RejoinHandler
from intertie.api.federation.v1 import enrollment_service_pb2 as pb
from intertie.api.federation.v1 import join_pb2
from intertie.base.logs import logger
from intertie.errors import IntertieError, Reason, invalid
from intertie.identity.hosts import check_hosts
from intertie.identity.issue import public_key_of_csr
from intertie.identity.join_string import JoinString, Purpose, hash_secret, parse_join_string
from intertie.identity.public_keys import key_digest, key_to_text
from intertie.identity.requests import JoinRequest, JoinState
from intertie.identity.serials import credential_of
from intertie.identity.spiffe import parse
from intertie.model.jurisdiction import Jurisdiction
from intertie.model.members import MemberRole
from intertie.model.validate.iso3166 import code_error
from intertie.transport.versions import negotiate
from intertie.wire.join import purpose_to_pb
from serverlib.enrollment.registry import Bearer, Redeemed
from serverlib.enrollment.tokens import StoredJoinToken, invalid_token_error
from serverlib.identity.issuance import Issuance
from serverlib.wire.join import credentials_to_pb, request_to_pb

MAX_TEXT = 256

_log = logger(__name__)


class JoinHandler:
    """Redeems join tokens and reports the state of join requests."""

    def __init__(
        self, enrollment: EnrollmentContext, approvals: Approvals, members: MemberAdmin
    ) -> None:
        self._enrollment = enrollment
        self._approvals = approvals
        self._members = members
        self._credentials = CredentialStore(enrollment)
        self._rejoins = RejoinHandler(enrollment)

    async def request(self, request: pb.RequestJoinRequest, address: str) -> join_pb2.Join:
        """Redeem a token, or only validate it. `address` is the caller's IP address."""
        enrollment = self._enrollment
        enrollment.throttle.check(address, enrollment.clock.now())
        if not request.token and request.HasField("log_key_proof"):
            return await self._rejoins.request(request, address)
        presented = parse_join_string(request.token)
        with enrollment.counting_bad_tokens(presented.token_id, address):
            token = await self._verify_token(presented)
            self._validate(request, token)
            self._members.check_redemption(token)
            if request.validate_only:
                return await self._validate_only(request, presented, token, address)
            return await self._redeem(request, presented, token, address)

    async def _verify_token(self, presented: JoinString) -> StoredJoinToken:
        """Verify the secret and return the stored token."""
        if presented.purpose is Purpose.NODE:
            raise invalid_token_error(
                "server",
                (
                    f"This token is for a node of region {presented.region}; use that "
                    "region's endpoint."
                ),
            )
        return await self._enrollment.registry.token(presented)

    async def _validate_only(
        self,
        request: pb.RequestJoinRequest,
        presented: JoinString,
        token: StoredJoinToken,
        address: str,
    ) -> join_pb2.Join:
        """Handle `validate_only`. Without a CSR, the subject must not be registered yet."""
        key = key_digest(public_key_of_csr(request.csr_pem)) if request.csr_pem else ""
        bearer = Bearer(subject=token.subject, key_sha256=key, address=address)
        await self._enrollment.registry.check(presented, bearer)
        return join_pb2.Join(
            purpose=purpose_to_pb(token.purpose), subject=token.subject, inviter=token.creator
        )

    async def _redeem(
        self,
        request: pb.RequestJoinRequest,
        presented: JoinString,
        token: StoredJoinToken,
        address: str,
    ) -> join_pb2.Join:
        key = public_key_of_csr(request.csr_pem)
        bearer = Bearer(subject=token.subject, key_sha256=key_digest(key), address=address)
        id_, ttl_ms = presented.credential_id, self._enrollment.max_offline_ms

        def issue(used: StoredJoinToken) -> tuple[Issuance, JoinRequest | None]:
            if used.purpose is not Purpose.REGION:
                return self._credentials.issue(id_, used.subject, key, ttl_ms, used.location), None
            join_request = self._new_join_request(
                request, presented, used, bearer, key_to_text(key)
            )
            waiting = Issuance(subject=used.subject, key_sha256=bearer.key_sha256, token_id=used.id)
            return waiting, join_request

        redeemed = await self._enrollment.registry.redeem(presented, bearer, issue)
        if token.purpose is not Purpose.REGION:
            credential = StoredCredential(
                id=id_,
                kind=CredentialKind.TOKEN,
                newest=redeemed.issuance,
                creator=token.creator,
                created_ms=redeemed.issuance.issued_ms,
                expires_ms=redeemed.issuance.issued_ms + ttl_ms,
                parent=credential_of(token.creator_serial),
            )
            # A replay must not undo a demotion.
            is_manager = token.manager and await self._credentials.get(id_) is None
            role = MemberRole.MANAGER if is_manager else MemberRole.MEMBER
            await self._members.add(token.subject, role)
            await self._credentials.create(credential)
        _log.info("token redeemed", token=token.id, subject=token.subject, address=address)
        return await self._build_response(redeemed)

    async def _build_response(self, redeemed: Redeemed) -> join_pb2.Join:
        token, join_request = redeemed.token, redeemed.request
        if token.purpose is not Purpose.REGION:
            return join_pb2.Join(
                name=f"joins/{token.id}",
                purpose=purpose_to_pb(token.purpose),
                state=join_pb2.JOIN_STATE_APPROVED,
                subject=token.subject,
                key_sha256=redeemed.issuance.key_sha256,
                inviter=token.creator,
                credentials=self._enrollment.user_credentials(redeemed.issuance),
                federation=self._enrollment.access.to_pb(),
            )
        assert join_request is not None, "a region's token creates a join request"
        return await self._join_to_pb(await self._approve_if_due(join_request, token))

    async def _approve_if_due(self, request: JoinRequest, token: StoredJoinToken) -> JoinRequest:
        """Approve the request of a pre-approved token. The call that made it may have been cut."""
        if token.pre_approved and not token.revoked and request.state is JoinState.REQUESTED:
            return await self._approvals.approve(request.id, token.creator, "pre-approved")
        return request

    async def get(self, request: pb.GetJoinRequest, address: str) -> join_pb2.Join:
        """Return a join request to the holder of its token, with the certificate if approved."""
        enrollment = self._enrollment
        enrollment.throttle.check(address, enrollment.clock.now())
        presented = parse_join_string(request.token)
        join_request = await enrollment.registry.request(presented.token_id)
        expected = hash_secret(presented.secret)
        if join_request is None or not hmac.compare_digest(join_request.secret_sha256, expected):
            enrollment.throttle.record_failure(address, enrollment.clock.now())
            raise invalid_token_error("unknown", "There is no join request for this token.")
        if request.name != f"joins/{join_request.id}":
            raise invalid("name", f"must be joins/{join_request.id} for this token.")
        if join_request.state is JoinState.REQUESTED:
            join_request = await self._continue_approval(join_request, presented)
        return await self._join_to_pb(join_request)

    async def _continue_approval(self, request: JoinRequest, presented: JoinString) -> JoinRequest:
        try:
            token = await self._enrollment.registry.token(presented)
        except IntertieError as exc:
            if exc.reason is not Reason.JOIN_TOKEN_INVALID:
                raise
            return request  # A request outlives its token.
        return await self._approve_if_due(request, token)

    async def _join_to_pb(self, join_request: JoinRequest) -> join_pb2.Join:
        message = request_to_pb(join_request)
        if join_request.state is JoinState.APPROVED:
            self._enrollment.check_region(join_request.region)
            issuance = await self._enrollment.registry.issuance(join_request.subject)
            if issuance is None or issuance.key_sha256 != join_request.key_sha256:
                raise invalid_token_error(
                    "used", "The region has since joined again with another key."
                )
            message.credentials.CopyFrom(
                credentials_to_pb(issuance, self._enrollment.issuer.trust_pem)
            )
            message.federation.CopyFrom(self._enrollment.access.to_pb(join_request.region))
        return message

    def _validate(self, request: pb.RequestJoinRequest, token: StoredJoinToken) -> None:
        negotiate("the joining client", request.protocol_min, request.protocol_max)
        if len(request.software) > MAX_TEXT:
            raise invalid("software", f"has over {MAX_TEXT} characters.")
        if token.purpose is not Purpose.REGION:
            return
        problem = code_error(Jurisdiction.parse(request.jurisdiction))
        if problem:  # No task could name this jurisdiction.
            raise invalid("jurisdiction", problem)
        check_hosts(request.hosts, self._enrollment.access.trust_domain)
        self._enrollment.check_region(self._region(token.subject))

    def _region(self, subject: str) -> str:
        region = parse(subject, self._enrollment.access.trust_domain).region
        assert region is not None, "a region's token has a scheduler as its subject"
        return region

    def _new_join_request(
        self,
        request: pb.RequestJoinRequest,
        presented: JoinString,
        token: StoredJoinToken,
        bearer: Bearer,
        key_pem: str,
    ) -> JoinRequest:
        return JoinRequest(
            id=token.id,
            region=self._region(token.subject),
            subject=token.subject,
            key_sha256=bearer.key_sha256,
            key_pem=key_pem,
            secret_sha256=hash_secret(presented.secret),
            jurisdiction=request.jurisdiction,
            hosts=tuple(request.hosts),
            software=request.software,
            address=bearer.address,
            inviter=token.creator,
            created_ms=self._enrollment.clock.now().utc_ms,
        )
