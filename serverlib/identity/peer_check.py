"""Validate a peer's certificate on every call and every stream message.

TLS knows no bans, and does not notice a certificate that expires during the connection. Parsing
takes about 100 microseconds, so the result is cached.
"""

from functools import lru_cache

from intertie.base.interfaces import Now
from intertie.errors import IntertieError, Reason, error
from intertie.identity.check import read_leaf
from intertie.identity.identity import Identity
from intertie.identity.profile import BACKDATE_MS, MAX_SKEW_MS, is_from_future
from intertie.model.units import MINUTE_MS
from serverlib.identity.bans import Bans

CACHED_LEAVES = 4096


class PeerCheck:
    """Converts a peer's certificate into a currently valid identity.

    Args:
        federation: The federation's trust domain.
        bans: The ban list.
    """

    def __init__(self, federation: str, bans: Bans) -> None:
        self.federation = federation
        self.bans = bans
        self._read = lru_cache(maxsize=CACHED_LEAVES)(self._read_or_error)

    def __call__(self, leaf_pem: bytes, now: Now) -> Identity:
        """Parse and validate a PEM leaf certificate.

        Raises:
            IntertieError: IDENTITY_INVALID, CERTIFICATE_EXPIRED, CLOCK_SKEW or BANNED.
        """
        result = self._read(leaf_pem)
        if isinstance(result, tuple):
            raise error(Reason.IDENTITY_INVALID, result[0], remedy=result[1])
        self.revalidate(result, now)
        return result

    def revalidate(self, identity: Identity, now: Now) -> None:
        """Check only the validity period and the ban list. Takes about a microsecond.

        Raises:
            IntertieError: CERTIFICATE_EXPIRED, BANNED, or CLOCK_SKEW if it is not valid yet.
        """
        if now.utc_ms >= identity.not_after_ms:
            raise error(
                Reason.CERTIFICATE_EXPIRED,
                f"The certificate of {identity} expired "
                f"{(now.utc_ms - identity.not_after_ms) // 1000} s ago.",
                remedy="Renew it. If it was already renewed, check the clocks of both machines.",
            )
        if is_from_future(identity.not_before_ms, now.utc_ms):
            ahead_ms = identity.not_before_ms + BACKDATE_MS - now.utc_ms
            raise clock_skew_error(ahead_ms, f"The certificate of {identity} was issued by a clock")
        if self.bans.covers(identity):
            raise error(
                Reason.BANNED,
                f"{identity} (serial {identity.serial}) is banned.",
                remedy="If your credential was revoked, log in again. Otherwise ask an "
                "administrator of the federation.",
            )

    def check_stream(self, identity: Identity, now: Now) -> None:
        """Like `revalidate`, for an open stream.

        Raises:
            IntertieError: STREAM_EXPIRED instead of CERTIFICATE_EXPIRED. Clients retry it, because
                they have usually renewed their certificate since they opened the stream.
        """
        if now.utc_ms >= identity.not_after_ms:
            raise error(
                Reason.STREAM_EXPIRED,
                f"The certificate with which {identity} opened this stream has expired.",
                remedy="Reconnect with the renewed certificate.",
            )
        self.revalidate(identity, now)

    def _read_or_error(self, leaf_pem: bytes) -> Identity | tuple[str, str]:
        # Cache errors too, so that retries with an invalid certificate are cheap.
        try:
            return read_leaf(leaf_pem, self.federation)
        except IntertieError as exc:
            return exc.message, exc.remedy


def clock_skew_error(ahead_ms: int, what: str) -> IntertieError:
    """Return CLOCK_SKEW for a clock that is `ahead_ms` ahead of this one (negative if behind)."""
    side = "ahead of" if ahead_ms > 0 else "behind"
    return error(
        Reason.CLOCK_SKEW,
        f"{what} {abs(ahead_ms) / MINUTE_MS:.1f} minutes {side} this one; "
        f"{MAX_SKEW_MS // MINUTE_MS} are allowed.",
        remedy="Synchronise both clocks (NTP).",
        metadata={"skew_ms": str(ahead_ms)},
    )
