"""The region's EnrollmentService (docs/operate/joining.md).

Enroll validates the token before the rest of the request. A node gets its certificate immediately,
because the operator's token counts as approval.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from cryptography.hazmat.primitives.asymmetric import ec

from intertie.api.federation.v1 import credential_service_pb2 as credential_pb
from intertie.api.federation.v1 import enrollment_service_pb2 as enrollment_pb
from intertie.api.federation.v1 import join_pb2
from intertie.api.regional.v1 import enrollment_service_pb2 as pb
from intertie.api.regional.v1 import enrollment_service_pb2_grpc as pb_grpc
from intertie.api.regional.v1.enrollment_service_pb2_grpc import (
    add_EnrollmentServiceServicer_to_server,
)
from intertie.base.logs import logger
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.identity.authority import Authority, region_trust_pem, root_pin
from intertie.identity.issue import public_key_of_csr
from intertie.identity.join_string import (
    JoinString,
    Purpose,
    hash_secret,
    new_join_string,
    parse_join_string,
)
from intertie.identity.public_keys import key_digest
from intertie.identity.requests import JoinRequest
from intertie.identity.spiffe import Role, SpiffeId, parse
from intertie.model.units import HOUR_MS
from intertie.transport.versions import negotiate
from regional.config import Config
from regional.server.agent.sessions import pilot_ended_error
from regional.server.validation import check_reason, page_size
from serverlib.enrollment.issuing import BaseEnrollment, issue_leaf, token_ttl_ms
from serverlib.enrollment.listener import peer_address
from serverlib.enrollment.messages import ban_to_pb, token_to_pb
from serverlib.enrollment.registry import Bearer
from serverlib.enrollment.tokens import StoredJoinToken, invalid_token_error
from serverlib.identity.issuance import Issuance
from serverlib.identity.key_proof import credential_error, verify_request
from serverlib.model.pilots import MAX_QUEUE_WAIT_MS, PILOT_PREFIX, is_pilot
from serverlib.rpc.call import Context, caller
from serverlib.rpc.server import Server
from serverlib.wire.join import credentials_to_pb
from serverlib.wire.tokens import Tokens

MAX_TEXT = 256

_log = logger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinSettings:
    """The settings that a new node needs to connect to the region."""

    region: str
    trust_domain: str
    jurisdiction: str
    endpoints: Sequence[str]
    join_endpoints: Sequence[str]

    @classmethod
    def of(cls, config: Config, address: str, join_address: str) -> JoinSettings:
        """Build from the configuration. The listen addresses are the default endpoints."""
        return cls(
            region=config.region,
            trust_domain=config.trust_domain,
            jurisdiction=config.jurisdiction,
            endpoints=config.enrollment.endpoints or (address,),
            join_endpoints=config.enrollment.join_endpoints or (join_address,),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeEnrollment(BaseEnrollment):
    """Enrollment state of a region. A region without a CA has no `ca`."""

    site: JoinSettings
    ca: Callable[[], Authority] | None = None
    is_live_pilot: Callable[[str], bool] = lambda _: False
    is_connected: Callable[[str], bool] = lambda _: False
    was_removed_after: Callable[[str, int], bool] = lambda _node, _utc_ms: False
    on_enrolled: Callable[[str], None] = lambda _: None

    @property
    def authority(self) -> Authority:
        """The region's CA. Raises CONFIG_INVALID if none is configured."""
        if self.ca is None:
            raise error(
                Reason.CONFIG_INVALID,
                "This scheduler has no CA key, so it cannot issue certificates.",
                remedy="Set enrollment.ca_dir and enrollment.listen in its configuration.",
            )
        return self.ca()

    @property
    def pin(self) -> str:
        """The hash of this region's CA key, by which a joining node verifies the server."""
        return root_pin(self.authority.cert)

    def credentials(self, issuance: Issuance) -> join_pb2.Credentials:
        """Return a certificate with the trust anchors of the federation and of this region."""
        ca, endpoints = self.authority, self.site.join_endpoints
        return credentials_to_pb(issuance, ca.trust_pem, region_trust_pem(ca), endpoints)

    def node(self, id_: str) -> SpiffeId:
        """Return the SPIFFE ID of a node. Raises IDENTITY_INVALID for an invalid node ID."""
        domain = f"{self.site.region}.{self.site.trust_domain}"
        return parse(f"spiffe://{domain}/node/{id_}", self.site.trust_domain)

    async def issue_pilot_token(self, name: str) -> str:
        """Return a join string that admits one pilot, once, under this name. Never log it.

        Args:
            name: The pilot's node ID. It starts with `PILOT_PREFIX` and is never used again.
        """
        assert is_pilot(name), "the prefix makes a node a pilot"
        join_string = new_join_string(Purpose.NODE, self.pin, self.ids, region=self.site.region)
        now_ms = self.clock.now().utc_ms
        token = StoredJoinToken(
            id=join_string.token_id,
            purpose=Purpose.NODE,
            secret_sha256=hash_secret(join_string.secret),
            subject=str(self.node(name)),
            creator="pilot controller",
            created_ms=now_ms,
            expires_ms=now_ms + MAX_QUEUE_WAIT_MS,
            pre_approved=True,
        )
        await self.registry.purge_expired(str(self.node(f"{PILOT_PREFIX}x")).removesuffix("x"))
        await self.registry.create_token(token)
        return join_string.reveal()

    async def delete_pilot_token(self, name: str) -> None:
        """Delete the token of a pilot that is no longer wanted."""
        await self.registry.delete_tokens(str(self.node(name)))

    def resolve_member(self, name: str) -> str:
        """Resolve `nodes/ID` or a SPIFFE ID to a node or operator of this region.

        Raises:
            IntertieError: IDENTITY_INVALID or INVALID_FIELD.
        """
        if name.startswith("nodes/"):
            return str(self.node(name.removeprefix("nodes/")))
        spiffe_id = parse(name, self.site.trust_domain)
        if spiffe_id.region != self.site.region or spiffe_id.role not in (Role.NODE, Role.OPERATOR):
            raise invalid(
                "subject",
                f"{spiffe_id} is not a node or operator of {self.site.region}.",
                remedy="Ask a federation administrator to ban other identities.",
            )
        return str(spiffe_id)

    def issue_leaf_for(
        self, subject: str, key: ec.EllipticCurvePublicKey, token_id: str = ""
    ) -> Issuance:
        """Issue a leaf certificate to a node or an operator."""
        return issue_leaf(self.authority, subject, key, self.clock.now(), token_id)


class EnrollmentServicer(pb_grpc.EnrollmentServiceServicer):
    """Implements EnrollmentService. See docs/reference/protocol.md for the methods."""

    def __init__(self, enrollment: NodeEnrollment, tokens: Tokens) -> None:
        self._enrollment = enrollment
        self._tokens = tokens

    # --- tokens ----------------------------------------------------------------------------------

    async def CreateNodeToken(
        self, request: pb.CreateNodeTokenRequest, context: Context
    ) -> join_pb2.JoinToken:
        enrollment, creator = self._enrollment, str(caller())
        request_key = f"{creator}\n{request.request_id}" if request.request_id else ""
        region = enrollment.site.region
        join_string = new_join_string(
            Purpose.NODE, enrollment.pin, enrollment.ids, region=region, request=request_key
        )
        now_ms = enrollment.clock.now().utc_ms
        token = await enrollment.registry.create_token(
            StoredJoinToken(
                id=join_string.token_id,
                purpose=Purpose.NODE,
                secret_sha256=hash_secret(join_string.secret),
                subject=str(enrollment.node(request.node)) if request.node else "",
                creator=creator,
                created_ms=now_ms,
                expires_ms=now_ms + token_ttl_ms(request.ttl, HOUR_MS),
                max_uses=request.max_uses or 1,
                networks=tuple(request.networks),
                pre_approved=True,
            )
        )
        _log.info("node token created", token=token.id, uses=token.max_uses, by=creator)
        message = token_to_pb(token, revealed=join_string.reveal(enrollment.site.join_endpoints))
        message.endpoints.extend(enrollment.site.join_endpoints)
        return message

    async def ListNodeTokens(
        self, request: pb.ListNodeTokensRequest, context: Context
    ) -> pb.ListNodeTokensResponse:
        size, tokens = page_size(request.page_size), list(await self._enrollment.registry.tokens())
        page, next_token = self._tokens.paginate("nodetokens", (), request.page_token, tokens, size)
        return pb.ListNodeTokensResponse(tokens=map(token_to_pb, page), next_page_token=next_token)

    async def RevokeNodeToken(
        self, request: pb.RevokeNodeTokenRequest, context: Context
    ) -> join_pb2.JoinToken:
        collection, _, id_ = request.name.partition("/")
        if collection != "joinTokens" or not id_:
            raise invalid("name", f"{request.name[:120]!r} is not joinTokens/ID.")
        token = await self._enrollment.registry.change_token(
            id_, lambda t: replace(t, revoked=True)
        )
        _log.info("node token revoked", token=id_, by=str(caller()), reason=request.reason[:500])
        return token_to_pb(token)

    # --- nodes -----------------------------------------------------------------------------------

    async def Enroll(self, request: pb.EnrollRequest, context: Context) -> pb.Enrollment:
        address, enrollment = peer_address(context), self._enrollment
        enrollment.throttle.check(address, enrollment.clock.now())
        presented = parse_join_string(request.token)
        with enrollment.counting_bad_tokens(presented.token_id, address):
            return await self._enroll(request, presented, address)

    async def _enroll(
        self, request: pb.EnrollRequest, presented: JoinString, address: str
    ) -> pb.Enrollment:
        enrollment = self._enrollment
        if presented.purpose is not Purpose.NODE or presented.region != enrollment.site.region:
            intended = (
                f"nodes of {presented.region}" if presented.region else f"a {presented.purpose}"
            )
            raise invalid_token_error(
                "server", f"This token is for {intended}, not for nodes of this region."
            )
        await enrollment.registry.token(presented)
        negotiate("the node", request.protocol_min, request.protocol_max)
        if len(request.software) > MAX_TEXT:
            raise invalid("software", f"has over {MAX_TEXT} characters.")
        subject = str(enrollment.node(request.node))
        if request.validate_only:
            key_sha256 = key_digest(public_key_of_csr(request.csr_pem)) if request.csr_pem else ""
            bearer = Bearer(subject=subject, key_sha256=key_sha256, address=address)
            await self._check_name(request.node, presented, bearer)
            return self._build_response(subject, None)
        key = public_key_of_csr(request.csr_pem)
        bearer = Bearer(subject=subject, key_sha256=key_digest(key), address=address)
        if serial := await self._check_name(request.node, presented, bearer):
            await enrollment.ban(caller(), "", serial, f"{request.node} was removed and replaced")

        def issue(used: StoredJoinToken) -> tuple[Issuance, JoinRequest | None]:
            return enrollment.issue_leaf_for(subject, key, used.id), None

        redeemed = await enrollment.registry.redeem(presented, bearer, issue)
        if not is_pilot(request.node):
            enrollment.on_enrolled(request.node)
        _log.info("node enrolled", node=request.node, token=presented.token_id, address=address)
        return self._build_response(subject, redeemed.issuance)

    async def _check_name(self, node: str, presented: JoinString, bearer: Bearer) -> str:
        """Check the token and the name. Return the serial of a removed node that has the name."""
        enrollment = self._enrollment
        try:
            await enrollment.registry.check(presented, bearer)
        except IntertieError as exc:
            if exc.reason is not Reason.ALREADY_EXISTS:
                raise
            holder = await enrollment.registry.issuance(bearer.subject)
            if holder is not None and enrollment.was_removed_after(node, holder.issued_ms):
                return holder.serial
            if not enrollment.is_connected(node):
                raise
            raise error(
                Reason.ALREADY_EXISTS,
                f"{bearer.subject} is taken by another key, whose machine is connected.",
                remedy=f"To give this machine another name, add: --node {node}-2",
                metadata=exc.metadata,
            ) from None
        return ""

    def _build_response(self, subject: str, issuance: Issuance | None) -> pb.Enrollment:
        site = self._enrollment.site
        message = pb.Enrollment(
            subject=subject,
            region=site.region,
            trust_domain=site.trust_domain,
            jurisdiction=site.jurisdiction,
            endpoints=site.endpoints,
        )
        if issuance is not None:
            message.credentials.CopyFrom(self._enrollment.credentials(issuance))
        return message

    async def Renew(self, request: pb.RenewRequest, context: Context) -> join_pb2.Credentials:
        enrollment, name = self._enrollment, caller().name
        if caller().role is Role.NODE and is_pilot(name) and not enrollment.is_live_pilot(name):
            raise pilot_ended_error(name)
        return enrollment.credentials(
            await enrollment.renew(caller(), request.csr_pem, enrollment.issue_leaf_for)
        )

    async def Refresh(
        self, request: credential_pb.RefreshRequest, context: Context
    ) -> credential_pb.IssuedCertificate:
        enrollment, ca = self._enrollment, self._enrollment.authority
        with enrollment.counting_bad_credentials(peer_address(context)):
            proof = verify_request(ca, request.cert_pem, request.csr_pem, request.signature)
            enrollment.resolve_member(str(proof.identity))
            if proof.identity.role is Role.NODE and is_pilot(proof.identity.name):
                raise credential_error("A pilot cannot return after its certificate has expired.")
            issuance = await enrollment.refresh(proof, enrollment.issue_leaf_for)
        return credential_pb.IssuedCertificate(
            subject=issuance.subject, credentials=enrollment.credentials(issuance)
        )

    # --- bans ------------------------------------------------------------------------------------

    async def RevokeIdentity(
        self, request: pb.RevokeIdentityRequest, context: Context
    ) -> enrollment_pb.Ban:
        enrollment = self._enrollment
        check_reason(request.reason)
        subject = enrollment.resolve_member(request.subject) if request.subject else ""
        return ban_to_pb(await enrollment.ban(caller(), subject, request.serial, request.reason))

    async def ListBans(self, request: pb.ListBansRequest, context: Context) -> pb.ListBansResponse:
        size, bans = page_size(request.page_size), list(await self._enrollment.bans.all())
        page, next_token = self._tokens.paginate("bans", (), request.page_token, bans, size)
        return pb.ListBansResponse(bans=map(ban_to_pb, page), next_page_token=next_token)


def add_enrollment(server: Server, enrollment: NodeEnrollment, tokens: Tokens) -> None:
    """Add EnrollmentService to a server before it starts."""
    add_EnrollmentServiceServicer_to_server(EnrollmentServicer(enrollment, tokens), server)
