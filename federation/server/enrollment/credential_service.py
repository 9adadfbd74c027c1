"""The federation's CredentialService (docs/operate/login.md)."""

import asyncio
import re
from functools import cached_property, partial
from typing import TYPE_CHECKING

from federation.config import ROLE_PATTERN, OidcSection
from federation.server.enrollment.context import EnrollmentContext
from federation.server.enrollment.credentials import (
    CredentialKind,
    CredentialStore,
    StoredCredential,
)
from federation.server.enrollment.members import MemberAdmin, invited_location
from federation.server.enrollment.service import check_reason
from federation.server.ownership import is_manager, require_manager
from federation.server.task.lists import page_size
from intertie.api.federation.v1 import credential_service_pb2 as pb
from intertie.api.federation.v1 import credential_service_pb2_grpc as pb_grpc
from intertie.errors import Reason, error, invalid
from intertie.identity.issue import public_key_of_csr, public_key_of_pem
from intertie.identity.join_string import Purpose, hash_secret, new_join_string, parse_join_string
from intertie.identity.location import check_location
from intertie.identity.profile import CA_TTL_MS
from intertie.identity.public_keys import key_digest
from intertie.identity.serials import credential_of
from intertie.identity.spiffe import RENEWED_BY_FEDERATION, Role, parse
from intertie.model.members import MemberRole
from intertie.model.units import DAY_MS
from intertie.wire.scalars import fill_timestamp
from serverlib.enrollment.issuing import token_ttl_ms
from serverlib.enrollment.listener import peer_address
from serverlib.identity.issuance import Issuance
from serverlib.identity.key_proof import credential_error, verify_request
from serverlib.rpc.call import Context, caller
from serverlib.wire.tokens import Tokens

if TYPE_CHECKING:
    from federation.server.enrollment.oidc import IdTokenVerifier, OidcUser

SERVICE_TTL_MS = 365 * DAY_MS


class CredentialServicer(pb_grpc.CredentialServiceServicer):
    """Implements CredentialService. See docs/reference/protocol.md for the methods."""

    def __init__(
        self, enrollment: EnrollmentContext, members: MemberAdmin, oidc: OidcSection, tokens: Tokens
    ) -> None:
        self._enrollment = enrollment
        self._credentials = CredentialStore(enrollment)
        self._members = members
        self._oidc = oidc
        self._tokens = tokens
        # A slow provider must not let anonymous callers occupy all threads.
        self._verifying = asyncio.Lock()

    async def GetLoginSettings(
        self, request: pb.GetLoginSettingsRequest, context: Context
    ) -> pb.LoginSettings:
        oidc = self._provider()
        return pb.LoginSettings(
            issuer=oidc.issuer,
            client_id=oidc.client_id,
            client_secret=oidc.client_secret,
            scopes=oidc.scopes,
        )

    async def Login(self, request: pb.LoginRequest, context: Context) -> pb.IssuedCertificate:
        now_ms, ttl_ms = self._enrollment.clock.now().utc_ms, self._provider().session_ttl
        key = public_key_of_csr(request.csr_pem)
        with self._enrollment.counting_bad_credentials(peer_address(context)):
            async with self._verifying:
                user = await asyncio.to_thread(
                    self._verifier.verify, request.id_token, key_digest(key), now_ms / 1000
                )
        subject = self._subject_of(user, request.role)
        issuance = self._credentials.issue(user.token_id, subject, key, ttl_ms, user.location)
        credential = await self._credentials.create(
            StoredCredential(
                id=user.token_id,
                kind=CredentialKind.LOGIN,
                newest=issuance,
                creator=user.login,
                created_ms=now_ms,
                expires_ms=now_ms + ttl_ms,
                parent="",
            )
        )
        if credential.newest.key_sha256 != key_digest(key):
            raise credential_error("The ID token was already used.", "Run intertie login again.")
        self._credentials.check_active(credential)
        await self._members.log_in(subject, user.managed)
        response = self._certificate_to_pb(credential.newest)
        response.user = user.login
        response.roles.extend(user.roles)
        return response

    async def Refresh(self, request: pb.RefreshRequest, context: Context) -> pb.IssuedCertificate:
        with self._enrollment.counting_bad_credentials(peer_address(context)):
            if request.secret:
                secret, _, _endpoints = request.secret.partition("@")
                presented = parse_join_string(secret, "secret")
                if request.csr_pem or not request.public_key_pem:
                    key = public_key_of_csr(request.csr_pem)
                else:
                    key = public_key_of_pem(request.public_key_pem)
                issuance = await self._credentials.refresh_with_secret(presented, key)
            else:
                issuance = await self._refresh_with_key(request)
        return self._certificate_to_pb(issuance)

    async def CreateServiceAccount(
        self, request: pb.CreateServiceAccountRequest, context: Context
    ) -> pb.Credential:
        enrollment, creator = self._enrollment, str(caller())
        project = request.role.partition("/")[2]
        require_manager(self._members.tasks, caller(), project, "create this service account")
        if not re.fullmatch(ROLE_PATTERN, request.role):
            raise invalid("role", "must be project/PROJECT, billing-reader, billing or admin.")
        subject = self._subject(request.role, request.member)
        check_location(request.location, parse(subject, enrollment.access.trust_domain).role)
        self._members.check_invitation(caller(), subject, MemberRole.SERVICE)
        location = invited_location(caller(), request.location)
        ttl_ms = token_ttl_ms(request.ttl, SERVICE_TTL_MS)
        if not 0 < ttl_ms <= CA_TTL_MS:
            raise invalid("ttl", f"must be above 0 and at most {CA_TTL_MS // DAY_MS}d.")
        pin, endpoints = enrollment.issuer.pin, enrollment.access.join_endpoints
        if not all(endpoints):
            raise error(
                Reason.CONFIG_INVALID,
                "Service accounts need the join port, which this federation does not serve.",
                remedy="Set enrollment.listen in its configuration.",
            )
        request_key = f"{creator}\n{request.request_id}" if request.request_id else ""
        secret = new_join_string(Purpose.SERVICE, pin, enrollment.ids, request=request_key)
        now_ms = enrollment.clock.now().utc_ms
        credential = StoredCredential(
            id=secret.credential_id,
            kind=CredentialKind.SERVICE,
            newest=Issuance(subject=subject, key_sha256="", location=location),
            creator=creator,
            created_ms=now_ms,
            expires_ms=now_ms + ttl_ms,
            secret_sha256=hash_secret(secret.secret),
            parent=credential_of(caller().serial),
        )
        self._credentials.check_active(credential)
        await self._members.add(subject, MemberRole.SERVICE)
        if await self._credentials.create(credential) != credential:
            raise error(
                Reason.ALREADY_EXISTS,
                f"Credential {credential.id} was created, and its secret cannot be shown again.",
                remedy="Revoke it and create another.",
            )
        if enrollment.bans.covers(creator, caller().serial):  # Its revocation has missed this one.
            raise error(Reason.BANNED, f"{creator} is banned.", remedy="Ask an administrator.")
        message = self._to_pb(credential)
        message.secret = f"{secret.reveal()}@{','.join(endpoints)}"
        return message

    async def ListCredentials(
        self, request: pb.ListCredentialsRequest, context: Context
    ) -> pb.ListCredentialsResponse:
        found = list(filter(self._may_see, await self._known()))
        size = page_size(request.page_size, 100)
        page, token = self._tokens.paginate("credentials", (), request.page_token, found, size)
        return pb.ListCredentialsResponse(credentials=map(self._to_pb, page), next_page_token=token)

    async def RevokeCredential(
        self, request: pb.RevokeCredentialRequest, context: Context
    ) -> pb.Credential:
        id_ = request.name.removeprefix("credentials/")
        credential = next((each for each in await self._known() if each.id == id_), None)
        # Whoever sent an invitation can withdraw it, also after a thief has used it.
        if credential is None or not (self._may_see(credential) or self._has_invited(credential)):
            message = f"{request.name[:80]} does not exist."
            raise error(Reason.NOT_FOUND, message, remedy="Run intertie auth credential list.")
        reason = check_reason(request.reason)
        actor = str(caller())
        revoked = self._to_pb(await self._credentials.revoke(credential, actor, reason))
        # A logout gives up one key. It does not say that anyone else has had it.
        if credential.id != credential_of(caller().serial):
            others = await self._credentials.revoke_descendants(credential, actor, self._is_spared)
            revoked.descendant_subjects.extend(sorted({each.newest.subject for each in others}))
        return revoked

    def _is_spared(self, descendant: StoredCredential) -> bool:
        """A caller keeps the key in use, and a former manager cannot lock out other members."""
        if descendant.id == credential_of(caller().serial):
            return True
        subject = descendant.newest.subject
        if caller().role is Role.ADMIN or subject == str(caller()):
            return False
        project = self._members.member_of(subject).project
        return not is_manager(self._members.tasks, caller(), project)

    async def _refresh_with_key(self, request: pb.RefreshRequest) -> Issuance:
        issuer = self._enrollment.issuer
        proof = verify_request(
            issuer.authority, request.cert_pem, request.csr_pem, request.signature
        )
        if credential_of(proof.identity.serial):
            return await self._credentials.refresh_with_key(proof)
        if proof.identity.role not in RENEWED_BY_FEDERATION:
            raise credential_error(f"{proof.identity} cannot refresh at the federation.")
        # The presented certificate may be forged, or an earlier one with another location.
        recorded = await self._enrollment.registry.issuance(str(proof.identity))
        location = recorded.location if recorded else ""
        recorded_ms = recorded.expires_ms if recorded else 0
        if proof.is_issued_here and proof.identity.not_after_ms > recorded_ms:
            location = proof.identity.location
        issue = partial(issuer.issue_leaf_for, location=location)
        return await self._enrollment.refresh(proof, issue)

    def _provider(self) -> OidcSection:
        if not self._oidc.issuer:
            raise error(
                Reason.CONFIG_INVALID,
                "This federation has no OpenID Connect provider (oidc.issuer).",
                remedy="Ask an administrator for a token, and run intertie join.",
            )
        return self._oidc

    @cached_property
    def _verifier(self) -> IdTokenVerifier:
        from federation.server.enrollment.oidc import IdTokenVerifier  # slow to import

        return IdTokenVerifier(self._oidc)

    def _subject_of(self, user: OidcUser, role: str) -> str:
        if not user.roles or (role and role not in user.roles):
            raise error(
                Reason.PERMISSION_DENIED,
                f"The groups of {user.login} grant {', '.join(user.roles) or 'no role'}"
                + (f", not {role[:80]}." if role else "."),
                remedy=f"Ask an administrator to map one of your groups to it in oidc.groups, and "
                f"to check that ID tokens have the claim {self._oidc.groups_claim!r}.",
            )
        subject = self._subject(role or user.roles[0], user.name)
        # Many providers let users rename themselves, which must not lift a ban.
        start, end = subject.removesuffix(user.name), user.name[user.name.rindex("-") :]
        if any(id_.startswith(start) and id_.endswith(end) for id_ in self._enrollment.bans.ids):
            raise error(Reason.BANNED, f"{subject} is banned.", remedy="Ask an administrator.")
        return self._members.subject_of_login(subject)

    def _subject(self, role: str, name: str) -> str:
        domain = self._enrollment.access.trust_domain
        return str(parse(f"spiffe://{domain}/{role}/{name}", domain))

    def _certificate_to_pb(self, issuance: Issuance) -> pb.IssuedCertificate:
        id_ = credential_of(issuance.serial)
        return pb.IssuedCertificate(
            subject=issuance.subject,
            credential=id_ and f"credentials/{id_}",
            credentials=self._enrollment.user_credentials(issuance),
            federation=self._enrollment.access.to_pb(),
        )

    def _to_pb(self, credential: StoredCredential) -> pb.Credential:
        message = pb.Credential(
            name=f"credentials/{credential.id}",
            kind=credential.kind,
            subject=credential.newest.subject,
            creator=credential.creator,
            state=self._credentials.state(credential),
            reason=credential.revoked,
            location=credential.newest.location,
        )
        fill_timestamp(credential.created_ms, message.create_time)
        fill_timestamp(credential.expires_ms, message.expire_time)
        if credential.newest.issued_ms:
            fill_timestamp(credential.newest.issued_ms, message.issue_time)
        return message

    async def _known(self) -> list[StoredCredential]:
        return [*await self._credentials.all(), *await self._credentials.invitations()]

    def _has_invited(self, credential: StoredCredential) -> bool:
        if credential.kind is not CredentialKind.TOKEN or credential.creator != str(caller()):
            return False
        return is_manager(self._members.tasks, caller(), caller().project or "")

    def _may_see(self, credential: StoredCredential) -> bool:
        subject = credential.newest.subject
        if caller().role is Role.ADMIN or subject == str(caller()):
            return True
        if credential.is_invitation:
            return self._has_invited(credential)
        if credential.kind is not CredentialKind.SERVICE:
            return False
        return is_manager(self._members.tasks, caller(), self._members.member_of(subject).project)
