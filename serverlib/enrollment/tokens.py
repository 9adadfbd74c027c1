"""Stored join tokens, and the rules for redeeming them.

Each use binds the token to one public key. The same key may repeat the request for `REPLAY_MS`, in
case the response was lost. Another key needs a remaining use. The registry stores the result by
compare-and-swap, so each use counts once.
"""

from dataclasses import dataclass, replace
from ipaddress import ip_address, ip_network

from intertie.errors import IntertieError, Reason, error, invalid
from intertie.identity.join_string import Purpose, secret_matches
from intertie.model.units import DAY_MS, HOUR_MS, MINUTE_MS
from serverlib.model.pilots import MAX_QUEUE_WAIT_MS, is_pilot

REPLAY_MS = 10 * MINUTE_MS
MAX_USES = 10_000
MAX_NETWORKS = 32
MAX_TTL_MS = dict.fromkeys(Purpose, HOUR_MS) | {Purpose.NODE: DAY_MS, Purpose.CLIENT: 7 * DAY_MS}
"""Maximum TTL of a token, by purpose (docs/operate/security.md)."""

RETENTION_MS = 7 * DAY_MS
"""How long an expired token is kept, so that it is reported as expired and not as unknown."""

_REMEDY = "Ask for another token (intertie admin token create; in a lab, intertie server init)."


@dataclass(frozen=True, slots=True, kw_only=True)
class Use:
    """One redemption of a token."""

    key_sha256: str
    subject: str
    at_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredJoinToken:
    """A stored token. `subject` is the SPIFFE ID that it grants; if empty, the node picks its name.

    `uses` counts all redemptions. `recent` has those that may still be replayed. A single-use token
    keeps its one redemption there. Only a token with `replaces_key` grants the name of an existing
    project member.
    """

    id: str
    purpose: Purpose
    secret_sha256: str
    subject: str = ""
    creator: str = ""
    created_ms: int = 0
    expires_ms: int = 0
    max_uses: int = 1
    uses: int = 0
    recent: tuple[Use, ...] = ()
    pre_approved: bool = False
    networks: tuple[str, ...] = ()
    revoked: bool = False
    location: str = ""
    manager: bool = False
    replaces_key: bool = False
    creator_serial: str = ""

    def is_purgeable(self, now_ms: int) -> bool:
        """Return whether the token expired long enough ago to be purged."""
        return now_ms > self.expires_ms + RETENTION_MS


@dataclass(frozen=True, slots=True, kw_only=True)
class Redemption:
    """The token after a use. With `is_replay`, nothing changed and the earlier response applies."""

    token: StoredJoinToken
    is_replay: bool


def check_new(token: StoredJoinToken) -> None:
    """Validate a new token's TTL, number of uses and networks.

    Raises:
        IntertieError: INVALID_FIELD.
    """
    ttl_ms, max_ttl_ms = token.expires_ms - token.created_ms, MAX_TTL_MS[token.purpose]
    if token.purpose is Purpose.NODE and is_pilot(token.subject.rpartition("/")[2]):
        max_ttl_ms = MAX_QUEUE_WAIT_MS
    if not 0 < ttl_ms <= max_ttl_ms:
        limit = f"{max_ttl_ms // HOUR_MS} h"
        raise invalid("ttl", f"must be above 0 and at most {limit} for a {token.purpose}.")
    max_uses = MAX_USES if token.purpose is Purpose.NODE else 1
    if not 1 <= token.max_uses <= max_uses:
        raise invalid("max_uses", f"must be between 1 and {max_uses} for a {token.purpose}.")
    if token.subject and token.max_uses > 1:
        raise invalid("max_uses", "must be 1 for a token with a fixed name.")
    if len(token.networks) > MAX_NETWORKS:
        raise invalid("networks", f"has {len(token.networks)} entries; {MAX_NETWORKS} are allowed.")
    for network in token.networks:
        try:
            ip_network(network)
        except ValueError as exc:
            raise invalid("networks", f"{network[:60]!r} is not a CIDR network: {exc}.") from None


def redeem(
    token: StoredJoinToken | None,
    secret: bytes,
    *,
    key_sha256: str,
    subject: str,
    address: str,
    now_ms: int,
) -> Redemption:
    """Redeem a token for a key.

    Args:
        token: The stored token, or None if the ID is unknown.
        secret: The secret that the client presented.
        key_sha256: Digest of the key to certify. Empty for a check without a key.
        subject: The requested SPIFFE ID.
        address: The client's IP address.
        now_ms: The current UTC time.

    Raises:
        IntertieError: JOIN_TOKEN_INVALID, with the cause.
    """
    token = authenticate(token, secret)
    _check_restrictions(token, subject, address)
    for use in token.recent:
        if use.key_sha256 == key_sha256 and use.subject == subject:
            if now_ms - use.at_ms <= REPLAY_MS:
                return Redemption(token=token, is_replay=True)
            if token.uses >= token.max_uses:
                raise invalid_token_error("used", "The join token was used over 10 minutes ago.")
    if now_ms >= token.expires_ms:
        ago_s = (now_ms - token.expires_ms) // 1000
        raise invalid_token_error("expired", f"The join token expired {ago_s} s ago.")
    if token.uses >= token.max_uses:
        times = "already, for another key" if token.max_uses == 1 else f"{token.uses} times"
        raise invalid_token_error("used", f"The join token was used {times}.")
    return Redemption(token=_record_use(token, key_sha256, subject, now_ms), is_replay=False)


def authenticate(token: StoredJoinToken | None, secret: bytes) -> StoredJoinToken:
    """Return the token if the secret matches. Raises JOIN_TOKEN_INVALID."""
    if token is None or not secret_matches(secret, token.secret_sha256):
        # Use one error for both cases, so that it does not reveal which IDs exist.
        raise invalid_token_error(
            "unknown", "This server has no such join token.", "Check which server issued"
        )
    return token


def invalid_token_error(why: str, message: str, remedy: str = "") -> IntertieError:
    """Return a JOIN_TOKEN_INVALID error. `why` is the machine-readable cause."""
    return error(
        Reason.JOIN_TOKEN_INVALID,
        message,
        remedy=f"{remedy} it, or ask for another (intertie admin token create)."
        if remedy
        else _REMEDY,
        metadata={"why": why},
    )


def _check_restrictions(token: StoredJoinToken, subject: str, address: str) -> None:
    if token.revoked:
        raise invalid_token_error("revoked", "The join token was revoked.")
    if token.subject and token.subject != subject:
        raise invalid_token_error(
            "name", f"The join token is for {token.subject}, not for {subject}."
        )
    if token.networks and not _is_within(address, token.networks):
        raise invalid_token_error("network", f"The join token may not be used from {address}.")


def _is_within(address: str, networks: tuple[str, ...]) -> bool:
    try:
        peer = ip_address(address)
    except ValueError:
        return False
    return any(peer in ip_network(network) for network in networks)


def _record_use(
    token: StoredJoinToken, key_sha256: str, subject: str, now_ms: int
) -> StoredJoinToken:
    recent = token.recent
    if token.max_uses > 1:
        recent = tuple(use for use in recent if now_ms - use.at_ms <= REPLAY_MS)
    use = Use(key_sha256=key_sha256, subject=subject, at_ms=now_ms)
    return replace(token, uses=token.uses + 1, recent=(*recent, use))
