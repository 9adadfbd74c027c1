"""The parts of enrollment that the federation's and the regions' services share."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from cryptography.hazmat.primitives.asymmetric import ec
from google.protobuf.duration_pb2 import Duration

from intertie.base.interfaces import Clock, IdSource, Now
from intertie.base.logs import logger
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.identity.authority import Authority
from intertie.identity.identity import Identity
from intertie.identity.issue import issue, public_key_of_csr
from intertie.identity.public_keys import key_digest
from intertie.identity.serials import credential_of
from intertie.identity.spiffe import parse
from intertie.wire.scalars import FieldError, ms_of_duration
from serverlib.enrollment.bans import BanStore, StoredBan
from serverlib.enrollment.registry import Registry
from serverlib.enrollment.throttle import JoinThrottle
from serverlib.identity.issuance import Issuance, lost_access_remedy
from serverlib.identity.key_proof import KeyProof, credential_error
from serverlib.wire.join import serial_of

_log = logger(__name__)

LeafIssuer = Callable[[str, ec.EllipticCurvePublicKey], Issuance]
"""Issues a leaf certificate for a subject and a public key."""


def issue_leaf(
    authority: Authority,
    subject: str,
    key: ec.EllipticCurvePublicKey,
    now: Now,
    token_id: str,
    *,
    serial: str = "",
    ttl_ms: int | None = None,
    location: str = "",
) -> Issuance:
    """Issue a leaf certificate to a SPIFFE ID. `token_id` is empty for a renewal."""
    spiffe_id = parse(subject, authority.federation)
    issued = issue(authority, spiffe_id, key, now, serial=serial, ttl_ms=ttl_ms, location=location)
    return Issuance(
        subject=subject,
        key_sha256=key_digest(key),
        serial=issued.serial,
        issued_ms=now.utc_ms,
        expires_ms=issued.not_after_ms,
        cert_pem=issued.cert_pem.decode(),
        chain_pem=issued.chain_pem.decode(),
        token_id=token_id,
        location=location,
    )


def token_ttl_ms(ttl: Duration, default_ms: int) -> int:
    """Return the requested TTL of a join token, or the default. Raises INVALID_FIELD."""
    try:
        return ms_of_duration(ttl) or default_ms
    except FieldError as exc:
        raise invalid("ttl", exc.text) from None


@dataclass(frozen=True, slots=True, kw_only=True)
class BaseEnrollment:
    """The state and operations that every enrollment service has."""

    registry: Registry
    bans: BanStore
    clock: Clock
    ids: IdSource
    max_offline_ms: int
    throttle: JoinThrottle = field(default_factory=JoinThrottle)

    @contextmanager
    def counting_bad_tokens(self, token_id: str, address: str) -> Iterator[None]:
        """Log a rejected join token, and count an unknown one against the caller's address."""
        try:
            yield
        except IntertieError as exc:
            if exc.reason is Reason.JOIN_TOKEN_INVALID:
                _log.warning("join refused", token=token_id, address=address, error=str(exc))
                if exc.metadata.get("why") == "unknown":
                    self.throttle.record_failure(address, self.clock.now())
            raise

    @contextmanager
    def counting_bad_credentials(self, address: str) -> Iterator[None]:
        """Log refused credentials, and rate-limit the refusals of an address.

        Valid credentials always pass: behind a load balancer, all users share one address.
        """
        try:
            yield
        except IntertieError as exc:
            if exc.reason is Reason.CREDENTIAL_INVALID:
                if "credential" not in exc.metadata:  # it was never valid
                    self.throttle.check(address, self.clock.now())
                    self.throttle.record_failure(address, self.clock.now())
                _log.warning("credential refused", address=address, error=str(exc))
            raise

    async def renew(self, caller: Identity, csr_pem: bytes, issuer: LeafIssuer) -> Issuance:
        """Issue a new certificate for the caller's identity and the key in the CSR."""
        key = public_key_of_csr(csr_pem)
        issuance = await self.registry.renew(
            caller, key_digest(key), lambda: issuer(str(caller), key)
        )
        _log.info("certificate renewed", subject=str(caller), serial=issuance.serial)
        return issuance

    async def refresh(self, proof: KeyProof, issuer: LeafIssuer) -> Issuance:
        """Issue a certificate to the holder of an identity's newest key, even if it has expired.

        Raises:
            IntertieError: CREDENTIAL_INVALID, BANNED or RATE_LIMITED.
        """
        subject = str(proof.identity)
        remedy = lost_access_remedy(subject)

        def reissue(before: Issuance | None) -> Issuance:
            # An identity that was issued manually has no record until it first renews.
            found = proof.continues(before or Issuance(subject=subject, key_sha256=""))
            if found is None or credential_of(found[0]):
                raise credential_error(f"This is not the newest key of {subject}.", remedy)
            serial, expired_ms = found
            if self.bans.covers(subject, serial):
                raise error(Reason.BANNED, f"{subject} is banned.", remedy="Ask who banned it.")
            if self.clock.now().utc_ms > expired_ms + self.max_offline_ms:
                raise credential_error(
                    f"{subject} was offline for over enrollment.max_offline.", remedy
                )
            self.throttle.count_refresh(subject, self.clock.now())
            return issuer(subject, proof.new_key)

        return await self.registry.reissue(subject, reissue)

    async def ban(self, caller: Identity, subject: str, serial: str, reason: str) -> StoredBan:
        """Ban an identity or one certificate. Raises INVALID_FIELD unless exactly one is given."""
        if bool(subject) == bool(serial):
            raise invalid("subject", "or serial must be set, but not both.")
        ban = await self.bans.add(
            StoredBan(
                subject=subject,
                serial=serial_of(serial) if serial else "",
                reason=reason,
                banned_by=str(caller),
                at_ms=self.clock.now().utc_ms,
            )
        )
        _log.warning(
            "banned", subject=ban.subject, serial=ban.serial, by=ban.banned_by, reason=ban.reason
        )
        return ban
