"""Opaque page tokens and watch tokens (AIP-158).

A token is a payload with a MAC. The MAC also covers the token's purpose and the call's other
arguments, so the token is valid only for the same query. The payload is not encrypted.
"""

import base64
import binascii
import hashlib
import hmac
from collections.abc import Sequence

from intertie.errors import FieldViolation, IntertieError, Reason, error

MAC_BYTES = 16
MAX_TOKEN = 8_192


class Tokens:
    """Creates and verifies tokens. `key` is 32 secret bytes, shared by all replicas."""

    def __init__(self, key: bytes) -> None:
        assert len(key) == 32, "a token key has 32 bytes"
        self._key = key

    def seal(self, purpose: str, bound: Sequence[str], payload: bytes) -> str:
        """Create a token for `payload` that is valid only for this purpose and these arguments."""
        sealed = self._mac(purpose, bound, payload) + payload
        return base64.urlsafe_b64encode(sealed).rstrip(b"=").decode()

    def open(self, purpose: str, bound: Sequence[str], token: str, field: str) -> bytes:
        """Verify a token and return its payload. `field` is the name to use in errors.

        Raises:
            IntertieError: TOKEN_INVALID if it was modified or issued for other arguments.
        """
        sealed = _decoded(token)
        mac, payload = sealed[:MAC_BYTES], sealed[MAC_BYTES:]
        if not hmac.compare_digest(mac, self._mac(purpose, bound, payload)):
            raise invalid_token(field, "was altered, or issued for other arguments")
        return payload

    def open_page(self, purpose: str, bound: Sequence[str], token: str) -> str:
        """Return the position in a page token, or empty for the first page."""
        return self.open(purpose, bound, token, "page_token").decode() if token else ""

    def seal_page(self, purpose: str, bound: Sequence[str], position: str) -> str:
        """Return the token of the next page, or empty if `position` is empty."""
        return self.seal(purpose, bound, position.encode()) if position else ""

    def paginate[T](
        self, purpose: str, bound: Sequence[str], token: str, items: Sequence[T], size: int
    ) -> tuple[Sequence[T], str]:
        """Return one page of an in-memory list, by offset, and the token of the next page."""
        start = int(self.open_page(purpose, bound, token) or 0)
        end = start + size
        return items[start:end], self.seal_page(purpose, bound, str(end) if items[end:] else "")

    def _mac(self, purpose: str, bound: Sequence[str], payload: bytes) -> bytes:
        parts = [purpose.encode(), *(text.encode() for text in bound), payload]
        framed = b"".join(len(part).to_bytes(4, "big") + part for part in parts)
        return hmac.new(self._key, framed, hashlib.sha256).digest()[:MAC_BYTES]


def invalid_token(field: str, why: str) -> IntertieError:
    """Return the TOKEN_INVALID error for a field."""
    return error(
        Reason.TOKEN_INVALID,
        f"{field}: {why}.",
        remedy="Use a token from an earlier response with the same other arguments, or omit it.",
        fields=[FieldViolation(field, why)],
    )


def _decoded(token: str) -> bytes:
    if len(token) > MAX_TOKEN or not token.isascii():
        return b""
    try:
        sealed = base64.b64decode(token + "=" * (-len(token) % 4), altchars=b"-_", validate=True)
    except binascii.Error, ValueError:
        return b""
    canonical = base64.urlsafe_b64encode(sealed).rstrip(b"=").decode()
    return sealed if canonical == token else b""  # accept only the canonical encoding
