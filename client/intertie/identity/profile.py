"""Certificate lifetimes by role, and the allowed clock skew.

`certs/profiles.toml` repeats these values for the issuing script. A test checks that they match.
"""

from collections.abc import Mapping
from random import Random

from intertie.identity.spiffe import Role
from intertie.model.units import DAY_MS, HOUR_MS, MINUTE_MS

BACKDATE_MS = 15 * MINUTE_MS
"""NotBefore is set this far before the time of issue."""

MAX_SKEW_MS = 10 * MINUTE_MS
"""Maximum clock skew. It is below BACKDATE_MS, so TLS succeeds and can carry a clear error."""

CA_TTL_MS = 3650 * DAY_MS
REGIONAL_CA_TTL_MS = 1825 * DAY_MS

LEAF_TTL_MS: Mapping[Role, int] = {
    Role.FEDERATION: 24 * HOUR_MS,
    Role.SCHEDULER: 24 * HOUR_MS,
    Role.NODE: HOUR_MS,
    Role.ADMIN: 12 * HOUR_MS,
    Role.PROJECT: 12 * HOUR_MS,
    Role.OPERATOR: 12 * HOUR_MS,
    Role.BILLING: 12 * HOUR_MS,
    Role.BILLING_READER: 12 * HOUR_MS,
    Role.WITNESS: 12 * HOUR_MS,
}


def renew_at_ms(not_before_ms: int, not_after_ms: int, random: Random) -> int:
    """Return a random UTC time between half and two thirds of the certificate's lifetime."""
    issued_ms = not_before_ms + BACKDATE_MS
    if issued_ms >= not_after_ms:  # a short-lived certificate that was not backdated
        issued_ms = not_before_ms
    ttl_ms = not_after_ms - issued_ms
    assert ttl_ms > 0, "a certificate must expire after it was issued"
    return issued_ms + round(ttl_ms * random.uniform(1 / 2, 2 / 3))


def is_from_future(not_before_ms: int, now_ms: int) -> bool:
    """Return whether peers refuse a certificate because its issuer's clock was ahead."""
    return not_before_ms + BACKDATE_MS - now_ms > MAX_SKEW_MS
