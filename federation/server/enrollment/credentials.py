"""Credentials: long-lived, revocable rights to get short-lived certificates.

A user's credential is bound to the key of its newest certificate, and each refresh replaces that
key. If an earlier key is used again, someone has a copy, so the credential is revoked (refresh
token rotation, RFC 9700 section 4.14.2). A service account has a fixed secret instead, because many
jobs use it at once. See docs/operate/login.md.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import StrEnum

from cryptography.hazmat.primitives.asymmetric import ec

from federation.server.enrollment.context import EnrollmentContext
from intertie.base.codec import decoder, encode
from intertie.errors import IntertieError, Reason, error
from intertie.identity.join_string import JoinString, Purpose, secret_matches
from intertie.identity.profile import LEAF_TTL_MS
from intertie.identity.serials import credential_of, serial_prefix
from intertie.identity.spiffe import Role
from intertie.model.units import DAY_MS, HOUR_MS, MINUTE_MS
from intertie.rules.audit.entry import AuditEntry, AuditEntryKind
from serverlib.enrollment.bans import StoredBan
from serverlib.enrollment.issuing import issue_leaf
from serverlib.enrollment.tokens import StoredJoinToken
from serverlib.identity.issuance import Issuance, lost_access_remedy
from serverlib.identity.key_proof import KeyProof, credential_error

PREFIX = "enrollment/credentials/"
RETENTION_MS = 30 * DAY_MS
"""How long an expired credential is kept, so that it is reported as expired and not as unknown."""
REUSED = "an earlier key was used again, so the identity directory has been copied"


class CredentialKind(StrEnum):
    """How a credential was created."""

    LOGIN = "login"
    TOKEN = "token"  # noqa: S105 - not a secret
    SERVICE = "service"


_REMEDIES = {
    CredentialKind.LOGIN: "Run intertie login.",
    CredentialKind.TOKEN: "Ask an administrator for a new token (intertie admin token create).",
    CredentialKind.SERVICE: (
        "Ask an administrator for a new secret (intertie auth credential create)."
    ),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredCredential:
    """A stored credential. `newest` names its subject; `revoked` is the reason, or empty.

    `parent` is the ID of the credential with which it was created, or empty. Rows from before
    0.6.1 have None.
    """

    id: str
    kind: CredentialKind
    newest: Issuance
    creator: str
    created_ms: int
    expires_ms: int
    secret_sha256: str = ""
    revoked: str = ""
    parent: str | None = None

    @property
    def is_invitation(self) -> bool:
        """Whether it stands for a join token that nobody has used."""
        return self.kind is CredentialKind.TOKEN and not self.newest.serial

    def is_child_of(self, other: StoredCredential) -> bool:
        """Return whether it was created with `other`, or, without a record, may have been."""
        if self.parent is not None:
            return self.parent == other.id
        return self.creator == other.newest.subject and self.created_ms > other.created_ms


_decode = decoder(StoredCredential)


class CredentialStore:
    """Stores credentials in the enrollment ledger and issues their certificates."""

    def __init__(self, enrollment: EnrollmentContext) -> None:
        self._enrollment = enrollment
        self._registry = enrollment.registry

    @property
    def _now_ms(self) -> int:
        return self._enrollment.clock.now().utc_ms

    async def all(self) -> list[StoredCredential]:
        """Return all credentials, oldest first."""
        return sorted(map(_decode, await self._registry.values(PREFIX)), key=lambda c: c.created_ms)

    async def invitations(self) -> list[StoredCredential]:
        """Return the credentials that the valid join tokens of people would create."""
        return [
            _credential_of_token(token)
            for token in await self._registry.tokens()
            if token.purpose is not Purpose.REGION
            and token.expires_ms > self._now_ms
            and not (token.uses or token.revoked)
        ]

    async def get(self, id_: str) -> StoredCredential | None:
        """Return a credential, or None."""
        value = await self._registry.value(PREFIX + id_)
        return _decode(value) if value is not None else None

    async def create(self, credential: StoredCredential) -> StoredCredential:
        """Store a credential and return it. If its ID is in use, return that one instead."""
        stored = await self.all()
        parents = {each.parent for each in stored}  # `revoke_descendants` needs the whole chain.
        for old in stored:
            if self._now_ms > old.expires_ms + RETENTION_MS and old.id not in parents:
                await self._registry.remove(PREFIX + old.id)
        return await self._change(credential.id, lambda before: before or credential)

    def state(self, credential: StoredCredential) -> str:
        """Return `invited`, `active`, `expired`, `revoked` or `banned`."""
        newest = credential.newest
        # Banning one job's certificate must not stop the other jobs of a service account.
        is_service = credential.kind is CredentialKind.SERVICE
        serial = serial_prefix(credential.id) if is_service else newest.serial
        if credential.revoked:
            return "revoked"
        if self._enrollment.bans.covers(newest.subject, serial):
            return "banned"
        if credential.is_invitation:
            return "invited"
        return "expired" if self._now_ms >= credential.expires_ms else "active"

    def issue(
        self, id_: str, subject: str, key: ec.EllipticCurvePublicKey, max_ttl_ms: int, location: str
    ) -> Issuance:
        """Sign a certificate whose serial names the credential `id_`."""
        enrollment = self._enrollment
        serial = serial_prefix(id_) + enrollment.ids.token_hex(8)
        ttl_ms = min(max_ttl_ms, LEAF_TTL_MS[Role.PROJECT])
        authority, now = enrollment.issuer.authority, enrollment.clock.now()
        return issue_leaf(
            authority, subject, key, now, "", serial=serial, ttl_ms=ttl_ms, location=location
        )

    async def refresh_with_secret(
        self, presented: JoinString, key: ec.EllipticCurvePublicKey
    ) -> Issuance:
        """Issue a certificate to a service account. Raises CREDENTIAL_INVALID or BANNED."""
        credential = await self.get(presented.credential_id)
        if credential is None or not secret_matches(presented.secret, credential.secret_sha256):
            raise _unknown()
        self.check_active(credential)
        self._count_refresh(credential)
        ttl_ms = min(HOUR_MS, credential.expires_ms - self._now_ms)
        newest = credential.newest
        issuance = self.issue(credential.id, newest.subject, key, ttl_ms, newest.location)
        if issuance.issued_ms - credential.newest.issued_ms > MINUTE_MS:  # jobs start in bursts
            await self._change(credential.id, lambda c: replace(c or credential, newest=issuance))
        return issuance

    async def refresh_with_key(self, proof: KeyProof) -> Issuance:
        """Issue a user's next certificate. Raises CREDENTIAL_INVALID or BANNED."""

        def advance(credential: StoredCredential | None) -> StoredCredential:
            if credential is None or credential.kind is CredentialKind.SERVICE:
                raise _unknown()
            is_newest = proof.continues(credential.newest) is not None
            if not is_newest and not proof.is_issued_here:
                raise _unknown()  # a forged certificate must not revoke someone's credential
            self.check_active(credential)
            if not is_newest:
                return replace(credential, revoked=REUSED)
            self._count_refresh(credential)  # Last, so that a thief cannot prevent the revocation.
            expires_ms = credential.expires_ms
            if credential.kind is CredentialKind.TOKEN:
                expires_ms = self._now_ms + self._enrollment.max_offline_ms
            newest, ttl_ms = credential.newest, expires_ms - self._now_ms
            issuance = self.issue(
                credential.id, newest.subject, proof.new_key, ttl_ms, newest.location
            )
            return replace(credential, newest=issuance, expires_ms=expires_ms)

        credential = await self._change(credential_of(proof.identity.serial), advance)
        if credential.revoked:
            actor = credential.newest.subject
            entry = AuditEntry(
                kind=AuditEntryKind.ACTION,
                at_ms=self._now_ms,
                actor=actor,
                action="CredentialService/RevokeCredential",
                subject=f"credentials/{credential.id}",
                reason=REUSED,
                outcome="OK",
            )
            self._enrollment.audit(entry)
            self.check_active(await self.revoke(credential, actor, REUSED))
        return credential.newest

    async def revoke(
        self, credential: StoredCredential, actor: str, reason: str
    ) -> StoredCredential:
        """Ban all certificates of a credential, and refuse further ones. Idempotent."""
        if credential.is_invitation and not credential.revoked:
            token_id = credential.newest.token_id
            await self._registry.change_token(token_id, lambda each: replace(each, revoked=True))
        serial = serial_prefix(credential.id)
        await self._enrollment.bans.add(
            StoredBan(serial=serial, reason=reason, banned_by=actor, at_ms=self._now_ms)
        )
        revoked = credential.revoked or reason
        return await self._change(
            credential.id, lambda c: replace(c or credential, revoked=revoked)
        )

    async def revoke_descendants(
        self,
        ancestor: StoredCredential,
        actor: str,
        is_spared: Callable[[StoredCredential], bool],
    ) -> list[StoredCredential]:
        """Revoke all that was created with a revoked credential, or with one of those, and so on.

        A spared credential keeps its own descendants too. A repetition completes the rest.

        Returns:
            The credentials that were not revoked before.
        """
        reason = f"it descends from the revoked credential {ancestor.id}"
        revoked = []
        seen = {ancestor.id}
        parents = [ancestor]
        while parents:
            # The parents are banned by now, so this list lacks nothing that they could still add.
            children = [
                each
                for each in await self._all_with_pending()
                if each.id not in seen and any(map(each.is_child_of, parents))
            ]
            seen.update(each.id for each in children)
            parents = [each for each in children if not is_spared(each)]
            revoked += [
                await self.revoke(each, actor, reason) for each in parents if not each.revoked
            ]
        return revoked

    async def _all_with_pending(self) -> list[StoredCredential]:
        """Add the valid tokens without a credential. One of them may be in use at this moment."""
        tokens = [
            token
            for token in await self._registry.tokens()
            if token.purpose is not Purpose.REGION
            and (token.uses or (token.expires_ms > self._now_ms and not token.revoked))
        ]
        known = {each.id: each for each in map(_credential_of_token, tokens)}
        for each in await self.all():
            parent = known[each.id].parent if each.id in known else each.parent
            known[each.id] = replace(each, parent=parent)
        return list(known.values())

    def check_active(self, credential: StoredCredential) -> None:
        """Raise BANNED or CREDENTIAL_INVALID unless the credential may be used."""
        state, subject = self.state(credential), credential.newest.subject
        if state == "banned":
            raise error(Reason.BANNED, f"{subject} is banned.", remedy="Ask an administrator.")
        if state != "active":
            what = f"was revoked: {credential.revoked}" if credential.revoked else "has expired"
            message = f"The credential {credential.id} of {subject} {what}."
            remedy, metadata = _REMEDIES[credential.kind], {"credential": credential.id}
            if credential.kind is CredentialKind.TOKEN:
                remedy = lost_access_remedy(subject, remedy)
            raise error(Reason.CREDENTIAL_INVALID, message, remedy=remedy, metadata=metadata)

    def _count_refresh(self, credential: StoredCredential) -> None:
        """Raise RATE_LIMITED if the credential is refreshed too often."""
        enrollment, is_service = self._enrollment, credential.kind is CredentialKind.SERVICE
        holder = f"The credential {credential.id}"
        enrollment.throttle.count_refresh(holder, enrollment.clock.now(), is_service=is_service)

    async def _change(
        self, id_: str, change: Callable[[StoredCredential | None], StoredCredential]
    ) -> StoredCredential:
        def update(value: bytes | None) -> bytes:
            return encode(change(_decode(value) if value is not None else None))

        return _decode(await self._registry.update(PREFIX + id_, update))


def _credential_of_token(token: StoredJoinToken) -> StoredCredential:
    return StoredCredential(
        id=token.id.rpartition("-")[2],
        kind=CredentialKind.TOKEN,
        newest=Issuance(
            subject=token.subject, key_sha256="", token_id=token.id, location=token.location
        ),
        creator=token.creator,
        created_ms=token.created_ms,
        expires_ms=token.expires_ms,
        parent=credential_of(token.creator_serial),
    )


def _unknown() -> IntertieError:
    return credential_error(
        "The federation does not know this credential, or its secret is wrong.",
        "Log in again, or ask an administrator for a new token or secret.",
    )
