"""The parts of enrollment that the federation's and the regions' services share."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from cryptography.hazmat.primitives.asymmetric import ec
from google.protobuf.duration_pb2 import Duration

from intertie.enrollment.bans import Ban, BanList
from intertie.enrollment.issuance import Issuance
from intertie.enrollment.public_keys import key_digest
from intertie.enrollment.registry import Registry
from intertie.enrollment.throttle import JoinThrottle
from intertie.errors import IntertieError, Reason, invalid
from intertie.pki.authority import Authority
from intertie.pki.identity import Identity
from intertie.pki.issue import issue, public_key_of_csr
from intertie.pki.spiffe import parse
from intertie.ports import Clock, IdSource, Now
from intertie.telemetry.logs import logger
from intertie.wire.join import serial_of
from intertie.wire.scalars import FieldError, ms_of_duration

_log = logger(__name__)

LeafIssuer = Callable[[str, ec.EllipticCurvePublicKey], Issuance]
"""Issues a leaf certificate for a subject and a public key."""


def issue_leaf(
    authority: Authority, subject: str, key: ec.EllipticCurvePublicKey, now: Now, token_id: str
) -> Issuance:
    """Issue a leaf certificate to a SPIFFE ID. `token_id` is empty for a renewal."""
    issued = issue(authority, parse(subject, authority.federation), key, now)
    return Issuance(
        subject=subject,
        key_sha256=key_digest(key),
        serial=issued.serial,
        issued_ms=now.utc_ms,
        expires_ms=issued.not_after_ms,
        cert_pem=issued.cert_pem.decode(),
        chain_pem=issued.chain_pem.decode(),
        token_id=token_id,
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
    bans: BanList
    clock: Clock
    ids: IdSource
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

    async def renew(self, caller: Identity, csr_pem: bytes, issuer: LeafIssuer) -> Issuance:
        """Issue a new certificate for the caller's identity and the key in the CSR."""
        key = public_key_of_csr(csr_pem)
        issuance = await self.registry.renew(
            caller, key_digest(key), lambda: issuer(str(caller), key)
        )
        _log.info("certificate renewed", subject=str(caller), serial=issuance.serial)
        return issuance

    async def ban(self, caller: Identity, subject: str, serial: str, reason: str) -> Ban:
        """Ban an identity or one certificate. Exactly one of `subject` and `serial` is set."""
        ban = await self.bans.add(
            Ban(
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
