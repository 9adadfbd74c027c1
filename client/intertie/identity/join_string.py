"""Join strings, given to a new member: `intertie1.<token id>.<secret>.<pin>@<host:port>`.

The secret (256 bits, base64url) authenticates the member. The pin (SHA-256 of the root's public
key, hex) authenticates the server. The ID shows the purpose (`region-...`, `node-<region>-...`), so
the CLI can detect a wrong command early. The server relies only on its own record (`tokens`).
"""

import base64
import binascii
import hashlib
import hmac
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import StrEnum

from intertie.base.interfaces import IdSource
from intertie.errors import IntertieError, invalid

PREFIX = "intertie1"
SECRET_BYTES = 32
MAX_LENGTH = 256
_RANDOM_BYTES = 8
_ID = re.compile(r"(?:node-(?P<region>[a-z][a-z0-9-]{1,30})|(?P<purpose>[a-z]+))-[0-9a-f]{16}")
_PIN = re.compile(r"[0-9a-f]{64}")
_VERSION = re.compile(r"intertie([0-9]+)")
_REMEDY = "Copy the whole string again, or ask for a new one (intertie admin token create)."


class Purpose(StrEnum):
    """The kind of member that a token enrolls."""

    REGION = "region"
    NODE = "node"
    CLIENT = "client"
    ADMIN = "admin"
    BILLING = "billing"
    SERVICE = "service"
    """The secret of a service account, which is not a join token but has the same form."""


@dataclass(frozen=True, slots=True)
class JoinString:
    """A parsed join string. `region` is set only for node tokens, and `endpoint` is optional."""

    token_id: str
    purpose: Purpose
    region: str
    pin: str
    secret: bytes = field(repr=False)
    endpoint: str = ""

    @property
    def credential_id(self) -> str:
        """The ID of the credential that this string creates or belongs to."""
        return self.token_id.rpartition("-")[2]

    def reveal(self, endpoints: Sequence[str] = ()) -> str:
        """Return the string with the secret and the first of `endpoints`. Never log it."""
        secret = base64.urlsafe_b64encode(self.secret).decode().rstrip("=")
        address = f"@{endpoints[0]}" if endpoints else ""
        return f"{PREFIX}.{self.token_id}.{secret}.{self.pin}{address}"


def new_join_string(
    purpose: Purpose, pin: str, ids: IdSource, *, region: str = "", request: str = ""
) -> JoinString:
    """Create a join string with a random secret.

    Args:
        purpose: The kind of member to enroll.
        pin: The root certificate's pin.
        ids: The source of randomness.
        region: The region to join. Node tokens only.
        request: The caller and request_id. If set, the token ID is derived from it, so that a
            repeated request finds the first token.
    """
    assert (purpose is Purpose.NODE) == bool(region), "only node tokens have a region"
    middle = f"{purpose}-{region}" if region else purpose.value
    end = hashlib.sha256(request.encode()).hexdigest() if request else ids.token_hex(_RANDOM_BYTES)
    token_id = f"{middle}-{end[: 2 * _RANDOM_BYTES]}"
    return JoinString(token_id, purpose, region, pin, bytes.fromhex(ids.token_hex(SECRET_BYTES)))


def parse_join_string(text: str, field_name: str = "token") -> JoinString:
    """Parse a join string. `field_name` is the name to use in errors.

    Raises:
        IntertieError: INVALID_FIELD. The message never includes the secret.
    """
    text, _, endpoint = text.strip().partition("@")
    if len(text) > MAX_LENGTH:
        raise _invalid(
            field_name, f"has {len(text)} characters, which is too long for a join string."
        )
    parts = text.split(".")
    version = _VERSION.fullmatch(parts[0])
    if version is None:
        raise _invalid(field_name, f"is not a join string: it must start with {PREFIX}.")
    if parts[0] != PREFIX:
        raise _invalid(
            field_name, f"was created by another version ({parts[0]}); this one reads {PREFIX}."
        )
    if len(parts) != 4:
        raise _invalid(field_name, f"has {len(parts)} dot-separated parts instead of 4.")
    _, token_id, secret, pin = parts
    purpose, region = _purpose(token_id, field_name)
    if _PIN.fullmatch(pin) is None:
        raise _invalid(field_name, "does not end in a SHA-256 pin of 64 hex digits.")
    return JoinString(token_id, purpose, region, pin, _secret(secret, field_name), endpoint)


def hash_secret(secret: bytes) -> str:
    """Hash a secret for storage. Plain SHA-256 is enough for 256 random bits."""
    return hashlib.sha256(b"intertie join secret v1\n" + secret).hexdigest()


def secret_matches(secret: bytes, secret_sha256: str) -> bool:
    """Return whether the secret matches the hash, comparing in constant time."""
    return hmac.compare_digest(hash_secret(secret), secret_sha256)


def _purpose(token_id: str, field_name: str) -> tuple[Purpose, str]:
    match = _ID.fullmatch(token_id)
    if match is None:
        raise _invalid(field_name, "has an invalid token ID.")
    if match["region"]:
        return Purpose.NODE, match["region"]
    if match["purpose"] not in set(Purpose) - {Purpose.NODE}:
        raise _invalid(field_name, f"has the unknown purpose {match['purpose'][:20]}.")
    return Purpose(match["purpose"]), ""


def _secret(text: str, field_name: str) -> bytes:
    try:
        secret = base64.b64decode(text + "=" * (-len(text) % 4), altchars=b"-_", validate=True)
    except (binascii.Error, ValueError):
        secret = b""
    if len(secret) != SECRET_BYTES:
        raise _invalid(field_name, "has an incomplete or invalid secret.")
    return secret


def _invalid(field_name: str, problem: str) -> IntertieError:
    return invalid(field_name, problem, remedy=_REMEDY)
